//! Notices an engine that runs and no longer answers, so that another copy can take over.

use std::time::Duration;

use revoada_system::task;
use tokio::time::{sleep, timeout};

use super::copy::CopyKeeper;

/// The pause between two questions, and the time for each answer.
const QUESTION_INTERVAL: Duration = Duration::from_secs(2);
/// The unanswered questions in a row after which an engine is silent. One long wait would also end if this process stood still.
const UNANSWERED_MAX: u32 = 5;

impl CopyKeeper<'_> {
    /// Reports a silent engine, and kills it once its copy is not the writer. Runs until it is dropped.
    pub(super) async fn watch_for_silence(&self) {
        // None until the engine has answered: it may need minutes to reserve its space.
        let mut unanswered = None;
        loop {
            unanswered = match timeout(QUESTION_INTERVAL, self.engine.status()).await {
                Ok(answer) => answer.is_ok().then_some(0),
                Err(_) => unanswered.map(|count| count + 1),
            };
            let is_silent = unanswered >= Some(UNANSWERED_MAX);
            self.node
                .change_reported(self.id, |reported| reported.is_silent = is_silent);
            if is_silent && self.order().is_some_and(|order| order.record.writer != Some(self.id)) {
                tracing::warn!(copy = %self.id, "the engine of a mirrored volume does not answer, and is killed");
                let folder = self.folder.clone();
                // If its disk hangs, it exits later, and stays silent until then.
                drop(task::blocking(move || revoada_mirror_engine::stop_blocking(&folder, false)).await);
            }
            if unanswered.is_none_or(|count| count == 0) {
                sleep(QUESTION_INTERVAL).await;
            }
        }
    }
}
