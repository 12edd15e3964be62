//! Options of the etcd API, with etcd's defaults.

use std::time::Duration;

use revoada_core::limits::{DOCUMENT_BYTES_MAX, ETCD_LEASE_TTL_S_MIN, ETCD_TXN_OPS_MAX, ETCD_WATCH_PROGRESS_MS};

/// etcd's default quota, in bytes.
pub const QUOTA_BYTES: u64 = 2 << 30;

/// The options of the etcd API, which correspond to flags of etcd.
#[derive(Debug, Clone)]
pub struct EtcdOptions {
    /// Size of the keyspace in bytes above which puts are refused and the alarm NOSPACE is raised; none for no limit
    /// (`--quota-backend-bytes`, where 0 stands for the default and a negative number for none).
    pub quota_bytes: Option<u64>,
    /// Compacts a full keyspace, and ends the alarm NOSPACE once there is room again.
    pub recovers: bool,
    /// Automatic compaction by the leader (`--auto-compaction-mode`, `--auto-compaction-retention`).
    pub auto_compaction: Option<AutoCompaction>,
    /// TTL of a login token (`--auth-token-ttl`).
    pub token_ttl: Duration,
    /// Each use of a token restarts its TTL, as with `--auth-token simple`. With `jwt` a token expires at a fixed time.
    pub tokens_renew: bool,
    /// Cost of hashing a password with bcrypt, 4 to 31 (`--bcrypt-cost`).
    pub bcrypt_cost: u32,
    /// The common name in a client's certificate logs it in (`--client-cert-auth`).
    pub certificate_names: bool,
    /// The greatest number of compares in a transaction, and of operations in each branch (`--max-txn-ops`).
    pub txn_ops_max: usize,
    /// Size of the largest request, in bytes (`--max-request-bytes`).
    pub request_bytes_max: usize,
    /// Time without events after which a watch with `progress_notify` gets a progress response
    /// (`--watch-progress-notify-interval`).
    pub progress_interval: Duration,
    /// The shortest TTL of a lease, in seconds; shorter ones are raised to it.
    pub lease_ttl_s_min: i64,
    /// Serves the JSON gateway (`--enable-grpc-gateway`).
    pub json_gateway: bool,
    /// Snapshots have etcd's format, for a member that replaces an etcd. Otherwise they have revoada's.
    pub etcd_snapshots: bool,
}

/// The revisions that automatic compaction removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Revisions older than this.
    Periodic(Duration),
    /// All but this many of the newest revisions.
    Revisions(u64),
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self {
            quota_bytes: Some(QUOTA_BYTES),
            recovers: false,
            auto_compaction: None,
            token_ttl: Duration::from_secs(300),
            tokens_renew: true,
            bcrypt_cost: 10,
            certificate_names: false,
            txn_ops_max: ETCD_TXN_OPS_MAX,
            request_bytes_max: DOCUMENT_BYTES_MAX,
            progress_interval: Duration::from_millis(ETCD_WATCH_PROGRESS_MS),
            lease_ttl_s_min: ETCD_LEASE_TTL_S_MIN,
            json_gateway: true,
            etcd_snapshots: false,
        }
    }
}
