//! Volumes that are created before their job.

use revoada_core::FeatureLevel;

use super::*;

fn creation(name: &str, node: u128, of_image: Option<VolumeOfImage>) -> WorkCommand {
    let volume = VolumeKey {
        namespace: DEFAULT_NAMESPACE.to_owned(),
        name: name.to_owned(),
        node: WorkId(node),
    };
    let author = String::new();
    WorkCommand::Transfer(TransferCommand::Create(VolumeCreation {
        volume,
        of_image,
        author,
    }))
}

/// Fills the volume of the only transfer, as the leader and its node do.
fn fill(bench: &mut SchedulerBench) {
    let id = bench.state.all::<VolumeTransfer>().next().unwrap().id;
    bench.send(WorkCommand::Transfer(TransferCommand::BeginCopy(id)));
    let engine_name = bench
        .state
        .get::<VolumeTransfer>(&id)
        .unwrap()
        .target
        .engine_name
        .clone();
    bench.send(WorkCommand::Transfer(TransferCommand::Finish {
        transfer: id,
        engine_name,
        filled: FilledVolume {
            engine: "docker".to_owned(),
            ..FilledVolume::default()
        },
    }));
}

#[test]
fn a_created_volume_exists_once_it_is_filled_and_is_never_replaced() {
    let mut bench = SchedulerBench::new(2);
    bench.send(creation("data", 1, None));
    assert!(!bench.state.has_volume(DEFAULT_NAMESPACE, "data"));
    fill(&mut bench);
    assert!(bench.state.has_volume(DEFAULT_NAMESPACE, "data"));
    for node in [1, 2] {
        let refusal = bench.try_send(creation("data", node, None)).unwrap_err().to_string();
        assert!(refusal.contains("the volume \"data\" exists on n1"), "{refusal}");
    }
}

#[test]
fn no_volume_is_created_during_an_upgrade() {
    let mut bench = SchedulerBench::new(1);
    bench.state.is_upgrading = true;
    let refusal = bench.try_send(creation("data", 1, None)).unwrap_err().to_string();
    assert!(refusal.contains("revoada upgrade finish"), "{refusal}");
    bench.state.set_feature_level(FeatureLevel::NEWEST);
    bench.send(creation("data", 1, None));
}

#[test]
fn a_later_service_finds_the_volume_that_was_created_for_its_image() {
    let of_image = VolumeOfImage {
        job: "shop".to_owned(),
        group: "g".to_owned(),
        index: 0,
        image: ImageFolder {
            task: "t".to_owned(),
            folder: "/state".to_owned(),
        },
    };
    for node in 1..=3 {
        let mut bench = SchedulerBench::new(3);
        assert!(bench.try_send(creation("other", node, Some(of_image.clone()))).is_err());
        bench.send(creation(&of_image.name(), node, Some(of_image.clone())));
        bench.change_leader();
        fill(&mut bench);
        bench.send(run("shop", 1, &json!({"Meta": {META_GROUP_NAMES: "true"}})));
        let (replica, record) = (
            bench.live().remove(0),
            bench.state.all::<VolumeRecord>().next().unwrap(),
        );
        assert_eq!(replica.node, WorkId(node));
        assert!(VolumeSource::Image(of_image.image.clone()).is_recorded_as(&replica, record));
    }
}

#[test]
fn the_second_volume_of_a_service_goes_beside_the_first_wherever_that_service_runs() {
    let mounts =
        ["first", "second"].map(|name| json!({"type": "volume", "source": name, "target": format!("/{name}")}));
    let changes = json!({"Meta": {META_GROUP_NAMES: "true"}, "task": {"Config": {"mount": mounts}}});
    for (node, is_running) in (1..=3).flat_map(|node| [(node, false), (node, true)]) {
        let mut bench = SchedulerBench::new(3);
        if is_running {
            bench.send(run("shop", 1, &json!({"Meta": {META_GROUP_NAMES: "true"}})));
            bench.converge();
        }
        bench.send(creation("first", node, None));
        fill(&mut bench);
        let job = registration(job_json("shop", 1, &changes)).job;
        let found = bench.state.node_before_submission(job, "second", None, bench.now_ns);
        assert_eq!(found.ok(), Some(WorkId(node)));
    }
}
