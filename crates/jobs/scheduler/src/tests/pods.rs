//! The features of Kubernetes' Jobs, CronJobs and node affinity.

use super::*;

/// Returns a cluster that runs the batch job `a` with this metadata of its group.
fn batch(count: u32, meta: &Value) -> SchedulerBench {
    let mut bench = SchedulerBench::new(2);
    let attempts = json!({"Attempts": 9, "Interval": 9_000 * SECOND, "Unlimited": false, "DelayFunction": "constant"});
    let group = json!({"Meta": meta, "Update": null, "Migrate": null, "ReschedulePolicy": attempts});
    bench.send(run("a", count, &json!({"Type": "batch", "group": group})));
    bench
}

fn live_indexes(bench: &SchedulerBench) -> Vec<u32> {
    bench.live().iter().map(|one| one.index).collect()
}

fn end_first(bench: &mut SchedulerBench, status: ClientStatus) {
    let first = bench.live().remove(0);
    bench.report(&first, with_status(status));
}

fn status_of(bench: &SchedulerBench, job: &str) -> JobStatus {
    bench.state.get::<JobRecord>(&key(job)).unwrap().status
}

#[test]
fn no_more_allocations_run_than_the_parallelism_allows() {
    let mut bench = batch(3, &json!({META_PARALLELISM: "2"}));
    assert_eq!(live_indexes(&bench), [0, 1]);
    end_first(&mut bench, ClientStatus::Failed);
    assert_eq!(live_indexes(&bench), [1]);
    bench.wait(31 * SECOND);
    assert_eq!(live_indexes(&bench), [0, 1]);
    for expected in [&[1, 2][..], &[2], &[]] {
        end_first(&mut bench, ClientStatus::Complete);
        bench.change_leader();
        assert_eq!(live_indexes(&bench), expected);
    }
    assert_eq!(status_of(&bench, "a"), JobStatus::Dead);
}

#[test]
fn failures_count_over_all_instances() {
    let mut bench = batch(
        3,
        &json!({META_PARALLELISM: "1", META_FAILURES_MAX: "1", META_RESTART: "never"}),
    );
    end_first(&mut bench, ClientStatus::Failed);
    bench.wait(31 * SECOND);
    end_first(&mut bench, ClientStatus::Complete);
    assert_eq!(live_indexes(&bench), [1]);
    end_first(&mut bench, ClientStatus::Failed);
    bench.wait(7_200 * SECOND);
    bench.change_leader();
    assert_eq!(
        (live_indexes(&bench), status_of(&bench, "a")),
        (vec![], JobStatus::Dead)
    );
}

#[test]
fn allocations_stop_for_good_at_the_deadline() {
    let mut bench = batch(2, &json!({META_PARALLELISM: "1", META_DEADLINE_SECONDS: "60"}));
    bench.wait(59 * SECOND);
    assert_eq!(live_indexes(&bench), [0]);
    bench.wait(SECOND);
    bench.converge();
    assert!(
        bench.allocations()[0]
            .desired_description
            .contains("activeDeadlineSeconds")
    );
    bench.wait(7_200 * SECOND);
    bench.change_leader();
    assert_eq!(
        (live_indexes(&bench), status_of(&bench, "a")),
        (vec![], JobStatus::Dead)
    );
}

#[test]
fn a_launch_replaces_the_one_before_and_all_are_deleted_with_their_resource() {
    let mut bench = SchedulerBench::new(1);
    let changes = json!({
        "Type": "batch", "Periodic": {"Enabled": true, "Spec": "* * * * *"}, "Meta": {META_REPLACES_LAUNCHES: "true"},
        "group": {"Update": null, "Migrate": null},
    });
    bench.send(WorkCommand::Register(JobRegistration {
        resource: Some(JobResource::default()),
        ..registration(job_json("a", 1, &changes))
    }));
    for _ in 0..2 {
        bench.wait(60 * SECOND);
        bench.send(WorkCommand::Launch {
            job: key("a"),
            scheduled_ns: Some(bench.now_ns),
        });
    }
    let running: Vec<String> = bench.live().iter().map(|one| one.job.name.clone()).collect();
    assert_eq!(running, ["a/periodic-1120"]);
    bench.send(stop("a", true));
    assert_eq!((bench.live().len(), bench.state.all::<JobRecord>().count()), (0, 0));
}

#[test]
fn a_node_has_to_match_one_term() {
    let mut bench = SchedulerBench::new(4);
    let terms = "${meta.rack} = r1 && ${node.unique.name} != n1 || ${node.unique.name} = n2 && ${meta.gpu} is_not_set";
    let constraints = json!([{"LTarget": "node", "Operand": MATCHES_OPERATOR, "RTarget": terms}]);
    bench.send(run("a", 1, &json!({"Type": "system", "Constraints": constraints})));
    let mut nodes: Vec<WorkId> = bench.live().iter().map(|one| one.node).collect();
    nodes.sort();
    assert_eq!(nodes, [WorkId(2), WorkId(3)]);
}
