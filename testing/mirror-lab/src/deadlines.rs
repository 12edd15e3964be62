//! Follows the deadlines of a copy as a guard does, but freezes nothing.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use revoada_mirror_engine::DeadlineFeed;
use rustix::event::{PollFd, PollFlags};
use rustix::time::{ClockId, clock_gettime};

/// Returns the time on the clock of the deadlines.
pub fn now_ms() -> u64 {
    let now = Duration::try_from(clock_gettime(ClockId::Boottime));
    now.unwrap_or_default().as_millis() as u64
}

/// The states that an engine has pushed.
#[derive(Clone, Copy, Default)]
pub struct SeenDeadlines {
    pub epoch: Option<u64>,
    /// The latest deadline.
    pub until_ms: u64,
    /// The least time that was left of a deadline when the next one arrived. A guard would have frozen the users at 0.
    pub least_left_ms: Option<u64>,
    pub has_engine_gone: bool,
}

pub struct DeadlineWatch(Arc<Mutex<SeenDeadlines>>);

impl DeadlineWatch {
    pub fn start(copy_folder: &Path) -> Result<Self> {
        let (mut feed, seen) = (
            DeadlineFeed::connect(copy_folder)?,
            Arc::<Mutex<SeenDeadlines>>::default(),
        );
        let watch = Self(seen.clone());
        std::thread::spawn(move || {
            let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), -20);
            while !seen.lock().has_engine_gone {
                let _ = rustix::event::poll(&mut [PollFd::new(&feed, PollFlags::IN)], None);
                let mut seen = seen.lock();
                match feed.read() {
                    Ok(Some(deadline)) => {
                        if seen.epoch.replace(deadline.epoch) == Some(deadline.epoch) && seen.until_ms > 0 {
                            let left_ms = seen.until_ms.saturating_sub(now_ms());
                            seen.least_left_ms = Some(left_ms.min(seen.least_left_ms.unwrap_or(u64::MAX)));
                        }
                        seen.until_ms = seen.until_ms.max(deadline.until_ms);
                    }
                    Ok(None) => seen.epoch = None,
                    Err(error) => seen.has_engine_gone = error.kind() != io::ErrorKind::WouldBlock,
                }
            }
        });
        Ok(watch)
    }

    pub fn seen(&self) -> SeenDeadlines {
        *self.0.lock()
    }

    pub fn lets_users_run(&self) -> bool {
        let seen = self.seen();
        seen.epoch.is_some() && now_ms() < seen.until_ms
    }
}
