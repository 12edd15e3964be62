//! Metrics under etcd's own names, so that its dashboards and alerts keep working when revoada replaces it.
//!
//! The names, their types and their buckets are those of etcd 3.6 (`server/etcdserver/metrics.go`,
//! `server/storage/mvcc/metrics.go`, `server/storage/wal/metrics.go`) and of its gRPC interceptor (go-grpc-prometheus).
//! All that the alerts and the dashboard of etcd's mixin use are there (`contrib/mixin`). Of the others, only metrics that
//! have a meaning here are exported. Rejected: zeros for the others. An alert on a metric that never
//! changes is worse than one that reports the metric as missing.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, Response};
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use prometheus_client::metrics::MetricType;
use revoada_store::{GroupMetrics, PeerMetrics};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use crate::EtcdFace;
use crate::http::{CLUSTER_VERSION, SERVED_AS};
use crate::metrics_text::{MetricLabels, MetricSample, MetricsText};

/// The type of a method, named as in the interceptor.
#[derive(Clone, Copy, PartialEq)]
enum MethodKind {
    /// One request, one response.
    Unary,
    /// A unary call that goes through the log.
    Proposal,
    /// One request, a stream of responses.
    Server,
    /// Streams in both directions.
    Both,
}

/// The counted methods, sorted.
const METHODS: [(&str, MethodKind); 50] = [
    ("/etcdserverpb.Auth/AuthDisable", MethodKind::Proposal),
    ("/etcdserverpb.Auth/AuthEnable", MethodKind::Proposal),
    ("/etcdserverpb.Auth/AuthStatus", MethodKind::Unary),
    ("/etcdserverpb.Auth/Authenticate", MethodKind::Unary),
    ("/etcdserverpb.Auth/RoleAdd", MethodKind::Proposal),
    ("/etcdserverpb.Auth/RoleDelete", MethodKind::Proposal),
    ("/etcdserverpb.Auth/RoleGet", MethodKind::Unary),
    ("/etcdserverpb.Auth/RoleGrantPermission", MethodKind::Proposal),
    ("/etcdserverpb.Auth/RoleList", MethodKind::Unary),
    ("/etcdserverpb.Auth/RoleRevokePermission", MethodKind::Proposal),
    ("/etcdserverpb.Auth/UserAdd", MethodKind::Proposal),
    ("/etcdserverpb.Auth/UserChangePassword", MethodKind::Proposal),
    ("/etcdserverpb.Auth/UserDelete", MethodKind::Proposal),
    ("/etcdserverpb.Auth/UserGet", MethodKind::Unary),
    ("/etcdserverpb.Auth/UserGrantRole", MethodKind::Proposal),
    ("/etcdserverpb.Auth/UserList", MethodKind::Unary),
    ("/etcdserverpb.Auth/UserRevokeRole", MethodKind::Proposal),
    ("/etcdserverpb.Cluster/MemberAdd", MethodKind::Proposal),
    ("/etcdserverpb.Cluster/MemberList", MethodKind::Unary),
    ("/etcdserverpb.Cluster/MemberPromote", MethodKind::Proposal),
    ("/etcdserverpb.Cluster/MemberRemove", MethodKind::Proposal),
    ("/etcdserverpb.Cluster/MemberUpdate", MethodKind::Proposal),
    ("/etcdserverpb.KV/Compact", MethodKind::Proposal),
    ("/etcdserverpb.KV/DeleteRange", MethodKind::Proposal),
    ("/etcdserverpb.KV/Put", MethodKind::Proposal),
    ("/etcdserverpb.KV/Range", MethodKind::Unary),
    ("/etcdserverpb.KV/Txn", MethodKind::Proposal),
    ("/etcdserverpb.Lease/LeaseGrant", MethodKind::Proposal),
    ("/etcdserverpb.Lease/LeaseKeepAlive", MethodKind::Both),
    ("/etcdserverpb.Lease/LeaseLeases", MethodKind::Unary),
    ("/etcdserverpb.Lease/LeaseRevoke", MethodKind::Proposal),
    ("/etcdserverpb.Lease/LeaseTimeToLive", MethodKind::Unary),
    ("/etcdserverpb.Maintenance/Alarm", MethodKind::Unary),
    ("/etcdserverpb.Maintenance/Defragment", MethodKind::Unary),
    ("/etcdserverpb.Maintenance/Downgrade", MethodKind::Unary),
    ("/etcdserverpb.Maintenance/Hash", MethodKind::Unary),
    ("/etcdserverpb.Maintenance/HashKV", MethodKind::Unary),
    ("/etcdserverpb.Maintenance/MoveLeader", MethodKind::Unary),
    ("/etcdserverpb.Maintenance/Snapshot", MethodKind::Server),
    ("/etcdserverpb.Maintenance/Status", MethodKind::Unary),
    ("/etcdserverpb.Watch/Watch", MethodKind::Both),
    ("/grpc.health.v1.Health/Check", MethodKind::Unary),
    ("/grpc.health.v1.Health/Watch", MethodKind::Server),
    ("/v3electionpb.Election/Campaign", MethodKind::Unary),
    ("/v3electionpb.Election/Leader", MethodKind::Unary),
    ("/v3electionpb.Election/Observe", MethodKind::Server),
    ("/v3electionpb.Election/Proclaim", MethodKind::Unary),
    ("/v3electionpb.Election/Resign", MethodKind::Unary),
    ("/v3lockpb.Lock/Lock", MethodKind::Unary),
    ("/v3lockpb.Lock/Unlock", MethodKind::Unary),
];

/// gRPC's code for a call that the client has cancelled.
const CANCELED: usize = 1;
/// gRPC's code for an unavailable service.
const UNAVAILABLE: usize = 14;

/// The interceptor's names of gRPC's codes, by their numbers.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Counters of calls.
pub(super) struct CallCounters {
    methods: [MethodCounters; METHODS.len()],
    /// Proposals without a response yet.
    pending: AtomicU64,
    /// Proposals that failed without a leader or a quorum, or have an unknown outcome.
    failed: AtomicU64,
}

#[derive(Default)]
struct MethodCounters {
    started: AtomicU64,
    /// Finished calls by code.
    handled: [AtomicU64; CODES.len()],
    /// Finished calls by duration, in the classes of [`HANDLING_MS`]; the last one has no limit.
    durations: [AtomicU64; HANDLING_MS.len() + 1],
    /// The sum of all durations.
    micros: AtomicU64,
}

/// The limits of the interceptor's histogram (`DefBuckets` of Prometheus' library), in milliseconds.
const HANDLING_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

impl Default for CallCounters {
    fn default() -> Self {
        Self {
            methods: std::array::from_fn(|_| MethodCounters::default()),
            pending: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }
}

/// A counted call. If it is dropped before its end, its client has cancelled it.
pub(super) struct CountedCall {
    calls: Arc<CallCounters>,
    place: usize,
    begun: Instant,
    code: usize,
}

impl CountedCall {
    /// Counts a call; returns `None` for methods without metrics.
    pub fn of(calls: &Arc<CallCounters>, path: &str) -> Option<Self> {
        let place = METHODS.binary_search_by_key(&path, |(path, _)| path).ok()?;
        calls.methods[place].started.fetch_add(1, Ordering::Relaxed);
        if METHODS[place].1 == MethodKind::Proposal {
            calls.pending.fetch_add(1, Ordering::Relaxed);
        }
        let calls = calls.clone();
        Some(Self {
            calls,
            place,
            begun: Instant::now(),
            code: CANCELED,
        })
    }

    /// Counts the result; that of a stream when its last response was sent.
    pub fn answered(mut self, response: Response<Body>) -> Response<Body> {
        let is_unary = matches!(METHODS[self.place].1, MethodKind::Unary | MethodKind::Proposal);
        // The code of a successful call is in the trailers, which do not exist yet.
        let code = code_of(response.headers());
        if is_unary || code.is_some() {
            self.code = code.unwrap_or(0);
            return response;
        }
        response.map(|body| Body::new(CountedBody { body, call: Some(self) }))
    }
}

/// Returns the code in the headers or trailers of a response.
fn code_of(headers: &HeaderMap) -> Option<usize> {
    static STATUS: HeaderName = HeaderName::from_static("grpc-status");
    let code = headers.get(&STATUS)?.to_str().ok()?.parse().ok()?;
    Some(code).filter(|code| *code < CODES.len())
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        let (calls, counters) = (&self.calls, &self.calls.methods[self.place]);
        counters.handled[self.code].fetch_add(1, Ordering::Relaxed);
        let took = self.begun.elapsed();
        let class = HANDLING_MS.partition_point(|limit| Duration::from_millis(*limit) < took);
        counters.durations[class].fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        counters.micros.fetch_add(micros, Ordering::Relaxed);
        if METHODS[self.place].1 == MethodKind::Proposal {
            calls.pending.fetch_sub(1, Ordering::Relaxed);
            if self.code == UNAVAILABLE {
                calls.failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// The responses of a stream, whose end is counted.
struct CountedBody {
    body: Body,
    call: Option<CountedCall>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let code = match &frame {
            Some(Ok(frame)) => frame.trailers_ref().map(|trailers| code_of(trailers).unwrap_or(0)),
            Some(Err(status)) => Some(status.code() as usize),
            None => Some(0),
        };
        if let Some(code) = code
            && let Some(mut call) = self.call.take()
        {
            call.code = code;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl EtcdFace {
    /// Returns all metrics with etcd's names.
    pub(super) fn render_metrics(&self) -> String {
        let mut text = MetricsText::default();
        let standing = self.group.standing();
        let metrics = self.group.figures();
        let flag = u64::from;
        text.gauge(
            "etcd_server_has_leader",
            "1 if there is a leader, else 0",
            flag(standing.leader.is_some()),
        );
        let leads = standing.leader == Some(standing.member);
        text.gauge(
            "etcd_server_is_leader",
            "1 if this member is the leader, else 0",
            flag(leads),
        );
        text.gauge(
            "etcd_server_is_learner",
            "1 if this member is a learner, else 0",
            flag(standing.learner),
        );
        let id = format!("{:x}", standing.member);
        text.info_gauge(
            "etcd_server_id",
            "The id of this member, in hexadecimal",
            "server_id",
            &id,
        );
        let version = "The version of etcd whose API is served";
        text.info_gauge("etcd_server_version", version, "server_version", SERVED_AS);
        text.info_gauge(
            "etcd_cluster_version",
            "The version of etcd whose API the cluster serves",
            "cluster_version",
            CLUSTER_VERSION,
        );
        text.counter(
            "etcd_server_leader_changes_seen_total",
            "The number of leader changes seen",
            metrics.leader_changes,
        );
        text.gauge(
            "etcd_server_proposals_committed_total",
            "The index of the last committed entry",
            metrics.committed_index,
        );
        text.gauge(
            "etcd_server_proposals_applied_total",
            "The index of the last applied entry",
            standing.applied_index,
        );
        let pending = self.calls.pending.load(Ordering::Relaxed);
        text.gauge(
            "etcd_server_proposals_pending",
            "The number of pending proposals",
            pending,
        );
        let failed = self.calls.failed.load(Ordering::Relaxed);
        let help = "The number of proposals that failed, or whose outcome is unknown";
        text.counter("etcd_server_proposals_failed_total", help, failed);
        let quota = self.options.quota_bytes.unwrap_or(0);
        text.gauge(
            "etcd_server_quota_backend_bytes",
            "The quota, in bytes; 0 for none",
            quota,
        );
        self.keyspace_metrics(&mut text);
        disk_metrics(&mut text, &metrics);
        network_metrics(&mut text, &metrics);
        self.calls.write_metrics(&mut text);
        text.finish()
    }

    fn keyspace_metrics(&self, text: &mut MetricsText) {
        let sizes = self.at_hand(super::maintenance::sizes);
        let name = "etcd_mvcc_db_total_size_in_bytes";
        text.gauge(
            name,
            "The size of keys, values and history, in bytes",
            sizes.total_bytes,
        );
        let name = "etcd_mvcc_db_total_size_in_use_in_bytes";
        text.gauge(
            name,
            "The size of the present keys and values, in bytes",
            sizes.in_use_bytes,
        );
        let (keys, revision, compacted) =
            self.at_hand(|view| (view.len() as u64, view.revision(), view.compacted_revision()));
        text.gauge("etcd_debugging_mvcc_keys_total", "The number of keys", keys);
        text.gauge("etcd_debugging_mvcc_current_revision", "The current revision", revision);
        let help = "The last compacted revision";
        text.gauge("etcd_debugging_mvcc_compact_revision", help, compacted);
    }
}

/// Writes the histograms of the log's sync times.
fn disk_metrics(text: &mut MetricsText, metrics: &GroupMetrics) {
    let mut syncs = |name, help| {
        text.family(
            name,
            MetricType::Histogram,
            help,
            [(Vec::new(), (&metrics.syncs).into())],
        )
    };
    syncs(
        "etcd_disk_wal_fsync_duration_seconds",
        "The time until a write of the log is durable, in seconds",
    );
    // etcd commits changes to its log, and later to its database. Here the log is the only place.
    syncs(
        "etcd_disk_backend_commit_duration_seconds",
        "The time until changes are committed to disk, in seconds: that of the log",
    );
}

/// Writes the metrics of the connections to other members and to clients.
fn network_metrics(text: &mut MetricsText, metrics: &GroupMetrics) {
    let member = |label, peer: &PeerMetrics| vec![(label, format!("{:x}", peer.member))];
    let mut counters = |name, help, label, count: fn(&PeerMetrics) -> u64| {
        let sample = |peer| (member(label, peer), MetricSample::Number(count(peer)));
        text.family(name, MetricType::Counter, help, metrics.peers.iter().map(sample));
    };
    counters(
        "etcd_network_peer_sent_failures_total",
        "The number of probes that another member did not answer",
        "To",
        |peer| peer.failures,
    );
    counters(
        "etcd_network_peer_sent_bytes_total",
        "The number of bytes sent to another member",
        "To",
        |peer| peer.bytes.sent,
    );
    counters(
        "etcd_network_peer_received_bytes_total",
        "The number of bytes received from another member",
        "From",
        |peer| peer.bytes.received,
    );
    text.family(
        "etcd_network_peer_round_trip_time_seconds",
        MetricType::Histogram,
        "The time until another member answers a probe, in seconds",
        metrics
            .peers
            .iter()
            .map(|peer| (member("To", peer), (&peer.round_trips).into())),
    );
    let clients = metrics.client_bytes;
    text.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "The number of bytes received from clients",
        clients.received,
    );
    text.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "The number of bytes sent to clients",
        clients.sent,
    );
}

fn method_labels(path: &str, kind: MethodKind) -> MetricLabels {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or((path, ""));
    let kind = match kind {
        MethodKind::Unary | MethodKind::Proposal => "unary",
        MethodKind::Server => "server_stream",
        MethodKind::Both => "bidi_stream",
    };
    let labels = [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)];
    labels.map(|(label, value)| (label, value.to_owned())).into()
}

impl CallCounters {
    /// Writes the metrics of the methods that were called.
    fn write_metrics(&self, text: &mut MetricsText) {
        let (mut started, mut handled, mut durations) = (Vec::new(), Vec::new(), Vec::new());
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let methods = METHODS.iter().zip(&self.methods);
        for ((path, kind), method) in methods.filter(|(_, method)| load(&method.started) > 0) {
            let labels = method_labels(path, *kind);
            started.push((labels.clone(), MetricSample::Number(load(&method.started))));
            for (code, count) in CODES.iter().zip(&method.handled).filter(|(_, count)| load(count) > 0) {
                let labels = [vec![("grpc_code", (*code).to_owned())], labels.clone()].concat();
                handled.push((labels, MetricSample::Number(load(count))));
            }
            let counts: Vec<u64> = method.durations.iter().map(load).collect();
            if counts.iter().any(|count| *count > 0) {
                let limits = HANDLING_MS.map(Duration::from_millis).into();
                let total = Duration::from_micros(load(&method.micros));
                durations.push((labels, MetricSample::Durations { limits, counts, total }));
            }
        }
        let help = "The number of calls started";
        text.family("grpc_server_started_total", MetricType::Counter, help, started);
        let help = "The number of calls answered, refused or cancelled";
        text.family("grpc_server_handled_total", MetricType::Counter, help, handled);
        let help = "The duration of calls, in seconds";
        text.family("grpc_server_handling_seconds", MetricType::Histogram, help, durations);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_found_by_their_paths() {
        assert!(METHODS.is_sorted_by_key(|(path, _)| path));
    }
}
