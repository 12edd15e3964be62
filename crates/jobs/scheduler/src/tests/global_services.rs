//! Global services beside replicated ones, in one job.

use super::network::{compose, small_group};
use super::*;

fn proxy(image: &str) -> Value {
    let mut group = small_group(
        "proxy",
        1,
        &json!({"Meta": {META_GLOBAL: "true"}, "Update": {"MaxParallel": 0}}),
    );
    group["Tasks"][0]["Config"]["image"] = image.into();
    group
}

fn shop(image: &str) -> WorkCommand {
    compose("default", "shop", &[proxy(image), small_group("web", 2, &json!({}))])
}

fn counts(bench: &SchedulerBench) -> [usize; 2] {
    ["proxy", "web"].map(|group| bench.live().iter().filter(|one| one.group == group).count())
}

fn deployment_status(bench: &SchedulerBench) -> DeploymentStatus {
    let newest = bench.state.all::<JobDeployment>().max_by_key(|one| one.job_version);
    newest.unwrap().status
}

#[test]
fn the_global_service_follows_the_nodes_and_the_other_keeps_its_count() {
    let mut bench = SchedulerBench::new(3);
    bench.send(shop("a"));
    bench.converge();
    assert_eq!(
        (counts(&bench), deployment_status(&bench)),
        ([3, 2], DeploymentStatus::Successful)
    );
    bench.change_leader();
    bench.send(join(4, machine(4)));
    assert_eq!(counts(&bench), [4, 2]);
    for node in [1, 2] {
        bench.send(drain(WorkId(node), 600));
        bench.converge();
    }
    assert_eq!(counts(&bench), [2, 2]);
    assert!(bench.live().iter().all(|one| one.node.0 > 2));
    bench.send(stop("shop", false));
    assert_eq!(counts(&bench), [0, 0]);
}

#[test]
fn the_deployment_waits_for_the_global_service_and_fails_with_it() {
    for (healthy, expected) in [(true, DeploymentStatus::Successful), (false, DeploymentStatus::Failed)] {
        let mut bench = SchedulerBench::new(1);
        bench.send(shop("a"));
        bench.converge();
        bench.send(shop("b"));
        let is_on_trial = |one: &Arc<Allocation>| one.group == "proxy" && one.is_live();
        for other in bench.allocations().iter().filter(|one| !is_on_trial(one)) {
            bench.report(other, obedient(other));
        }
        assert_eq!(deployment_status(&bench), DeploymentStatus::Running);
        let new = bench.allocations().into_iter().find(is_on_trial).unwrap();
        let mut state = obedient(&new);
        state.health.as_mut().unwrap().healthy = healthy;
        bench.report(&new, state);
        assert_eq!(deployment_status(&bench), expected);
    }
}

#[test]
fn a_project_may_gain_replicated_services_and_no_service_changes_its_mode() {
    let mut bench = SchedulerBench::new(2);
    let only_global = json!({"Type": "system", "Meta": {META_GROUP_NAMES: "true"}, "group": {"Name": "proxy"}});
    bench.send(run("shop", 1, &only_global));
    bench.send(shop("a"));
    bench.converge();
    assert_eq!(counts(&bench), [2, 2]);
    let refusal = bench.try_send(compose("default", "shop", &[small_group("proxy", 1, &json!({}))]));
    assert!(
        refusal
            .unwrap_err()
            .to_string()
            .contains("between global and replicated")
    );
}
