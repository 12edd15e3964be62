//! A Job as a batch job, and a CronJob as a periodic one.

use revoada_core::go_syntax::SECOND_NS;
use revoada_scheduler::MetaEntry;
use revoada_scheduler::limits::RESCHEDULE_ATTEMPTS_MAX;
use serde_json::{Value, json};

use super::endless_restarts;
use super::reader::PodReader;
use crate::admission::text;

const JOB_FIELDS: &str = "template:map completions:number parallelism:number completionMode:text backoffLimit:number \
    activeDeadlineSeconds:number suspend:flag selector:map manualSelector:flag ~ttlSecondsAfterFinished !podFailurePolicy \
    ~successPolicy ~podReplacementPolicy";
const CRON_JOB_FIELDS: &str = "schedule:text timeZone:text concurrencyPolicy:text suspend:flag jobTemplate:map \
    ~startingDeadlineSeconds ~successfulJobsHistoryLimit ~failedJobsHistoryLimit";

/// Kubernetes' default of `backoffLimit`.
const DEFAULT_BACKOFF_LIMIT: u64 = 6;
/// The time before the first new attempt.
const RETRY_DELAY_NS: u64 = 5 * SECOND_NS;
/// The longest time before a new attempt, as in Kubernetes.
const RETRY_DELAY_NS_MAX: u64 = 360 * SECOND_NS;
/// The time for which a failure counts: a year, since a rule needs an interval.
const FAILURES_INTERVAL_NS: u64 = 365 * 86_400 * SECOND_NS;

impl<'a> PodReader<'a> {
    pub(super) fn is_batch(&self) -> bool {
        matches!(self.kind, "Job" | "CronJob")
    }

    /// Returns true if each Pod of a Job knows its index.
    pub(super) fn is_indexed(&self) -> bool {
        self.is_batch() && self.job_spec()["completionMode"] == "Indexed"
    }

    /// Returns the `spec` of a Job, or that of a CronJob's Jobs.
    fn job_spec(&self) -> &'a Value {
        let spec = &self.resource["spec"];
        if self.kind == "CronJob" {
            &spec["jobTemplate"]["spec"]
        } else {
            spec
        }
    }

    /// Adds the number of Pods, the rules for their failures, and the schedule of a CronJob.
    pub(super) fn add_batch(&mut self, job: &mut Value, group: &mut Value) {
        let (spec, path) = match self.kind {
            "CronJob" => {
                self.add_schedule(job);
                (self.job_spec(), "spec.jobTemplate.spec")
            }
            _ => (self.job_spec(), "spec"),
        };
        self.fields(spec, path, JOB_FIELDS);
        self.warn_of_zeros(spec, path, &["ttlSecondsAfterFinished"]);
        self.found.require(
            matches!(text(&spec["completionMode"]), "" | "NonIndexed" | "Indexed"),
            format_args!("{path}.completionMode must be NonIndexed or Indexed"),
        );
        job["Type"] = "batch".into();
        let parallelism = spec["parallelism"].as_u64().unwrap_or(1);
        let completions = spec["completions"].as_u64().unwrap_or(parallelism);
        let is_suspended = spec["suspend"] == true || parallelism == 0;
        group["Count"] = if is_suspended { 0 } else { completions }.into();
        if parallelism < completions {
            MetaEntry::Parallelism(parallelism).write_to(group);
        }
        if let Some(seconds) = spec["activeDeadlineSeconds"].as_u64() {
            MetaEntry::DeadlineSeconds(seconds).write_to(group);
        }
        let asked = spec["backoffLimit"].as_u64().unwrap_or(DEFAULT_BACKOFF_LIMIT);
        let limit = asked.min(RESCHEDULE_ATTEMPTS_MAX.into());
        if limit < asked {
            self.found
                .warn(format_args!("{path}.backoffLimit has no effect above {limit}"));
        }
        self.add_retries(limit, group);
    }

    /// With `OnFailure` the node restarts a container up to the limit. With `Never` the scheduler replaces the Pod.
    fn add_retries(&self, limit: u64, group: &mut Value) {
        let restarts_in_place = self.pod["restartPolicy"] == "OnFailure";
        let replacements = if restarts_in_place { 0 } else { limit };
        MetaEntry::FailuresMax(replacements).write_to(group);
        group["ReschedulePolicy"] = json!({
            "Attempts": replacements, "Interval": FAILURES_INTERVAL_NS, "Unlimited": false,
            "Delay": RETRY_DELAY_NS, "DelayFunction": "exponential", "MaxDelay": RETRY_DELAY_NS_MAX,
        });
        if restarts_in_place {
            group["RestartPolicy"] =
                json!({"Attempts": limit, "Interval": FAILURES_INTERVAL_NS, "Delay": RETRY_DELAY_NS, "Mode": "fail"});
            let tasks = group["Tasks"].as_array_mut().into_iter().flatten();
            for sidecar in tasks.filter(|task| task["Lifecycle"]["Sidecar"] == true) {
                sidecar["RestartPolicy"] = endless_restarts();
            }
        }
    }

    fn add_schedule(&mut self, job: &mut Value) {
        let spec = &self.resource["spec"];
        self.fields(spec, "spec", CRON_JOB_FIELDS);
        self.fields(&spec["jobTemplate"], "spec.jobTemplate", "metadata:map spec:map");
        self.warn_of_zeros(
            spec,
            "spec",
            &[
                "startingDeadlineSeconds",
                "successfulJobsHistoryLimit",
                "failedJobsHistoryLimit",
            ],
        );
        let schedule = match text(&spec["schedule"]).trim() {
            "@midnight" => "@daily",
            schedule => schedule,
        };
        // Nomad reads further fields as a year and as seconds.
        let is_macro = ["@yearly", "@annually", "@monthly", "@weekly", "@daily", "@hourly"].contains(&schedule);
        self.found.require(
            is_macro || schedule.split_whitespace().count() == 5,
            format_args!(
                "spec.schedule {schedule:?} must have five fields, as in \"30 2 * * *\", or be a word such as @daily"
            ),
        );
        let policy = text(&spec["concurrencyPolicy"]);
        self.found.require(
            matches!(policy, "" | "Allow" | "Forbid" | "Replace"),
            format_args!("spec.concurrencyPolicy must be Allow, Forbid or Replace"),
        );
        if policy == "Replace" {
            MetaEntry::ReplacesLaunches.write_to(job);
        }
        job["Periodic"] = json!({
            "Enabled": spec["suspend"] != true, "SpecType": "cron", "Specs": [schedule], "TimeZone": spec["timeZone"],
            "ProhibitOverlap": policy == "Forbid",
        });
    }

    /// Warns of fields without effect whose value 0 asks for something.
    fn warn_of_zeros(&mut self, object: &Value, path: &str, names: &[&str]) {
        for name in names.iter().filter(|name| object[**name] == 0) {
            self.found.warn(format_args!("{path}.{name} has no effect"));
        }
    }
}
