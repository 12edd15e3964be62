//! Services of a Compose file that mount paths of their node.

use super::*;

/// Returns a Compose job whose services `s0`, `s1`, … have these options. A node has room for only one of them.
fn large_services(configs: &[Value]) -> WorkCommand {
    services(configs, 2_500)
}

fn services(configs: &[Value], memory_mb: u64) -> WorkCommand {
    let group = |(at, config): (usize, &Value)| {
        let task = json!({"Config": config, "Resources": {"MemoryMB": memory_mb}});
        job_json("shop", 1, &json!({"group": {"Name": format!("s{at}")}, "task": task}))["TaskGroups"][0].take()
    };
    let groups: Value = configs.iter().enumerate().map(group).collect();
    run(
        "shop",
        1,
        &json!({"Meta": {META_GROUP_NAMES: "true"}, "TaskGroups": groups}),
    )
}

fn bind(bind: &str) -> Value {
    json!({"volumes": [bind]})
}

fn nodes(bench: &SchedulerBench) -> Vec<WorkId> {
    bench.live().iter().map(|one| one.node).collect()
}

fn waiting(bench: &SchedulerBench, group: &str) -> String {
    bench.state.get::<JobRecord>(&key("shop")).unwrap().waiting[group].clone()
}

#[test]
fn a_service_waits_for_the_node_of_another_only_if_they_exchange_files() {
    for (first, second, are_tied) in [
        ("/srv/media:/d", "/srv/media:/d", true),
        ("/srv/media/:/d:ro", "/srv/media/in:/d", true),
        ("/srv/a/../media/in:/d", "/srv/media:/d:ro,z", true),
        ("/srv/media:/d:ro", "/srv/media:/d:ro", false),
        ("/srv/media:/d", "/srv/media2:/d", false),
        ("/:/host", "/srv/media:/d", false),
        ("/srv/a.sock:/s", "/srv/a.sock:/s", false),
        ("/etc/localtime:/t", "/etc/localtime:/t", false),
    ] {
        let mut bench = SchedulerBench::new(3);
        bench.send(large_services(&[bind(first), bind(second)]));
        assert_eq!(nodes(&bench).len(), if are_tied { 1 } else { 2 }, "{first} {second}");
        if are_tied {
            assert!(waiting(&bench, "s1").contains("beside s0: services that share the host path /srv/media"));
        }
    }
}

#[test]
fn a_named_volume_passes_the_tie_on() {
    let volume = json!({"mount": [{"type": "volume", "source": "v", "target": "/v"}]});
    let mut bench = SchedulerBench::new(3);
    let both = merged(volume.clone(), &bind("/srv/a:/d"));
    bench.send(large_services(&[volume, bind("/srv/a:/d"), both]));
    assert_eq!(nodes(&bench).len(), 1);
}

#[test]
fn a_shared_path_ties_nothing() {
    let mut bench = SchedulerBench::new(0);
    let nas = HostVolume {
        path: "/nas".to_owned(),
        shared: true,
        ..HostVolume::default()
    };
    for number in 1..=2 {
        let mut machine = machine(number);
        machine.volumes.insert("nas".to_owned(), nas.clone());
        bench.send(join(number, machine));
    }
    bench.send(large_services(&[bind("/nas/a:/d"), bind("/nas/a:/d")]));
    assert_eq!(nodes(&bench).len(), 2);
}

#[test]
fn services_with_claims_on_two_nodes_stay_there() {
    let mut bench = SchedulerBench::new(3);
    bench.send(large_services(&[bind("/srv/a:/d"), bind("/srv/b:/d")]));
    bench.converge();
    let before = nodes(&bench);
    let both = json!({"volumes": ["/srv/a:/d", "/srv/b:/e"]});
    bench.send(large_services(&[bind("/srv/a:/d"), both]));
    bench.converge();
    assert!(bench.live().iter().all(|one| one.job_version == 1));
    assert!(before[0] != before[1] && nodes(&bench) == before);
}

#[test]
fn a_reader_waits_for_the_node_of_its_writer_until_the_data_is_released() {
    let mut bench = SchedulerBench::new(3);
    bench.send(services(&[bind("/srv/a:/d:ro"), bind("/srv/a:/d")], 300));
    bench.converge();
    let home = nodes(&bench)[0];
    bench.send(node_status(home, WorkNodeStatus::Down));
    bench.wait(60 * SECOND);
    assert_eq!(nodes(&bench), []);
    assert!(waiting(&bench, "s0").contains("revoada job release-data shop --group s1"));
    bench.send(WorkCommand::ReleaseData {
        job: key("shop"),
        group: Some("s1".to_owned()),
        node: Some(home),
    });
    let moved = nodes(&bench);
    assert!(
        moved.len() == 2 && moved[0] == moved[1] && moved[0] != home,
        "{moved:?}"
    );
}

/// Returns a cluster whose service has written `/srv/a` on the first node of the result, and writes `/srv/b` on the second.
fn moved_to_another_path() -> (SchedulerBench, WorkId, WorkId) {
    let mut bench = SchedulerBench::new(2);
    bench.send(services(&[bind("/srv/a:/d")], 300));
    bench.converge();
    let first = nodes(&bench)[0];
    bench.send(node_status(first, WorkNodeStatus::Down));
    bench.send(services(&[bind("/srv/a/part:/d")], 300));
    assert_eq!(nodes(&bench), []);
    bench.send(services(&[bind("/srv/b:/d")], 300));
    bench.converge();
    let second = nodes(&bench)[0];
    bench.send(join(first.0, machine(first.0)));
    (bench, first, second)
}

#[test]
fn a_service_leaves_a_path_that_it_no_longer_mounts_and_returns_to_it_in_a_rollback() {
    let (mut bench, first, second) = moved_to_another_path();
    bench.change_leader();
    for (path, node) in [("/srv/a:/d", first), ("/srv/b:/d", second)] {
        bench.send(services(&[bind(path)], 300));
        bench.converge();
        assert_eq!(nodes(&bench), [node], "{path}");
    }
}

#[test]
fn a_version_with_the_paths_of_two_nodes_waits_until_one_is_released() {
    let (mut bench, first, second) = moved_to_another_path();
    bench.send(services(&[json!({"volumes": ["/srv/a:/d", "/srv/b:/e"]})], 300));
    let (old, new) = (first.0, second.0);
    assert_eq!(
        waiting(&bench, "s0"),
        format!(
            "needs data of several nodes (/srv/b on n{new}; /srv/a on n{old}); copy it to n{new}, and then run: revoada \
             job release-data shop --group s0 --node n{old}"
        )
    );
    let outcome = bench.send(WorkCommand::ReleaseData {
        job: key("shop"),
        group: Some("s0".to_owned()),
        node: Some(first),
    });
    assert_eq!(outcome.released[0].key.group, "s0");
    bench.converge();
    assert_eq!((nodes(&bench), bench.live()[0].job_version), (vec![second], 3));
}

#[test]
fn a_service_waits_for_a_node_that_may_have_started_it_without_a_report() {
    let mut bench = SchedulerBench::new(2);
    bench.send(services(&[bind("/srv/a:/d")], 300));
    let home = nodes(&bench)[0];
    bench.send(node_status(home, WorkNodeStatus::Down));
    assert!(waiting(&bench, "s0").contains("has its data (/srv/a) and is down"));
    bench.send(join(home.0, machine(home.0)));
    assert_eq!(nodes(&bench), [home]);
}
