//! Work keeps its data through canaries, drains and garbage collection.

use std::collections::BTreeMap;

use super::*;

#[test]
fn an_unpromoted_canary_passes_its_sticky_disk_to_its_replacement() {
    let sticky = json!({"group": {"EphemeralDisk": {"Sticky": true}, "Update": {"Canary": 1}}});
    let mut bench = SchedulerBench::new(2);
    let mut former = None;
    for image in ["a", "b", "c", "a"] {
        bench.send(run("db", 1, &with_image(&sticky, image)));
        bench.converge();
        let [live] = &bench.live()[..] else { panic!("{image}") };
        assert_eq!(live.previous, former, "{image}");
        assert_eq!(live.canary, image != "a", "{image}");
        former = Some(live.id);
    }
}

#[test]
fn the_former_version_returns_when_a_canary_fails_after_hours() {
    let sticky = json!({"group": {"EphemeralDisk": {"Sticky": true}, "Update": {"Canary": 1}}});
    for is_rescheduled in [false, true] {
        let mut bench = SchedulerBench::new(1);
        for image in ["a", "b"] {
            bench.send(run("db", 1, &with_image(&sticky, image)));
            bench.converge();
        }
        if is_rescheduled {
            let first = bench.live()[0].clone();
            bench.report(&first, with_status(ClientStatus::Failed));
            bench.wait(30 * SECOND);
            bench.converge();
        }
        bench.wait(9 * 3_600 * SECOND);
        let canary = bench.live()[0].clone();
        bench.send(WorkCommand::Fail(canary.deployment.unwrap()));
        bench.converge();
        let main = bench.live()[0].clone();
        assert_eq!(
            (main.job_version, main.canary, main.previous),
            (0, false, Some(canary.id))
        );
    }
}

#[test]
fn a_version_has_a_canary_while_the_main_allocation_stops_for_an_earlier_one() {
    let sticky = json!({"group": {"EphemeralDisk": {"Sticky": true}, "Update": {"Canary": 1}}});
    let mut bench = SchedulerBench::new(1);
    bench.send(run("db", 1, &sticky));
    bench.converge();
    for image in ["b", "c"] {
        bench.send(run("db", 1, &with_image(&sticky, image)));
    }
    bench.converge();
    assert!(bench.live()[0].canary);
}

#[test]
fn a_system_job_returns_to_its_sticky_disk_after_a_long_drain() {
    let sticky = json!({"Type": "system", "group": {"EphemeralDisk": {"Sticky": true}}});
    let mut bench = SchedulerBench::new(1);
    bench.send(run("agent", 1, &sticky));
    bench.converge();
    let first = bench.live()[0].clone();
    bench.send(drain(first.node, 60));
    bench.converge();
    assert!(bench.live().is_empty());
    bench.wait(9 * 3_600 * SECOND);
    bench.send(WorkCommand::SetEligible {
        node: first.node,
        eligible: true,
    });
    assert_eq!(bench.live()[0].previous, Some(first.id));
}

#[test]
fn a_node_with_data_is_not_collected_and_the_remedy_names_it_after_its_removal() {
    let mut bench = SchedulerBench::new(2);
    bench.send(run("db", 1, &json!({"group": {"EphemeralDisk": {"Sticky": true}}})));
    bench.converge();
    let home = bench.live()[0].node;
    let waiting = |bench: &SchedulerBench| bench.state.get::<JobRecord>(&key("db")).unwrap().waiting["g"].clone();
    bench.send(node_status(home, WorkNodeStatus::Down));
    bench.send(WorkCommand::CollectGarbage);
    assert!(waiting(&bench).contains("is down"), "{}", waiting(&bench));
    bench.send(WorkCommand::PurgeNode(home));
    assert!(
        waiting(&bench).ends_with(&format!("--node {home}")),
        "{}",
        waiting(&bench)
    );
}

#[test]
fn each_instance_of_a_renamed_group_follows_its_own_named_volume() {
    for volume in ["data", "data-${NOMAD_ALLOC_INDEX}"] {
        let named = |group: &str, count| {
            let mount = json!([{"type": "volume", "source": volume, "target": "/data"}]);
            run(
                "db",
                count,
                &json!({"group": {"Name": group}, "task": {"Config": {"mount": mount}}}),
            )
        };
        let nodes = |bench: &SchedulerBench| -> BTreeMap<u32, WorkId> {
            bench.live().iter().map(|one| (one.index, one.node)).collect()
        };
        let mut bench = SchedulerBench::new(5);
        bench.send(named("a", 3));
        bench.converge();
        let homes = nodes(&bench);
        assert!(homes[&0] != homes[&1] && homes[&0] != homes[&2]);

        bench.send(node_status(homes[&0], WorkNodeStatus::Down));
        bench.send(named("b", 4));
        bench.converge();
        assert_eq!(Vec::from_iter(nodes(&bench).into_keys()), [1, 2, 3], "{volume}");
        bench.send(node_status(homes[&0], WorkNodeStatus::Ready));
        bench.converge();
        assert_eq!(
            BTreeMap::from_iter(nodes(&bench).into_iter().take(3)),
            homes,
            "{volume}"
        );
    }
}
