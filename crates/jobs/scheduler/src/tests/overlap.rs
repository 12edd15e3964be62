//! Work that must never run twice, and has no lease.

use super::*;

fn apply(kind: &str, count: u32, changes: &Value) -> WorkCommand {
    let resource = JobResource {
        kind: kind.to_owned(),
        ..JobResource::default()
    };
    WorkCommand::Register(JobRegistration {
        resource: Some(resource),
        ..registration(job_json("db", count, changes))
    })
}

/// Marks the node of the first live allocation as down, and returns that allocation.
fn lose_first(bench: &mut SchedulerBench) -> Arc<Allocation> {
    bench.converge();
    let first = bench.live().remove(0);
    bench.send(node_status(first.node, WorkNodeStatus::Down));
    first
}

fn with_shared_path() -> SchedulerBench {
    let mut bench = SchedulerBench::new(0);
    for number in 1..=2 {
        let nas = HostVolume {
            path: "/nas".to_owned(),
            read_only: false,
            shared: true,
        };
        let mut machine = machine(number);
        machine.volumes.insert("nas".to_owned(), nas);
        bench.send(join(number, machine));
    }
    bench
}

fn path_writer() -> Value {
    json!({"task": {"Config": {"volumes": ["/nas/db:/data"]}}})
}

#[test]
fn a_stateful_sets_pod_is_replaced_only_after_its_end_or_the_removal_of_its_node() {
    for proof in 0..3 {
        let mut bench = SchedulerBench::new(2);
        bench.send(apply("StatefulSet", 1, &json!({})));
        let lost = lose_first(&mut bench);
        // The leases of other work on that node prove nothing.
        bench.send(WorkCommand::FenceNode(lost.node));
        bench.change_leader();
        bench.send(WorkCommand::CollectGarbage);
        assert!(bench.live().is_empty() && !lost.exclusive);
        let waiting = bench.state.get::<JobRecord>(&key("db")).unwrap().waiting["g"].clone();
        assert!(waiting.contains("bring that node back") && waiting.contains("revoada remove"));
        match proof {
            0 => bench.report(&lost, with_status(ClientStatus::Lost)),
            1 => drop(bench.send(WorkCommand::PurgeNode(lost.node))),
            _ => drop(bench.send(WorkCommand::ConfirmNodeDead(lost.node))),
        }
        assert_eq!(bench.live().len(), 1, "{proof}");
    }
}

#[test]
fn an_exclusive_stateful_set_fails_over_by_its_lease() {
    let mut bench = SchedulerBench::new(2);
    bench.send(apply("StatefulSet", 1, &json!({"Meta": {"exclusive": "true"}})));
    let lost = lose_first(&mut bench);
    bench.send(WorkCommand::FenceNode(lost.node));
    assert_eq!(bench.live().len(), 1);
}

#[test]
fn a_stateful_sets_pod_ends_before_its_update_starts() {
    let mut bench = SchedulerBench::new(2);
    bench.send(apply("StatefulSet", 1, &json!({})));
    bench.converge();
    bench.send(apply("StatefulSet", 1, &with_image(&json!({}), "b")));
    assert!(bench.live().is_empty());
    bench.converge();
    assert_eq!(bench.live()[0].job_version, 1);
}

#[test]
fn a_cron_job_with_forbid_launches_nothing_while_a_lost_launch_may_run() {
    let mut bench = SchedulerBench::new(2);
    let nightly = json!({"Type": "batch", "Periodic": {"Enabled": true, "ProhibitOverlap": true}});
    bench.send(apply("CronJob", 1, &nightly));
    let launch = |second: u64| WorkCommand::Launch {
        job: key("db"),
        scheduled_ns: Some(second * SECOND),
    };
    bench.send(launch(1_060));
    let lost = lose_first(&mut bench);
    assert!(bench.live().is_empty());
    bench.send(stop(&lost.job.name, true));
    assert_eq!(bench.send(launch(1_120)).job, None);
    assert!(bench.state.awaits_lost_allocation(&key("db")));
    bench.send(WorkCommand::PurgeNode(lost.node));
    assert!(bench.send(launch(1_180)).job.is_some());
}

#[test]
fn only_the_single_writer_of_a_shared_path_waits() {
    for (count, live) in [(1, 0), (2, 2)] {
        let mut bench = with_shared_path();
        bench.send(run("db", count, &path_writer()));
        lose_first(&mut bench);
        assert_eq!(bench.live().len(), live);
    }
}

#[test]
fn a_version_without_the_rule_gets_it_in_place_when_it_is_applied_again() {
    let mut bench = SchedulerBench::new(2);
    bench.send(apply("StatefulSet", 1, &json!({})));
    let stored = JobVersion {
        single: SingleInstances::None,
        ..(**bench.state.newest_version(&key("db")).unwrap()).clone()
    };
    bench.state.put(stored);
    let first = bench.live().remove(0);
    bench.state.change_allocation(&first, |first| first.single = false);
    lose_first(&mut bench);
    bench.converge();
    let second = bench.live().remove(0);
    assert!(!second.single);
    bench.send(apply("StatefulSet", 1, &json!({})));
    assert!(bench.live()[0].id == second.id && bench.live()[0].single);
}

#[test]
fn a_new_stateful_set_waits_for_the_end_of_an_upgrade() {
    let mut bench = SchedulerBench::new(2);
    bench.state.is_upgrading = true;
    let refusal = bench.try_send(apply("StatefulSet", 1, &json!({}))).unwrap_err();
    assert!(refusal.to_string().contains("upgrade finish"));
}

#[test]
fn a_recreated_group_starts_nothing_until_all_old_allocations_have_ended() {
    let mut bench = SchedulerBench::new(2);
    bench.send(run("web", 2, &json!({})));
    bench.converge();
    let old = bench.live();
    let recreate = json!({"group": {"UpdateOrder": TaskGroup::STOP_ALL_FIRST, "Update": {"MaxParallel": 0}}});
    bench.send(run("web", 2, &recreate));
    assert_eq!(bench.live()[0].id, old[0].id);
    bench.send(run("web", 2, &with_image(&recreate, "b")));
    for one in &old {
        assert!(bench.live().is_empty());
        bench.report(one, with_status(ClientStatus::Complete));
    }
    assert_eq!(bench.live().len(), 2);
}
