//! Jobs that are refused, or warned.

use super::*;

#[test]
fn a_job_that_could_not_fail_over_is_refused_with_the_remedy() {
    let mut cluster = MirrorBench::new(2);
    cluster.bench.send(join(3, machine(3)));
    cluster.bench.send(WorkCommand::RegisterNode {
        node: WorkId(4),
        name: "n4".to_owned(),
        trusted: false,
        fingerprint: capable(4),
    });
    let mut with_path = database();
    with_path["Tasks"][0]["Config"]["volumes"] = json!(["/srv/db:/srv"]);
    for (group, reason) in [
        (
            service("db", &["data"], "data size=1GiB copies=3"),
            "only 2 nodes can have one; n3 cannot serve copies; n4 is untrusted",
        ),
        (
            service("db", &["data"], "data size=11GiB"),
            "n1 has room for only 10.0 GiB",
        ),
        (
            service("db", &["data", "cache"], "data size=1GiB"),
            "the volume \"cache\", which is not mirrored",
        ),
        (with_path, "also writes to \"/srv/db\""),
    ] {
        let refusal = cluster.refusal(compose(&[group]));
        assert!(refusal.contains(reason), "{refusal}");
    }
    cluster.run(compose(&[database()]));
    let global = json!({"Type": "system", "TaskGroups": [service("agent", &["data"], "")]});
    assert!(cluster.refusal(run("logs", 1, &global)).contains("runs on every node"));
}

#[test]
fn each_replica_may_have_a_volume_of_its_own() {
    let mut cluster = MirrorBench::new(3);
    let name = "data-${NOMAD_ALLOC_INDEX}";
    let group = service("db", &[name], &format!("{name} size=1GiB"));
    cluster.run(compose(&[merged(group, &json!({"Count": 3}))]));
    assert_eq!(cluster.volumes(), ["data mirrored Active"; 3]);
    assert_eq!(
        (cluster.hosts().len(), cluster.bench.state.troubled_mirrors().degraded),
        (3, 0)
    );
}

#[test]
fn too_many_volumes_are_refused_before_any_of_them_is_examined() {
    // No node could have a copy, which the examination of the first volume would report.
    let mut cluster = MirrorBench::new(0);
    let with_volumes = |name: &str, count: usize| {
        let names = Vec::from_iter((0..count).map(|number| format!("{name}{number}")));
        let entries = Vec::from_iter(names.iter().map(|name| format!("{name} size=32MiB")));
        service(
            name,
            &Vec::from_iter(names.iter().map(String::as_str)),
            &entries.join("; "),
        )
    };
    let name = "data-${NOMAD_ALLOC_INDEX}";
    let replicated = merged(
        service("db", &[name], &format!("{name} size=1GiB")),
        &json!({"Count": 257}),
    );
    for (groups, reason) in [
        (vec![with_volumes("a", 3_000)], "at most 256 mirrored volumes"),
        (
            vec![with_volumes("a", 200), with_volumes("b", 57)],
            "at most 256 mirrored volumes",
        ),
        (vec![replicated], "at most 256 mirrored volumes"),
        (vec![with_volumes("a", 256)], "no node can have one"),
    ] {
        let refusal = cluster.refusal(compose(&groups));
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn a_mirror_that_lowers_availability_gets_a_warning() {
    let cluster = MirrorBench::new(3);
    let warnings = |group: Value, voters: u128| {
        let version = Arc::new(JobVersion {
            job: JobDocument::parse(job_json("shop", 1, &json!({"TaskGroups": [group]}))).unwrap(),
            ..JobVersion::default()
        });
        let voters = (1..=voters).map(WorkId).collect();
        cluster.bench.state.mirror_warnings(&version, &voters).concat()
    };
    assert_eq!(warnings(database(), 3), "");
    assert!(warnings(database(), 1).contains("it stops if n1 dies"));
    assert!(warnings(service("db", &["data"], "data size=1GiB min_copies=2"), 3).contains("needs all its 2 copies"));
    let pinned = json!({"Constraints": [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": "n2"}]});
    assert!(warnings(merged(database(), &pinned), 3).contains("cannot fail over"));
}
