//! The engine of a thin copy follows the space on its disk, and holds the writes that find none.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use revoada_mirror::{DiskAnswer, DiskTask, Input};

use super::{DiskWork, Engine, spawn};
use crate::error::Doing as _;
use crate::store::{self, thin};

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval on a disk that is nearly full, and between two attempts of a held write.
const URGENT_INTERVAL: Duration = Duration::from_millis(200);
/// The free space, in reserves, below which a disk counts as nearly full.
const URGENT_RESERVES: u64 = 2;

impl Engine {
    /// Gives the state machine the space now, and from then on.
    pub(super) fn follow_space(self: &Arc<Self>) -> io::Result<()> {
        let first = thin::tend_space(&self.folder).doing("measure the free space")?;
        let engine = self.clone();
        let note = move |space| {
            let mut state = engine.state.lock();
            state.space = Some(space);
            engine.feed(&mut state, Input::Space(space), DiskWork::Background);
        };
        note(first);
        let (folder, mut last) = (self.folder.clone(), first);
        spawn("mirror-space", move || {
            loop {
                let is_urgent = last.free_bytes < URGENT_RESERVES * last.reserve_bytes;
                std::thread::sleep(if is_urgent { URGENT_INTERVAL } else { MEASURE_INTERVAL });
                if let Some(space) = thin::tend_space(&folder).ok().filter(|space| *space != last) {
                    last = space;
                    note(space);
                }
            }
        })
    }

    /// Performs a task. The writer of a thin volume holds a write until there is room: an error would make ext4 read-only.
    pub(super) fn perform_task(&self, task: &DiskTask) -> io::Result<DiskAnswer> {
        let may_hold = self.is_thin && matches!(task, DiskTask::Write { .. });
        loop {
            let result = self.store.lock().perform(task);
            let is_full = result.as_ref().is_err_and(|error| store::fault(error).is_full);
            if !(is_full && may_hold) || self.open_epoch.load(Ordering::Acquire) == 0 {
                return result;
            }
            std::thread::sleep(URGENT_INTERVAL);
        }
    }
}
