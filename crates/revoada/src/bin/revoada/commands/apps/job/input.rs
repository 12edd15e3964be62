//! Makes jobs of the files that `apply` and `delete` read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use revoada_core::resource::Resource;
use revoada_jobspec::compose::RelativeMounts;
use revoada_jobspec::{InvalidJob, JobTarget, admit_job, parse_job_file};
use revoada_scheduler::{JobFields, JobOrigin, MetaFields as _, StringMap};
use serde_json::{Value, json};

use super::api::{KIND, NamedJob};
use super::job_variables::JobFileArguments;
use crate::commands::apps::ingress::closures::CloseRoutesAnswer;
use crate::commands::apps::relative::RelativeSteps;
use crate::failure::CliError;

/// The options for Compose files.
#[derive(Debug, Default, Args)]
pub struct ComposeArguments {
    /// Name of the job of a Compose file [default: its `name`, or its folder]
    #[arg(short = 'p', long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Enables the services of a Compose profile; repeatable
    #[arg(long = "profile", value_name = "NAME")]
    pub profiles: Vec<String>,
    /// Variables for a Compose file [default: .env in the same folder]
    #[arg(long, value_name = "FILE")]
    pub env_file: Option<PathBuf>,
}

impl ComposeArguments {
    /// Describes the flags that are given, for a command without a Compose file.
    pub fn unused(&self) -> Option<String> {
        let flags = [
            (self.project_name.is_some(), "--project-name"),
            (!self.profiles.is_empty(), "--profile"),
            (self.env_file.is_some(), "--env-file"),
        ];
        let (_, flag) = flags.into_iter().find(|(is_given, _)| *is_given)?;
        Some(format!("{flag} has no effect: it applies only to a Compose file"))
    }
}

/// A valid job that is about to be sent.
pub struct PreparedJob {
    /// Its name.
    pub named: NamedJob,
    /// The job in Nomad's JSON.
    pub job: Value,
    /// The relative mounts of its Compose file that are written.
    pub relative: RelativeMounts,
    /// The imports for those, which precede its submission.
    pub relative_steps: RelativeSteps,
    /// Nomad's `Submission`; null for none.
    pub submission: Value,
    /// The items of the variables with its secrets, by path.
    pub secrets: BTreeMap<String, StringMap>,
    /// Parts of its file that have no effect, or that no node will take.
    pub warnings: Vec<String>,
    /// The volumes that have to exist before it runs.
    pub external_volumes: Vec<String>,
    /// The project of this machine's engine whose volumes are imported first.
    pub old_project: Option<super::volume_checks::OldProject>,
    /// The user's answer about the routes of other jobs.
    pub closes: CloseRoutesAnswer,
    /// The leader has accepted its routes in a trial.
    pub are_routes_tried: bool,
}

impl PreparedJob {
    /// Validates a job, so that no document is sent before a bad one. `namespace` counts if the job names none.
    pub(super) fn new(mut job: Value, namespace: Option<&str>, what: &str) -> Result<Self, CliError> {
        let own = |field: &str| job[field].as_str().filter(|own| !own.is_empty()).map(str::to_owned);
        let (name, region, own_namespace) = (own("ID").or_else(|| own("Name")), own("Region"), own("Namespace"));
        let named = NamedJob::new(&name.unwrap_or_default(), own_namespace.as_deref().or(namespace));
        job["Namespace"] = named.namespace.as_str().into();
        let target = JobTarget {
            // Only the cluster knows its region.
            region: region.as_deref().unwrap_or("global"),
            namespace: Some(&named.namespace),
        };
        let admitted = admit_job(job.clone(), target).map_err(|invalid| cannot_run(what, invalid))?;
        Ok(Self {
            named,
            job,
            relative: RelativeMounts::default(),
            relative_steps: RelativeSteps::default(),
            submission: Value::Null,
            secrets: BTreeMap::new(),
            external_volumes: Vec::new(),
            old_project: None,
            closes: CloseRoutesAnswer::default(),
            are_routes_tried: false,
            warnings: revoada_agent::refusals_of_nodes(&admitted.job),
        })
    }

    /// Returns it as an item of the leader's trial of routes.
    pub fn as_change(&self) -> Value {
        json!({"Job": self.job})
    }

    /// Keeps the result of that trial; without one, the answer that the `flag` gives.
    pub fn note_trial(&mut self, tried: Option<CloseRoutesAnswer>, flag: CloseRoutesAnswer) {
        (self.closes, self.are_routes_tried) = (tried.unwrap_or(flag), tried.is_some());
    }

    /// Returns true if it comes from a Compose file.
    pub fn is_compose(&self) -> bool {
        JobFields::of_json(&self.job).origin == JobOrigin::Compose
    }
}

/// Returns the error for a file with problems.
pub fn cannot_run(what: &str, invalid: InvalidJob) -> CliError {
    let mut error = CliError::invalid(format!("{what} cannot run"));
    error.failure.causes = invalid.problems;
    error
}

/// Returns true for the resource of a Nomad job file, whose `spec` is its text or its JSON.
pub fn is_job_file(resource: &Resource) -> bool {
    let spec = &resource.content["spec"];
    let is_job = spec.is_string() || spec["TaskGroups"].is_array() || spec["Job"].is_object();
    resource.reference.group.is_empty() && resource.reference.kind == KIND && is_job
}

/// Reads the job of such a resource, and its `Submission`.
fn job_of(
    resource: &Resource,
    arguments: &JobFileArguments,
    folder: Option<&Path>,
) -> Result<(Value, Value), CliError> {
    let spec = &resource.content["spec"];
    let Some(source) = spec.as_str() else {
        let mut job = spec.get("Job").filter(|job| job.is_object()).unwrap_or(spec).clone();
        if job["ID"].as_str().is_none_or(str::is_empty) {
            job["ID"] = resource.reference.name.as_str().into();
        }
        return Ok((job, Value::Null));
    };
    let variables = arguments.inputs(source, folder)?;
    let job = parse_job_file(source, &variables).map_err(|invalid| cannot_run(&described(resource), invalid))?;
    let texts: Vec<&str> = variables.files.iter().map(|file| file.text.as_str()).collect();
    let submission =
        json!({"Source": source, "Format": "hcl2", "Variables": texts.join("\n"), "VariableFlags": variables.flags});
    Ok((job, submission))
}

fn described(resource: &Resource) -> String {
    format!("the job {:?}", resource.reference.name)
}

/// Validates the job of a job file, which is in `folder`.
pub fn prepare_job_file(
    resource: &Resource,
    arguments: &JobFileArguments,
    folder: Option<&Path>,
) -> Result<PreparedJob, CliError> {
    let (job, submission) = job_of(resource, arguments, folder)?;
    let prepared = PreparedJob::new(job, Some(&resource.reference.namespace), &described(resource))?;
    Ok(PreparedJob { submission, ..prepared })
}

/// Returns the name of the job of a job file.
pub fn name_of_job_file(
    resource: &Resource,
    arguments: &JobFileArguments,
    folder: Option<&Path>,
) -> Result<NamedJob, CliError> {
    let (job, _) = job_of(resource, arguments, folder)?;
    let own = |field: &str| job[field].as_str().filter(|own| !own.is_empty());
    let namespace = own("Namespace").or(Some(&resource.reference.namespace));
    Ok(NamedJob::new(own("ID").unwrap_or(&resource.reference.name), namespace))
}
