//! A keyspace that lives as long as its process: for tests, for experiments, and as the reference for other backends.

use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::keyspace::{KeyspaceOperation, KeyspaceOutcome, KeyspaceView, Revision};

use crate::capability::{Capabilities, Capability};
use crate::clock::MillisClock;
use crate::keyspace::{Consistency, Keyspace, KeyspaceError, SnapshotExtras};
use crate::keyspace_backend::KeyspaceBackend;
use crate::limits::LEASES_EXPIRED_MAX;
use crate::local::{LocalKeyspace, Volatile};

/// Keeps resources in memory. It has every capability of a keyspace except durability and replication.
pub type MemoryBackend = KeyspaceBackend<MemoryKeyspace>;

impl MemoryBackend {
    /// The name used in declarations.
    pub const NAME: &'static str = "memory";

    const CAPABILITIES: Capabilities = Capabilities::of(&Capability::ALL)
        .without(Capability::Durable)
        .without(Capability::Replicated);

    /// Creates an empty backend. Its leases never expire, as it has no clock; see [`MemoryKeyspace::with_clock`].
    pub fn new() -> Self {
        Self::over(Arc::new(MemoryKeyspace::new()))
    }

    /// Creates a backend on a keyspace that is used in other ways, too.
    pub fn over(keyspace: Arc<MemoryKeyspace>) -> Self {
        Self::on(Self::NAME, Self::CAPABILITIES, keyspace)
    }
}

impl Default for MemoryBackend {
    fn default() -> Self {
        Self::new()
    }
}

/// A keyspace in memory.
pub struct MemoryKeyspace {
    local: LocalKeyspace<Volatile>,
    clock: MillisClock,
}

impl MemoryKeyspace {
    /// Creates an empty keyspace whose clock stands still: leases never expire.
    pub fn new() -> Self {
        Self::with_clock(Arc::new(|| 0))
    }

    /// Creates an empty keyspace whose leases expire by this clock (milliseconds since the Unix epoch): when it is next
    /// used, or when [`Self::expire_leases`] is called.
    pub fn with_clock(clock: MillisClock) -> Self {
        Self {
            local: LocalKeyspace::new(KeyspaceView::new(), Volatile),
            clock,
        }
    }

    /// Revokes the leases whose TTL has run out, for callers with a timer.
    pub fn expire_leases(&self) {
        let now_ms = (self.clock)();
        loop {
            let ids = self.local.view().leases_over(now_ms, LEASES_EXPIRED_MAX);
            if ids.is_empty()
                || self
                    .local
                    .execute(KeyspaceOperation::LeaseExpire {
                        ids,
                        ends: Vec::new(),
                        now_ms,
                    })
                    .is_err()
            {
                return;
            }
        }
    }
}

impl Default for MemoryKeyspace {
    fn default() -> Self {
        Self::new()
    }
}

#[async_trait]
impl Keyspace for MemoryKeyspace {
    async fn execute(&self, mut operation: KeyspaceOperation) -> Result<KeyspaceOutcome, KeyspaceError> {
        self.expire_leases();
        if let Some(time) = operation.time_mut() {
            *time = (self.clock)();
        }
        self.local.execute(operation)
    }

    async fn view(&self, _: Consistency) -> Result<KeyspaceView, KeyspaceError> {
        Ok(self.view_at_hand())
    }

    fn view_at_hand(&self) -> KeyspaceView {
        self.expire_leases();
        self.local.view()
    }

    async fn changed(&self, revision: Revision) -> Option<Revision> {
        self.local.changed(revision).await
    }

    fn time_ms(&self) -> u64 {
        (self.clock)()
    }

    fn snapshot_extras(&self) -> SnapshotExtras {
        SnapshotExtras::of(&self.view_at_hand())
    }
}
