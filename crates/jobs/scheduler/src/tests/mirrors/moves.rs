//! Moves that are refused, wait for the mount, or are given up.

use super::*;

fn move_to(node: WorkId) -> WorkCommand {
    let (volume, to) = (key("data"), Some(node));
    command(MirrorCommand::Move { volume, to })
}

fn with_dead_engine(node: WorkId) -> WorkCommand {
    let mut machine = capable(node.0);
    let health = DriverHealth {
        healthy: false,
        description: "no socket".to_owned(),
    };
    machine.drivers.insert("docker".to_owned(), health);
    join(node.0, machine)
}

/// Returns a cluster with a copy on each of three nodes, the writer, and another node.
fn with_three_copies() -> (MirrorBench, WorkId, WorkId) {
    let mut cluster = MirrorBench::new(3);
    cluster.run(compose(&[service("db", &["data"], "data size=1GiB copies=3")]));
    let (writer, standby) = (cluster.writer(), cluster.standby());
    (cluster, writer, standby)
}

#[test]
fn a_node_that_could_not_run_the_service_is_refused_before_anything_stops() {
    let (mut cluster, _, to) = with_three_copies();
    let allocation = cluster.bench.live()[0].id;
    let changed = |change: fn(&mut NodeFingerprint)| {
        let mut machine = capable(to.0);
        change(&mut machine);
        join(to.0, machine)
    };
    for (machine, reason) in [
        (with_dead_engine(to), "does not answer (no socket)"),
        (changed(|machine| machine.drivers.clear()), "lacks a container engine"),
        (
            changed(|machine| machine.memory_mb = 1),
            "lacks the processor time, memory",
        ),
    ] {
        cluster.run(machine);
        let refusal = cluster.refusal(move_to(to));
        assert!(refusal.contains(reason), "{refusal}");
    }
    cluster.converge();
    assert_eq!(cluster.bench.live()[0].id, allocation);
}

#[test]
fn an_ordinary_volume_does_not_move_to_a_node_whose_engine_does_not_answer() {
    let (mut cluster, node) = operators::with_ordinary_volume();
    let to = WorkId(node.0 % 3 + 1);
    cluster.run(with_dead_engine(to));
    let volume = cluster
        .bench
        .state
        .find_volume("default", "data", None)
        .unwrap()
        .key
        .clone();
    let author = String::new();
    let refusal = cluster.refusal(WorkCommand::Transfer(TransferCommand::Move { volume, to, author }));
    assert!(refusal.contains("container engine"), "{refusal}");
}

#[test]
fn a_move_ends_with_the_mount() {
    let (mut cluster, _, to) = with_three_copies();
    cluster.stuck_mounts.insert(to, None);
    cluster.run(move_to(to));
    assert_eq!((cluster.writer(), cluster.summary().moving_to.is_some()), (to, true));
    cluster.stuck_mounts.clear();
    cluster.converge();
    let summary = cluster.summary();
    assert_eq!(
        (summary.moving_to, summary.move_failure, cluster.hosts()),
        (None, None, vec![to])
    );
}

#[test]
fn a_move_to_a_writer_that_has_lost_its_mount_waits_too() {
    let (mut cluster, writer, _) = with_three_copies();
    cluster.stuck_mounts.insert(writer, None);
    cluster.converge();
    cluster.run(move_to(writer));
    assert!(cluster.summary().moving_to.is_some());
    cluster.power_off(writer);
    let summary = cluster.summary();
    assert!(summary.moving_to.is_none() && summary.move_failure.unwrap().contains("is down"));
}

#[test]
fn a_move_that_is_given_up_says_why_and_returns_the_service() {
    type Mishap = fn(&mut MirrorBench, WorkId);
    let mishaps: [(Mishap, &str); 4] = [
        (|cluster, to| cluster.run(with_dead_engine(to)), "container engine"),
        (
            |cluster, to| cluster.stuck_mounts.extend([(to, Some("I/O error"))]),
            "has failed: I/O error",
        ),
        (|cluster, _| cluster.bench.wait(301 * SECOND), "has not mounted it"),
        (|cluster, to| cluster.power_off(to), "is down"),
    ];
    for (mishap, reason) in mishaps {
        let (cluster, from, _) = with_three_copies();
        for to in (1..=3).map(WorkId).filter(|node| *node != from) {
            let mut cluster = cluster.clone();
            cluster.stuck_mounts.insert(to, None);
            cluster.run(move_to(to));
            mishap(&mut cluster, to);
            cluster.converge();
            let summary = cluster.summary();
            assert!(summary.move_failure.as_ref().unwrap().contains(reason), "{summary:?}");
            assert_eq!((summary.moving_to, cluster.hosts()), (None, vec![from]), "{reason}");
        }
    }
}

#[test]
fn a_service_whose_destination_fills_up_during_the_copy_returns_with_both_volumes() {
    let mut cluster = MirrorBench::new(3);
    cluster.run(compose(&[service(
        "db",
        &["data", "log"],
        "data size=1GiB; log size=1GiB",
    )]));
    let from = cluster.writer();
    let to = WorkId(6 - from.0 - cluster.standby().0);
    cluster.are_resyncs_held = true;
    cluster.run(move_to(to));
    let full = NodeFingerprint {
        memory_mb: 1,
        ..capable(to.0)
    };
    cluster.are_resyncs_held = false;
    cluster.run(join(to.0, full));
    assert!(cluster.summary().move_failure.unwrap().contains("does not fit on"));
    assert_eq!((cluster.hosts(), cluster.disks[&to].len()), (vec![from], 0));
}

#[test]
fn a_move_ends_only_when_all_volumes_of_the_service_are_mounted() {
    for failure in [None, Some("I/O error")] {
        let mut cluster = MirrorBench::new(2);
        cluster.run(compose(&[service(
            "db",
            &["data", "log"],
            "data size=1GiB; log size=1GiB",
        )]));
        let (from, to) = (cluster.writer(), cluster.standby());
        (cluster.stuck_mounts, cluster.stuck_volume) = ([(to, None)].into(), Some("log"));
        cluster.run(move_to(to));
        assert!(cluster.summary().moving_to.is_some());
        cluster.stuck_mounts = failure.map(|_| (to, failure)).into_iter().collect();
        cluster.converge();
        let summary = cluster.summary();
        assert_eq!(
            (summary.moving_to, summary.move_failure.is_some(), cluster.hosts()),
            (None, failure.is_some(), vec![if failure.is_some() { from } else { to }])
        );
    }
}

#[test]
fn a_move_to_a_copy_behind_a_closed_port_is_given_up_and_then_refused() {
    let mut cluster = MirrorBench::with_database(2);
    let to = cluster.standby();
    cluster.power_off(to);
    (cluster.are_resyncs_held, cluster.unreachable) = (true, Some((to, 7_400)));
    cluster.power_on(to);
    cluster.run(move_to(to));
    cluster.bench.wait(20 * SECOND);
    cluster.converge();
    let summary = cluster.summary();
    assert!(summary.moving_to.is_none() && summary.move_failure.unwrap().contains("port 7400"));
    assert!(cluster.refusal(move_to(to)).contains("port 7400"));
}
