//! Jobs among resources: `get job`, `list jobs` and `job list`.
//!
//! A job is shown as the document that the backend `nomad-http` has for it, so `apply` accepts what `get` prints.

use revoada::client::nomad::{NomadReply, NomadRequest};
use revoada::client::nomad_answers::{Job, JobStub, JobSubmission, JobSummary, Whole};
use revoada_core::resource::{KindSelector, ResourceFormat};
use serde_json::{Value, json};

use super::api::{self, KIND, NamedJob, if_found};
use super::runners::WorkRunners;
use crate::commands::resources::kinds::fits;
use crate::commands::resources::target::NamespaceFilterArguments;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{self, OutputFormat, TextTable, printable};

/// Returns true if a typed kind stands for the jobs that the nodes run. `Job.batch` never does.
pub async fn is_meant(context: &CommandContext, typed: &KindSelector) -> Result<bool, CliError> {
    let job = KindSelector {
        kind: KIND.to_owned(),
        group: String::new(),
    };
    Ok(fits(typed, &job) && WorkRunners::of(context).await?.has_jobs())
}

/// Returns the document of a job.
fn document(job: &Whole<Job>) -> Value {
    json!({"kind": KIND, "metadata": {"name": job.id, "namespace": job.namespace}, "spec": job.json()})
}

/// Prints a job, for `get`.
pub async fn print(context: &CommandContext, named: &NamedJob, job: &Whole<Job>) -> Result<(), CliError> {
    let out = &context.out;
    let format = out.format(OutputFormat::Yaml);
    match (format, format.document()) {
        (_, Some(ResourceFormat::Json)) => out.json(&document(job)),
        (_, Some(format)) => out.bytes(&output::document(&document(job), format)?),
        (OutputFormat::Job, _) => out.text(&job_file(context, named, job).await?),
        (OutputFormat::Name, _) => out.text(&names(&[stub_of(job, JobSummary::default())])),
        (OutputFormat::Table, _) => {
            let stub = stub_of(job, named.part(context, "summary").await?);
            out.text(&table(&[stub]).render(out.device()))
        }
        _ => Err(out.unsupported(format)),
    }
}

fn stub_of(job: &Job, job_summary: JobSummary) -> JobStub {
    JobStub {
        id: job.id.clone(),
        namespace: job.namespace.clone(),
        kind: job.kind.clone(),
        status: job.status.clone(),
        stop: job.stop,
        job_summary,
        ..JobStub::default()
    }
}

/// Returns the file that a job was submitted as, or else its JSON.
async fn job_file(context: &CommandContext, named: &NamedJob, job: &Whole<Job>) -> Result<String, CliError> {
    let request = NomadRequest::get(&["job", &named.name, "submission"]).with("version", &job.version.to_string());
    let submission: JobSubmission = if_found(named.call(context, request).await)?.unwrap_or_default();
    Ok(match &*submission.source {
        "" => format!("{:#}\n", json!({"Job": job.json()})),
        source => source.to_owned(),
    })
}

/// Lists the stubs of jobs.
pub async fn stubs(
    context: &CommandContext,
    namespaces: &NamespaceFilterArguments,
) -> Result<NomadReply<Vec<JobStub>>, CliError> {
    let namespace = match namespaces.all_namespaces {
        true => "*".to_owned(),
        false => NamedJob::new("", namespaces.namespace.as_deref()).namespace,
    };
    api::call(context, &NomadRequest::get(&["jobs"]).with("namespace", &namespace)).await
}

/// Reads the documents of the listed jobs.
pub async fn documents(context: &CommandContext, stubs: &[JobStub]) -> Result<Vec<Value>, CliError> {
    let mut documents = Vec::new();
    for stub in stubs {
        let named = NamedJob::new(&stub.id, Some(&stub.namespace));
        documents.extend(named.find(context).await?.as_ref().map(document));
    }
    Ok(documents)
}

/// Returns the status of a job, and whether a user has stopped it.
pub fn status_text(status: &str, is_stopped: bool) -> String {
    let stopped = if is_stopped { " (stopped)" } else { "" };
    format!("{status}{stopped}")
}

/// The explanation for a job that [has launches](Job::has_launches).
pub const LAUNCHES: &str = "\
this job runs no tasks itself: each launch is a job of its own, with its own
status and logs; `revoada job list` shows their names";

/// Returns `Job/NAME` for each stub, on a line.
pub fn names(stubs: &[JobStub]) -> String {
    stubs
        .iter()
        .map(|stub| format!("{KIND}/{}\n", printable(&stub.id)))
        .collect()
}

/// Returns the table of jobs.
pub fn table(stubs: &[JobStub]) -> TextTable {
    let mut table = TextTable::new(&["NAMESPACE", "NAME", "TYPE", "STATUS", "RUNNING"]);
    for stub in stubs {
        let running = stub.job_summary.total(|group| group.running);
        let waiting = stub.job_summary.total(|group| group.queued + group.starting);
        let kind = match (stub.periodic, stub.parameterized_job) {
            (true, _) => "periodic",
            (_, true) => "parameterized",
            _ => &stub.kind,
        };
        table.row([
            stub.namespace.as_str().into(),
            stub.id.as_str().into(),
            kind.into(),
            status_text(&stub.status, stub.stop).into(),
            format!("{running}/{}", running + waiting).into(),
        ]);
    }
    table
}
