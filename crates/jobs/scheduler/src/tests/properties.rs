//! Random histories of commands and reports, with what has to hold after each step and at the end.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::volumes::node;
use super::*;
use crate::memory::ResourceAmount;
use crate::volumes::data_claims::{NAMED_VOLUME, volumes_of};

const NODES: u128 = 4;

/// Nodes 1 and 2 are one machine.
fn join_in(number: u128, datacenter: &str) -> WorkCommand {
    WorkCommand::RegisterNode {
        node: node(number),
        name: format!("n{number}"),
        trusted: true,
        fingerprint: NodeFingerprint {
            datacenter: datacenter.to_owned(),
            ..machine(number.max(2))
        },
    }
}

/// Returns the report of a node whose engine has its recorded volumes, and has created those of its allocations.
pub(super) fn engine_report(state: &WorkState, node: WorkId) -> WorkCommand {
    let mut mounted = BTreeSet::new();
    for allocation in state.allocations_of_node(node).filter(|one| one.is_live()) {
        let job = &state.version_of(allocation).unwrap().job;
        let entries = job
            .group(&allocation.group)
            .map(|group| volumes_of(group, allocation.index));
        let names = entries
            .iter()
            .flatten()
            .filter_map(|entry| entry.strip_prefix(NAMED_VOLUME));
        mounted.extend(names.map(|name| MountedVolume {
            allocation: allocation.id,
            source: VolumeSource::Named(name.to_owned()),
            engine_name: engine_volume_name(node, DEFAULT_NAMESPACE, name),
        }));
    }
    let recorded = state.volumes_on_node(node).map(|volume| &volume.engine_name);
    let present = recorded.chain(mounted.iter().map(|one| &one.engine_name));
    let report = VolumeReport {
        engine: "docker".to_owned(),
        present: present.cloned().collect(),
        mounted,
        ..VolumeReport::default()
    };
    WorkCommand::Volume(VolumeCommand::Report { node, report })
}

fn random_job(dice: &mut SeededDice, id: &str) -> WorkCommand {
    let mut changes = json!({
        "Type": match id { "system" => "system", "batch" => "batch", _ => "service" },
        "Priority": 50 + dice.below(2),
        "Meta": {"exclusive": dice.one_in(4).to_string(), META_GROUP_NAMES: "true"},
        "task": {"Resources": {"MemoryMB": 300 + 900 * dice.below(2)}, "Templates": [{"EmbeddedTmpl": "{{ nomadService }}"}]},
        "group": {
            "Services": [{"Name": "s"}],
            "EphemeralDisk": {"Sticky": dice.one_in(5)},
            "Networks": [{"DynamicPorts": [{"Label": "any"}]}],
            "Update": {"MaxParallel": dice.below(3), "Canary": dice.below(3), "AutoPromote": dice.one_in(2), "AutoRevert": dice.one_in(2)},
        },
    });
    if dice.one_in(4) {
        changes["group"]["Networks"][0]["ReservedPorts"] = json!([{"Label": "http", "Value": 80}]);
    }
    if dice.one_in(3) {
        let source = ["shared", "own-${NOMAD_ALLOC_INDEX}"][dice.below(2) as usize];
        changes["task"]["Config"] = json!({"mount": [{"type": "volume", "source": source, "target": "/data"}]});
    }
    run(id, if id == "system" { 1 } else { dice.below(5) as u32 }, &changes)
}

fn random_step(bench: &mut SchedulerBench, dice: &mut SeededDice) {
    let id = ["a", "b", "batch", "system"][dice.below(4) as usize];
    let number = 1 + u128::from(dice.below(NODES as u64));
    let node = node(number);
    let deployment = bench
        .state
        .active_deployment(&key(id))
        .map(|one| one.id)
        .unwrap_or_default();
    let live = bench.live();
    let allocation = live
        .get(dice.below(live.len().max(1) as u64) as usize)
        .cloned()
        .unwrap_or_default();
    let report = |state| WorkCommand::Report {
        node: allocation.node,
        states: [(allocation.id, state)].into(),
    };
    let services = vec![ServiceInstance {
        name: "s".to_owned(),
        ..ServiceInstance::default()
    }];
    let command = match dice.below(28) {
        0..=4 => random_job(dice, id),
        5 => stop(id, dice.one_in(2)),
        6 => node_status(
            node,
            [WorkNodeStatus::Down, WorkNodeStatus::Disconnected][dice.below(2) as usize],
        ),
        7 | 8 => join_in(number, if dice.one_in(4) { "dc2" } else { "dc1" }),
        9 => [
            WorkCommand::FenceNode(node),
            WorkCommand::PurgeNode(node),
            WorkCommand::CollectGarbage,
        ][dice.below(3) as usize]
            .clone(),
        10 => WorkCommand::Cordon {
            node,
            cordoned: dice.one_in(2),
        },
        11 => WorkCommand::Promote {
            deployment,
            groups: Vec::new(),
        },
        12 if dice.one_in(2) => WorkCommand::Fail(deployment),
        12 => WorkCommand::Pause {
            deployment,
            pause: dice.one_in(2),
        },
        13 => WorkCommand::StopAllocation {
            allocation: allocation.id,
            no_shutdown_delay: false,
        },
        14 | 15 => report(with_status(
            [ClientStatus::Failed, ClientStatus::Complete, ClientStatus::Lost][dice.below(3) as usize],
        )),
        16 | 17 => report(AllocationState {
            services,
            ..obedient(&allocation)
        }),
        18 => WorkCommand::PutVariable {
            key: key(&format!("nomad/jobs/{id}/g")),
            items: [("k".to_owned(), dice.below(9).to_string())].into(),
            check_index: None,
        },
        19 => return bench.wait(dice.below(900) * SECOND),
        20 => return bench.change_leader(),
        21..=24 => engine_report(&bench.state, node),
        _ => {
            bench.obey();
            return;
        }
    };
    // Commands may share a commit, without a run of the scheduler between them.
    let before = bench.state.index();
    if bench.state.execute(command, bench.now_ns).is_err() {
        assert_eq!(bench.state.index(), before);
    }
    if dice.one_in(4) {
        bench.commit();
    } else {
        bench.settle();
    }
}

fn check_safety(bench: &SchedulerBench) {
    let (mut ports, mut places, mut used) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
    let mut instances: BTreeMap<_, Vec<bool>> = BTreeMap::new();
    let mut addresses = BTreeSet::new();
    for one in bench.allocations() {
        let instance = (one.name(), if one.job.name == "system" { one.node } else { WorkId(0) });
        if one.may_run() {
            instances.entry(instance.clone()).or_default().push(one.exclusive);
        }
        if one.is_live() {
            assert!(places.insert((instance, one.canary)), "{} runs twice", one.name());
            assert!(bench.state.version_of(&one).is_some());
        }
        let leased = bench.state.address_of(&AddressOwner::Allocation(one.id));
        assert_eq!(leased, one.address.filter(|_| !one.state.status.is_terminal()));
        if !one.state.status.is_terminal() {
            let job = bench.state.version_of(&one).map(|version| &version.job);
            assert!(leased.is_some() || !job.is_some_and(|job| job.is_from_compose()));
            assert!(
                leased.is_none_or(|address| addresses.insert(address)),
                "an address is held twice"
            );
            assert!(
                one.ports
                    .iter()
                    .all(|port| ports.insert((port.host_ip.clone(), port.value))),
                "a port is held twice"
            );
            let sum: &mut ResourceAmount = used.entry(one.node).or_default();
            *sum = sum.plus(ResourceAmount::of_allocation(&one));
            assert_eq!(
                sum.exceeds(ResourceAmount::of_node(bench.state.get::<WorkNode>(&one.node).unwrap())),
                None
            );
        }
    }
    assert!(
        instances
            .values()
            .all(|exclusive| exclusive.len() == 1 || !exclusive.contains(&true)),
        "exclusive work runs twice"
    );
}

/// Returns true if only the reason why an allocation cannot move has changed. No pass is made for that text alone: it
/// decides nothing, and the pass that could move the allocation writes it again.
fn has_only_a_new_obstacle(before: &Allocation, after: &Allocation) -> bool {
    let with_former_text = Allocation {
        desired_description: before.desired_description.clone(),
        indexes: before.indexes,
        modify_ns: before.modify_ns,
        ..after.clone()
    };
    after.desired_description.starts_with(crate::CANNOT_MOVE) && with_former_text == *before
}

/// A new leader derives the same sums, and finds nothing that the old one has missed.
fn check_reload(bench: &mut SchedulerBench) {
    bench.settle();
    let mut loaded = bench.loaded();
    assert_eq!(loaded.memory.sums, bench.state.memory.sums);
    assert!(loaded.all::<Allocation>().eq(bench.state.all::<Allocation>()));
    assert!(loaded.all::<JobRecord>().eq(bench.state.all::<JobRecord>()));
    loaded.settle(bench.now_ns);
    let missed = loaded.changes_since::<Allocation>(&bench.state);
    let missed = missed.iter().filter_map(|change| Some((change.before, change.after?)));
    let missed: Vec<_> = missed
        .filter(|(before, after)| !before.is_some_and(|before| has_only_a_new_obstacle(before, after)))
        .collect();
    assert!(missed.is_empty(), "{missed:?}");
}

fn history(seed: u64) -> SchedulerBench {
    let (mut bench, mut dice) = (SchedulerBench::new(0), SeededDice(seed));
    for number in 1..=NODES {
        bench.send(join_in(number, "dc1"));
    }
    for step in 1..=50 {
        let before = bench.state.clone();
        random_step(&mut bench, &mut dice);
        check_safety(&bench);
        let reassigned = bench.state.reassigned_since(&before);
        for node in (1..=NODES).map(node).filter(|node| !reassigned.contains(node)) {
            assert_eq!(before.assignment(node), bench.state.assignment(node));
        }
        if step % 10 == 0 {
            check_reload(&mut bench);
        }
    }
    bench
}

fn check_convergence(mut bench: SchedulerBench) {
    for number in 1..=NODES {
        let _ = bench.try_send(WorkCommand::FenceNode(node(number)));
        bench.send(join_in(number, "dc1"));
        bench.send(WorkCommand::Cordon {
            node: node(number),
            cordoned: false,
        });
    }
    for id in ["b", "batch", "system"] {
        bench.send(stop(id, false));
    }
    bench.send(run("a", 3, &with_image(&json!({}), "last")));
    bench.converge();
    check_safety(&bench);
    let newest = bench.state.newest_version(&key("a")).unwrap().clone();
    let found: Vec<_> = bench
        .live()
        .iter()
        .map(|one| (one.index, one.job_version, one.state.status))
        .collect();
    assert_eq!(
        found,
        [0, 1, 2].map(|index| (index, newest.version, ClientStatus::Running))
    );
    assert!(newest.stable);
    let summary = &bench.state.get::<JobRecord>(&key("a")).unwrap().summary["g"];
    assert_eq!((summary.queued, summary.starting, summary.running), (0, 0, 3));
}

pub(super) fn settings(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        failure_persistence: None,
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(settings(12))]

    #[test]
    fn every_history_is_safe_and_converges(seed: u64) {
        check_convergence(history(seed));
    }
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn a_thousand_histories_are_safe_and_converge() {
    for seed in 0..1_000 {
        println!("seed {seed}");
        check_convergence(history(seed));
    }
}

#[test]
fn the_same_history_stores_the_same_bytes() {
    assert!(history(1).stored == history(1).stored);
}
