//! Translates a Compose file into a job.
//!
//! Each service becomes a group with one container, so the scheduler may place the services of a project on different nodes,
//! where they find each other by name. A node cannot see the folder of the file: small files that services mount travel in
//! the job, and secrets in variables beside it. Every key is translated, or named in a warning or an error. Rejected: one
//! group for the whole project, which could neither scale nor update a single service.

mod container;
mod fields;
mod files;
mod folders;
mod limits;
mod mounts;
mod ports;
mod project;
mod scheduling;
#[cfg(test)]
mod tests;
mod variables;
mod yaml;

use crate::interpolation::{DOLLAR_KEY, literal};
use std::collections::{BTreeMap, BTreeSet};

use revoada_scheduler::StringMap;
use serde_json::Value;

use crate::InvalidJob;
use fields::{ComposeField, ComposeReport};
pub use files::{ComposeEntry, ComposeFiles, ComposeFolder};

/// A Compose file with its context.
#[derive(Clone, Copy)]
pub struct ComposeInput<'a> {
    /// The text of the file.
    pub text: &'a str,
    /// The caller's environment, which wins over `.env`.
    pub environment: &'a StringMap,
    /// The files that it refers to.
    pub files: &'a dyn ComposeFiles,
    /// The name of its folder, which is the default name of the project.
    pub folder_name: &'a str,
    /// A name for the project that wins over all others.
    pub project_name: Option<&'a str>,
    /// The profiles to enable; without any, those of `COMPOSE_PROFILES`.
    pub profiles: &'a [String],
    /// The file with variables, instead of `.env`.
    pub env_file: Option<&'a str>,
    /// The cluster that will run it.
    pub cluster: &'a ComposeCluster,
}

/// The facts about a cluster on which the mounts of a Compose file depend.
#[derive(Debug, Clone, Default)]
pub struct ComposeCluster {
    /// The names of the volumes in the job's namespace.
    pub volumes: BTreeSet<String>,
    /// All nodes understand the volume options `subpath` and `files`. Before feature level 7, some may ignore them.
    pub fills_volumes: bool,
}

/// The job of a Compose file. It has no source: the file may hold more than the job, such as comments and other profiles.
#[derive(Debug, Clone)]
pub struct ComposeJob {
    /// The job in Nomad's JSON, for [`crate::admit_job`].
    pub job: Value,
    /// The items of the variables from which its tasks read their secrets, by path.
    pub secrets: BTreeMap<String, StringMap>,
    /// Keys that have no effect, or another one than with Docker Compose; each begins with its path.
    pub warnings: Vec<String>,
}

/// Returns true if a text that is no resource looks like a Compose file.
pub fn is_compose_file(text: &str) -> bool {
    let has = |key: &str| text.lines().any(|line| line.starts_with(key));
    if has("services:") {
        return !has("kind:");
    }
    yaml::parse(text).is_ok_and(|file| {
        let has_services = file["services"].is_object() || file["include"].is_array();
        has_services && file.get("kind").is_none()
    })
}

/// Translates a Compose file.
///
/// # Errors
/// Lists everything that is not valid or not supported, each with its path in the file.
pub fn translate_compose(input: ComposeInput<'_>) -> Result<ComposeJob, InvalidJob> {
    let report = ComposeReport::default();
    let mut file = yaml::parse(input.text).map_err(one_problem)?;
    let mut variables = variables::of_project(input, &report);
    let name = project::name(input, &file, &variables).map_err(one_problem)?;
    variables.insert(project::NAME_VARIABLE.to_owned(), name.clone());
    variables::substitute_all(&mut file, &variables, &report);
    let translated = project::translate(input, &name, &variables, &ComposeField::root(&file, &report));
    Ok(ComposeJob {
        warnings: report.finish()?,
        ..translated
    })
}

/// Returns the id of the job of a Compose file, even if the rest of the file is not valid.
///
/// # Errors
/// The text is not YAML, the project has no valid name, or the file with variables, which may set it, is unreadable.
pub fn compose_job_name(input: ComposeInput<'_>) -> Result<String, InvalidJob> {
    let file = yaml::parse(input.text).map_err(one_problem)?;
    let report = ComposeReport::default();
    let variables = variables::of_project(input, &report);
    if project::given_name(input, input.environment).is_none() {
        report.finish()?;
    }
    project::name(input, &file, &variables).map_err(one_problem)
}

/// Returns the path of the variable with the secrets of a service.
pub fn secrets_path(job: &str, group: &str) -> String {
    format!("nomad/jobs/{job}/{group}")
}

fn one_problem(problem: String) -> InvalidJob {
    InvalidJob {
        problems: vec![problem],
    }
}
