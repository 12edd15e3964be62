//! `delete`: deletes one resource, or those in files.

use std::path::PathBuf;

use clap::Args;
use revoada::client::message::{DeleteResource, GetResource, Target};
use revoada_core::error::ErrorKind;
use revoada_core::resource::ResourceFormat;
use serde::Serialize;

use super::kinds::KindArgument;
use super::{files, target};
use crate::commands::apps::ingress::closures::CloseRoutesAnswer;
use crate::commands::apps::ingress::middlewares::{self, MiddlewareInput};
use crate::commands::apps::job::api::{KIND, NamedJob};
use crate::commands::apps::job::input::{ComposeArguments, is_job_file, name_of_job_file};
use crate::commands::apps::job::job_variables::JobFileArguments;
use crate::commands::apps::job::runners::WorkRunners;
use crate::commands::apps::job::{documents, submit};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{FormattedOutput, OutputFormat, ignore_closed_pipe, printable};

/// Deletes resources
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada delete ConfigMap hello
  revoada delete ConfigMap hello -n prod --if-revision 42
  revoada delete -f web.yaml
  revoada delete job web             stops and deletes it; keeps its volumes
  revoada delete -f compose.yaml")]
pub struct DeleteArguments {
    /// Kind of the resource: KIND or KIND.GROUP, or a kubectl name such as cm or pods
    #[arg(required_unless_present = "files", conflicts_with = "files")]
    pub kind: Option<KindArgument>,
    /// Name of the resource, unless the kind is KIND/NAME
    pub name: Option<String>,
    /// Deletes every resource in a file or folder, or in stdin for -; repeatable
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Namespace; with -f, for resources that do not specify one
    #[arg(short = 'n', long, value_name = "NS")]
    pub namespace: Option<String>,
    /// Only if the resource was last changed at this revision; with 0, nothing is deleted
    #[arg(long, value_name = "R")]
    pub if_revision: Option<u64>,
    /// Shows what would happen, and changes nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Skips the confirmation prompt, which appears when only the current context selects the cluster
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub compose: ComposeArguments,
    #[command(flatten)]
    pub variables: JobFileArguments,
    #[command(flatten)]
    pub closes: CloseRoutesAnswer,
}

/// A resource or a job to delete.
struct DeletionTarget {
    /// The resource; for a job, the one that may be stored under its name instead.
    target: Target,
    job: Option<NamedJob>,
    file: Option<MiddlewareInput>,
    /// The hint if it does not exist.
    hint: Option<&'static str>,
}

impl DeletionTarget {
    fn of_job(job: NamedJob, namespace: Option<&str>) -> Self {
        let target = Target {
            group: Some(String::new()),
            kind: KIND.to_owned(),
            namespace: namespace.unwrap_or_default().to_owned(),
            name: job.name.clone(),
        };
        Self {
            target,
            job: Some(job),
            file: None,
            hint: None,
        }
    }

    fn of_file(file: MiddlewareInput) -> Self {
        let target = Target {
            group: None,
            kind: middlewares::KIND.to_owned(),
            namespace: file.namespace.clone(),
            name: file.name.clone(),
        };
        Self {
            target,
            job: None,
            file: Some(file),
            hint: None,
        }
    }
}

#[derive(Serialize)]
struct DeletionResult {
    kind: String,
    namespace: String,
    name: String,
    action: &'static str,
    revision: u64,
    #[serde(skip)]
    group: String,
}

#[derive(Serialize)]
struct DeletionResults {
    results: Vec<DeletionResult>,
}

pub async fn run(context: &CommandContext, arguments: &DeleteArguments) -> CommandOutcome {
    if context.out.format(OutputFormat::Table) != OutputFormat::Name {
        context.out.must_fit_value()?;
    }
    let targets = targets(context, arguments).await?;
    if arguments.if_revision.is_some() && targets.len() != 1 {
        let message = format!(
            "--if-revision takes exactly one resource, and there are {}",
            targets.len()
        );
        return Err(CliError::invalid(message));
    }
    if let Some(warning) = overridden_namespace(&targets, arguments.namespace.as_deref()) {
        context.out.warn(&warning);
    }
    if !arguments.dry_run && arguments.if_revision != Some(0) && !targets.is_empty() {
        context.confirm_target(&question(&targets), arguments.yes).await?;
    }
    let mut results = Vec::new();
    let mut failed: Option<CliError> = None;
    for target in targets {
        match delete_any(context, arguments, target).await {
            Ok(deleted) => results.push(deleted),
            // A missing resource does not stop the others; any other error does.
            Err(error) if error.code() == 1 => failed = failed.or(Some(error)),
            Err(error) => {
                failed = Some(target::with_revision_hint(error, arguments.if_revision));
                break;
            }
        }
    }
    match failed {
        None => print(&context.out, results, arguments.dry_run)?,
        Some(error) => {
            if !results.is_empty() {
                print(&context.out, results, arguments.dry_run)?;
            }
            return Err(error);
        }
    }
    Ok(CommandExit::Done)
}

/// Describes the first target whose file names another namespace than `-n`.
fn overridden_namespace(targets: &[DeletionTarget], given: Option<&str>) -> Option<String> {
    let given = given.filter(|given| !given.is_empty())?;
    targets.iter().find_map(|DeletionTarget { target, job, .. }| {
        let own = job.as_ref().map_or(&target.namespace, |job| &job.namespace);
        (!own.is_empty() && own != given).then(|| {
            let (kind, name) = (&target.kind, &target.name);
            printable(&format!(
                "the file puts {kind}/{name} in the namespace {own}, which overrides -n {given}"
            ))
        })
    })
}

fn question(targets: &[DeletionTarget]) -> String {
    match &targets.iter().map(|one| &one.target).collect::<Vec<_>>()[..] {
        [one] if one.namespace.is_empty() => format!("{} {:?} will be deleted", one.kind, one.name),
        [one] => format!(
            "{} {:?} in the namespace {:?} will be deleted",
            one.kind, one.name, one.namespace
        ),
        several => format!("{} resources will be deleted", several.len()),
    }
}

async fn targets(context: &CommandContext, arguments: &DeleteArguments) -> Result<Vec<DeletionTarget>, CliError> {
    let namespace = arguments.namespace.as_deref();
    match &arguments.kind {
        Some(kind) => {
            let name = kind.needs_name(arguments.name.as_ref())?;
            target::check(&kind.typed, namespace, Some(&name))?;
            let job = documents::is_meant(context, &kind.typed)
                .await?
                .then(|| NamedJob::new(&name, namespace));
            let kind = kind.resolve(context, None, false).await?;
            let one = target::one(&kind.kind, namespace, &name)?;
            let target = Target {
                group: kind.group_to_change(),
                ..one
            };
            let hint = kind.other_commands().or(Some(target::OTHER_NAMESPACES));
            Ok(vec![DeletionTarget {
                target,
                job,
                file: None,
                hint,
            }])
        }
        None => targets_in_files(context, arguments).await,
    }
}

async fn targets_in_files(
    context: &CommandContext,
    arguments: &DeleteArguments,
) -> Result<Vec<DeletionTarget>, CliError> {
    let namespace = arguments.namespace.as_deref();
    let files::InputDocuments {
        mut resources,
        compose,
        job_folders,
        middlewares,
    } = files::manifests(&arguments.files, namespace, &arguments.compose)?;
    if let Some(warning) = arguments.compose.unused().filter(|_| compose.is_empty()) {
        context.out.warn(&warning);
    }
    files::keep_drop_in_names(context, &mut resources).await;
    let has_jobs =
        (!compose.is_empty() || resources.iter().any(is_job_file)) && WorkRunners::of(context).await?.has_jobs();
    let mut targets = Vec::new();
    // A misspelled variable could select another job.
    let job_files: Vec<_> = resources.iter().filter(|one| is_job_file(one)).collect();
    for warning in arguments.variables.check(&job_files)? {
        context.out.warn(&printable(&warning));
    }
    for (position, resource) in resources.into_iter().enumerate() {
        let folder = job_folders.get(&position).map(PathBuf::as_path);
        let job = (has_jobs && is_job_file(&resource))
            .then(|| name_of_job_file(&resource, &arguments.variables, folder))
            .transpose()?;
        let target = resource.reference.into();
        targets.push(DeletionTarget {
            target,
            job,
            file: None,
            hint: None,
        });
    }
    for files::ComposeInputFile { position, document, .. } in compose.iter().rev() {
        if !has_jobs {
            return Err(document.unserved());
        }
        let job = document.named(&arguments.compose, namespace);
        let job = job.map_err(|error| error.hint("correct the file, or name the job with --project-name"))?;
        if submit::is_not_from_compose(context, &job).await? {
            let message = format!(
                "the job {:?} was not created from a Compose file: nothing was deleted",
                job.name
            );
            return Err(CliError::new(ErrorKind::Conflict, message).hint(format!(
                "--project-name NAME selects another job; `revoada delete job {}` deletes this one",
                job.as_arguments()
            )));
        }
        targets.insert(*position, DeletionTarget::of_job(job, namespace));
    }
    if arguments.if_revision.is_some() && !middlewares.is_empty() {
        return Err(CliError::invalid(
            "--if-revision is for resources, and this is a file of middlewares",
        ));
    }
    // They come last, because the jobs may use them.
    targets.extend(middlewares.into_iter().map(DeletionTarget::of_file));
    Ok(targets)
}

async fn delete_any(
    context: &CommandContext,
    arguments: &DeleteArguments,
    DeletionTarget {
        target,
        job,
        file,
        hint,
    }: DeletionTarget,
) -> Result<DeletionResult, CliError> {
    if let Some(file) = file {
        return Ok(DeletionResult {
            revision: Box::pin(file.delete(context, arguments.closes, arguments.dry_run)).await?,
            kind: target.kind,
            namespace: file.namespace,
            name: file.name,
            action: "deleted",
            group: String::new(),
        });
    }
    let Some(job) = job else {
        let deleted = delete(context, arguments, target).await;
        return deleted.map_err(|error| match (error.kind(), hint) {
            (ErrorKind::NotFound, Some(hint)) => error.hint(hint),
            _ => error,
        });
    };
    match Box::pin(submit::purge(
        context,
        &job,
        arguments.if_revision,
        arguments.dry_run,
        arguments.closes,
    ))
    .await?
    {
        Some(revision) => Ok(DeletionResult {
            kind: KIND.to_owned(),
            namespace: job.namespace,
            name: job.name,
            action: "deleted",
            revision,
            group: String::new(),
        }),
        None => delete(context, arguments, target)
            .await
            .map_err(|error| match error.kind() {
                ErrorKind::NotFound => job.missing(),
                _ => error,
            }),
    }
}

async fn delete(
    context: &CommandContext,
    arguments: &DeleteArguments,
    target: Target,
) -> Result<DeletionResult, CliError> {
    // With `--if-revision 0` nothing is ever deleted: an existing resource is a conflict, and a missing one is not
    // found.
    let only_looks = arguments.dry_run || arguments.if_revision == Some(0);
    let revision = if only_looks {
        let request = GetResource {
            target: target.clone(),
            format: Some(ResourceFormat::Json),
            ..GetResource::default()
        };
        let got = context.call(async |client| client.get(&request).await).await?;
        if let Some(expected) = arguments.if_revision
            && expected != got.revision
        {
            let message = format!(
                "{} {} was expected at revision {expected}, but it is at revision {}",
                target.kind, target.name, got.revision
            );
            return Err(CliError::new(ErrorKind::Conflict, message));
        }
        got.revision
    } else {
        let request = DeleteResource {
            target: target.clone(),
            if_revision: arguments.if_revision,
        };
        context
            .call(async |client| client.delete(&request).await)
            .await?
            .revision
    };
    let Target {
        group,
        kind,
        namespace,
        name,
    } = target;
    Ok(DeletionResult {
        kind,
        namespace,
        name,
        action: "deleted",
        revision,
        group: group.unwrap_or_default(),
    })
}

fn print(out: &FormattedOutput, results: Vec<DeletionResult>, dry_run: bool) -> Result<(), CliError> {
    let results = DeletionResults { results };
    if out.format(OutputFormat::Table) == OutputFormat::Name {
        let names = results
            .results
            .iter()
            .map(|one| target::short_name(&one.group, &one.kind, &one.name) + "\n");
        return ignore_closed_pipe(out.text(&names.collect::<String>()));
    }
    out.value(&results, || {
        let lines = results.results.iter().map(|one| {
            let name = target::short_name(&one.group, &one.kind, &one.name);
            let what = if dry_run { " (dry run)" } else { "" };
            format!("{name} deleted{what}\n")
        });
        lines.collect()
    })
}
