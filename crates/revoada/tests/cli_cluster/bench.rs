//! `revoada bench`.

use serde_json::Value;

use super::{Cluster, Ran};

fn solo() -> Cluster {
    Cluster::up(&["--topology", "solo", "--nodes", "1"])
}

fn bench(cluster: &Cluster, arguments: &str) -> Ran {
    let arguments: Vec<&str> = ["bench", "-o", "json"]
        .into_iter()
        .chain(arguments.split(' '))
        .collect();
    let ran = cluster.run(&arguments);
    assert_eq!(ran.code, 0, "{arguments:?}: {}", ran.stderr);
    ran
}

fn seconds(report: &Value) -> f64 {
    report["seconds"].as_f64().unwrap()
}

#[test]
fn each_operation_counts_its_requests() {
    let cluster = solo();
    for operation in ["put", "get", "list", "mixed"] {
        let report = bench(&cluster, &format!("{operation} --total 10 --clients 2 --names 5")).json();
        assert!(report["ops"] == 10 && report["errors"] == 0, "{report}");
    }
    // Each of the two watchers counts the events that arrive in time.
    let report = bench(&cluster, "watch --total 10 --clients 2 --rate 20").json();
    let events = report["ops"].as_u64().unwrap();
    assert!((1..=20).contains(&events) && report["errors"] == 0, "{report}");
}

#[test]
fn a_run_with_a_rate_ends_on_time_and_warns_if_it_misses_the_rate() {
    let cluster = solo();
    // The last of these clients is due after 100 s.
    let timed = bench(&cluster, "put --clients 100 --rate 1 --seconds 0.2").json();
    assert!((0.19..60.0).contains(&seconds(&timed)), "{timed}");
    let watched = bench(&cluster, "watch --rate 0.01 --seconds 0.2").json();
    assert!((0.19..60.0).contains(&seconds(&watched)), "{watched}");
    let counted = bench(&cluster, "put --clients 1000 --rate 10 --total 2").json();
    assert!(
        counted["ops"] == 2 && (0.19..60.0).contains(&seconds(&counted)),
        "{counted}"
    );

    for operation in ["put", "watch"] {
        let missed = bench(&cluster, &format!("{operation} --rate 10000000 --seconds 0.3")).stderr;
        assert!(missed.contains("behind --rate"), "{missed}");
    }
}
