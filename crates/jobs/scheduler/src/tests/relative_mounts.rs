//! The volumes of relative mounts: where a new one goes, what a kept copy binds, and what a rollback may leave behind.

use super::*;

const FILE_TARGET: &str = "/etc/app.json";

fn folder() -> Value {
    json!({"type": "volume", "source": "data", "target": "/d", "volume_options": [{DEPLOYED_OPTION: true}]})
}

fn copy(is_read_only: bool) -> Value {
    json!({"type": "bind", "source": "local/mount-0", "target": FILE_TARGET, "readonly": is_read_only})
}

/// Returns a project whose only service has one mount. `group` changes that service.
fn project(image: &str, mount: &Value, group: &Value) -> JobRegistration {
    let task = json!({"Config": {"image": image, "mount": [mount]}});
    let changes = json!({"Meta": {META_GROUP_NAMES: "true"}, "group": group, "task": task});
    registration(job_json("shop", 1, &changes))
}

impl SchedulerBench {
    fn deploy_with_mount(&mut self, image: &str, mount: &Value, group: &Value) {
        self.send(WorkCommand::Register(project(image, mount, group)));
        self.converge();
    }
}

#[test]
fn a_new_volume_goes_where_its_service_runs_or_may_run() {
    let mut bench = SchedulerBench::new(3);
    let node_for = |bench: &SchedulerBench, group: &Value| {
        let job = project("new", &folder(), group).job;
        bench.state.node_before_submission(job, "data", None, bench.now_ns).ok()
    };
    let on = |name: &str| json!({"Constraints": [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": name}]});
    assert_eq!(node_for(&bench, &on("n2")), Some(WorkId(2)));
    assert_eq!(node_for(&bench, &on("none")), None);
    bench.deploy_with_mount("old", &copy(true), &on("n3"));
    assert_eq!(node_for(&bench, &json!({})), Some(WorkId(3)));
    assert_eq!(node_for(&bench, &on("n1")), Some(WorkId(1)));
}

#[test]
fn a_service_that_has_run_on_a_folder_returns_only_while_that_is_untouched() {
    for (untouched, kept) in [(vec![], vec!["g"]), (vec!["data"], vec![])] {
        let mut bench = SchedulerBench::new(1);
        bench.deploy_with_mount("old", &folder(), &json!({}));
        bench.deploy_with_mount("new", &folder(), &json!({}));
        let outcome = bench.send(WorkCommand::Revert {
            job: key("shop"),
            version: 0,
            enforce_prior_version: None,
            keeps_migrated: true,
            untouched: untouched.into_iter().map(str::to_owned).collect(),
            author: String::new(),
        });
        assert_eq!(outcome.kept_groups, kept);
    }
}

#[test]
fn a_kept_copy_binds_its_replica_as_long_as_that_may_write_it() {
    let mut bench = SchedulerBench::new(2);
    // It is no volume of the image, so it is kept also where those are not.
    let discards = json!({"Meta": {META_IMAGE_VOLUMES: "discard"}});
    bench.deploy_with_mount("app", &copy(false), &discards);
    let replica = bench.live().remove(0);
    let folder = ImageFolder {
        task: "t".to_owned(),
        folder: kept_copy_folder(FILE_TARGET),
    };
    let name = folder.name_for_engine(&replica, replica.job_create_index);
    let engine_name = engine_volume_name(replica.node, DEFAULT_NAMESPACE, &name);
    let mounted = MountedVolume {
        allocation: replica.id,
        source: VolumeSource::Image(folder),
        engine_name: engine_name.clone(),
    };
    let report = VolumeReport {
        engine: "podman".to_owned(),
        present: [engine_name].into(),
        mounted: [mounted].into(),
        ..VolumeReport::default()
    };
    let node = replica.node;
    bench.send(WorkCommand::Volume(VolumeCommand::Report { node, report }));
    let listed = |bench: &SchedulerBench| {
        let summary = bench
            .state
            .volume_summaries(bench.state.all::<VolumeRecord>())
            .remove(0);
        (summary.name, summary.status)
    };
    let name = kept_copy_name("shop", "g", 0, "t", FILE_TARGET);
    assert_eq!(listed(&bench), (name.clone(), VolumeStatus::Active));

    bench.send(node_status(node, WorkNodeStatus::Down));
    bench.converge();
    assert!(bench.live().is_empty(), "it waits for its file");
    bench.deploy_with_mount("app", &copy(true), &discards);
    assert_eq!(bench.live().len(), 1);
    assert_eq!(listed(&bench), (name, VolumeStatus::Released));
}

#[test]
fn the_volume_of_a_relative_folder_needs_a_finished_upgrade() {
    let mut bench = SchedulerBench::new(1);
    bench.state.set_feature_level(revoada_core::FeatureLevel::OLDEST_SERVED);
    let refused = bench.try_send(WorkCommand::Register(project("app", &folder(), &json!({}))));
    assert!(refused.unwrap_err().to_string().contains("revoada upgrade finish"));
}
