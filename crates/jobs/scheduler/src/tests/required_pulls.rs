//! The allocations that need a successful pull.

use super::*;

#[test]
fn only_the_rollout_of_a_submitted_version_requires_a_pull() {
    let mut bench = SchedulerBench::new(2);
    let pulling = |image: &str| json!({"task": {"Config": {"image": image, "force_pull": true}}});
    let required = |bench: &SchedulerBench| {
        let all = bench.allocations();
        all.iter().max_by_key(|one| one.indexes.create).unwrap().requires_pull
    };
    for image in ["a", "b"] {
        bench.send(run("web", 1, &pulling(image)));
        bench.converge();
        assert!(required(&bench), "{image}");
    }
    bench.send(node_status(bench.live()[0].node, WorkNodeStatus::Down));
    bench.converge();
    assert!(!required(&bench), "a failover");
    bench.send(WorkCommand::Revert {
        job: key("web"),
        version: 0,
        enforce_prior_version: None,
        keeps_migrated: false,
        untouched: Default::default(),
        author: String::new(),
    });
    bench.converge();
    assert!(!required(&bench), "a rollback");
}
