//! Locks of single resources, held for the whole of a change.
//!
//! A unit has to stop before its deletion, which may take minutes, and must not be applied again meanwhile. Rejected:
//! one lock for all. A service that stops slowly would block every other change.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, OwnedMutexGuard};

/// Exclusive access to one resource.
pub(super) type ResourceLock = OwnedMutexGuard<()>;

/// Locks of all resources, by ID.
#[derive(Debug, Default)]
pub(super) struct ResourceLocks(parking_lot::Mutex<HashMap<String, Weak<Mutex<()>>>>);

impl ResourceLocks {
    /// Waits for exclusive access to `id`.
    pub(super) async fn take(&self, id: &str) -> ResourceLock {
        let lock = {
            let mut turns = self.0.lock();
            if let Some(lock) = turns.get(id).and_then(Weak::upgrade) {
                lock
            } else {
                // Unused locks are removed whenever the map would have to grow.
                if turns.len() == turns.capacity() {
                    turns.retain(|_, lock| lock.strong_count() > 0);
                }
                let lock = Arc::default();
                turns.insert(id.to_owned(), Arc::downgrade(&lock));
                lock
            }
        };
        lock.lock_owned().await
    }

    /// Waits for exclusive access to all of these different IDs. The results are in the order of `ids`.
    pub(super) async fn take_all(&self, ids: &[String]) -> Vec<ResourceLock> {
        // All callers lock in the same order, which prevents deadlocks.
        let mut order: Vec<usize> = (0..ids.len()).collect();
        order.sort_by_key(|index| &ids[*index]);
        let mut turns = Vec::with_capacity(ids.len());
        for index in order {
            turns.push((index, self.take(&ids[index]).await));
        }
        turns.sort_by_key(|(index, _)| *index);
        turns.into_iter().map(|(_, turn)| turn).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_turn_is_waited_for_and_forgotten_when_nobody_has_it() {
        let turns = ResourceLocks::default();
        let ids = ["b".to_owned(), "a".to_owned()];
        let both = turns.take_all(&ids).await;
        assert!(turns.take("a").now_or_never().is_none());
        drop(both);
        let _a = turns.take("a").now_or_never().expect("it is free again");
        for number in 0..1_000 {
            drop(turns.take(&number.to_string()).await);
        }
        assert!(turns.0.lock().len() < 1_000);
    }
}
