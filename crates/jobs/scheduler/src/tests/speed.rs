//! The size of one commit, and the time of large plans.

use super::*;

fn large_job(count: u32, changes: &Value) -> Value {
    let ports = json!({"group": {"Networks": [{"Mode": "bridge", "DynamicPorts": [{"Label": "http"}]}]}});
    merged(merged(ports, changes), &json!({"group": {"Count": count}}))
}

#[test]
fn a_full_commit_leaves_the_rest_for_the_next() {
    let mut bench = SchedulerBench::new(10);
    let evaluation = bench
        .state
        .execute(run("web", 60, &json!({})), bench.now_ns)
        .unwrap()
        .evaluations[0];
    bench
        .state
        .settle_some(bench.now_ns, 25)
        .filter(|due_ns| *due_ns == bench.now_ns)
        .unwrap();
    assert!((20..=25).contains(&bench.live().len()));
    assert_eq!(
        bench.state.get::<JobEvaluation>(&evaluation).unwrap().status,
        EvaluationStatus::Pending
    );
    bench.settle();
    assert_eq!(bench.live().len(), 60);
    assert_eq!(
        bench.state.get::<JobEvaluation>(&evaluation).unwrap().status,
        EvaluationStatus::Complete
    );
}

#[test]
#[ignore = "measures: cargo test --release -p revoada-scheduler ten_thousand_allocations -- --ignored --nocapture"]
#[allow(
    clippy::disallowed_types,
    reason = "the test measures the scheduler, which does not see this clock"
)]
fn ten_thousand_allocations_on_a_thousand_nodes() {
    let spread = json!({"Spreads": [{"Attribute": "${meta.rack}", "Weight": 50}]});
    for (name, jobs, changes) in [
        ("one job", 1, json!({})),
        ("one job with a spread", 1, spread),
        ("500 jobs", 500, json!({})),
    ] {
        let mut bench = SchedulerBench::new(1_000);
        let commands = (0..jobs).map(|number| run(&format!("job-{number}"), 0, &large_job(10_000 / jobs, &changes)));
        let commands: Vec<_> = commands.collect();
        let mut timed = |commands: Vec<WorkCommand>| {
            let (start, _readers) = (std::time::Instant::now(), bench.state.clone());
            for command in commands {
                bench.state.execute(command, bench.now_ns).unwrap();
                while bench.state.settle(bench.now_ns) == Some(bench.now_ns) {}
            }
            let elapsed = start.elapsed();
            bench.commit();
            assert_eq!(
                bench.state.all::<Allocation>().filter(|one| one.is_live()).count(),
                10_000
            );
            (elapsed, bench.state.all::<Allocation>().next().unwrap().node)
        };
        let (planned, node) = timed(commands);
        let (replaced, _) = timed(vec![node_status(node, WorkNodeStatus::Down)]);
        println!("{name}: planned in {planned:?}; one lost node in {replaced:?}");
    }
}
