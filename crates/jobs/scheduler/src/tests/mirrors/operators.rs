//! Drains, moves, conversions, growth and deletion.

use super::*;

#[test]
fn a_drain_moves_all_users_of_a_volume_without_a_resync() {
    let mut cluster = MirrorBench::new(3);
    cluster.run(compose(&[database(), service("backup", &["data"], "data size=1GiB")]));
    let (writer, standby, before) = (cluster.writer(), cluster.standby(), cluster.in_sync());
    assert_eq!(cluster.hosts(), [writer; 2]);
    cluster.are_resyncs_held = true;
    cluster.run(drain(writer, 3_600));
    assert_eq!((cluster.hosts(), cluster.writer()), (vec![standby; 2], standby));
    assert_eq!(cluster.in_sync(), before);
}

#[test]
fn a_drain_waits_for_a_resync() {
    let mut cluster = MirrorBench::new(2);
    cluster.are_resyncs_held = true;
    cluster.run(compose(&[database()]));
    let writer = cluster.writer();
    cluster.run(drain(writer, 3_600));
    assert_eq!(cluster.hosts(), [writer]);
    cluster.are_resyncs_held = false;
    cluster.converge();
    assert!(cluster.hosts() == [cluster.writer()] && cluster.writer() != writer);
}

#[test]
fn the_volumes_of_one_service_share_their_nodes_and_move_together() {
    let mut cluster = MirrorBench::new(5);
    cluster.run(compose(&[service(
        "db",
        &["data", "log"],
        "data size=1GiB; log size=2GiB",
    )]));
    let (writer, standby) = (cluster.writer(), cluster.standby());
    let counts = |cluster: &MirrorBench, nodes: [WorkId; 3]| {
        nodes.map(|node| cluster.disks.get(&node).map_or(0, MirrorReport::len))
    };
    let to = (1..=5)
        .map(WorkId)
        .find(|node| ![writer, standby].contains(node))
        .unwrap();
    assert_eq!(counts(&cluster, [writer, standby, to]), [2, 2, 0]);

    cluster.are_resyncs_held = true;
    let (volume, destination) = (key("data"), Some(to));
    cluster.run(command(MirrorCommand::Move {
        volume,
        to: destination,
    }));
    assert_eq!(cluster.hosts(), [writer], "it runs during the copy");
    cluster.are_resyncs_held = false;
    cluster.converge();
    assert_eq!(
        (cluster.hosts(), counts(&cluster, [writer, standby, to])),
        (vec![to], [0, 2, 2])
    );
}

#[test]
fn copies_go_to_different_zones() {
    let mut cluster = MirrorBench::new(0);
    for number in 1..=6 {
        let mut machine = capable(number);
        let zone = if number == 3 { "b" } else { "a" };
        machine.meta.insert("zone".to_owned(), zone.to_owned());
        cluster.bench.send(join(number, machine));
    }
    cluster.run(compose(&[database()]));
    assert!(cluster.in_sync().contains(&WorkId(3)));
}

/// Returns a cluster whose database has an ordinary volume, and its node.
pub(super) fn with_ordinary_volume() -> (MirrorBench, WorkId) {
    let mut cluster = MirrorBench::new(3);
    cluster.bench.send(compose(&[service("db", &["data"], "")]));
    let (node, users) = (cluster.hosts()[0], cluster.bench.live());
    cluster.report_ordinary(node, "data", &users);
    cluster.converge();
    (cluster, node)
}

#[test]
fn an_ordinary_volume_is_deleted_only_when_all_copies_have_its_files() {
    let (mut cluster, node) = with_ordinary_volume();
    cluster.bench.send(compose(&[database()]));
    cluster.bench.obey();
    let order = cluster.bench.state.assignment(node).mirrors[0].clone();
    assert_eq!(order.fill_from, Some(engine_volume_name(node, "default", "data")));

    cluster.are_resyncs_held = true;
    cluster.converge();
    assert_eq!(cluster.volumes(), ["data mirrored Active", "data.unmirrored Released"]);
    cluster.are_resyncs_held = false;
    cluster.converge();
    assert_eq!(cluster.volumes(), ["data mirrored Active", "data.unmirrored Deleting"]);

    let standby = cluster.standby();
    cluster.power_off(node);
    assert_eq!(cluster.hosts(), [standby], "no claim holds it");
}

#[test]
fn a_converted_volume_keeps_the_time_of_its_last_backup() {
    let (mut cluster, _) = with_ordinary_volume();
    let record = |cluster: &MirrorBench| {
        cluster
            .bench
            .state
            .find_volume("default", "data", None)
            .unwrap()
            .clone()
    };
    let (volumes, time_ns) = (vec![record(&cluster).key.clone()], 7 * SECOND);
    cluster.run(WorkCommand::Volume(VolumeCommand::BackedUp { volumes, time_ns }));
    cluster.run(compose(&[database()]));
    let converted = record(&cluster);
    assert_eq!((converted.is_mirrored(), converted.backup_ns), (true, Some(time_ns)));
}

#[test]
fn a_snapshot_from_before_a_conversion_does_not_bring_the_stale_original_back() {
    let (mut cluster, _) = with_ordinary_volume();
    let snapshot = cluster.bench.stored.clone();
    cluster.run(compose(&[database()]));
    let id = cluster.mirror().record.id;
    cluster.bench.stored = snapshot;
    cluster.bench.change_leader();
    cluster.converge();
    assert_eq!(cluster.volumes(), ["data mirrored Active", "data.unmirrored Released"]);
    assert_eq!(
        (cluster.mirror().record.id, cluster.hosts()),
        (id, vec![cluster.writer()])
    );
}

#[test]
fn an_unfinished_conversion_is_undone_when_no_job_asks_for_it() {
    let (mut cluster, node) = with_ordinary_volume();
    cluster.bench.send(compose(&[database()]));
    cluster.bench.obey();
    assert_eq!(cluster.volumes().len(), 2);
    cluster.run(compose(&[service("db", &["data"], "")]));
    assert_eq!(
        (cluster.volumes(), cluster.hosts()),
        (vec!["data Active".to_owned()], vec![node])
    );
    assert_eq!(cluster.bench.state.all::<MirroredVolume>().len(), 0);
}

#[test]
fn a_conversion_that_fails_rolls_the_job_back_to_its_ordinary_volume() {
    let (mut cluster, node) = with_ordinary_volume();
    let planned = |cluster: &MirrorBench| {
        let WorkCommand::Register(registration) = compose(&[database()]) else {
            unreachable!()
        };
        let planned = cluster.bench.state.planned_conversions(&registration.job);
        Vec::from_iter(planned.iter().map(|one| (one.original.key.node, one.size_bytes)))
    };
    assert_eq!(planned(&cluster), [(node, GIB)]);
    assert!(planned(&MirrorBench::with_database(2)).is_empty());

    (cluster.are_fills_held, cluster.fill_error) = (true, Some("No space left on device"));
    let former = cluster.bench.live()[0].clone();
    cluster.bench.send(compose(&[database()]));
    cluster.bench.report(&former, with_status(ClientStatus::Complete));
    // The new task does not start while it waits for its volume.
    (0..4).for_each(|_| cluster.play_copies(node));
    cluster.converge();
    assert_eq!(
        (cluster.volumes(), cluster.hosts()),
        (vec!["data Active".to_owned()], vec![node])
    );
    let mut deployments = cluster.bench.state.all::<JobDeployment>();
    assert!(deployments.any(|one| {
        one.description
            .ends_with("No space left on device - rolling back to job version 0")
    }));
}

#[test]
fn a_volume_stays_mirrored_for_a_version_that_does_not_ask_for_it() {
    let mut cluster = MirrorBench::with_database(3);
    cluster.run(compose(&[service("db", &["data"], "")]));
    let standby = cluster.standby();
    cluster.power_off(cluster.writer());
    assert_eq!(cluster.hosts(), [standby]);
}

#[test]
fn a_volume_grows_while_its_service_runs_and_never_shrinks() {
    let mut cluster = MirrorBench::with_database(2);
    let allocation = cluster.bench.live()[0].id;
    let grow = |size_bytes| {
        let volume = key("data");
        command(MirrorCommand::Grow { volume, size_bytes })
    };
    cluster.run(compose(&[service("db", &["data"], "data size=2GiB")]));
    cluster.run(grow(3 * GIB));
    cluster.run(compose(&[service("db", &["data"], "data size=2GiB")]));
    assert_eq!(
        (cluster.mirror().record.size_bytes, cluster.bench.live()[0].id),
        (3 * GIB, allocation)
    );
    assert!(cluster.refusal(grow(2 * GIB)).contains("cannot shrink"));
    assert!(cluster.refusal(compose(&[database()])).contains("cannot shrink"));
    assert!(
        cluster
            .refusal(grow(11 * GIB))
            .ends_with("has room for only 7.0 GiB more")
    );
}

#[test]
fn only_a_deletion_deletes_copies() {
    let mut cluster = MirrorBench::with_database(3);
    let copies = |cluster: &MirrorBench| cluster.disks.values().map(BTreeMap::len).sum::<usize>();
    let standby = cluster.standby();
    cluster.run(stop("shop", true));
    cluster.run(WorkCommand::ReleaseData {
        job: key("shop"),
        group: None,
        node: None,
    });
    assert_eq!(
        (copies(&cluster), cluster.volumes()),
        (2, vec!["data mirrored Active".to_owned()])
    );
    cluster.power_off(standby);
    let volume = cluster
        .bench
        .state
        .find_volume("default", "data", None)
        .unwrap()
        .key
        .clone();
    cluster.run(WorkCommand::Volume(VolumeCommand::Delete(volume)));
    assert_eq!((copies(&cluster), cluster.volumes().len()), (1, 0));
    cluster.power_on(standby);
    assert_eq!(
        (copies(&cluster), cluster.bench.state.all::<MirroredVolume>().len()),
        (0, 0)
    );
}
