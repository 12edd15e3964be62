//! `get`: reads one resource.

use std::io::{self, IsTerminal as _};

use bytes::Bytes;
use clap::Args;
use revoada::client::message::GetResource;
use revoada_bridges::{nomad, systemd};
use revoada_core::error::ErrorKind;
use revoada_core::resource::{Resource, ResourceFormat};
use serde_json::Value;

use super::history::changed_by;
use super::kinds::KindArgument;
use super::list::{row, table};
use super::target::{self, NamespaceArguments};
use crate::commands::apps::job::api::NamedJob;
use crate::commands::apps::job::documents;
use crate::commands::cluster::declare;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputFormat, note};

/// Reads one resource
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada get ConfigMap hello                   in YAML
  revoada get cm/hello                          the same
  revoada get Deployment.apps web -n prod -o json
  revoada get cm/hello -o wide                  who changed it last, and when
  revoada get Service web -o unit               the unit file of a systemd unit
  revoada get Job web -o job                    as `nomad job run` accepts it
  revoada get ConfigMap hello --revision 42     as it was at revision 42
  revoada get ConfigMap hello --stale           also works without a quorum
  revoada get Cluster                           the declaration, for `apply`")]
pub struct GetArguments {
    /// Kind of the resource: KIND or KIND.GROUP, or a kubectl name such as cm or pods
    pub kind: KindArgument,
    /// Name of the resource, unless the kind is KIND/NAME
    pub name: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceArguments,
    /// Reads the resource as it was at this revision
    #[arg(long, value_name = "R")]
    pub revision: Option<u64>,
    /// Reads the data of the queried node, which may be stale; needs no quorum (after 10 s without one, a
    /// cluster with users serves only its control sockets)
    #[arg(long)]
    pub stale: bool,
}

pub async fn run(context: &CommandContext, arguments: GetArguments) -> CommandOutcome {
    let GetArguments {
        kind,
        name,
        namespace,
        revision,
        stale,
    } = arguments;
    let named = kind.name(name.as_ref())?;
    if stale {
        context.warn_if_without_data().await?;
    }
    // Resources may have a kind of that name, too.
    let is_declaration =
        declare::is_meant(&kind.typed) && (named.is_none() || !kind.resolve(context, revision, stale).await?.is_there);
    if is_declaration {
        if revision.is_some() {
            return Err(CliError::invalid(
                "--revision is for resources, and `Cluster` is the declaration",
            ));
        }
        return declare::print(context, named.as_deref()).await;
    }
    let format = context.out.format(OutputFormat::Yaml);
    let name = kind.needs_name(name.as_ref())?;
    let named = NamedJob::new(&name, namespace.namespace.as_deref());
    // Jobs have no older revisions and no stale reads. A resource of that kind may be stored besides.
    let means_job = documents::is_meant(context, &kind.typed).await?;
    let is_job = means_job && revision.is_none() && !stale;
    if is_job && let Some(job) = named.find(context).await? {
        documents::print(context, &named, &job).await?;
        return Ok(CommandExit::Done);
    }
    target::check(&kind.typed, namespace.namespace.as_deref(), Some(&name))?;
    let kind = kind.resolve(context, revision, stale).await?;
    let request = GetResource {
        target: target::one(&kind.kind, namespace.namespace.as_deref(), &name)?,
        revision,
        stale,
        format: Some(format.document().unwrap_or(ResourceFormat::Json)),
    };
    let got = context.call(async |client| client.get(&request).await).await;
    let got = got.map_err(|error| match (error.kind(), kind.others()) {
        (ErrorKind::NotFound, _) if is_job => named.missing(),
        (ErrorKind::NotFound, _) if means_job => error.hint("--revision and --stale do not find the scheduler's jobs"),
        (ErrorKind::NotFound, Some(others)) => error.hint(others),
        (ErrorKind::NotFound, None) => error.hint(target::OTHER_NAMESPACES),
        _ => error,
    })?;
    if got.changed.is_some() && format != OutputFormat::Table && io::stderr().is_terminal() {
        note(changed_by(got.changed.as_ref()));
    }
    if format.document().is_some() {
        let mut document = Vec::from(got.document);
        if document.last() != Some(&b'\n') {
            document.push(b'\n');
        }
        context.out.bytes(&document)?;
        return Ok(CommandExit::Done);
    }
    let content: Value = serde_json::from_slice(&got.document)
        .map_err(|error| CliError::because(ErrorKind::Unavailable, "the node's response is not JSON", &error))?;
    if matches!(format, OutputFormat::Unit | OutputFormat::Job) {
        let resource = Resource::from_content(content, ResourceFormat::Json).map_err(|error| {
            CliError::because(ErrorKind::Unavailable, "the node's response is not a resource", &error)
        })?;
        context.out.bytes(&as_its_system_writes_it(&resource, format)?)?;
        return Ok(CommandExit::Done);
    }
    if format == OutputFormat::Name {
        let address = target::address(&content);
        context
            .out
            .line(&target::short_name(&address.group, &address.kind, &address.name))?;
    } else {
        let mut table = table(true);
        row(&mut table, &content, got.changed.as_ref());
        context.out.text(&table.render(context.out.device()))?;
    }
    Ok(CommandExit::Done)
}

/// Renders a resource as the unit file of systemd, or the job file of Nomad, that it is.
fn as_its_system_writes_it(resource: &Resource, format: OutputFormat) -> Result<Bytes, CliError> {
    if format == OutputFormat::Job {
        let text = nomad::document::to_job_file(resource).map(Bytes::from);
        return text.ok_or_else(|| CliError::invalid(format!("{} is not a Nomad job", resource.reference)));
    }
    let text = systemd::document::to_unit_file(resource)
        .map_err(|error| CliError::because(ErrorKind::Invalid, "this is not a systemd unit", &error))?
        .text;
    Ok(text)
}
