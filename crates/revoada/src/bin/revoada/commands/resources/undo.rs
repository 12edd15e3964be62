//! `undo`: returns a resource to its version before.

use std::io::{self, IsTerminal as _};

use clap::Args;
use revoada::client::versions::{UndoChange, UndoneChange};

use super::history::{changed_by, explain_absence, named_job, versioned_target};
use super::kinds::KindArgument;
use super::target::NamespaceArguments;
use crate::commands::apps::job::rollback::{self, RollbackArguments};
use crate::confirm::confirm;
use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::{OutputDevice, OutputFormat, note, printable, render_differences};

/// Reverts a resource to its previous version
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada undo ConfigMap/web              shows the difference, and asks
  revoada undo job/shop                   as `revoada job rollback`, but asks
  revoada undo deploy web -n prod --dry-run
  revoada undo ConfigMap/web --if-revision 42 --yes -o json

An undo is a change too, and a second one reverts it. It brings a deleted
resource back, but never deletes one: use `revoada delete`. It does not change
users, roles, bindings and tokens.")]
pub struct UndoArguments {
    /// Kind of the resource: KIND or KIND.GROUP, or a kubectl name such as cm or pods
    pub kind: KindArgument,
    /// Name of the resource, unless the kind is KIND/NAME
    pub name: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceArguments,
    /// Undoes the last change only if it has this revision, as `history` shows it
    #[arg(long, value_name = "R")]
    pub if_revision: Option<u64>,
    /// Shows the difference, and changes nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Does not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

pub async fn run(context: &CommandContext, arguments: UndoArguments) -> CommandOutcome {
    let out = &context.out;
    let format = out.format(OutputFormat::Table);
    if !matches!(format, OutputFormat::Table | OutputFormat::Json | OutputFormat::Yaml) {
        return Err(out.unsupported(format));
    }
    let namespace = arguments.namespace.namespace.as_deref();
    if let Some(job) = named_job(context, &arguments.kind, arguments.name.as_ref(), namespace).await? {
        let arguments = RollbackArguments {
            wait: false,
            job,
            version: None,
            dry_run: arguments.dry_run,
            if_revision: arguments.if_revision,
            yes: arguments.yes,
        };
        return Box::pin(rollback::run(context, arguments, true)).await;
    }
    let mut request = UndoChange {
        target: versioned_target(context, &arguments.kind, arguments.name.as_ref(), namespace).await?,
        if_revision: arguments.if_revision,
        dry_run: true,
    };
    let planned = context.call(async |client| client.undo(&request).await).await;
    let planned = explain_absence(context, &arguments.kind, namespace, planned).await?;
    if arguments.dry_run {
        out.value(&planned, || render_plan(&planned, out.device()))?;
        return Ok(CommandExit::Done);
    }
    // JSON has the difference too, and with it stderr has nothing but an error in JSON.
    if format == OutputFormat::Table || !arguments.yes && io::stderr().is_terminal() {
        note(render_plan(&planned, OutputDevice::PLAIN).trim_end());
    }
    if !arguments.yes {
        let cluster = context.find().await?.status.cluster.name;
        let question = format!("this changes {} in the cluster {cluster}", planned.resource);
        confirm(&printable(&question), false).await?;
    }
    request = UndoChange {
        target: planned.resource.into(),
        if_revision: Some(planned.undone_revision),
        dry_run: false,
    };
    let undone = context.call(async |client| client.undo(&request).await).await?;
    out.value(&undone, || {
        let (resource, revision) = (&undone.resource, undone.restored_revision);
        printable(&format!("{resource} is as it was at revision {revision}")) + "\n"
    })?;
    Ok(CommandExit::Done)
}

fn render_plan(planned: &UndoneChange, device: OutputDevice) -> String {
    let resource = printable(&planned.resource.to_string());
    let changed = changed_by(planned.changed.as_ref());
    let (undone, restored) = (planned.undone_revision, planned.restored_revision);
    let differences = render_differences(&planned.differences, device);
    format!("{resource}, revision {undone}, {changed}\nreverting to revision {restored} changes:\n{differences}")
}
