//! All flags of etcd 3.6, in order, each with its default and its treatment.

/// The treatment of one of etcd's flags by this program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlagTreatment {
    /// It works as in etcd.
    Honoured,
    /// It is ignored, which does no harm; the reason.
    Ignored(&'static str),
    /// The flag is unsupported, and a user who sets it relies on its effect. Holds the reason.
    Refused(&'static str),
}

/// A flag.
#[derive(Debug, Clone, Copy)]
pub struct EtcdFlag {
    /// Its name.
    pub name: &'static str,
    /// The flag is a boolean: its value follows `=`, or is left out.
    pub is_switch: bool,
    /// Its value if it is not set.
    pub default: &'static str,
    /// Its treatment by this program.
    pub treatment: FlagTreatment,
}

impl EtcdFlag {
    /// Returns true if the flag takes a duration, as its default shows.
    pub fn is_duration(&self) -> bool {
        self.default.ends_with(['s', 'm', 'h']) && self.default.starts_with(|c: char| c.is_ascii_digit())
    }
}

use FlagTreatment::{Honoured, Ignored, Refused};

const fn text(name: &'static str, default: &'static str, treatment: FlagTreatment) -> EtcdFlag {
    let is_switch = false;
    EtcdFlag {
        name,
        is_switch,
        default,
        treatment,
    }
}

const fn switch(name: &'static str, default: &'static str, treatment: FlagTreatment) -> EtcdFlag {
    let is_switch = true;
    EtcdFlag {
        name,
        is_switch,
        default,
        treatment,
    }
}

/// The treatment of flags that etcd 3.6 itself ignores, whatever their value.
pub const OBSOLETE: FlagTreatment = Ignored("etcd 3.6 ignores it too");

/// A flag of old versions that etcd 3.6 accepts and ignores, because scripts still set it.
const fn obsolete(name: &'static str) -> EtcdFlag {
    switch(name, "false", OBSOLETE)
}

const NO_BBOLT: FlagTreatment = Ignored("it tunes a storage engine that is not used here");
const NO_FILES: FlagTreatment = Ignored("old logs and snapshots are deleted automatically");
const NO_DISCOVERY: FlagTreatment = Refused("only --initial-cluster names the members");
const NO_TRACING: FlagTreatment = Ignored("there is no distributed tracing");
const NO_CHECK: FlagTreatment = Ignored("checksums on disk and in the log are always verified");
const NO_WARNING: FlagTreatment = Ignored("slow requests are not logged one by one");
const OWN_TIMES: FlagTreatment = Ignored("connections have fixed timeouts");

/// All flags of etcd 3.6.
pub const FLAGS: &[EtcdFlag] = &[
    text("advertise-client-urls", "http://localhost:2379", Honoured),
    text("auth-token", "simple", Honoured),
    text("auth-token-ttl", "300", Honoured),
    text("auto-compaction-mode", "periodic", Honoured),
    text("auto-compaction-retention", "0", Honoured),
    switch("auto-tls", "false", Honoured),
    text("backend-batch-interval", "0s", NO_BBOLT),
    text("backend-batch-limit", "0", NO_BBOLT),
    text("backend-bbolt-freelist-type", "", NO_BBOLT),
    text("bcrypt-cost", "10", Honoured),
    text("bootstrap-defrag-threshold-megabytes", "0", NO_BBOLT),
    text("cert-file", "", Honoured),
    text("cipher-suites", "", Honoured),
    text("client-cert-allowed-hostname", "", Honoured),
    switch("client-cert-auth", "false", Honoured),
    text("client-cert-file", "", Ignored("the member is not a client of itself")),
    text("client-crl-file", "", Honoured),
    text("client-key-file", "", Ignored("the member is not a client of itself")),
    obsolete("cluster-active-size"),
    obsolete("cluster-remove-delay"),
    obsolete("cluster-sync-interval"),
    text("compact-hash-check-time", "1m0s", NO_CHECK),
    text("compaction-batch-limit", "0", NO_BBOLT),
    text("compaction-sleep-interval", "0s", NO_BBOLT),
    obsolete("config"),
    text("config-file", "", Honoured),
    text("corrupt-check-time", "0s", NO_CHECK),
    text("cors", "", Honoured),
    text("data-dir", "", Honoured),
    text("discovery", "", NO_DISCOVERY),
    text("discovery-cacert", "", NO_DISCOVERY),
    text("discovery-cert", "", NO_DISCOVERY),
    text("discovery-dial-timeout", "2s", Ignored("there is no discovery")),
    text("discovery-endpoints", "", NO_DISCOVERY),
    text(
        "discovery-fallback",
        "exit",
        Refused("the proxy belonged to etcd's v2 API, which was removed"),
    ),
    switch(
        "discovery-insecure-skip-tls-verify",
        "false",
        Ignored("there is no discovery"),
    ),
    switch("discovery-insecure-transport", "true", Ignored("there is no discovery")),
    text("discovery-keepalive-time", "2s", Ignored("there is no discovery")),
    text("discovery-keepalive-timeout", "6s", Ignored("there is no discovery")),
    text("discovery-key", "", NO_DISCOVERY),
    text("discovery-password", "", NO_DISCOVERY),
    text("discovery-proxy", "", NO_DISCOVERY),
    text("discovery-request-timeout", "5s", Ignored("there is no discovery")),
    text("discovery-srv", "", NO_DISCOVERY),
    text("discovery-srv-name", "", NO_DISCOVERY),
    text("discovery-token", "", NO_DISCOVERY),
    text("discovery-user", "", NO_DISCOVERY),
    text("distributed-tracing-address", "localhost:4317", NO_TRACING),
    text("distributed-tracing-instance-id", "", NO_TRACING),
    text("distributed-tracing-sampling-rate", "0", NO_TRACING),
    text("distributed-tracing-service-name", "etcd", NO_TRACING),
    text(
        "downgrade-check-time",
        "5s",
        Ignored("a downgrade ends when it is cancelled"),
    ),
    text("election-timeout", "1000", Honoured),
    switch("enable-distributed-tracing", "false", NO_TRACING),
    switch("enable-grpc-gateway", "true", Honoured),
    switch(
        "enable-log-rotation",
        "false",
        Ignored("use logrotate or the journal to rotate the log"),
    ),
    switch("enable-pprof", "false", Ignored("there is no Go profiler")),
    text("experimental-bootstrap-defrag-threshold-megabytes", "0", NO_BBOLT),
    switch("experimental-compact-hash-check-enabled", "false", NO_CHECK),
    text("experimental-compact-hash-check-time", "1m0s", NO_CHECK),
    text("experimental-compaction-batch-limit", "0", NO_BBOLT),
    text("experimental-compaction-sleep-interval", "0s", NO_BBOLT),
    text("experimental-corrupt-check-time", "0s", NO_CHECK),
    text("experimental-distributed-tracing-address", "localhost:4317", NO_TRACING),
    text("experimental-distributed-tracing-instance-id", "", NO_TRACING),
    text("experimental-distributed-tracing-sampling-rate", "0", NO_TRACING),
    text("experimental-distributed-tracing-service-name", "etcd", NO_TRACING),
    text(
        "experimental-downgrade-check-time",
        "5s",
        Ignored("a downgrade ends when it is cancelled"),
    ),
    switch("experimental-enable-distributed-tracing", "false", NO_TRACING),
    switch(
        "experimental-enable-lease-checkpoint",
        "false",
        Ignored("leases have no checkpoints: a new leader restarts every TTL"),
    ),
    switch(
        "experimental-enable-lease-checkpoint-persist",
        "false",
        Ignored("leases have no checkpoints: a new leader restarts every TTL"),
    ),
    switch("experimental-initial-corrupt-check", "false", NO_CHECK),
    switch("experimental-memory-mlock", "false", Ignored("memory is not locked")),
    switch(
        "experimental-peer-skip-client-san-verification",
        "false",
        Ignored("a peer's address is not compared with its certificate"),
    ),
    text("experimental-snapshot-catchup-entries", "5000", NO_FILES),
    switch(
        "experimental-stop-grpc-service-on-defrag",
        "false",
        Ignored("there is nothing to defragment"),
    ),
    switch("experimental-txn-mode-write-with-shared-buffer", "true", NO_BBOLT),
    text("experimental-warning-apply-duration", "100ms", NO_WARNING),
    text("experimental-warning-unary-request-duration", "0s", NO_WARNING),
    text("experimental-watch-progress-notify-interval", "10m0s", Honoured),
    text("feature-gates", "", Ignored("there are no feature gates")),
    obsolete("force"),
    switch("force-new-cluster", "false", Honoured),
    text("grpc-keepalive-interval", "2h0m0s", OWN_TIMES),
    text("grpc-keepalive-min-time", "5s", OWN_TIMES),
    text("grpc-keepalive-timeout", "20s", OWN_TIMES),
    text("heartbeat-interval", "100", Honoured),
    text(
        "host-whitelist",
        "*",
        Refused("the host names that clients use are not checked against a list"),
    ),
    text("initial-advertise-peer-urls", "http://localhost:2380", Honoured),
    text("initial-cluster", "", Honoured),
    text("initial-cluster-state", "new", Honoured),
    text("initial-cluster-token", "etcd-cluster", Honoured),
    switch(
        "initial-election-tick-advance",
        "true",
        Ignored("the first election is not accelerated"),
    ),
    text("key-file", "", Honoured),
    text("listen-client-http-urls", "", Honoured),
    text("listen-client-urls", "http://localhost:2379", Honoured),
    text("listen-metrics-urls", "", Honoured),
    text("listen-peer-urls", "http://localhost:2380", Honoured),
    text("log-format", "json", Honoured),
    text("log-level", "info", Honoured),
    text("log-outputs", "default", Honoured),
    text(
        "log-rotation-config-json",
        "",
        Ignored("use logrotate or the journal to rotate the log"),
    ),
    text("logger", "zap", Honoured),
    text(
        "max-concurrent-streams",
        "4294967295",
        Ignored("the limit per connection is fixed"),
    ),
    text("max-learners", "1", Honoured),
    text("max-request-bytes", "1572864", Honoured),
    obsolete("max-result-buffer"),
    obsolete("max-retry-attempts"),
    text("max-snapshots", "5", NO_FILES),
    text("max-txn-ops", "128", Honoured),
    text("max-wals", "5", NO_FILES),
    switch("memory-mlock", "false", Ignored("memory is not locked")),
    text("metrics", "basic", Ignored("metrics have one level of detail")),
    text("name", "default", Honoured),
    switch("peer-auto-tls", "false", Honoured),
    text("peer-cert-allowed-cn", "", Honoured),
    text("peer-cert-allowed-hostname", "", Honoured),
    text("peer-cert-file", "", Honoured),
    switch("peer-client-cert-auth", "false", Honoured),
    text("peer-client-cert-file", "", Honoured),
    text("peer-client-key-file", "", Honoured),
    text("peer-crl-file", "", Honoured),
    obsolete("peer-election-timeout"),
    obsolete("peer-heartbeat-interval"),
    text("peer-key-file", "", Honoured),
    switch(
        "peer-skip-client-san-verification",
        "false",
        Ignored("a peer's address is not compared with its certificate"),
    ),
    text("peer-trusted-ca-file", "", Honoured),
    switch("pre-vote", "true", Ignored("pre-vote is always enabled")),
    text("quota-backend-bytes", "0", Honoured),
    text("raft-read-timeout", "5s", OWN_TIMES),
    text("raft-write-timeout", "5s", OWN_TIMES),
    obsolete("retry-interval"),
    text("self-signed-cert-validity", "1", Honoured),
    obsolete("snapshot"),
    text("snapshot-catchup-entries", "5000", NO_FILES),
    text("snapshot-count", "10000", Honoured),
    switch(
        "socket-reuse-address",
        "false",
        Ignored("a port that was just freed can always be reused"),
    ),
    switch("socket-reuse-port", "false", Refused("a port belongs to one process")),
    switch("strict-reconfig-check", "true", Honoured),
    obsolete("test.coverprofile"),
    obsolete("test.outputdir"),
    text("tls-max-version", "", Honoured),
    text("tls-min-version", "TLS1.2", Honoured),
    text("trusted-ca-file", "", Honoured),
    switch(
        "unsafe-no-fsync",
        "false",
        Ignored("acknowledged writes are always on disk"),
    ),
    obsolete("v"),
    text("v2-deprecation", "", Ignored("there is no v2 store")),
    switch("version", "false", Honoured),
    obsolete("vv"),
    text("wal-dir", "", Honoured),
    text("warning-apply-duration", "100ms", NO_WARNING),
    text("warning-unary-request-duration", "0s", NO_WARNING),
    text("watch-progress-notify-interval", "10m0s", Honoured),
];

#[cfg(test)]
mod tests {
    use revoada_core::go_syntax::parse_bool;

    use super::*;

    #[test]
    fn flags_are_sorted_and_only_switches_have_boolean_defaults() {
        assert!(FLAGS.is_sorted_by_key(|flag| flag.name));
        for flag in FLAGS {
            assert_eq!(
                flag.is_switch,
                parse_bool(flag.default).is_some() && !flag.default.chars().all(|c| c.is_ascii_digit()),
                "{}",
                flag.name
            );
        }
    }
}
