//! The volumes of one job, and its stop during their restore.

use serde_json::json;

use super::*;

const DAY: u64 = 86_400 * SECOND;

fn database() -> Value {
    json!({"task": {"Config": {"mount": [{"type": "volume", "source": "data", "target": "/data"}]}}})
}

fn volume(name: &str, job: &str) -> VolumeRecord {
    let mut record = VolumeRecord::default();
    (record.key.namespace, record.key.name) = (DEFAULT_NAMESPACE.to_owned(), name.to_owned());
    (record.key.node, record.job) = (WorkId(9), job.to_owned());
    record
}

#[test]
fn a_job_has_the_volumes_that_it_mounts_and_a_deleted_one_those_that_it_made() {
    let mut bench = SchedulerBench::new(1);
    bench.send(run("file", 1, &database()));
    bench.send(run(
        "compose",
        1,
        &merged(database(), &json!({"Meta": {META_GROUP_NAMES: "true"}})),
    ));
    let cases = [
        ("file", volume("data", "file"), true),
        ("file", volume("former", "file"), false),
        ("file", volume("data", "other"), false),
        ("compose", volume("data", "other"), true),
        ("deleted", volume("data", "deleted"), true),
        ("deleted", volume("data", "other"), false),
    ];
    for (job, volume, expected) in cases {
        assert_eq!(
            bench.state.is_volume_of_job(&key(job), &volume),
            expected,
            "{job} {volume:?}"
        );
    }
}

#[test]
fn a_job_that_a_restore_has_stopped_stays_and_starts_under_another_leader() {
    let mut bench = SchedulerBench::new(1);
    bench.send(run("db", 1, &database()));
    bench.converge();
    assert!(bench.state.start_after_restore(&key("db")).is_none());
    let stop = bench.state.stop_for_restore(&key("db")).unwrap();
    bench.send(stop);
    bench.converge();
    bench.wait(DAY);
    bench.change_leader();
    bench.send(WorkCommand::CollectGarbage);
    assert!(bench.live().is_empty() && bench.state.stop_for_restore(&key("db")).is_none());
    let start = bench.state.start_after_restore(&key("db")).unwrap();
    bench.send(start);
    bench.converge();
    assert_eq!(bench.live().len(), 1);
}

#[test]
fn a_restore_does_not_start_a_job_that_a_user_has_stopped() {
    let mut bench = SchedulerBench::new(1);
    bench.send(run("db", 1, &database()));
    bench.send(stop("db", false));
    assert!(bench.state.stop_for_restore(&key("db")).is_none());
    assert!(bench.state.start_after_restore(&key("db")).is_none());
}
