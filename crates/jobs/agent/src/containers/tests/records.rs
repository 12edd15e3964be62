//! Tasks wait for their engine and their recorded volumes, and never start on empty ones instead.

use futures::FutureExt as _;
use revoada_scheduler::{VolumeKey, VolumeRecord, VolumeStatus};

use super::*;

fn with_volume(machine: &TestMachine) -> TaskContext {
    let mount = json!({"type": "volume", "source": "data", "target": "/data"});
    machine.task(json!({"Config": {"mount": [mount]}}), 0)
}

fn record(machine: &TestMachine, engine: &str, engine_name: &str, status: VolumeStatus) {
    let key = VolumeKey {
        namespace: "default".to_owned(),
        name: "data".to_owned(),
        ..VolumeKey::default()
    };
    let record = VolumeRecord {
        key,
        engine: engine.to_owned(),
        engine_name: engine_name.to_owned(),
        status,
        ..VolumeRecord::default()
    };
    machine.assignment.send_replace(Arc::new(NodeAssignment {
        volumes: vec![Arc::new(record)],
        ..NodeAssignment::default()
    }));
}

/// Returns the first event of a task that waits.
async fn waiting(machine: &TestMachine, drivers: &ContainerDrivers) -> String {
    let (task, events) = (with_volume(machine), watch::Sender::new(String::new()));
    let (resources, note) = (machine.resources(&task).await, |event| drop(events.send_replace(event)));
    let (mut noted, place) = (events.subscribe(), drivers.starts.place(drop));
    tokio::select! {
        prepared = drivers.prepare(&task, &resources, &place, &note) => panic!("{prepared:?}"),
        event = noted.wait_for(|event| event.starts_with("Waiting")) => event.unwrap().clone(),
    }
}

#[tokio::test]
async fn a_node_whose_containers_were_in_docker_waits_for_it_beside_a_working_podman() {
    let machine = TestMachine::scripted();
    let docker = machine.home.path().join("bin/docker");
    machine.write("engine.json", &json!({"program": docker}).to_string());
    let health = machine.drivers.fingerprint().await.drivers.remove("docker").unwrap();
    assert!(
        !health.healthy && health.description.contains("`jobs.engine`"),
        "{health:?}"
    );
    let event = waiting(&machine, &machine.drivers).await;
    assert!(event.contains("volumes are in docker"), "{event}");
    assert_eq!(machine.read("calls"), "");
}

#[tokio::test]
async fn a_task_mounts_the_volume_of_its_record_and_reports_that() {
    let machine = TestMachine::scripted();
    let former = "revoada.00000001.default.data";
    machine.write("volumes", &format!("other\n{former}\n"));
    record(&machine, "podman", former, VolumeStatus::Active);
    machine.prepare(&with_volume(&machine)).await.unwrap();
    assert!(machine.calls("create")[0].contains(&format!("--volume={former}:/data")));
    let report = machine.volumes.report().borrow().clone().unwrap();
    assert_eq!(Vec::from_iter(&report.present), [former]);
    assert_eq!(report.mounted.first().unwrap().engine_name, former);
}

#[tokio::test]
async fn a_recorded_volume_that_the_engine_lacks_is_created_again_only_after_its_release() {
    let machine = TestMachine::scripted();
    let name = "revoada.abcd0000.default.data";
    for (engine, present) in [("docker", name), ("podman", "")] {
        machine.write("volumes", present);
        record(&machine, engine, name, VolumeStatus::Active);
        let event = waiting(&machine, &machine.drivers).await;
        assert!(event.contains(&format!("it was in {engine} as {name}")), "{event}");
    }
    assert_eq!(machine.calls("volume create").len() + machine.calls("create").len(), 0);
    record(&machine, "podman", name, VolumeStatus::Released);
    machine.prepare(&with_volume(&machine)).await.unwrap();
    assert_eq!(machine.calls("volume create"), [format!("volume create {name}")]);
}

#[tokio::test]
async fn a_task_gets_a_new_volume_only_after_the_leader_has_stored_that() {
    let machine = TestMachine::scripted();
    let task = with_volume(&machine);
    let provider = machine.resources(&task).await.volumes.unwrap();
    let (wanted, mut reports) = (WantedVolume::Named("data".to_owned()), machine.volumes.report());
    let mut providing = provider.provide(&task, &wanted, &drop);
    let report = tokio::select! {
        biased;
        provided = &mut providing => panic!("{provided:?}"),
        report = reports.wait_for(|report| report.iter().any(|one| !one.mounted.is_empty())) => report.unwrap().clone(),
    };
    machine.volumes.note_stored(Some(Arc::default()));
    assert!((&mut providing).now_or_never().is_none());
    machine.volumes.note_stored(report);
    assert_eq!(providing.await.unwrap(), "revoada.abcd0000.default.data");
}
