//! Jobs among resources: `get job`, `list jobs` and `job list`.
//!
//! A job is shown as the document that the backend `nomad-http` has for it, so `apply` accepts what `get` prints.

use revoada::client::nomad::{NomadReply, NomadRequest};
use revoada::client::nomad_json::{fields, items, number, text};
use revoada_core::resource::{KindSelector, ResourceFormat};
use serde_json::{Value, json};

use super::api::{self, KIND, NamedJob, if_found};
use super::runners::WorkRunners;
use crate::commands::kinds::fits;
use crate::commands::target::NamespaceFilterArguments;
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
fn document(job: &Value) -> Value {
    json!({"kind": KIND, "metadata": {"name": job["ID"], "namespace": job["Namespace"]}, "spec": job})
}

/// Prints a job, for `get`.
pub async fn print(context: &CommandContext, named: &NamedJob, job: &Value) -> Result<(), CliError> {
    let out = &context.out;
    let format = out.format(OutputFormat::Yaml);
    match (format, format.document()) {
        (_, Some(ResourceFormat::Json)) => out.json(&document(job)),
        (_, Some(format)) => out.bytes(&output::document(&document(job), format)?),
        (OutputFormat::Job, _) => out.text(&job_file(context, named, job).await?),
        (OutputFormat::Name, _) => out.text(&names(&json!([job]))),
        (OutputFormat::Table, _) => {
            let mut stub = job.clone();
            stub["JobSummary"] = named.part(context, "summary").await?;
            out.text(&table(&json!([stub])).render(out.device()))
        }
        _ => Err(out.unsupported(format)),
    }
}

/// Returns the file that a job was submitted as, or else its JSON.
async fn job_file(context: &CommandContext, named: &NamedJob, job: &Value) -> Result<String, CliError> {
    let request = NomadRequest::get(&["job", &named.name, "submission"]).with("version", &job["Version"].to_string());
    let submission = if_found(named.call(context, request).await)?.unwrap_or_default();
    Ok(match text(&submission["Source"]) {
        "" => format!("{:#}\n", json!({"Job": job})),
        source => source.to_owned(),
    })
}

/// Lists the stubs of jobs.
pub async fn stubs(context: &CommandContext, namespaces: &NamespaceFilterArguments) -> Result<NomadReply, CliError> {
    let namespace = match namespaces.all_namespaces {
        true => "*".to_owned(),
        false => NamedJob::new("", namespaces.namespace.as_deref()).namespace,
    };
    api::call(context, &NomadRequest::get(&["jobs"]).with("namespace", &namespace)).await
}

/// Reads the documents of the listed jobs.
pub async fn documents(context: &CommandContext, stubs: &Value) -> Result<Vec<Value>, CliError> {
    let mut documents = Vec::new();
    for stub in items(stubs) {
        let named = NamedJob::new(text(&stub["ID"]), stub["Namespace"].as_str());
        documents.extend(named.find(context).await?.as_ref().map(document));
    }
    Ok(documents)
}

/// Returns the status of a job or a stub.
pub fn status_of(job: &Value) -> String {
    let stopped = if job["Stop"] == true { " (stopped)" } else { "" };
    format!("{}{stopped}", text(&job["Status"]))
}

/// The explanation for a job that [`has_launches`].
pub const LAUNCHES: &str = "\
this job runs no tasks itself: each launch is a job of its own, with its own
status and logs; `revoada job list` shows their names";

/// Returns true for a periodic or parameterized job, as opposed to one of its launches.
pub fn has_launches(job: &Value) -> bool {
    (job["Periodic"].is_object() || job["ParameterizedJob"].is_object()) && text(&job["ParentID"]).is_empty()
}

/// Returns a count of a stub's summary, over all groups.
pub fn total(stub: &Value, field: &str) -> u64 {
    fields(&stub["JobSummary"]["Summary"])
        .map(|(_, group)| number(&group[field]))
        .sum()
}

/// Returns `Job/NAME` for each stub, on a line.
pub fn names(stubs: &Value) -> String {
    items(stubs)
        .iter()
        .map(|stub| format!("{KIND}/{}\n", printable(text(&stub["ID"]))))
        .collect()
}

/// Returns the table of jobs.
pub fn table(stubs: &Value) -> TextTable {
    let mut table = TextTable::new(&["NAMESPACE", "NAME", "TYPE", "STATUS", "RUNNING"]);
    for stub in items(stubs) {
        let sum = |field: &str| total(stub, field);
        let (running, waiting) = (sum("Running"), sum("Queued") + sum("Starting"));
        let kind = match (stub["Periodic"] == true, stub["ParameterizedJob"] == true) {
            (true, _) => "periodic",
            (_, true) => "parameterized",
            _ => text(&stub["Type"]),
        };
        table.row([
            text(&stub["Namespace"]).into(),
            text(&stub["ID"]).into(),
            kind.into(),
            status_of(stub).into(),
            format!("{running}/{}", running + waiting).into(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_periodic_job_has_launches_and_a_launch_has_none() {
        let job = |periodic: Value, parent: &str| serde_json::json!({"Periodic": periodic, "ParentID": parent});
        let cron = || serde_json::json!({"Spec": "@daily"});
        let jobs = [job(cron(), ""), job(cron(), "report"), job(Value::Null, "")];
        assert_eq!(jobs.each_ref().map(has_launches), [true, false, false]);
    }
}
