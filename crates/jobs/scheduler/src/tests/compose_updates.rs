//! Updates of Compose services that fail, and the versions to which they return.

use super::*;

/// Returns a service. `update` changes its update strategy.
fn service(name: &str, image: &str, count: u32, update: &Value) -> Value {
    let changes = json!({"group": {"Name": name, "Update": update}, "task": {"Config": {"image": image}}});
    job_json("shop", count, &changes)["TaskGroups"][0].take()
}

fn on_volume(mut service: Value) -> Value {
    service["Tasks"][0]["Config"]["mount"] = json!([{"type": "volume", "source": "rows", "target": "/data"}]);
    service
}

fn project(kind: &str, services: &[Value]) -> WorkCommand {
    let changes = json!({"Type": kind, "Meta": {META_GROUP_NAMES: "true"}, "TaskGroups": services});
    run("shop", 0, &changes)
}

fn image_of(job: &JobSpec, group: &str) -> String {
    job.group(group).unwrap().tasks[0].config["image"]
        .as_str()
        .unwrap()
        .to_owned()
}

impl SchedulerBench {
    fn image(&self, allocation: &Allocation) -> String {
        image_of(&self.state.version_of(allocation).unwrap().job, &allocation.group)
    }

    fn live_images(&self) -> Vec<String> {
        let mut images: Vec<String> = self.live().iter().map(|one| self.image(one)).collect();
        images.sort();
        images
    }

    fn declared_images(&self) -> Vec<String> {
        let job = &self.state.newest_version(&key("shop")).unwrap().job;
        job.task_groups.iter().map(|group| image_of(job, &group.name)).collect()
    }

    /// Has the agents stop what should stop, and run the rest without a verdict.
    fn start_without_verdicts(&mut self) {
        for _ in 0..3 {
            for one in self.allocations().iter().filter(|one| !one.state.status.is_terminal()) {
                let health = one.state.health.clone();
                self.report(
                    one,
                    AllocationState {
                        health,
                        ..obedient(one)
                    },
                );
            }
        }
    }

    fn find_unhealthy(&mut self, image: &str) {
        let allocation = self.live().into_iter().find(|one| self.image(one) == image).unwrap();
        let mut state = obedient(&allocation);
        state.health.as_mut().unwrap().healthy = false;
        self.report(&allocation, state);
    }

    fn deployment_of(&self, version: u64) -> Arc<JobDeployment> {
        let mut all = self.state.all::<JobDeployment>();
        all.find(|one| one.job_version == version).unwrap().clone()
    }

    fn return_to_first(&mut self) -> Vec<String> {
        let command = WorkCommand::Revert {
            job: key("shop"),
            version: 0,
            enforce_prior_version: None,
            keeps_migrated: true,
            untouched: Default::default(),
            author: String::new(),
        };
        self.send(command).kept_groups
    }
}

fn updated(before: &[Value], after: &[Value]) -> SchedulerBench {
    let mut bench = SchedulerBench::new(3);
    bench.send(project("service", before));
    bench.converge();
    bench.send(project("service", after));
    bench
}

#[test]
fn one_old_replica_stays_until_a_new_one_is_healthy_whatever_the_parallelism() {
    let web = |image| [service("web", image, 3, &json!({"MaxParallel": 10}))];
    let mut bench = updated(&web("old"), &web("new"));
    bench.start_without_verdicts();
    assert_eq!(bench.live_images(), ["new", "new", "old"]);
    bench.converge();
    assert_eq!(bench.live_images(), ["new"; 3]);
}

#[test]
fn the_first_unhealthy_replica_fails_the_deployment_and_is_replaced_first_by_the_rollback() {
    let web = |image| [service("web", image, 2, &json!({"AutoRevert": true}))];
    let mut bench = updated(&web("old"), &web("new"));
    bench.start_without_verdicts();
    bench.find_unhealthy("new");
    let description = "Failed due to unhealthy allocations - rolling back to job version 0";
    assert_eq!(bench.deployment_of(1).description, description);
    bench.start_without_verdicts();
    assert_eq!(bench.live_images(), ["old"; 2]);
}

#[test]
fn a_service_that_has_run_on_its_volume_returns_only_with_auto_revert() {
    let none = json!({});
    for (db_reverts, has_run, expected) in [(false, true, "db2"), (true, true, "db1"), (false, false, "db1")] {
        let db = |image| on_volume(service("db", image, 1, &json!({"AutoRevert": db_reverts})));
        let shop = |db_image, image| [db(db_image), service("web", image, 2, &none)];
        let mut bench = updated(&shop("db1", "old"), &shop("db2", "new"));
        if has_run {
            bench.start_without_verdicts();
        }
        assert_eq!(bench.return_to_first() == ["db"], expected == "db2");
        assert_eq!(bench.declared_images(), [expected, "old"]);
    }
}

#[test]
fn a_service_stays_on_its_volume_after_the_allocation_that_migrated_it_was_collected() {
    let database = |image: &str| [on_volume(service("db", image, 1, &json!({})))];
    let mut bench = updated(&database("old"), &database("migrates"));
    bench.start_without_verdicts();
    bench.send(project("service", &database("typo")));
    for stopped in bench.allocations().iter().filter(|one| !one.is_live()) {
        bench.report(stopped, with_status(ClientStatus::Complete));
    }
    bench.wait(2 * 3_600 * SECOND);
    bench.send(WorkCommand::CollectGarbage);
    assert!(bench.allocations().iter().all(|one| one.job_version != 1));
    assert_eq!(bench.return_to_first(), ["db"]);
}

#[test]
fn the_rollback_that_another_service_asks_for_spares_a_service_on_a_volume() {
    let db = |image| on_volume(service("db", image, 1, &json!({})));
    let shop = |db_image, image| [db(db_image), service("web", image, 2, &json!({"AutoRevert": true}))];
    let mut bench = updated(&shop("db1", "old"), &shop("db2", "new"));
    bench.start_without_verdicts();
    bench.find_unhealthy("new");
    assert_eq!(bench.declared_images(), ["db2", "old"]);
    assert!(bench.deployment_of(1).description.ends_with("on their volumes: db"));
}

#[test]
fn a_broken_service_that_has_not_changed_lets_the_others_finish_their_update() {
    let shop = |image| {
        [
            service("db", "broken", 1, &json!({})),
            service("web", image, 3, &json!({})),
        ]
    };
    let mut bench = updated(&shop("old"), &shop("new"));
    bench.find_unhealthy("broken");
    bench.converge();
    assert_eq!(bench.live_images(), ["broken", "new", "new", "new"]);
    assert_eq!(bench.deployment_of(1).status, DeploymentStatus::Failed);
}

#[test]
fn a_renamed_service_does_not_return_to_its_volume_under_its_old_name() {
    let db = |name, image| [on_volume(service(name, image, 1, &json!({})))];
    let mut bench = updated(&db("db", "db1"), &db("postgres", "db2"));
    bench.start_without_verdicts();
    assert_eq!(bench.return_to_first(), ["postgres"]);
    assert_eq!(bench.state.newest_version(&key("shop")).unwrap().version, 1);
}

#[test]
fn a_failed_migration_fails_the_deployment_of_the_services_that_wait_for_it() {
    let migration = |image| service("migrate", image, 1, &json!({"MaxParallel": 0}));
    let shop = |image| [migration(image), service("web", image, 2, &json!({}))];
    let mut bench = updated(&shop("old"), &shop("new"));
    bench.start_without_verdicts();
    let failing = bench.live().into_iter().find(|one| one.group == "migrate").unwrap();
    bench.report(&failing, with_status(ClientStatus::Failed));
    assert_eq!(bench.deployment_of(1).status, DeploymentStatus::Failed);
}

#[test]
fn a_global_service_tries_a_new_version_on_one_node() {
    let agent = |image| project("system", &[service("agent", image, 1, &Value::Null)]);
    let mut bench = SchedulerBench::new(3);
    bench.send(agent("old"));
    bench.start_without_verdicts();
    for image in ["bad", "worse"] {
        bench.send(agent(image));
        bench.start_without_verdicts();
        bench.find_unhealthy(image);
        assert_eq!(bench.live_images().iter().filter(|image| *image == "old").count(), 2);
    }
    bench.send(agent("new"));
    bench.converge();
    assert_eq!(bench.live_images(), ["new"; 3]);
}

#[test]
fn a_global_service_tries_a_new_health_check_on_one_node() {
    let mut agent = service("agent", "same", 1, &Value::Null);
    let mut bench = SchedulerBench::new(3);
    bench.send(project("system", &[agent.clone()]));
    bench.converge();
    let check = json!({"Type": "script", "Command": "false"});
    agent["Tasks"][0]["Services"] = json!([{"Name": "agent", "Provider": "nomad", "Checks": [check]}]);
    bench.send(project("system", &[agent]));
    let versions = |bench: &SchedulerBench| {
        let mut versions = Vec::from_iter(bench.live().iter().map(|one| one.job_version));
        versions.sort_unstable();
        versions
    };
    bench.start_without_verdicts();
    assert_eq!(versions(&bench), [0, 0, 1]);
    bench.converge();
    assert_eq!(versions(&bench), [1, 1, 1]);
}

#[test]
fn a_project_replaces_no_other_kind_of_job_until_that_is_purged() {
    let mut bench = SchedulerBench::new(1);
    let project = || run("api", 1, &json!({"Meta": {META_GROUP_NAMES: "true"}}));
    for command in [run("api", 1, &json!({})), stop("api", false)] {
        bench.send(command);
        let refusal = bench.try_send(project()).unwrap_err().to_string();
        assert!(refusal.contains("was not created from a Compose file"), "{refusal}");
    }
    bench.send(stop("api", true));
    bench.send(project());
}
