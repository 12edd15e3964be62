//! The content of a cluster, as one node serves it.
//!
//! Tags, manifests, links and files are records that lead to the record of a blob, which names the two nodes that keep it. The
//! leader restores lost copies and deletes records that nothing needs; each node then deletes its own bytes. Rejected: counts
//! of references in the records, which work that is declared elsewhere could not keep right.
//!
//! Large operations return boxed futures, because each crate that awaits an `async fn` compiles it again.

mod blobs;
mod collector;
mod files;
mod holders;
mod images;
mod inventory;
mod keys;
mod last_copies;
mod limits;
mod listing;
mod losses;
mod placement;
mod reader;
mod record;
mod repair;
mod routes;
mod scrubber;
mod single_node;
mod sweeper;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::declaration::ContentStrategy;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyRange, RangeQuery, Revision, TxnOp};
use revoada_core::timestamp::milliseconds;
use revoada_mesh::keyspace::WallClock;
use revoada_mesh::transport::FramedStream;
use revoada_store::Keyspace;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

pub use self::reader::answer_record_read;
pub use inventory::{ContentItem, ContentItemKind};
pub use keys::KUBERNETES_RELEASE_RECORD;
pub use last_copies::LastCopiesCount;

use self::limits::{COLLECTION_PAUSE_MAX, COLLECTION_PAUSE_MIN, FILE_UPLOADS_MAX, RETENTION_PARTS};
use self::record::ContentChange;
use crate::store::BlobStore;
use crate::transfer::BlobExchange;
use crate::{ContentAddress, ContentError, ContentLosses, ContentNeeds, ContentPeers, SharedRecord};

/// The settings of a node's content.
pub struct ContentSettings {
    /// The folder of its blobs.
    pub folder: PathBuf,
    /// The declared settings.
    pub strategy: ContentStrategy,
    /// The cluster's own keyspace.
    pub keyspace: Arc<dyn Keyspace>,
    /// The other nodes.
    pub peers: Arc<dyn ContentPeers>,
    /// The work that needs images.
    pub needs: Arc<dyn ContentNeeds>,
    /// The time, in milliseconds since 1970.
    pub clock_ms: WallClock,
}

/// The content of a cluster, as one node serves it. Cloning it is cheap. All reads are linearizable unless they say otherwise.
#[derive(Clone)]
pub struct ContentService(Arc<ContentServiceParts>);

struct ContentServiceParts {
    settings: ContentSettings,
    store: BlobStore,
    exchange: BlobExchange,
    /// This node did not replicate at its last read.
    was_left_out: AtomicBool,
    /// The blobs on this disk that have no record, each with the time at which a read first showed that.
    orphans: Mutex<BTreeMap<ContentAddress, Instant>>,
    /// The blobs for which this leader's repair has found no holder.
    suspects: Mutex<BTreeSet<ContentAddress>>,
    losses: watch::Sender<ContentLosses>,
    uploads: Semaphore,
}

/// Ends all transfers when it is dropped.
struct TransfersEnd<'a>(&'a BlobExchange);

impl Drop for TransfersEnd<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl ContentService {
    /// Opens the node's blobs.
    pub async fn start(settings: ContentSettings) -> Result<Self, ContentError> {
        let store = BlobStore::open(&settings.folder).await?;
        Ok(Self(Arc::new(ContentServiceParts {
            exchange: BlobExchange::new(store.clone(), settings.peers.clone()),
            settings,
            store,
            was_left_out: AtomicBool::new(false),
            orphans: Mutex::default(),
            suspects: Mutex::default(),
            losses: watch::Sender::new(ContentLosses::default()),
            uploads: Semaphore::new(FILE_UPLOADS_MAX),
        })))
    }

    /// Verifies, repairs and deletes blobs, until it is dropped. That ends all transfers too.
    pub async fn run(&self) {
        let _end = TransfersEnd(&self.0.exchange);
        futures::join!(
            Box::pin(repair::run(self)),
            Box::pin(losses::run(self)),
            Box::pin(collector::run(self)),
            Box::pin(scrubber::run(self)),
            Box::pin(sweeper::run(self))
        );
    }

    /// Serves a connection of another node until it ends.
    pub async fn serve(&self, peer: NodeId, frames: Box<dyn FramedStream>) {
        self.0.exchange.serve(peer, frames).await;
    }

    /// Returns the declared settings.
    pub fn strategy(&self) -> &ContentStrategy {
        &self.0.settings.strategy
    }

    /// Returns a record of a user of this service. Those named `repository/REPOSITORY\0…` are deleted with the last manifest of
    /// that repository.
    pub fn record<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<SharedRecord>, ContentError>> {
        Box::pin(async move {
            let query = RangeQuery::of(KeyRange::One(keys::side(name)));
            let entry = self.reader().await?.range(query).await?.pop();
            Ok(entry.map(|entry| SharedRecord {
                value: entry.version.value,
                revision: entry.version.mod_revision,
            }))
        })
    }

    /// Replaces or deletes such a record if its revision is `expected`, which is 0 for none. Returns false if it is another.
    pub async fn replace_record(
        &self,
        name: &str,
        expected: Revision,
        value: Option<Bytes>,
    ) -> Result<bool, ContentError> {
        self.replace_record_if(name, value, &[(name, expected)]).await
    }

    /// Replaces or deletes such a record if each of the `expected` records has the revision given with its name.
    pub async fn replace_record_if(
        &self,
        name: &str,
        value: Option<Bytes>,
        expected: &[(&str, Revision)],
    ) -> Result<bool, ContentError> {
        let mut change = ContentChange::default();
        for (name, revision) in expected {
            change.expect(keys::side(name), *revision);
        }
        change.push(match value {
            // A slice of a larger buffer would keep all of that alive.
            Some(value) => TxnOp::put(keys::side(name), Bytes::copy_from_slice(&value)),
            None => TxnOp::delete(KeyRange::One(keys::side(name))),
        });
        self.apply(change).await
    }

    /// Commits a change. Returns false if one of its records has changed since it was read.
    fn apply(&self, change: ContentChange) -> BoxFuture<'_, Result<bool, ContentError>> {
        Box::pin(async move {
            let (_, answer) = self.0.settings.keyspace.txn(change.into_txn()).await?;
            Ok(answer.succeeded)
        })
    }

    fn peers(&self) -> &dyn ContentPeers {
        &*self.0.settings.peers
    }

    /// Returns true if this node leads, and has seen a blob in the records. Costs next to nothing.
    fn has_leaders_work(&self) -> bool {
        let mut has_blobs = false;
        if self.peers().leader() == Some(self.peers().me()) {
            let first = reader::page_of(keys::blobs(), None, 1);
            let look = &mut |view: &revoada_core::keyspace::KeyspaceView| {
                has_blobs = view.range(&first).is_ok_and(|range| !range.entries.is_empty());
            };
            self.0.settings.keyspace.look(look);
        }
        has_blobs
    }

    /// Returns the interval between two collections, and between two sweeps of the disk.
    fn collection_pause(&self) -> Duration {
        (self.strategy().retention / RETENTION_PARTS).clamp(COLLECTION_PAUSE_MIN, COLLECTION_PAUSE_MAX)
    }

    fn retention_ms(&self) -> u64 {
        milliseconds(self.strategy().retention)
    }
}

/// Makes the error of a change whose attempts have all met other changes.
fn contended() -> ContentError {
    let message = "other requests keep changing the same records; nothing was changed: try again";
    ContentError::new(ErrorKind::Unavailable, message)
}
