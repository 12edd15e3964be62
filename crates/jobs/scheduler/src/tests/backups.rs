//! The records of volumes around backups and restores.

use serde_json::json;

use super::*;

/// Runs a service with the volume `data`, and returns its node.
fn database(bench: &mut SchedulerBench, meta: &Value) -> WorkId {
    let config = json!({"mount": [{"type": "volume", "source": "data", "target": "/data"}]});
    bench.send(run("db", 1, &json!({"task": {"Config": config, "Meta": meta}})));
    bench.converge();
    bench.live()[0].node
}

fn report(bench: &mut SchedulerBench, node: WorkId, present: &[&str]) {
    let report = VolumeReport {
        engine: "docker".to_owned(),
        present: present.iter().map(|name| (*name).to_owned()).collect(),
        ..VolumeReport::default()
    };
    bench.send(WorkCommand::Volume(VolumeCommand::Report { node, report }));
}

fn record(bench: &SchedulerBench) -> Arc<VolumeRecord> {
    bench.state.all::<VolumeRecord>().next().unwrap().clone()
}

#[test]
fn a_volume_is_left_out_only_if_its_service_says_so() {
    for (method, expected) in [("skip", true), ("live", false), ("skipp", false)] {
        let mut bench = SchedulerBench::new(1);
        database(&mut bench, &json!({META_BACKUP: method}));
        bench.send(WorkCommand::Volume(VolumeCommand::Enable));
        assert_eq!(
            bench.state.is_left_out_of_backups(&record(&bench)),
            expected,
            "{method}"
        );
    }
}

#[test]
fn a_service_of_a_restored_snapshot_goes_to_its_restored_volume_on_a_node_that_joins_later() {
    let mut bench = SchedulerBench::new(2);
    let former = database(&mut bench, &json!({}));
    bench.send(WorkCommand::Volume(VolumeCommand::Enable));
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

#[test]
fn after_a_snapshot_without_records_a_volume_that_has_moved_is_missing_until_it_is_adopted() {
    let mut bench = SchedulerBench::new(2);
    let former = database(&mut bench, &json!({}));
    let other = WorkId(3 - former.0);
    bench.send(stop("db", false));
    bench.converge();
    bench.send(WorkCommand::Volume(VolumeCommand::Enable));
    bench.send(WorkCommand::Volume(VolumeCommand::CancelDeletions));
    let moved = format!("{}copy-1.default.data", engine_volume_prefix(other));
    report(&mut bench, former, &[]);
    report(&mut bench, other, &[&moved]);
    assert!(record(&bench).missing);
    bench.send(WorkCommand::Volume(VolumeCommand::Adopt(VolumeAdoption {
        volume: key("data"),
        to: format!("n{}", other.0),
        ..VolumeAdoption::default()
    })));
    assert_eq!(
        (database(&mut bench, &json!({})), &record(&bench).engine_name),
        (other, &moved)
    );
}
