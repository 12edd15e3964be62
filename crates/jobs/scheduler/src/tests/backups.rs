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
