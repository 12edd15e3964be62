//! `history`: every change of a role, or the last versions of a resource; oldest first.

use std::collections::BTreeMap;

use revoada::client::message::Target;
use revoada::client::versions::{ChangedBy, ListedVersions};
use revoada_core::Role;
use revoada_core::error::ErrorKind;
use revoada_store::admin::{HistoryItem, TransitionHistory};

use super::kinds::KindArgument;
use super::target;
use crate::commands::apps::job::api::NamedJob;
use crate::commands::apps::job::{self, documents};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TextStyle, TextTable, paint, printable, render_differences};

/// The text in place of the author of a change that was not recorded.
pub const UNKNOWN_AUTHOR: &str = "(unknown)";

/// Shows role changes, or the recent versions of a resource
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  revoada history                       the changes of the nodes' roles
  revoada history -o json
  revoada history ConfigMap/web         who changed it, when, and what
  revoada history job/shop              the same as `revoada job history shop`
  revoada history deploy web -n prod -o json

`revoada chain --help` explains how somebody else can verify the role changes.
`revoada undo` reverts a resource to its previous version.")]
pub struct HistoryArguments {
    /// Kind of a resource: KIND or KIND.GROUP, or a kubectl name such as cm or pods
    pub kind: Option<KindArgument>,
    /// Name of the resource, unless the kind is KIND/NAME
    pub name: Option<String>,
    /// Namespace [default: resources without a namespace]
    #[arg(short = 'n', long, value_name = "NS", requires = "kind")]
    pub namespace: Option<String>,
}

pub async fn run(context: &CommandContext, arguments: HistoryArguments) -> CommandOutcome {
    if let Some(kind) = &arguments.kind {
        let namespace = arguments.namespace.as_deref();
        if let Some(named) = named_job(context, kind, arguments.name.as_ref(), namespace).await? {
            return Box::pin(job::history::run(context, &named)).await;
        }
        let target = versioned_target(context, kind, arguments.name.as_ref(), namespace).await?;
        let versions = context.call(async |client| client.versions(&target).await).await;
        let versions = explain_absence(context, kind, namespace, versions).await?;
        context
            .out
            .value(&versions, || render_versions(&versions, context.out.device()))?;
        return Ok(CommandExit::Done);
    }
    let history = context.call(async |client| client.history().await).await?;
    let device = context.out.device();
    context.out.value(&history, || render(&history, device))?;
    Ok(CommandExit::Done)
}

/// Returns the job that the arguments name; none if they name a resource.
pub async fn named_job(
    context: &CommandContext,
    kind: &KindArgument,
    name: Option<&String>,
    namespace: Option<&str>,
) -> Result<Option<NamedJob>, CliError> {
    let name = kind.needs_name(name)?;
    let is_job = documents::is_meant(context, &kind.typed).await?;
    Ok(is_job.then(|| NamedJob::new(&name, namespace)))
}

/// Returns the address of a resource that may be deleted.
pub async fn versioned_target(
    context: &CommandContext,
    kind: &KindArgument,
    name: Option<&String>,
    namespace: Option<&str>,
) -> Result<Target, CliError> {
    let name = kind.needs_name(name)?;
    target::check(&kind.typed, namespace, Some(&name))?;
    let resolved = kind.resolve(context, None, false).await?;
    target::one(&resolved.kind, namespace, &name)
}

/// Adds the next step to an error that says that a resource was not found.
pub async fn explain_absence<T>(
    context: &CommandContext,
    kind: &KindArgument,
    namespace: Option<&str>,
    answer: Result<T, CliError>,
) -> Result<T, CliError> {
    let error = match answer {
        Err(error) if error.kind() == ErrorKind::NotFound => error,
        other => return other,
    };
    Err(if kind.means("Cluster") {
        CliError::new(ErrorKind::NotFound, "the cluster keeps no versions of its declaration")
            .hint("`revoada get Cluster` prints it, `apply` changes it, and `audit --kind Cluster` shows who did")
    } else if kind.means("Node") {
        error.hint("`revoada history` without a kind shows the changes of the cluster's nodes")
    } else if kind.typed.kind.starts_with(char::is_lowercase)
        && kind
            .resolve(context, None, false)
            .await
            .is_ok_and(|resolved| resolved.kind == kind.typed && !resolved.is_there)
    {
        error.hint("no resource of this kind is left: write the kind exactly as in its document, and pass its -n NS")
    } else if namespace.is_none() {
        error.hint("-n NS selects a namespace")
    } else {
        error
    })
}

/// Returns `changed by alice at …`.
pub fn changed_by(changed: Option<&ChangedBy>) -> String {
    printable(&match changed {
        Some(ChangedBy { author, time }) => format!("changed by {author} at {}", whole_seconds(time)),
        None => format!("changed by {UNKNOWN_AUTHOR}"),
    })
}

fn render_versions(versions: &ListedVersions, device: OutputDevice) -> String {
    let mut text = printable(&versions.resource.to_string()) + "\n";
    for version in &versions.items {
        let revision = match version.revision {
            0 => "unknown revision".to_owned(),
            revision => format!("revision {revision}"),
        };
        let (action, author) = (
            version.action.name(),
            version.author.as_deref().unwrap_or(UNKNOWN_AUTHOR),
        );
        let time = version.time.as_ref().map(|time| format!(" at {}", whole_seconds(time)));
        let heading = format!("{revision}: {action} by {author}{}", time.unwrap_or_default());
        let differences = match &version.differences {
            Some(differences) => render_differences(differences, device),
            None => "    the difference is not kept\n".to_owned(),
        };
        text.extend([
            "\n",
            &paint(&printable(&heading), TextStyle::Bold, device),
            "\n",
            &differences,
        ]);
    }
    text
}

fn render(history: &TransitionHistory, device: OutputDevice) -> String {
    let mut table = TextTable::new(&["#", "TIME", "NODE", "CHANGE", "DETAIL"]).wrapped();
    for item in &history.items {
        table.row([
            item.index.to_string().into(),
            whole_seconds(&item.time).into(),
            item.node.as_str().into(),
            item.transition.name().into(),
            detail(item).into(),
        ]);
    }
    table.render(device)
}

/// Returns a time in RFC 3339 without the fraction of its second.
pub fn whole_seconds(time: &str) -> String {
    match time.split_once('.') {
        Some((seconds, _)) => format!("{seconds}Z"),
        None => time.to_owned(),
    }
}

/// Returns the roles, the reason, the proposer and the witnesses of a change.
fn detail(item: &HistoryItem) -> String {
    let role = |role: Option<Role>| role.map_or("-", Role::name);
    let (from, to) = (role(item.from), role(item.to));
    let detail = format!("{from} → {to}: {}; by {}", item.reason, item.proposed_by);
    // A node that joins again has a new key, and may have its old name.
    let mut keys: BTreeMap<&str, usize> = BTreeMap::new();
    item.witnesses
        .iter()
        .for_each(|name| *keys.entry(name).or_default() += 1);
    let described = item
        .witnesses
        .iter()
        .filter_map(|name| match keys.remove(name.as_str())? {
            1 => Some(name.clone()),
            count => Some(format!("{name} ({count} keys)")),
        });
    match item.witnesses.is_empty() {
        true => detail,
        false => format!("{detail}, witnessed by {}", described.collect::<Vec<_>>().join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use revoada::attest::{NodeKey, TransitionKind};
    use revoada_core::Digest;

    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn the_table_fits_a_terminal_with_roles_reason_and_witnesses() {
        let item = HistoryItem {
            index: 117,
            time: "2025-11-24T16:00:00.123Z".to_owned(),
            node: "node-12".to_owned(),
            id: NodeKey::from_seed([1; 32]).id(),
            transition: TransitionKind::Promote,
            from: Some(Role::Worker),
            to: Some(Role::ControlPlane),
            reason: "it replaces node-11, which is down".to_owned(),
            proposed_by: "node-1".to_owned(),
            witnesses: [2, 3, 2, 4, 5, 6].map(|number| format!("node-{number}")).into(),
            digest: Digest::from_bytes([2; 32]),
        };
        let text = render(&TransitionHistory { items: vec![item] }, OutputDevice::PLAIN);
        assert_fits(&text);
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let expected = "117 2025-11-24T16:00:00Z node-12 promote worker → control-plane: it replaces node-11, which is \
                        down; by node-1, witnessed by node-2 (2 keys), node-3, node-4,";
        assert!(words.contains(expected), "{text}");
    }
}
