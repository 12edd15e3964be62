//! The records of volumes around backups and restores.

use serde_json::json;

use super::*;

/// Runs a service with the volume `data`, and returns its node.
fn database(bench: &mut SchedulerBench, meta: &Value) -> WorkId {
    let config = json!({"mount": [{"type": "volume", "source": "data", "target": "/data"}]});
    bench.send(run("db", 1, &json!({"task": {"Config": config, "Meta": meta}})));
    bench.converge();
    let node = bench.live()[0].node;
    let report = VolumeReport {
        engine: "docker".to_owned(),
        present: [engine_volume_name(node, DEFAULT_NAMESPACE, "data")].into(),
        ..VolumeReport::default()
    };
    bench.send(WorkCommand::Volume(VolumeCommand::Report { node, report }));
    node
}

fn record(bench: &SchedulerBench) -> Arc<VolumeRecord> {
    bench.state.all::<VolumeRecord>().next().unwrap().clone()
}

#[test]
fn a_volume_is_left_out_only_if_its_service_says_so() {
    for (method, expected) in [("skip", true), ("live", false), ("skipp", false)] {
        let mut bench = SchedulerBench::new(1);
        database(&mut bench, &json!({META_BACKUP: method}));
        assert_eq!(
            bench.state.is_left_out_of_backups(&record(&bench)),
            expected,
            "{method}"
        );
    }
}

#[test]
fn one_mount_opts_out_by_its_target() {
    for (targets, expected) in [("/other, /data/", true), ("/other", false)] {
        let mut bench = SchedulerBench::new(1);
        database(&mut bench, &json!({"revoada.backup-skip": targets}));
        assert_eq!(
            bench.state.is_left_out_of_backups(&record(&bench)),
            expected,
            "{targets}"
        );
    }
}

#[test]
fn a_backup_needs_a_volume_until_its_job_opts_out_or_gives_it_up() {
    let mut bench = SchedulerBench::new(1);
    database(&mut bench, &json!({META_BACKUP: "skip"}));
    assert!(!bench.state.is_needed_in_backups(&record(&bench)));

    let mut bench = SchedulerBench::new(1);
    let node = database(&mut bench, &json!({}));
    bench.send(WorkCommand::PurgeNode(node));
    assert!(bench.state.is_needed_in_backups(&record(&bench)));
    let released = VolumeRecord {
        status: VolumeStatus::Released,
        ..(*record(&bench)).clone()
    };
    assert!(!bench.state.is_needed_in_backups(&released));
}

#[test]
fn the_copy_that_the_restore_of_a_cluster_has_replaced_on_another_node_stays_listed() {
    let mut bench = SchedulerBench::new(2);
    let home = database(&mut bench, &json!({}));
    let copy_on = |node: WorkId| EngineCopy {
        node,
        node_name: format!("n{}", node.0),
        engine_name: format!("revoada.{}.copy-1.default.data", node.0),
    };
    let moved = copy_on(WorkId(3 - home.0));
    let restored = RestoredVolume {
        former: record(&bench).key.clone(),
        engine: "docker".to_owned(),
        copy: copy_on(home),
        replaced: Some(moved.clone()),
    };
    for _ in 0..2 {
        bench.send(WorkCommand::Volume(VolumeCommand::Restored(vec![restored.clone()])));
    }
    let kept = bench.state.all::<VolumeRecord>().filter(|one| one.is_replaced());
    let kept = Vec::from_iter(kept.map(|one| (one.key.node, one.engine_name.clone())));
    assert_eq!(kept, [(moved.node, moved.engine_name)]);
}

#[test]
fn a_service_of_a_restored_snapshot_goes_to_its_restored_volume_on_a_node_that_joins_later() {
    let mut bench = SchedulerBench::new(2);
    let former = database(&mut bench, &json!({}));
    let copy = EngineCopy {
        node: WorkId(9),
        node_name: "n9".to_owned(),
        engine_name: "revoada.9.copy-1.default.data".to_owned(),
    };
    bench.send(WorkCommand::Volume(VolumeCommand::Restored(vec![RestoredVolume {
        former: record(&bench).key.clone(),
        engine: "docker".to_owned(),
        copy: copy.clone(),
        replaced: None,
    }])));
    bench.send(WorkCommand::PurgeNode(former));
    bench.converge();
    assert!(bench.live().is_empty(), "the other node has no data");
    bench.send(join(9, machine(9)));
    bench.converge();
    assert_eq!(
        (bench.live()[0].node, &record(&bench).engine_name),
        (copy.node, &copy.engine_name)
    );
}

/// Returns the changes for a job that mounts these paths, and leaves out the one at `/media`.
fn with_paths(binds: &[&str]) -> Value {
    json!({"task": {"Config": {"volumes": binds}, "Meta": {"revoada.backup-skip": "/media"}}})
}

#[test]
fn a_backup_needs_the_written_paths_on_the_node_of_their_data() {
    let mut bench = SchedulerBench::new(1);
    let binds = [
        "/srv/${NOMAD_JOB_ID}/${meta.rack}:/d",
        "/srv/films:/media",
        "/srv/ro:/r:ro",
        "/x/${OTHER}:/o",
    ];
    bench.send(run("db", 1, &with_paths(&binds)));
    assert_eq!(bench.state.written_host_paths(), [], "nothing has started");
    bench.converge();
    let (allocation, written) = (bench.live().remove(0), bench.state.written_host_paths());
    let paths = Vec::from_iter(written.iter().map(|one| (one.origin.path.as_str(), one.is_known)));
    let own = format!("/srv/db/r{}", allocation.node.0 % 2);
    assert_eq!(paths, [(own.as_str(), true), ("/x/${OTHER}", false)]);
    assert_eq!(Vec::from_iter(&written[0].allocations), [&allocation.id]);
    assert_eq!(bench.state.jobs_writing(allocation.node, "/srv/films/old"), [key("db")]);

    let places = ["/srv/new".to_owned(), "/srv/db/${meta.rack}".to_owned()].into();
    let added = bench.state.added_host_paths(&key("db"), &places);
    assert_eq!(Vec::from_iter(added.iter().map(|one| one.path.as_str())), ["/srv/new"]);

    bench.send(stop("db", false));
    bench.converge();
    let stopped = bench.state.written_host_paths();
    assert_eq!(
        (&stopped[0].origin, stopped[0].allocations.len()),
        (&written[0].origin, 0)
    );
}

#[test]
fn a_shared_path_is_read_once() {
    let mut bench = SchedulerBench::new(0);
    for number in [1, 2] {
        let mut fingerprint = machine(number);
        let nas = HostVolume {
            path: "/nas".to_owned(),
            read_only: false,
            shared: true,
        };
        fingerprint.volumes.insert("nas".to_owned(), nas);
        bench.send(join(number, fingerprint));
    }
    let mut changes = with_paths(&["/nas/app:/d", "/srv/own:/o"]);
    changes["Type"] = "system".into();
    bench.send(run("agent", 1, &changes));
    bench.converge();
    let written = bench.state.written_host_paths();
    let paths = Vec::from_iter(
        written
            .iter()
            .map(|one| (one.origin.path.as_str(), one.has_remote_writers)),
    );
    assert_eq!(paths, [("/srv/own", false), ("/srv/own", false), ("/nas/app", true)]);
}

#[test]
fn a_service_of_a_restored_snapshot_follows_its_restored_host_path() {
    let mut bench = SchedulerBench::new(2);
    bench.send(run("db", 1, &with_paths(&["/srv/db:/d"])));
    bench.converge();
    let written = bench.state.written_host_paths().remove(0);
    let claims = written.claims.into_iter().map(|key| RestoredClaim {
        key,
        node: WorkId(9),
        node_name: "n9".to_owned(),
    });
    bench.send(WorkCommand::Volume(VolumeCommand::RestoredClaims(claims.collect())));
    bench.send(WorkCommand::PurgeNode(written.origin.node));
    bench.send(join(9, machine(9)));
    bench.converge();
    assert_eq!(bench.live()[0].node, WorkId(9));
}
