//! Room for all users of a volume, and the note about a service without a health check.

use super::*;

/// Returns a service that reserves a part of a machine's memory.
fn sized(mut service: Value, percent: u64) -> Value {
    service["Tasks"][0]["Resources"] = json!({"CPU": 1, "MemoryMB": machine(1).memory_mb * percent / 100});
    service
}

/// Returns a job that takes half of a node.
fn filler(node: WorkId) -> WorkCommand {
    let name = format!("n{}", node.0);
    let pinned = json!({"Constraints": [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": name}]});
    let group = merged(sized(service("filler", &[], ""), 50), &pinned);
    run(&name, 1, &json!({"TaskGroups": [group]}))
}

#[test]
fn the_users_of_a_volume_go_to_a_node_that_fits_them_all_and_a_lack_of_room_is_reported() {
    let mut cluster = MirrorBench::new(4);
    cluster.run(filler(WorkId(1)));
    let users = ["db", "dump"].map(|name| sized(service(name, &["data"], "data size=1GiB copies=4"), 30));
    cluster.run(compose(&users));
    let hosts = |cluster: &MirrorBench| {
        let live = cluster.bench.live().into_iter();
        Vec::from_iter(live.filter(|one| one.job.name == "shop").map(|one| one.node))
    };
    // One of them alone would go to the fullest node.
    let first = cluster.writer();
    assert_eq!((hosts(&cluster), first == WorkId(1)), (vec![first; 2], false));
    cluster.power_off(first);
    let second = cluster.writer();
    assert_eq!((hosts(&cluster), second == WorkId(1)), (vec![second; 2], false));

    assert_eq!(cluster.bench.state.troubled_mirrors().cramped, 0);
    let last = (2..=4).map(WorkId).find(|node| ![first, second].contains(node));
    cluster.run(filler(last.unwrap()));
    assert_eq!(cluster.bench.state.troubled_mirrors().cramped, 1);
    let problem = cluster.summary().problem.unwrap();
    assert!(problem.contains("has room for its services"), "{problem}");
}

#[test]
fn a_compose_service_without_a_health_check_gets_a_warning() {
    let warnings = |group: Value| {
        let changes = json!({"Meta": {META_GROUP_NAMES: "true"}, "TaskGroups": [group]});
        let version = Arc::new(JobVersion {
            job: JobDocument::parse(job_json("shop", 1, &changes)).unwrap(),
            ..JobVersion::default()
        });
        let voters = (1..=3).map(WorkId).collect();
        MirrorBench::new(3)
            .bench
            .state
            .mirror_warnings(&version, &voters)
            .concat()
    };
    assert!(warnings(database()).contains("\"db\" has no `healthcheck`"));
    let checked = json!({"Services": [{"Name": "db", "Checks": [{"Type": "tcp"}]}]});
    assert_eq!(warnings(merged(database(), &checked)), "");
}
