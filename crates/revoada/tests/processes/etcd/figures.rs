//! Prometheus metrics under etcd's names: those that etcd's alerts and dashboards use have correct values.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::guarantees::put;
use crate::support::{ETCD_QUOTA_BYTES, PATIENCE, TestCluster, until};

/// Samples by name and labels.
type Samples = BTreeMap<String, f64>;

async fn scraped(address: SocketAddr) -> Result<Samples, String> {
    let mut stream = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream
        .write_all(request.as_bytes())
        .await
        .map_err(|error| error.to_string())?;
    let mut answer = String::new();
    stream
        .read_to_string(&mut answer)
        .await
        .map_err(|error| error.to_string())?;
    let (head, text) = answer.split_once("\r\n\r\n").ok_or("no answer")?;
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let mut samples = Samples::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("{line:?} is no sample"));
        let value = value.parse().unwrap_or_else(|_| panic!("{line:?} has no number"));
        let before = samples.insert(name.to_owned(), value);
        assert_eq!(before, None, "{name} is told twice");
    }
    Ok(samples)
}

/// Metrics in the alerts of etcd's mixin (`contrib/mixin/mixin.libsonnet` and `alerts/alerts.libsonnet` in its
/// repository).
const ALERTS: [&str; 12] = [
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
];
/// Further metrics in its dashboard (`dashboards/targets.libsonnet`).
const DASHBOARD: [&str; 6] = [
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
];

#[tokio::test]
async fn each_member_serves_what_the_mixin_of_etcd_uses_and_counts_failures_of_others() {
    let mut cluster = TestCluster::start_with_etcd("quorum-3m", 3).await;
    let endpoints = cluster.etcd_endpoints();
    let sum = |samples: &Samples, name: &str| -> Option<f64> {
        let of_name = |sample: &str| sample.split('{').next() == Some(name);
        let found = samples.iter().filter(|(sample, _)| of_name(sample));
        found.map(|(_, value)| *value).reduce(|sum, value| sum + value)
    };
    for endpoint in &endpoints {
        let node = endpoint.connect().await.unwrap();
        node.kv().put(put("counted", "x")).await.unwrap();
        until("all others answer a probe", PATIENCE, async || {
            let samples = scraped(endpoint.address).await?;
            for name in ALERTS.iter().chain(&DASHBOARD) {
                assert!(sum(&samples, name).is_some(), "{name} is missing: {samples:#?}");
            }
            let answered = samples.iter().filter(|(sample, count)| {
                sample.starts_with("etcd_network_peer_round_trip_time_seconds_count{To=") && **count > 0.0
            });
            match answered.count() {
                2 => Ok(()),
                count => Err(format!("{count} answered")),
            }
        })
        .await;
        let samples = scraped(endpoint.address).await.unwrap();
        for name in DASHBOARD {
            assert!(sum(&samples, name) > Some(0.0), "{name} is 0");
        }
    }
    let failures = "etcd_network_peer_sent_failures_total";
    let before = sum(&scraped(endpoints[0].address).await.unwrap(), failures);
    cluster.nodes[1].kill();
    until("a failure is counted", PATIENCE, async || {
        let now = sum(&scraped(endpoints[0].address).await?, failures);
        if now > before { Ok(()) } else { Err(format!("{now:?}")) }
    })
    .await;
}

#[tokio::test]
async fn the_metrics_for_etcds_alerts_and_dashboards_are_served() {
    const PUTS: u32 = 20;
    let mut cluster = TestCluster::start_with_etcd("quorum-3m", 3).await;
    let endpoints = cluster.etcd_endpoints();
    let leader = cluster.leader().await;
    let node = endpoints[leader].connect().await.unwrap();
    for number in 0..PUTS {
        node.kv().put(put(&format!("counted-{number}"), "x")).await.unwrap();
    }
    // A key that is none: refused.
    node.kv().put(put("", "x")).await.unwrap_err();

    let reported = scraped(endpoints[leader].address).await.unwrap();
    let of = |name: &str| {
        *reported
            .get(name)
            .unwrap_or_else(|| panic!("{name} is not told: {reported:#?}"))
    };
    assert_eq!([of("etcd_server_has_leader"), of("etcd_server_is_leader")], [1.0, 1.0]);
    assert_eq!(of("etcd_server_version{server_version=\"3.6.16\"}"), 1.0);
    assert_eq!(of("etcd_server_quota_backend_bytes"), ETCD_QUOTA_BYTES as f64);
    assert!(of("etcd_server_leader_changes_seen_total") >= 1.0);
    let (committed, applied) = (
        of("etcd_server_proposals_committed_total"),
        of("etcd_server_proposals_applied_total"),
    );
    assert!(
        committed >= applied && applied >= f64::from(PUTS),
        "{committed} and {applied}"
    );
    assert_eq!(
        [
            of("etcd_server_proposals_pending"),
            of("etcd_server_proposals_failed_total")
        ],
        [0.0, 0.0]
    );
    assert!(of("etcd_debugging_mvcc_current_revision") > f64::from(PUTS));
    assert!(of("etcd_debugging_mvcc_keys_total") >= f64::from(PUTS));
    let (taken, in_use) = (
        of("etcd_mvcc_db_total_size_in_bytes"),
        of("etcd_mvcc_db_total_size_in_use_in_bytes"),
    );
    assert!(taken >= in_use && in_use > 0.0 && taken < of("etcd_server_quota_backend_bytes"));
    let calls = |code: &str| {
        let labels = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
        of(&format!("grpc_server_handled_total{{grpc_code=\"{code}\",{labels}}}"))
    };
    assert_eq!([calls("OK"), calls("InvalidArgument")], [f64::from(PUTS), 1.0]);
    // Each put was synced here as well, for itself or with others; the classes add up.
    let syncs = |what: &str| of(&format!("etcd_disk_wal_fsync_duration_seconds_{what}"));
    assert!(syncs("count") > 0.0 && syncs("sum") > 0.0);
    assert_eq!(syncs("bucket{le=\"+Inf\"}"), syncs("count"));
    assert!(syncs("bucket{le=\"0.001\"}") <= syncs("bucket{le=\"8.192\"}"));
    // The metrics of revoada itself are there as well.
    assert!(of("revoada_log_syncs") >= syncs("count"));

    let other = (leader + 1) % 3;
    let before = scraped(endpoints[other].address).await.unwrap();
    assert_eq!(before["etcd_server_is_leader"], 0.0);
    cluster.nodes[leader].kill();
    until("the others count another leader", PATIENCE, async || {
        let now = scraped(endpoints[other].address).await?;
        let name = "etcd_server_leader_changes_seen_total";
        match (now[name] > before[name], now["etcd_server_has_leader"]) {
            (true, 1.0) => Ok(()),
            seen => Err(format!("{seen:?}")),
        }
    })
    .await;
}
