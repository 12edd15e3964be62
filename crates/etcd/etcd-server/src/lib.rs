//! The etcd API: etcd v3 over gRPC and JSON, so that etcd's clients work with a cluster of revoada.
//!
//! The keyspace already has etcd's semantics, so this module only translates. One property of etcd is implemented here:
//! the code and the text of each error, on which clients match ([`refusal`]).
//!
//! Keys of etcd's clients are stored under a prefix of their own ([`keys`]), beside resources, and share their
//! revisions: a client sees the revisions of other writes as gaps, like those of keys that it does not watch.
//!
//! | service | supported calls |
//! |---|---|
//! | KV, Watch, Lease | all |
//! | Lock, Election | all, built on the other three |
//! | Auth | all |
//! | Cluster | all; in a declared cluster the members are its nodes, and the topology decides who votes |
//! | Maintenance | all; there is nothing to defragment |
//! | Health | all (gRPC's standard service) |

#![warn(clippy::unwrap_used)]

mod alarm;
mod auth;
mod call_layer;
mod certificate;
mod cluster;
mod compaction;
mod database;
mod dispatch;
mod election;
mod gateway;
mod health;
mod http;
mod keys;
mod kv;
mod learner;
mod lease;
mod lock;
mod maintenance;
mod metrics;
mod metrics_text;
mod options;
#[cfg(test)]
mod pinned_file;
mod queue;
mod record;
mod refusal;
mod service;
mod snapshot;
mod txn;
mod watch;

use std::sync::Arc;

use axum::http::{Extensions, HeaderMap, HeaderName};
use bytes::Bytes;
use revoada_core::keyspace::{
    KeyEntry, KeyVersion, KeyspaceOperation, KeyspaceOutcome, KeyspaceView, OperationAnswer, Revision,
};
use revoada_core::limits::ETCD_REQUEST_ROOM_BYTES;
use revoada_etcd_proto::etcdserverpb::ResponseHeader;
use revoada_etcd_proto::mvccpb;
use revoada_store::{Consistency, Keyspace, RaftGroup};
use tokio::sync::{Semaphore, watch as channel};
use tonic::Status;

pub use alarm::room;
pub use auth::{NodeOperator, users_record};
pub use certificate::CertificateName;
pub use http::{API_VERSION, SERVED_AS};
pub use options::{AutoCompaction, EtcdOptions};
use record::KeyspaceRecord;
use refusal::refused;
pub use service::EtcdApiService;
use watch::WatchHub;

/// Fills a buffer with random bytes.
pub type RandomSource = Arc<dyn Fn(&mut [u8]) -> std::io::Result<()> + Send + Sync>;

/// Returns the wall clock in milliseconds since 1970. Login tokens expire by it, leases do not (`Keyspace::time_ms`).
pub type TokenClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Translates the caller that a listener stored in a request's extensions into this API's types: [`NodeOperator`] and
/// [`CertificateName`].
pub type IdentifyCaller = fn(&mut Extensions);

/// The etcd API of a node. Cloning it is cheap.
#[derive(Clone)]
pub struct EtcdFace {
    keyspace: Arc<dyn Keyspace>,
    group: Arc<dyn RaftGroup>,
    clock_ms: TokenClock,
    entropy: RandomSource,
    metrics: Arc<dyn Fn() -> String + Send + Sync>,
    stopping: Option<channel::Receiver<bool>>,
    introduce: IdentifyCaller,
    options: Arc<EtcdOptions>,
    user_record: Arc<KeyspaceRecord<auth::AuthStore>>,
    used_tokens: Arc<auth::UsedTokens>,
    alarm_record: Arc<KeyspaceRecord<alarm::Alarms>>,
    downgrade_record: Arc<KeyspaceRecord<maintenance::Downgrade>>,
    snapshots: Arc<Semaphore>,
    calls: Arc<metrics::CallCounters>,
    hub: Arc<WatchHub>,
    cluster_id: u64,
    member_id: u64,
}

impl EtcdFace {
    /// Makes the API of `keyspace`, with the members of `group`. `entropy` provides the ids of leases that clients do
    /// not choose, and the secret that signs tokens.
    pub fn new(
        keyspace: Arc<dyn Keyspace>,
        group: Arc<dyn RaftGroup>,
        clock_ms: TokenClock,
        entropy: RandomSource,
    ) -> Self {
        let standing = group.standing();
        Self {
            hub: WatchHub::new(keyspace.clone(), None),
            keyspace,
            clock_ms,
            entropy,
            metrics: Arc::new(String::new),
            stopping: None,
            introduce: |_| {},
            options: Arc::default(),
            user_record: Arc::new(auth::record()),
            used_tokens: Arc::default(),
            alarm_record: Arc::new(alarm::record()),
            downgrade_record: Arc::new(maintenance::downgrade_record()),
            snapshots: Arc::new(snapshot::places()),
            calls: Arc::default(),
            cluster_id: standing.cluster,
            member_id: standing.member,
            group,
        }
    }

    /// Adds the result of `text`, in Prometheus' text format, to `/metrics`.
    #[must_use]
    pub fn with_metrics(mut self, text: impl Fn() -> String + Send + Sync + 'static) -> Self {
        self.metrics = Arc::new(text);
        self
    }

    /// Ends all streams when `stopping` becomes true or its sender is dropped.
    #[must_use]
    pub fn with_stopping(mut self, stopping: channel::Receiver<bool>) -> Self {
        self.hub = WatchHub::new(self.keyspace.clone(), Some(stopping.clone()));
        self.stopping = Some(stopping);
        self
    }

    /// Identifies callers by the extensions that `introduce` adds to each request.
    #[must_use]
    pub fn with_callers(mut self, introduce: IdentifyCaller) -> Self {
        self.introduce = introduce;
        self
    }

    /// Replaces etcd's default options.
    #[must_use]
    pub fn with_options(mut self, options: EtcdOptions) -> Self {
        self.options = Arc::new(options);
        self
    }

    /// Returns the size of the largest accepted message, in bytes. Larger watch responses are sent in fragments to
    /// clients that accept them.
    fn message_bytes_max(&self) -> usize {
        self.options.request_bytes_max.saturating_add(ETCD_REQUEST_ROOM_BYTES)
    }

    /// Returns a random number.
    fn draw(&self) -> Result<u64, Status> {
        let mut bytes = [0; 8];
        match (self.entropy)(&mut bytes) {
            Ok(()) => Ok(u64::from_le_bytes(bytes)),
            Err(error) => Err(Status::internal(format!(
                "the operating system returned no random bytes: {error}"
            ))),
        }
    }

    /// Returns the header of a response.
    fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision: revision as i64,
            raft_term: self.group.term(),
        })
    }

    /// Returns the header of a response without keys.
    fn header_now(&self) -> Option<ResponseHeader> {
        self.header(self.revision())
    }

    /// Calls `look` with this node's present state.
    fn at_hand<T>(&self, look: impl FnOnce(&KeyspaceView) -> T) -> T {
        let mut look = Some(look);
        let mut seen = None;
        self.keyspace.look(&mut |view| {
            if let Some(look) = look.take() {
                seen = Some(look(view));
            }
        });
        seen.unwrap_or_else(|| unreachable!("a keyspace shows its state to whoever looks"))
    }

    /// Returns the revision of this node's present state.
    fn revision(&self) -> Revision {
        self.at_hand(KeyspaceView::revision)
    }

    async fn view(&self, consistency: Consistency) -> Result<KeyspaceView, Status> {
        self.keyspace.view(consistency).await.map_err(refused)
    }

    /// Executes an operation. A refusal becomes etcd's error.
    async fn execute(&self, operation: KeyspaceOperation) -> Result<KeyspaceOutcome, Status> {
        self.keyspace.execute(operation).await.map_err(refused)
    }

    /// Resolves when this node stops.
    fn stopping(&self) -> impl Future<Output = ()> + Send + 'static {
        let stopping = self.stopping.clone();
        async move {
            match stopping {
                // The node drops its sender when it stops.
                Some(mut stopping) => drop(stopping.wait_for(|stopping| *stopping).await),
                None => std::future::pending().await,
            }
        }
    }
}

/// True if only members that know a leader may serve a request (etcd: `WithRequireLeader`).
fn needs_leader(headers: &HeaderMap) -> bool {
    static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
    headers.get(&HAS_LEADER).is_some_and(|asked| asked == "true")
}

/// Converts an entry to the protocol's message.
#[inline]
fn key_value(entry: KeyEntry) -> mvccpb::KeyValue {
    version_of(keys::shown(entry.key), entry.version)
}

/// Converts a version of a key without the prefix to the protocol's message.
#[inline]
fn version_of(key: Bytes, version: KeyVersion) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key,
        create_revision: version.create_revision as i64,
        mod_revision: version.mod_revision as i64,
        version: version.version as i64,
        value: version.value,
        lease: version.lease as i64,
    }
}

/// Reports an answer of another kind than its operation, which would be a bug of the keyspace.
fn mismatched(answer: &OperationAnswer) -> Status {
    tracing::error!(?answer, "the keyspace returned an unexpected response");
    Status::internal("the keyspace returned an unexpected response")
}
