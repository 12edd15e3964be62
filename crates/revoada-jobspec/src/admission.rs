//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

use revoada_plan::{JobDocument, JobSpec};
use serde_json::Value;

/// The place to which a job is submitted.
#[derive(Debug, Clone, Copy)]
pub struct JobTarget<'a> {
    /// The cluster's region.
    pub region: &'a str,
    /// The namespace of the request, if it names one.
    pub namespace: Option<&'a str>,
}

/// A valid job.
#[derive(Debug, Clone)]
pub struct AdmittedJob {
    /// The job.
    pub job: JobDocument,
    /// Parts of it that have no effect.
    pub warnings: Vec<String>,
}

/// All the problems of a job or a file. It is displayed as Nomad does: `2 errors occurred:\n\t* …`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{problems:?}")]
pub struct InvalidJob {
    /// The problems.
    pub problems: Vec<String>,
}

/// Fills in the defaults of a job in Nomad's JSON, and removes the fields that the server keeps. It does not validate.
pub fn canonical_job(job: Value, target: JobTarget<'_>) -> Result<Value, InvalidJob> {
    unimplemented!()
}

/// As [`canonical_job`], and validates.
pub fn admit_job(job: Value, target: JobTarget<'_>) -> Result<AdmittedJob, InvalidJob> {
    unimplemented!()
}

/// Describes the options of a job that reach the host, such as `task "web": privileged`; empty if it has none.
pub fn host_options(job: &JobSpec) -> Vec<String> {
    unimplemented!()
}
