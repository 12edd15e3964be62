//! A keyspace in one process: the common part of the memory and the folder backend.
//!
//! Operations run one after the other on a copy of the root, which costs nothing. The copy is made durable first, where
//! a disk is behind it, and only then becomes the state: a reader never sees what a crash could undo. Rejected:
//! changing the state in place and undoing the change when the disk refuses.

use parking_lot::{Mutex, RwLock};
use revoada_core::keyspace::{KeyspaceOperation, KeyspaceOutcome, KeyspaceView, Revision};
use tokio::sync::watch;

use crate::keyspace::KeyspaceError;
use crate::limits::{HISTORY_BYTES_MAX, HISTORY_EVENTS_MAX};

/// Makes an operation durable before readers see it.
pub(crate) trait Durability: Send {
    /// Makes the difference between `before` and `after` durable, or fails with nothing changed, or with
    /// `OutcomeUnknown`.
    fn commit(
        &mut self,
        before: &KeyspaceView,
        after: &KeyspaceView,
        operation: &KeyspaceOperation,
    ) -> Result<(), KeyspaceError>;
}

/// No durability: the state is lost with the process.
#[derive(Debug)]
pub(crate) struct Volatile;

impl Durability for Volatile {
    fn commit(&mut self, _: &KeyspaceView, _: &KeyspaceView, _: &KeyspaceOperation) -> Result<(), KeyspaceError> {
        Ok(())
    }
}

/// The state, and the lock that orders its changes.
pub(crate) struct LocalKeyspace<D> {
    state: RwLock<KeyspaceView>,
    /// Held from reading the state to replacing it: the order of operations.
    order: Mutex<D>,
    newest: watch::Sender<Revision>,
}

impl<D: Durability> LocalKeyspace<D> {
    pub(crate) fn new(state: KeyspaceView, durability: D) -> Self {
        let newest = watch::Sender::new(state.revision());
        Self {
            state: RwLock::new(state),
            order: Mutex::new(durability),
            newest,
        }
    }

    /// Executes an operation. Blocks until it is durable.
    pub(crate) fn execute(&self, operation: KeyspaceOperation) -> Result<KeyspaceOutcome, KeyspaceError> {
        let mut durability = self.order.lock();
        let before = self.view();
        let mut after = before.clone();
        let outcome = after.apply(operation.clone())?;
        if outcome.changed {
            durability.commit(&before, &after, &operation)?;
            bound_history(&mut after);
        }
        *self.state.write() = after;
        // A compaction changes no revision, and watchers behind it are to learn of it, too: all are woken.
        self.newest.send_replace(outcome.revision);
        Ok(outcome)
    }

    pub(crate) fn view(&self) -> KeyspaceView {
        self.state.read().clone()
    }

    /// Returns when the state is above `revision`.
    pub(crate) async fn changed(&self, revision: Revision) -> Option<Revision> {
        let mut newest = self.newest.subscribe();
        // The sender lives as long as `self`, which is borrowed here.
        newest
            .wait_for(|newest| *newest > revision)
            .await
            .ok()
            .map(|newest| *newest)
    }

    /// Passes the durability to `look` while writers wait.
    pub(crate) fn with_durability<T>(&self, look: impl FnOnce(&D) -> T) -> T {
        look(&self.order.lock())
    }
}

impl LocalKeyspace<Volatile> {
    /// Changes the state by a function that is no operation, completely or not at all. Returns the revision that
    /// `change` returns.
    pub(crate) fn change(
        &self,
        change: impl FnOnce(&mut KeyspaceView) -> Result<Revision, KeyspaceError>,
    ) -> Result<Revision, KeyspaceError> {
        let _order = self.order.lock();
        let mut after = self.view();
        let revision = change(&mut after)?;
        bound_history(&mut after);
        *self.state.write() = after;
        self.newest.send_replace(revision);
        Ok(revision)
    }
}

/// Compacts the older half of the history until it fits its limits.
fn bound_history(view: &mut KeyspaceView) {
    while view.history_events() > HISTORY_EVENTS_MAX || view.history_bytes() > HISTORY_BYTES_MAX {
        let oldest = view.oldest_readable();
        let middle = oldest + (view.revision() - oldest).div_ceil(2);
        if middle <= oldest || view.apply(KeyspaceOperation::Compact { revision: middle }).is_err() {
            return;
        }
    }
}
