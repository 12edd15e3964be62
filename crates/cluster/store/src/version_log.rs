//! The log that records the authors of changes.
//!
//! The trait of backends takes an author. Rejected: defining it in `versions`, which wraps backends.

use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::keyspace::Txn;
use revoada_core::versions::{Authorship, ReportedChange, VersionTrails};

use crate::keyspace::{KeyspaceError, TxnOutcome};

/// The replicated state and the log of a cluster, as far as they concern versions.
#[async_trait]
pub trait VersionLog: Send + Sync {
    /// Returns the time, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// Executes a transaction that writes one resource in the cluster's keyspace, and records its author.
    async fn txn(&self, txn: Txn, by: Authorship) -> Result<TxnOutcome, KeyspaceError>;

    /// Records a change in another backend.
    async fn report(&self, change: ReportedChange) -> Result<(), KeyspaceError>;

    /// Waits until the state at hand has every entry that was committed before the call.
    async fn confirm(&self) -> Result<(), KeyspaceError>;

    /// Passes the trails at hand to `look`. Writers wait meanwhile, so it has to be short.
    fn look(&self, look: &mut dyn FnMut(&VersionTrails));
}

/// A user who writes, and the log that records it.
#[derive(Clone)]
pub struct ResourceAuthor {
    pub(crate) name: Arc<str>,
    pub(crate) log: Arc<dyn VersionLog>,
}

impl ResourceAuthor {
    /// Returns the authorship of a change that happens now.
    pub(crate) fn now(&self) -> Authorship {
        Authorship {
            author: Arc::clone(&self.name),
            time_ms: self.log.now_ms(),
        }
    }
}
