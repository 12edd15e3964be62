//! In random clusters, the forecast of an outage is what the scheduler and the nodes then do.

use proptest::prelude::*;

use super::*;

const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];

fn random_machine(dice: &mut SeededDice, number: u128) -> NodeFingerprint {
    let mut machine = capable(number);
    machine.memory_mb = [2_000, 2_000, 4_000][dice.below(3) as usize];
    if !dice.one_in(3) {
        machine.set_check(&MachineCheck::new(MachineCheck::FREEZER, MachineCheckState::Passed, ""));
    }
    let architecture = ARCHITECTURES[usize::from(dice.one_in(4))];
    machine
        .attributes
        .insert("cpu.arch".to_owned(), architecture.to_owned());
    machine
}

fn random_service(dice: &mut SeededDice, job: &str, name: &str, copies_max: u64) -> Value {
    let volume = format!("{job}_{name}");
    let mut group = match dice.below(8) {
        0 => service(name, &[&volume], ""),
        1 | 2 => service(name, &[&volume], &format!("{volume} size=1GiB")),
        3 => service(
            name,
            &[&volume],
            &format!(
                "{volume} size=1GiB copies={} min_copies=2",
                2 + dice.below(copies_max - 1)
            ),
        ),
        4 if dice.one_in(2) => merged(service(name, &[], ""), &json!({"Meta": {META_GLOBAL: "true"}})),
        4 => merged(service(name, &[], ""), &json!({"Meta": {"exclusive": "true"}})),
        _ => merged(service(name, &[], ""), &json!({"Count": 1 + dice.below(3)})),
    };
    group["Tasks"][0]["Config"]["image"] = format!("image-{}", dice.below(4)).into();
    group["Tasks"][0]["Resources"]["MemoryMB"] = [100, 300, 900][dice.below(3) as usize].into();
    let constraint = |left: &str, right: &str| json!([{"LTarget": left, "Operand": "=", "RTarget": right}]);
    match dice.below(10) {
        0 => group["Constraints"] = constraint("${attr.cpu.arch}", ARCHITECTURES[dice.below(2) as usize]),
        1 => group["Constraints"] = constraint("${meta.rack}", "r1"),
        2 => group["Constraints"] = json!([{"Operand": "distinct_hosts"}]),
        3 | 4 => group["Networks"] = json!([{"ReservedPorts": [{"Label": "http", "Value": 80}]}]),
        _ => {}
    }
    group
}

fn random_cluster(dice: &mut SeededDice) -> MirrorBench {
    let (mut cluster, nodes) = (MirrorBench::new(0), 3 + dice.below(3));
    for number in 1..=u128::from(nodes) {
        cluster.bench.send(join(number, random_machine(dice, number)));
    }
    // Held resyncs would also hold the short one after a failover, for which the writes of three copies may wait.
    let held_from = dice.one_in(4).then(|| dice.below(4));
    let copies_max = if held_from.is_some() { 2 } else { 3 };
    for (position, job) in (0..).zip(["a", "b", "c", "d"]) {
        cluster.are_resyncs_held |= held_from == Some(position);
        let names = &["x", "y", "z"][..=dice.below(3) as usize];
        let services = Vec::from_iter(names.iter().map(|name| random_service(dice, job, name, copies_max)));
        let changes = json!({"Meta": {META_GROUP_NAMES: (!dice.one_in(4)).to_string()}, "TaskGroups": services});
        let resource = dice.one_in(8).then(|| JobResource {
            kind: "StatefulSet".to_owned(),
            ..JobResource::default()
        });
        // A mirrored volume is refused if too few nodes could have a copy.
        let _ = cluster.bench.try_send(WorkCommand::Register(JobRegistration {
            resource,
            ..registration(job_json(job, 1, &changes))
        }));
        cluster.converge();
    }
    let node = WorkId(1 + u128::from(dice.below(nodes)));
    match dice.below(6) {
        0 => cluster.power_off(node),
        1 => cluster.run(WorkCommand::SetEligible { node, eligible: false }),
        _ => {}
    }
    cluster
}

/// Returns the number of the replicas that run and can write, by job and group.
fn working(cluster: &MirrorBench) -> BTreeMap<(NamespacedName, String), u32> {
    let can_write = |one: &Allocation| {
        let mut used = cluster
            .bench
            .state
            .all::<MirroredVolume>()
            .filter(|mirror| mirror.users.contains(&one.id));
        used.all(|mirror| {
            let in_sync = mirror
                .record
                .in_sync
                .keys()
                .filter(|id| cluster.is_up(mirror.copies[id].node));
            let writer = mirror.record.writer.map(|id| mirror.copies[&id].node);
            writer == Some(one.node) && in_sync.count() >= mirror.record.min_copies as usize
        })
    };
    let mut counts = BTreeMap::new();
    for one in cluster
        .bench
        .live()
        .iter()
        .filter(|one| one.state.status == ClientStatus::Running && can_write(one))
    {
        *counts.entry((one.job.clone(), one.group.clone())).or_default() += 1;
    }
    counts
}

/// Lets nodes die under a new leader, whose random numbers are not those of the forecast.
fn after_death(mut cluster: MirrorBench, nodes: &[WorkId]) -> MirrorBench {
    cluster.bench.change_leader();
    cluster.converge();
    let down = |node| node_status(node, WorkNodeStatus::Down);
    for (command, pause_s) in [(down as fn(_) -> _, 24), (WorkCommand::FenceNode, 120)] {
        for node in nodes {
            cluster
                .bench
                .state
                .execute(command(*node), cluster.bench.now_ns)
                .unwrap();
        }
        cluster.bench.settle();
        cluster.converge();
        cluster.bench.wait(pause_s * SECOND);
    }
    cluster.converge();
    cluster
}

fn check(cluster: &MirrorBench, nodes: &[WorkId]) {
    let forecasts = cluster.forecast(nodes, OutageKind::Death);
    let real = after_death(cluster.clone(), nodes);
    let after = working(&real);
    for ((job, group), before) in working(cluster) {
        let left = after.get(&(job.clone(), group.clone())).copied().unwrap_or(0);
        let Some(forecast) = forecasts.iter().find(|one| one.job == job && one.group == group) else {
            assert!(left >= before, "{job:?} {group} is not in the forecast for {nodes:?}");
            continue;
        };
        assert_eq!(
            (forecast.replicas, forecast.left),
            (before, left.min(before)),
            "{nodes:?}: {forecast:?}"
        );
        let is_global = cluster
            .bench
            .state
            .newest_version(&job)
            .unwrap()
            .job
            .is_per_node(&group);
        assert_eq!(
            forecast.cause.is_some(),
            left == 0 || (left < before && !is_global),
            "{forecast:?}"
        );
        assert!(!matches!(forecast.cause, Some(OutageCause::Waiting(_))), "{forecast:?}");
        let is_heir = |one: &Arc<Allocation>| {
            one.job == job && one.group == group && cluster.bench.state.get::<Allocation>(&one.id).is_none()
        };
        let heirs = real
            .bench
            .live()
            .into_iter()
            .filter(is_heir)
            .map(|one| one.node_name.clone());
        assert_eq!(forecast.heirs, heirs.collect(), "{forecast:?}");
        let carrying = cluster.bench.state.nodes_that_carry(&job);
        assert!(nodes.iter().any(|node| carrying.contains(node)), "{forecast:?}");
    }
}

proptest! {
    #![proptest_config(crate::tests::properties::settings(24))]

    #[test]
    fn the_forecast_is_what_the_scheduler_then_does(seed: u64) {
        let cluster = random_cluster(&mut SeededDice(seed));
        let nodes = Vec::from_iter(cluster.bench.state.all::<WorkNode>().map(|node| node.id));
        for failing in nodes.chunks(1).chain([&nodes[..2]]) {
            check(&cluster, failing);
        }
    }
}
