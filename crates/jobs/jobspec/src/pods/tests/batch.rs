//! Jobs and CronJobs.

use revoada_scheduler::JobType;

use super::*;

/// Returns the `spec` of a Job with a sidecar.
fn job_spec(policy: &str, more: &str) -> String {
    let containers = "initContainers: [{name: s, image: i, restartPolicy: Always}], \
        containers: [{name: c, image: i, args: ['$(JOB_COMPLETION_INDEX)']}]";
    format!("{{template: {{spec: {{restartPolicy: {policy}, {containers}}}}}, {more}}}")
}

fn resource(kind: &str, spec: &str) -> Value {
    yaml(&format!(
        "{{apiVersion: batch/v1, kind: {kind}, metadata: {{name: a}}, spec: {spec}}}"
    ))
}

fn cron_job(more: &str) -> Value {
    resource(
        "CronJob",
        &format!("{{jobTemplate: {{spec: {}}}, {more}}}", job_spec("Never", "")),
    )
}

#[test]
fn a_job_becomes_a_batch_job_with_its_limits() {
    let limits = "completions: 5, parallelism: 2, backoffLimit: 3, activeDeadlineSeconds: 90, completionMode: Indexed";
    let job = admitted(&resource("Job", &job_spec("Never", limits)));
    let group = &job.task_groups[0];
    assert_eq!((&*job.id, job.kind, group.count), ("job-a", JobType::Batch, 5));
    let keys = [
        "revoada.parallelism",
        "revoada.failures-max",
        "revoada.deadline-seconds",
        "revoada.restart",
    ];
    assert_eq!(keys.map(|key| &*group.meta.entries()[key]), ["2", "3", "90", "never"]);
    assert_eq!(group.reschedule_policy.as_ref().unwrap().attempts, 3);
    assert_eq!(group.tasks[1].config["args"], json!(["${NOMAD_ALLOC_INDEX}"]));
    for (more, count) in [("", 1), ("parallelism: 3", 3), ("suspend: true", 0)] {
        let job = admitted(&resource("Job", &job_spec("Never", more)));
        assert_eq!(job.task_groups[0].count, count, "{more}");
    }
}

#[test]
fn with_on_failure_the_limit_counts_restarts_but_not_those_of_a_sidecar() {
    let job = admitted(&resource("Job", &job_spec("OnFailure", "")));
    let group = &job.task_groups[0];
    let rules = group
        .tasks
        .iter()
        .map(|task| (task.restart_policy.attempts, &*task.restart_policy.mode));
    assert_eq!(Vec::from_iter(rules), [(6, "delay"), (6, "fail")]);
    assert_eq!(group.reschedule_policy.as_ref().unwrap().attempts, 0);
}

#[test]
fn a_cron_job_becomes_a_periodic_job() {
    let job = admitted(&cron_job(
        "schedule: '30 2 * * 0', concurrencyPolicy: Forbid, timeZone: UTC",
    ));
    let schedule = job.periodic.as_ref().unwrap();
    assert!(job.id == "cronjob-a" && schedule.prohibit_overlap);
    // 1970 began on a Thursday.
    assert_eq!(
        crate::next_launch_ns(schedule, 0),
        Some((3 * 86_400 + 9_000) * SECOND_NS)
    );
    let job = admitted(&cron_job(
        "schedule: '@midnight', concurrencyPolicy: Replace, suspend: true",
    ));
    assert!(job.meta.replaces_launches && !job.periodic.as_ref().unwrap().enabled);
}

#[test]
fn wrong_fields_are_refused_and_those_without_effect_are_named() {
    for (resource, reason) in [
        (
            resource("Job", &job_spec("Always", "")),
            "spec.template.spec.restartPolicy must be Never or OnFailure",
        ),
        (cron_job("schedule: '* * * * * *'"), "must have five fields"),
        (
            cron_job("schedule: '@daily', concurrencyPolicy: forbid"),
            "Allow, Forbid or Replace",
        ),
    ] {
        let error = translate(&resource).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    assert_eq!(
        PodJob::warnings(&cron_job(
            "schedule: '@daily', startingDeadlineSeconds: 9, failedJobsHistoryLimit: 0"
        )),
        [
            "spec.startingDeadlineSeconds has no effect",
            "spec.failedJobsHistoryLimit has no effect"
        ]
    );
}
