//! The turns in which a node starts its containers.
//!
//! Starts that all run at once slow each other down until each passes its time limit. So a few have a turn, from the first call
//! of the engine until the container runs. A start gives its turn back while it waits for something else, such as a pull or a
//! volume, and then has its old place again. Stops need no turn. Rejected: a limit on single calls, under which all starts
//! advance side by side, and none ends before the others.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

/// The most starts at a time, however many processors the machine has.
const TURNS_MAX: usize = 8;
/// The longest wait that is not announced.
const SILENT_WAIT: Duration = Duration::from_secs(2);
/// The sentence about a longer one.
pub(crate) const WAITING_FOR_TURN: &str = "Waiting for a turn, because the node starts a few containers at a time";
/// The first number of the places that come after those of all starts.
const SPARE_NUMBERS: u64 = 1 << 63;

/// The starts, by their numbers.
#[derive(Default)]
struct QueuedStarts {
    turns: usize,
    holding: BTreeSet<u64>,
    waiting: BTreeSet<u64>,
}

impl QueuedStarts {
    /// Gives the free turns to the oldest starts.
    fn hand_out(&mut self) {
        while self.holding.len() < self.turns
            && let Some(oldest) = self.waiting.pop_first()
        {
            self.holding.insert(oldest);
        }
    }
}

/// The queue of a node.
pub(crate) struct StartQueue {
    starts: watch::Sender<QueuedStarts>,
    next_number: AtomicU64,
}

impl StartQueue {
    /// Makes one with one more turn than the node has processors, because a start also waits for the disk.
    pub fn for_this_machine() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Self::new(TURNS_MAX.min(processors + 1))
    }

    /// Makes one for this many starts at a time.
    pub fn new(turns: usize) -> Self {
        Self {
            starts: watch::Sender::new(QueuedStarts {
                turns,
                ..QueuedStarts::default()
            }),
            next_number: AtomicU64::new(0),
        }
    }

    /// Returns the last place. `announce` gets true during a long wait, and false at its end.
    pub fn place<'a>(&'a self, announce: impl Fn(bool) + Send + Sync + 'a) -> StartPlace<'a> {
        StartPlace {
            starts: &self.starts,
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            announce: Box::new(announce),
        }
    }

    /// Returns a place for a call that can wait, behind all starts, also later ones.
    pub fn spare_place(&self) -> StartPlace<'_> {
        let mut place = self.place(drop);
        place.number |= SPARE_NUMBERS;
        place
    }
}

/// The place of one start in the queue. Dropping it gives its turn back.
pub(crate) struct StartPlace<'a> {
    starts: &'a watch::Sender<QueuedStarts>,
    number: u64,
    announce: Box<dyn Fn(bool) + Send + Sync + 'a>,
}

impl StartPlace<'_> {
    /// Waits until the start has a turn.
    pub async fn take_turn(&self) {
        let has_turn = |starts: &QueuedStarts| starts.holding.contains(&self.number);
        self.starts.send_modify(|starts| {
            if !has_turn(starts) {
                starts.waiting.insert(self.number);
                starts.hand_out();
            }
        });
        let mut granted = pin!(async { drop(self.starts.subscribe().wait_for(has_turn).await) });
        if tokio::time::timeout(SILENT_WAIT, &mut granted).await.is_err() {
            (self.announce)(true);
            granted.await;
            (self.announce)(false);
        }
    }

    /// Lets the next start have the turn, if this one has it.
    pub fn give_back(&self) {
        self.starts.send_if_modified(|starts| {
            starts.waiting.remove(&self.number);
            let had_turn = starts.holding.remove(&self.number);
            starts.hand_out();
            had_turn
        });
    }
}

impl Drop for StartPlace<'_> {
    fn drop(&mut self) {
        self.give_back();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_free_turn_goes_to_the_oldest_start_that_still_waits() {
        let queue = StartQueue::new(1);
        let last = queue.spare_place();
        let [pulling, running, stopped] = [(); 3].map(|()| queue.place(drop));
        let has_turn = |place: &StartPlace<'_>| place.take_turn().now_or_never().is_some();
        assert_eq!(
            [&pulling, &last, &stopped, &running].map(has_turn),
            [true, false, false, false]
        );
        pulling.give_back();
        assert_eq!([&running, &pulling].map(has_turn), [true, false]);
        drop(stopped);
        drop(running);
        assert_eq!([&pulling, &last].map(has_turn), [true, false]);
        drop(pulling);
        assert!(has_turn(&last));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_wait_is_announced() {
        let (queue, announced) = (StartQueue::new(1), Mutex::new(Vec::new()));
        let [first, second] = [(); 2].map(|()| queue.place(|waits| announced.lock().push(waits)));
        first.take_turn().await;
        tokio::join!(second.take_turn(), async {
            tokio::time::sleep(2 * SILENT_WAIT).await;
            assert_eq!(*announced.lock(), [true]);
            first.give_back();
        });
        assert_eq!(*announced.lock(), [true, false]);
    }
}
