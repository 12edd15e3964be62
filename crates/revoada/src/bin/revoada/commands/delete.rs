//! `delete`: deletes one resource, or those in files.

use std::path::PathBuf;

use clap::Args;
use revoada::client::message::{DeleteResource, GetResource, Target};
use revoada_core::resource::ResourceFormat;
use serde::Serialize;

use super::kinds::KindArgument;
use super::{files, target};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{FormattedOutput, OutputFormat};

/// Deletes resources
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada delete ConfigMap hello
  revoada delete ConfigMap hello -n prod --if-revision 42
  revoada delete -f web.yaml")]
pub struct DeleteArguments {
    /// Kind of the resource: KIND or KIND.GROUP, also in the spelling of kubectl
    #[arg(required_unless_present = "files", conflicts_with = "files")]
    pub kind: Option<KindArgument>,
    /// Name of the resource, unless the kind is KIND/NAME
    pub name: Option<String>,
    /// Deletes every resource in a file or folder, or in stdin for -; repeatable
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Namespace; with -f, for resources that name none
    #[arg(short = 'n', long, value_name = "NS")]
    pub namespace: Option<String>,
    /// Only if the resource was last changed at this revision; with 0, nothing is deleted
    #[arg(long, value_name = "R")]
    pub if_revision: Option<u64>,
    /// Shows what would happen, and changes nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Does not ask if the cluster is that of the current context
    #[arg(long)]
    pub yes: bool,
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
    let format = context.out.format(OutputFormat::Table);
    if format == OutputFormat::Hcl {
        return Err(context.out.unsupported(format));
    }
    let targets = targets(context, arguments).await?;
    if arguments.if_revision.is_some() && targets.len() != 1 {
        let message = format!(
            "--if-revision takes exactly one resource, and there are {}",
            targets.len()
        );
        return Err(CliError::invalid(message));
    }
    if !arguments.dry_run && arguments.if_revision != Some(0) && !targets.is_empty() {
        context.confirm_target(&question(&targets), arguments.yes).await?;
    }
    let mut results = Vec::new();
    let mut failed: Option<CliError> = None;
    for target in targets {
        match delete(context, arguments, target).await {
            Ok(deleted) => results.push(deleted),
            // A missing resource does not stop the others; any other error does.
            Err(error) if error.code() == 1 => failed = failed.or(Some(error)),
            Err(error) => {
                failed = Some(error);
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

fn question(targets: &[Target]) -> String {
    match targets {
        [one] if one.namespace.is_empty() => format!("{} {:?} will be deleted", one.kind, one.name),
        [one] => format!(
            "{} {:?} in the namespace {:?} will be deleted",
            one.kind, one.name, one.namespace
        ),
        several => format!("{} resources will be deleted", several.len()),
    }
}

async fn targets(context: &CommandContext, arguments: &DeleteArguments) -> Result<Vec<Target>, CliError> {
    let namespace = arguments.namespace.as_deref();
    match &arguments.kind {
        Some(kind) => {
            let name = kind.needs_name(arguments.name.as_ref())?;
            target::check(&kind.typed, namespace, Some(&name))?;
            let kind = kind.resolve(context, None, false).await?;
            let one = target::one(&kind.kind, namespace, &name)?;
            Ok(vec![Target {
                group: kind.group_to_change(),
                ..one
            }])
        }
        None => {
            let mut resources = files::manifests(&arguments.files, namespace)?;
            files::keep_drop_in_names(context, &mut resources).await;
            Ok(resources.into_iter().map(|one| one.reference.into()).collect())
        }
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
                "the resource was expected at revision {expected}, and is at revision {}",
                got.revision
            );
            return Err(CliError::new(revoada_core::error::ErrorKind::Conflict, message));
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
        return out.text(&names.collect::<String>());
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
