//! Makes a job of Nomad's JSON: fills in the defaults, validates, and lists the options that reach the host.
//!
//! Validation reads the job with its defaults, which is exactly what the nodes will read. Rejected: validating what was
//! submitted, in which one field has many spellings.

mod connectivity;
mod decode;
mod defaults;
mod drivers;
mod exclusive;
mod host;
mod ineffective;
mod protections;
mod services;
mod tasks;
#[cfg(test)]
pub(crate) mod tests;
mod time_zones;
mod validate;

use std::fmt;

use revoada_core::text::is_hidden;
use revoada_scheduler::JobDocument;
use revoada_scheduler::limits::JOB_BYTES_MAX;
use serde_json::Value;

pub(crate) use host::UNPRIVILEGED_PORT_MIN;
pub use host::host_options;

/// The most problems, and the most warnings, that are reported of one job.
const FINDINGS_MAX: usize = 100;
/// The longest problem or warning.
const FINDING_CHARS_MAX: usize = 600;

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
pub struct InvalidJob {
    /// The problems.
    pub problems: Vec<String>,
}

impl InvalidJob {
    /// Returns the error with this one problem.
    pub(crate) fn of(problem: &str) -> Self {
        Self {
            problems: vec![printable(problem)],
        }
    }
}

impl fmt::Display for InvalidJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.problems.len();
        write!(f, "{count} error{} occurred:", if count == 1 { "" } else { "s" })?;
        self.problems
            .iter()
            .try_for_each(|problem| write!(f, "\n\t* {problem}"))
    }
}

/// The problems and warnings that have been found so far.
#[derive(Default)]
pub(crate) struct JobFindings {
    /// The words before each problem, which name the group and the task.
    place: String,
    problems: Vec<String>,
    warnings: Vec<String>,
}

impl JobFindings {
    /// Adds a problem.
    pub(crate) fn refuse(&mut self, problem: fmt::Arguments<'_>) {
        if self.problems.len() < FINDINGS_MAX {
            self.problems.push(printable(&format!("{}{problem}", self.place)));
        }
    }

    /// Adds a problem unless the condition holds.
    pub(crate) fn require(&mut self, holds: bool, problem: fmt::Arguments<'_>) {
        if !holds {
            self.refuse(problem);
        }
    }

    /// Adds a warning, once.
    pub(crate) fn warn(&mut self, warning: fmt::Arguments<'_>) {
        let warning = printable(&warning.to_string());
        if self.warnings.len() < FINDINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Runs a check whose problems begin with `place`.
    fn within(&mut self, place: fmt::Arguments<'_>, check: &mut dyn FnMut(&mut Self)) {
        let length = self.place.len();
        self.place += &printable(&place.to_string());
        check(self);
        self.place.truncate(length);
    }

    /// Returns the warnings, even if there are problems.
    pub(crate) fn into_warnings(self) -> Vec<String> {
        self.warnings
    }

    /// Returns the warnings if there is no problem.
    pub(crate) fn finish(self) -> Result<Vec<String>, InvalidJob> {
        if self.problems.is_empty() {
            Ok(self.warnings)
        } else {
            Err(InvalidJob {
                problems: self.problems,
            })
        }
    }
}

/// Returns one short line that a terminal shows as text.
fn printable(text: &str) -> String {
    let shown = text.chars().take(FINDING_CHARS_MAX);
    shown.map(|c| if is_hidden(c) { ' ' } else { c }).collect()
}

/// Fills in the defaults of a job in Nomad's JSON, and removes the fields that the server keeps. It does not validate.
///
/// # Errors
/// A field has another type than Nomad's, or the job is too large.
pub fn canonical_job(job: Value, target: JobTarget<'_>) -> Result<Value, InvalidJob> {
    Ok(completed(job, target)?.0)
}

/// As [`canonical_job`], with the warnings about unknown fields.
fn completed(job: Value, target: JobTarget<'_>) -> Result<(Value, Vec<String>), InvalidJob> {
    let decode::DecodedJob { mut job, mut warnings } = decode::decode_job(job)?;
    warnings.extend(ineffective::dropped_tokens(&job));
    defaults::complete_job(&mut job, target)?;
    Ok((job, warnings))
}

/// As [`canonical_job`], and validates.
///
/// # Errors
/// The job is not valid, or asks for something that revoada does not have.
pub fn admit_job(job: Value, target: JobTarget<'_>) -> Result<AdmittedJob, InvalidJob> {
    let (whole, warnings) = completed(job, target)?;
    let kind = whole["Type"].as_str().unwrap_or_default();
    if !["service", "batch", "system", "sysbatch"].contains(&kind) {
        return Err(InvalidJob::of(&format!("Invalid job type: {kind:?}")));
    }
    let job = JobDocument::parse(whole.clone()).map_err(|error| InvalidJob::of(&error.to_string()))?;
    if let Some(place) = crate::masks::first_mask(&job) {
        return Err(InvalidJob::of(&format!(
            "{place} is masked, because the job was read without the permission to get secrets: deploy its Compose \
             file instead, or read the job with the role edit"
        )));
    }
    if job.text().len() > JOB_BYTES_MAX {
        return Err(too_large());
    }
    let mut findings = JobFindings {
        warnings,
        ..JobFindings::default()
    };
    validate::check_job(&job, &whole, target, &mut findings);
    let warnings = findings.finish()?;
    Ok(AdmittedJob { job, warnings })
}

fn too_large() -> InvalidJob {
    InvalidJob::of(&format!(
        "Job is larger than {JOB_BYTES_MAX} bytes with its defaults; split it, or download large files as artifacts"
    ))
}

/// Returns the items of a list; none of anything else.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns a string; an empty one of anything else.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns true for Go's zero values.
pub(crate) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

/// Returns true if a path, read from a task's folder, leads out of the allocation's folder.
fn escapes(path: &str) -> bool {
    let step = |depth: usize, part| match part {
        "" | "." => Some(depth),
        ".." => depth.checked_sub(1),
        _ => Some(depth + 1),
    };
    path.contains('\0') || path.split('/').try_fold(1, step).is_none()
}
