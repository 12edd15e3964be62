//! The log's writer without a thread: the simulation, which runs in virtual time, drives it step by step.
//!
//! A step does what the thread does between two waits, so both write the same bytes.

use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::Mutex;

use super::state::SharedLogState;
use super::writer::LogWriter;

/// Drives the writers of logs.
pub trait LogDriver: Send + Sync + Debug {
    /// Starts to drive a log that was just opened. Returns at once.
    fn drive(&self, log: DrivenLog);
}

/// A log's writer, to be driven. Clones share it.
#[derive(Clone)]
pub struct DrivenLog {
    shared: Arc<SharedLogState>,
    writer: Arc<Mutex<Option<LogWriter>>>,
}

impl Debug for DrivenLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DrivenLog")
            .field("folder", &self.shared.folder)
            .finish_non_exhaustive()
    }
}

impl DrivenLog {
    pub(super) fn new(shared: Arc<SharedLogState>, writer: LogWriter) -> Self {
        Self {
            shared,
            writer: Arc::new(Mutex::new(Some(writer))),
        }
    }

    /// Waits for pending changes; returns false once the log has stopped. Cancel-safe.
    pub async fn has_work(&self) -> bool {
        loop {
            {
                let state = self.shared.state.lock();
                if state.failed.is_some() || state.closing {
                    return false;
                }
                if state.has_work() {
                    return true;
                }
            }
            match &self.shared.wakeup.task {
                Some(task) => task.notified().await,
                None => return false,
            }
        }
    }

    /// Writes the pending changes as one batch and completes it. Returns false if the log has stopped.
    pub fn step(&self) -> bool {
        let mut writer = self.writer.lock();
        let batch = {
            let mut state = self.shared.state.lock();
            if !state.has_work() {
                return state.failed.is_none();
            }
            state.take_batch()
        };
        let succeeded = writer.as_mut().is_some_and(|writer| writer.complete(batch));
        if !succeeded {
            writer.take();
        }
        succeeded
    }

    /// Marks the log as idle; see `Writer::mark`.
    pub fn rest(&self) {
        if let Some(writer) = self.writer.lock().as_mut() {
            writer.mark();
        }
    }

    /// Writes all pending changes and closes the writer.
    pub(super) fn finish(&self) {
        while self.shared.state.lock().has_work() && self.step() {}
        if let Some(mut writer) = self.writer.lock().take()
            && self.shared.state.lock().failed.is_none()
        {
            writer.mark();
        }
    }
}
