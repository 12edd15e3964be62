//! Compose applications use all nodes, and the data of one project gathers on one of them.

use std::collections::BTreeSet;

use super::*;

/// Returns a service with its own image. `changes` are those of [`job_json`].
fn service(name: &str, changes: &Value) -> Value {
    let own = json!({"group": {"Name": name}, "task": {"Config": {"image": name}}});
    job_json("", 1, &merged(own, changes))["TaskGroups"][0].take()
}

fn with_volume(name: &str, changes: &Value) -> Value {
    let mount = json!([{"type": "volume", "source": format!("{name}_data"), "target": "/data"}]);
    service(name, &merged(json!({"task": {"Config": {"mount": mount}}}), changes))
}

fn deploy(bench: &mut SchedulerBench, name: &str, services: &[Value]) {
    bench.send(run(
        name,
        1,
        &json!({"Meta": {META_GROUP_NAMES: "true"}, "TaskGroups": services}),
    ));
    bench.converge();
}

fn nodes_of(bench: &SchedulerBench, groups: &[&str]) -> BTreeSet<u128> {
    let live = bench.live().into_iter().filter(|one| groups.contains(&&*one.group));
    live.map(|one| one.node.0).collect()
}

fn replicas_by_node(bench: &SchedulerBench) -> Vec<u32> {
    let nodes = bench.state.all::<WorkNode>();
    let mut counts = Vec::from_iter(nodes.map(|node| bench.state.memory.load_of(node.id).replicas));
    counts.sort_unstable();
    counts
}

#[test]
fn compose_applications_spread_and_nomad_jobs_pack() {
    let (mut compose, mut nomad) = (SchedulerBench::new(3), SchedulerBench::new(3));
    for name in ["a", "b", "c", "d", "e"] {
        deploy(&mut compose, name, &[with_volume(name, &json!({}))]);
        nomad.send(run(name, 1, &json!({})));
    }
    assert_eq!(replicas_by_node(&compose), [1, 2, 2]);
    assert_eq!(replicas_by_node(&nomad), [0, 0, 5]);
}

#[test]
fn the_services_with_volumes_share_a_node_and_the_others_take_the_rest() {
    // More nodes than one sample has.
    let mut bench = SchedulerBench::new(40);
    let none = json!({});
    let mut services = vec![
        with_volume("db", &none),
        service("web", &none),
        with_volume("files", &none),
    ];
    deploy(&mut bench, "shop", &services);
    let before = bench.live();
    services.insert(0, with_volume("search", &none));
    deploy(&mut bench, "shop", &services);
    assert_eq!(nodes_of(&bench, &["db", "files", "search"]).len(), 1);
    assert_eq!(nodes_of(&bench, &["db", "web"]).len(), 2);
    let after = bench.live();
    assert!(before.iter().all(|old| after.iter().any(|one| one.id == old.id)));
}

#[test]
fn the_first_service_with_a_volume_goes_where_the_later_ones_can_follow() {
    for home in 1..=3 {
        let name = json!({"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": format!("n{home}")});
        let constrained = json!({"group": {"Constraints": [name]}});
        let large = json!({"task": {"Resources": {"MemoryMB": 3_900}}});
        for later in [constrained, large] {
            let mut bench = SchedulerBench::new(3);
            let mut machine = machine(home);
            machine.memory_mb = 8_000;
            bench.send(join(home, machine));
            // That node is the last choice otherwise.
            bench.send(run("other", 1, &json!({"Constraints": [name]})));
            deploy(
                &mut bench,
                "shop",
                &[with_volume("db", &json!({})), with_volume("files", &later)],
            );
            assert_eq!(nodes_of(&bench, &["db", "files"]), [home].into(), "{later}");
        }
    }
}

#[test]
fn services_with_volumes_part_where_ports_or_room_demand_it() {
    let port = json!({"group": {"Networks": [{"ReservedPorts": [{"Label": "http", "Value": 80}]}]}});
    for changes in [port, json!({"task": {"Resources": {"MemoryMB": 3_000}}})] {
        let mut bench = SchedulerBench::new(3);
        deploy(
            &mut bench,
            "shop",
            &[with_volume("a", &changes), with_volume("b", &changes)],
        );
        assert_eq!(nodes_of(&bench, &["a", "b"]).len(), 2, "{changes}");
    }
}

#[test]
fn replicas_and_services_with_the_same_image_spread_although_they_have_volumes() {
    let mut bench = SchedulerBench::new(3);
    let member = |name| with_volume(name, &json!({"task": {"Config": {"image": "etcd"}}}));
    let own = json!([{"type": "volume", "source": "queue-${NOMAD_ALLOC_INDEX}", "target": "/data"}]);
    let queue = service(
        "queue",
        &json!({"group": {"Count": 3}, "task": {"Config": {"mount": own}}}),
    );
    let db = with_volume("db", &json!({}));
    deploy(
        &mut bench,
        "shop",
        &[db, member("e1"), member("e2"), member("e3"), queue],
    );
    assert_eq!(nodes_of(&bench, &["e1", "e2", "e3"]).len(), 3);
    assert_eq!(nodes_of(&bench, &["queue"]).len(), 3);
}

#[test]
fn the_imported_volume_of_an_image_joins_the_data_of_its_project() {
    let mut bench = SchedulerBench::new(3);
    let mut services = vec![with_volume("db", &json!({}))];
    deploy(&mut bench, "shop", &services);
    services.push(service("cache", &json!({})));
    let job = job_json(
        "shop",
        1,
        &json!({"Meta": {META_GROUP_NAMES: "true"}, "TaskGroups": services}),
    );
    let of_image = VolumeOfImage {
        job: "shop".to_owned(),
        group: "cache".to_owned(),
        ..VolumeOfImage::default()
    };
    let node = (bench.state).node_before_submission(registration(job).job, "cached", Some(&of_image), bench.now_ns);
    assert_eq!(nodes_of(&bench, &["db"]), [node.unwrap().0].into());
}
