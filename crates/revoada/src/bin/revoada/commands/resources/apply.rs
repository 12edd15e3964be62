//! `apply`: stores resources, and submits jobs.
//!
//! Everything is parsed here before anything is sent, so a bad document changes nothing, wherever it stands. What is
//! sent goes in requests of bounded size, one after another, in the order of the input.
//!
//! An interrupted command reports what is stored. After Ctrl-C it waits for the answer to what it has sent; if no answer
//! comes, it compares the cluster with the documents. Rejected: reporting only what was acknowledged, which may be
//! nothing of hundreds of stored resources.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use revoada::client::message::{AppliedResource, ApplyDocuments, Document, GetResource, Target};
use revoada_bridges::systemd::document as systemd;
use revoada_core::error::ErrorKind;
use revoada_core::resource::{Resource, ResourceFormat};
use revoada_store::ApplyAction;
use serde_json::{Value, json};

use super::{files, kinds, target};
use crate::commands::apps::ingress::closures::CloseRoutesAnswer;
use crate::commands::apps::job::api::NamedJob;
use crate::commands::apps::job::input::{ComposeArguments, PreparedJob};
use crate::commands::apps::job::job_variables::JobFileArguments;
use crate::commands::apps::job::lacking_inputs::RemovalAnswer;
use crate::commands::apps::job::rollout::{self, RolloutWatch};
use crate::commands::apps::job::runners::is_work_kind;
use crate::commands::apps::job::submit;
use crate::commands::apps::job::volume_checks::VolumeAnswers;
use crate::commands::apps::job::work::{AppliedWork, ApplyStep};
use crate::commands::cluster::backup::large_paths::LargePaths;
use crate::commands::cluster::declare;
use crate::commands::interruption::Interruption;
use crate::connect::{CommandContext, RespondingNode};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputFormat, ignore_closed_pipe, note, printable};

/// The most documents of one request.
const REQUEST_DOCUMENTS: usize = 500;
/// The most bytes of documents in one request, at least one document: in JSON a byte may take six, and the native API
/// takes 16 MiB.
const REQUEST_BYTES: usize = 2 * 1024 * 1024;
/// Time that an interrupted command waits for the answer to its last request, and then again to read what is stored.
const LAST_ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// Creates or updates resources and jobs
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada apply -f web.yaml -f db.hcl
  revoada apply -f manifests/       the files in a folder
  echo '{\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"a\"}}' | revoada apply -f -
  revoada apply -f web.yaml --if-revision 0    only if it does not exist yet
  revoada apply -f web.service      a unit file, if the backend is systemd
  revoada apply -f web.nomad.hcl    a job file, if the API or backend is Nomad
  revoada apply -f web.nomad.hcl --var tag=1.2 --var-file prod.vars
  revoada apply -f compose.yaml     a Compose file, if the API is nomad
  revoada apply -f compose.yaml -f prod.yaml   one project, merged in order
  revoada apply -f compose.yaml --dry-run      the scheduler's plan
  revoada apply -f web.nomad.hcl --wait        exits with 1 if it is not healthy
  revoada apply -f dynamic.yml      Traefik's middlewares, for NAME@file
  revoada apply -f cluster.yaml     the declaration of the cluster itself

A file may contain several documents. If one of them is invalid, nothing is
sent.")]
pub struct ApplyArguments {
    /// File or folder to read, or - for stdin; repeatable
    #[arg(short = 'f', long = "file", value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Namespace for resources that do not specify one
    #[arg(short = 'n', long, value_name = "NS")]
    pub namespace: Option<String>,
    /// Only if the resource was last changed at this revision; 0: only if it does not exist
    #[arg(long, value_name = "R")]
    pub if_revision: Option<u64>,
    /// Shows what would happen, and changes nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Waits until the jobs are healthy, and exits with 1 if one is not
    #[arg(long, conflicts_with = "dry_run")]
    pub wait: bool,
    /// Time limit of --wait for each job, such as 5m
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, requires = "wait")]
    pub timeout: Option<Duration>,
    /// Confirms a change to the cluster's declaration
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub compose: ComposeArguments,
    #[command(flatten)]
    pub variables: JobFileArguments,
    #[command(flatten)]
    pub removal: RemovalAnswer,
    #[command(flatten)]
    pub closes: CloseRoutesAnswer,
    #[command(flatten)]
    pub volumes: VolumeAnswers,
    /// Program that may have old volumes of a Compose project [default: docker, podman]
    #[arg(long, value_name = "PROGRAM", env = "REVOADA_ENGINE")]
    pub engine: Option<PathBuf>,
    #[command(flatten)]
    pub large_paths: LargePaths,
    #[command(flatten)]
    pub relative: crate::commands::apps::relative::RelativeAnswers,
}

pub async fn run(context: &CommandContext, arguments: &ApplyArguments) -> CommandOutcome {
    let ApplyArguments {
        files,
        namespace,
        if_revision,
        dry_run,
        yes,
        ..
    } = arguments;
    let format = context.out.format(OutputFormat::Table);
    if format != OutputFormat::Name {
        context.out.must_fit_value()?;
    }
    if let Some(file) = declare::declaration_among(files)? {
        if if_revision.is_some() {
            return Err(CliError::invalid(
                "--if-revision is for resources, and this is a declaration",
            ));
        }
        return declare::run(context, file, *dry_run, *yes).await;
    }
    let mut documents = files::manifests(files, namespace.as_deref(), &arguments.compose)?;
    if let Some(warning) = arguments.compose.unused().filter(|_| documents.compose.is_empty()) {
        context.out.warn(&warning);
    }
    documents.resources.iter().try_for_each(kinds::refuse_lookalike)?;
    for check in [unquoted_label, misspelled_kind] {
        if let Some(warning) = documents.resources.iter().find_map(check) {
            context.out.warn(&warning);
        }
    }
    Box::pin(crate::commands::apps::ingress::warnings::warn_of_ingresses(
        context,
        &documents.resources,
    ))
    .await;
    files::keep_drop_in_names(context, &mut documents.resources).await;
    let total = documents.resources.len() + documents.compose.len() + documents.middlewares.len();
    if if_revision.is_some() && !documents.middlewares.is_empty() {
        return Err(CliError::invalid(
            "--if-revision is for resources, and this is a file of middlewares",
        ));
    }
    if if_revision.is_some() && total != 1 {
        let message = format!("--if-revision takes exactly one resource, and there are {total}");
        return Err(CliError::invalid(message));
    }
    let work = Box::pin(AppliedWork::prepare(context, documents, arguments)).await?;
    context.name_target()?;
    Box::pin(arguments.large_paths.before_work(context, &work, *dry_run)).await?;
    let mut applying = ApplyProgress {
        context,
        interruption: Interruption::listen()?,
        is_interrupted: false,
        before: before(context).await?,
        results: Vec::with_capacity(total),
        job_details: BTreeMap::new(),
        rollouts: Vec::new(),
    };
    if let Err(mut error) = applying.send_all(&work, arguments).await {
        let is_open = applying.is_interrupted || error.kind() == ErrorKind::OutcomeUnknown;
        let stored = applying.results.len();
        // Everything may be stored although the response was lost. Stored work is not necessarily running.
        if !(is_open && if_revision.is_none() && stored == total && !work.has_pods) {
            if is_open && !dry_run {
                error
                    .failure
                    .causes
                    .push(format!("{stored} of {total} resources are stored"));
                error = error.hint("run the same command again to continue");
            }
            if stored > 0 || is_open && format == OutputFormat::Json {
                // The resources before the error are applied: report them.
                applying.print(&work, *dry_run)?;
            }
            return Err(target::with_revision_hint(error, *if_revision));
        }
    }
    applying.print(&work, *dry_run)?;
    if arguments.wait {
        Box::pin(applying.wait(&work, arguments.timeout)).await?;
    }
    Ok(CommandExit::Done)
}

/// Describes the first label of a resource that is no string, such as `version: 1` in YAML.
fn unquoted_label(resource: &Resource) -> Option<String> {
    let labels = resource.content.pointer("/metadata/labels")?.as_object()?;
    let (key, _) = labels
        .iter()
        .find(|(_, value)| value.is_number() || value.is_boolean())?;
    Some(printable(&format!(
        "{}: selectors ignore the label {key:?}, because it is no string: put its value in quotes",
        resource.reference
    )))
}

/// Describes a kind that differs from one of Kubernetes only in case. Commands would find it instead of that one.
fn misspelled_kind(resource: &Resource) -> Option<String> {
    let kind = &resource.reference.kind;
    let known = revoada_core::resource::well_known_kinds()
        .find(|known| known.kind.eq_ignore_ascii_case(kind) && known.kind != *kind)?;
    Some(format!(
        "kinds are case-sensitive: {kind} is another kind than {}",
        known.kind
    ))
}

/// Returns the revision before anything is applied; none if another system stores the resources, which has its own.
async fn before(context: &CommandContext) -> Result<Option<u64>, CliError> {
    let status = context.find().await?.status;
    Ok(status.backend.is_none().then_some(status.cluster.revision))
}

/// The progress of a running command: the resources that it has applied.
struct ApplyProgress<'a> {
    context: &'a CommandContext,
    interruption: Interruption,
    is_interrupted: bool,
    /// The revision before the first request, if it is known.
    before: Option<u64>,
    results: Vec<AppliedResource>,
    /// The further fields of the results that are jobs, by position.
    job_details: BTreeMap<usize, serde_json::Map<String, Value>>,
    /// The submitted jobs, for `--wait`.
    rollouts: Vec<(NamedJob, RolloutWatch)>,
}

impl ApplyProgress<'_> {
    /// Sends everything in order, until a request fails.
    async fn send_all(&mut self, work: &AppliedWork, arguments: &ApplyArguments) -> Result<(), CliError> {
        for step in &work.steps {
            let resources = match step {
                ApplyStep::Resources(resources) => resources,
                ApplyStep::Job(job) => {
                    Box::pin(self.submit(job, arguments)).await?;
                    continue;
                }
                ApplyStep::Middlewares(file, closes) => {
                    let applied = Box::pin(file.apply(self.context, *closes, arguments.dry_run)).await?;
                    self.results.push(applied);
                    continue;
                }
            };
            for chunk in chunks(resources) {
                let namespace = arguments.namespace.as_deref();
                let request = ApplyDocuments {
                    documents: chunk.iter().map(|resource| document(resource, namespace)).collect(),
                    if_revision: arguments.if_revision,
                    dry_run: arguments.dry_run,
                };
                self.send(&request).await?;
            }
        }
        Ok(())
    }

    async fn submit(&mut self, job: &PreparedJob, arguments: &ApplyArguments) -> Result<(), CliError> {
        let submitted = tokio::select! {
            biased;
            () = self.interruption.received() => {
                self.is_interrupted = true;
                return Err(CliError::new(ErrorKind::OutcomeUnknown, "interrupted before the response arrived"));
            }
            submitted = submit::submit(self.context, job, arguments.if_revision, arguments.dry_run) => submitted?,
        };
        let watch = RolloutWatch {
            revision: Some(submitted.result.revision),
            is_unchanged: submitted.is_same_version,
            // The same command may apply a Secret that the job uses.
            keeps_secrets: false,
            timeout: arguments.timeout,
        };
        self.rollouts.push((job.named.clone(), watch));
        self.job_details.insert(self.results.len(), submitted.details);
        self.results.push(submitted.result);
        Ok(())
    }

    /// Waits for the submitted jobs, and for those that run resources.
    async fn wait(&mut self, work: &AppliedWork, timeout: Option<Duration>) -> Result<(), CliError> {
        let results = self.results.iter().enumerate();
        let resources = results.filter(|(position, _)| work.has_pods && !self.job_details.contains_key(position));
        for (_, one) in resources.filter(|(_, one)| is_work_kind(&one.group, &one.kind) && !work.is_idle(one)) {
            let name = format!("{}-{}", one.kind.to_lowercase(), one.name);
            let watch = RolloutWatch {
                revision: None,
                is_unchanged: one.action == ApplyAction::Unchanged,
                keeps_secrets: false,
                timeout,
            };
            self.rollouts.push((NamedJob::new(&name, Some(&one.namespace)), watch));
        }
        if self.rollouts.is_empty() {
            self.context
                .out
                .warn("--wait has no effect: nothing in these files runs as a job");
        }
        for (job, watch) in &self.rollouts {
            rollout::wait(self.context, job, *watch).await?;
        }
        Ok(())
    }

    /// Sends one request and adds its results, also those of a request that fails or gets no answer.
    async fn send(&mut self, request: &ApplyDocuments) -> Result<(), CliError> {
        let interrupted = || CliError::new(ErrorKind::Unavailable, "interrupted");
        if self.interruption.is_received() {
            self.is_interrupted = true;
            return Err(interrupted());
        }
        let context = self.context;
        let call = context.call(async |client| client.apply(request).await);
        tokio::pin!(call);
        let answer = tokio::select! {
            answer = &mut call => answer,
            () = self.interruption.received() => {
                self.is_interrupted = true;
                note("waiting for the response to the last request; press Ctrl-C again to stop at once");
                let unknown = || CliError::new(ErrorKind::OutcomeUnknown, "interrupted before the response arrived");
                tokio::select! {
                    answer = &mut call => answer,
                    () = self.interruption.received() => Err(unknown()),
                    () = tokio::time::sleep(LAST_ANSWER_LIMIT) => Err(unknown()),
                }
            }
        };
        let mut error = match answer {
            Ok(applied) => {
                self.results.extend(applied.results);
                return if self.is_interrupted {
                    Err(interrupted())
                } else {
                    Ok(())
                };
            }
            Err(error) => error,
        };
        let applied = std::mem::take(&mut error.failure.applied);
        let open = request.documents.get(applied.len()..).unwrap_or_default().to_vec();
        self.results.extend(applied);
        if error.kind() == ErrorKind::OutcomeUnknown && !request.dry_run && !open.is_empty() {
            let stored = tokio::select! {
                stored = stored(context, open, self.before) => stored,
                () = self.interruption.received() => Err(interrupted()),
                () = tokio::time::sleep(LAST_ANSWER_LIMIT) => Err(interrupted()),
            };
            // Without an answer to this either, the error says that the outcome is unknown.
            self.results.extend(stored.unwrap_or_default());
        }
        Err(error)
    }
}

/// Returns those of the documents that the cluster has. What was changed after the revision `before` counts as applied.
async fn stored(
    context: &CommandContext,
    documents: Vec<Document>,
    before: Option<u64>,
) -> Result<Vec<AppliedResource>, CliError> {
    let request = ApplyDocuments {
        documents,
        if_revision: None,
        dry_run: true,
    };
    let mut there = context.call(async |client| client.apply(&request).await).await?.results;
    there.retain(|one| one.action == ApplyAction::Unchanged);
    let Some(before) = before else { return Ok(there) };
    let RespondingNode { client, .. } = context.find().await?;
    for one in there.iter_mut().filter(|one| one.revision > before) {
        let target = Target {
            group: Some(one.group.clone()),
            kind: one.kind.clone(),
            namespace: one.namespace.clone(),
            name: one.name.clone(),
        };
        let request = GetResource {
            target,
            ..GetResource::default()
        };
        one.action = match client.get(&request).await?.create_revision > before {
            true => ApplyAction::Created,
            false => ApplyAction::Updated,
        };
    }
    Ok(there)
}

fn document(resource: &Resource, namespace: Option<&str>) -> Document {
    Document {
        format: Some(resource.format),
        document: resource.document.clone(),
        // Units of systemd have none.
        default_namespace: namespace
            .filter(|_| resource.reference.group != systemd::GROUP)
            .map(str::to_owned),
    }
}

/// Cuts the input into requests.
fn chunks(resources: &[Resource]) -> Vec<&[Resource]> {
    let mut chunks = Vec::new();
    let (mut start, mut bytes) = (0, 0);
    for (at, resource) in resources.iter().enumerate() {
        // Native documents travel in base64.
        let size = match resource.format {
            ResourceFormat::Native => resource.document.len() * 4 / 3,
            ResourceFormat::Yaml | ResourceFormat::Json | ResourceFormat::Hcl => resource.document.len(),
        };
        if at > start && (at - start == REQUEST_DOCUMENTS || bytes + size > REQUEST_BYTES) {
            chunks.push(&resources[start..at]);
            (start, bytes) = (at, 0);
        }
        bytes += size;
    }
    if start < resources.len() {
        chunks.push(&resources[start..]);
    }
    chunks
}

impl ApplyProgress<'_> {
    fn print(&self, work: &AppliedWork, dry_run: bool) -> Result<(), CliError> {
        let out = &self.context.out;
        let name = |one: &AppliedResource| printable(&target::short_name(&one.group, &one.kind, &one.name));
        if out.format(OutputFormat::Table) == OutputFormat::Name {
            let names: String = self.results.iter().map(|one| name(one) + "\n").collect();
            return ignore_closed_pipe(out.text(&names));
        }
        let (mut results, mut lines) = (Vec::new(), String::new());
        for (position, one) in self.results.iter().enumerate() {
            let (mut result, mut line) = (json!(one), name(one));
            if !one.namespace.is_empty() {
                line += &format!(" in {}", one.namespace);
            }
            line += &match dry_run {
                true => format!(" {} (dry run)", one.action.name()),
                false => format!(" {} at revision {}", one.action.name(), one.revision),
            };
            match self.job_details.get(&position) {
                Some(details) => details.iter().for_each(|(key, value)| result[key] = value.clone()),
                None if work.is_idle(one) => {
                    result["runs"] = false.into();
                    line += ": stored, nothing here runs it";
                }
                None => {}
            }
            results.push(result);
            lines += &(line + "\n");
        }
        out.value(&json!({"results": results}), || lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resources(sizes: &[usize]) -> Vec<Resource> {
        let manifest = |(number, size): (usize, &usize)| {
            let pad = "x".repeat(*size);
            format!(r#"{{"kind":"A","metadata":{{"name":"a-{number}"}},"pad":"{pad}"}}"#)
        };
        let text: Vec<String> = sizes.iter().enumerate().map(manifest).collect();
        revoada_core::resource::parse_documents(text.join("\n").as_bytes(), None, "test").unwrap()
    }

    #[test]
    fn a_large_input_is_cut_by_number_and_by_size_and_loses_nothing() {
        let many = resources(&[10; 1201]);
        let lengths: Vec<usize> = chunks(&many).iter().map(|chunk| chunk.len()).collect();
        assert_eq!(lengths, [500, 500, 201]);
        let large = resources(&[1_500_000, 1_500_000, 10, 10, 1_500_000]);
        let lengths: Vec<usize> = chunks(&large).iter().map(|chunk| chunk.len()).collect();
        assert_eq!(lengths, [1, 3, 1]);
        assert!(chunks(&[]).is_empty());
    }
}
