//! `kubernetes upgrade`: stores another release, and follows the nodes while they switch to it. They do that by themselves.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use revoada_core::access::AccessRequest;
use revoada_core::error::ErrorKind;
use revoada_core::roles::MemberLiveness;
use revoada_kubernetes_release::{ClusterRelease, KubernetesRelease, PartVersion, ReleasePart};
use serde_json::json;
use tokio::time::Instant;

use super::progress::UpgradeProgress;
use super::setup::until_interrupted;
use super::sources::{SourceArguments, own_architecture};
use super::stored;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{note, printable};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which nothing must be pending. Nodes notice a release within it, and a component that restarts is unlisted
/// for a moment.
const SETTLED_AFTER: Duration = Duration::from_secs(8);
/// The time without a change after which the command stops waiting.
const STALL_MAX: Duration = Duration::from_secs(300);

/// Upgrades Kubernetes and its container runtime on all nodes
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada kubernetes upgrade --download     to the versions of this revoada
  revoada kubernetes upgrade --download --kubernetes-version 1.36.4
  revoada kubernetes upgrade --from ./files

The API servers restart first, one at a time; then the other components. Pods
keep running. A kubelet changes its minor version only while its node is
drained: the command drains nothing, and names the kubelets that wait.")]
pub struct ReleaseUpgradeArguments {
    /// Returns as soon as the cluster has the files
    #[arg(long)]
    detach: bool,
    /// Skips the confirmation prompt, which appears when only the current context selects the cluster
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    source: SourceArguments,
}

pub async fn run(context: &CommandContext, arguments: &ReleaseUpgradeArguments) -> CommandOutcome {
    let source = &arguments.source;
    if !source.is_given() {
        return Err(CliError::invalid("the upgrade needs files").hint("pass --download, or --from FOLDER"));
    }
    // A user who may not upgrade learns it before the download.
    if !context.find().await?.client.may(AccessRequest::EVERYTHING).await {
        return Err(CliError::new(
            ErrorKind::Denied,
            "only an administrator can upgrade Kubernetes",
        ));
    }
    let cluster = stored::read(context).await?;
    admit(&cluster, source.kubernetes_version(cluster.release.as_ref()))?;
    context
        .confirm_target("Kubernetes will be upgraded", arguments.yes)
        .await?;
    until_interrupted(upgrade(context, arguments, &cluster)).await
}

fn admit(cluster: &ClusterRelease, target: Option<PartVersion>) -> Result<(), CliError> {
    let admitted = target.map_or(Ok(()), |target| cluster.admits(target));
    admitted.map_err(|refusal| CliError::new(ErrorKind::Conflict, printable(&refusal.to_string())))
}

async fn upgrade(
    context: &CommandContext,
    arguments: &ReleaseUpgradeArguments,
    cluster: &ClusterRelease,
) -> CommandOutcome {
    let current = cluster.release.as_ref();
    let architecture = current.map_or_else(own_architecture, |current| Ok(current.architecture))?;
    let gathered = arguments.source.gather(architecture, current).await?;
    admit(cluster, gathered.release.version(ReleasePart::Kubernetes))?;
    stored::replace(context, cluster, &gathered).await?;
    let release = gathered.release.clone();
    drop(gathered);
    let changes = changes(current, &release);
    if arguments.detach {
        let text = || format!("{changes}the nodes switch by themselves: `revoada status` shows their versions\n");
        context.out.value(&json!({"release": release}), text)?;
        return Ok(CommandExit::Done);
    }
    if !context.out.is_json() {
        note(format!("{changes}the upgrade continues if you interrupt this command"));
    }
    let (progress, down) = follow(context, &release).await;
    let value = json!({"release": release, "progress": progress, "down": down});
    context.out.value(&value, || summary(&progress, &down))?;
    Ok(CommandExit::of_answer(
        progress.pending.is_empty() && progress.failures.is_empty(),
    ))
}

/// Returns a line for each part that changes.
fn changes(current: Option<&KubernetesRelease>, next: &KubernetesRelease) -> String {
    let mut lines = String::new();
    for (part, stored) in &next.parts {
        let former = current.and_then(|current| current.parts.get(part));
        match (former.and_then(|former| former.version), stored.version) {
            _ if former == Some(stored) => {}
            (Some(from), Some(to)) => lines += &format!("{part}: {from} to {to}\n"),
            (None, Some(to)) => lines += &format!("{part}: {to}\n"),
            (_, None) => lines += &format!("{part}: a new file\n"),
        }
    }
    if current == Some(next) {
        lines += "the cluster has these versions already\n";
    }
    lines
}

/// Waits until nothing is pending, or nothing changes any more. Also returns the nodes that are down.
async fn follow(context: &CommandContext, release: &KubernetesRelease) -> (UpgradeProgress, Vec<String>) {
    let (mut last, mut down, mut changed) = (UpgradeProgress::default(), Vec::new(), Instant::now());
    // A component that keeps failing changes its report too, so only a number that has not occurred yet is progress.
    let (mut counts, mut advanced) = (BTreeSet::new(), Instant::now());
    loop {
        let mut progress = UpgradeProgress::default();
        match context.find().await {
            Ok(found) => {
                down.clear();
                for node in &found.status.nodes {
                    match node.membership {
                        MemberLiveness::Dead => down.push(node.name.clone()),
                        _ => progress.add(release, &node.name, &node.programs),
                    }
                }
            }
            Err(_) => progress.pending.push("no node answers".to_owned()),
        }
        let count = progress.pending.len();
        if counts.insert(count) {
            advanced = Instant::now();
        }
        if progress != last {
            if count != last.pending.len() && count > 0 && !context.out.is_json() {
                note(printable(&format!("{count} pending, such as {}", progress.pending[0])));
            }
            (last, changed) = (progress, Instant::now());
        }
        if count == 0 && changed.elapsed() >= SETTLED_AFTER || advanced.elapsed() >= STALL_MAX {
            return (last, down);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn summary(progress: &UpgradeProgress, down: &[String]) -> String {
    let mut lines = Vec::new();
    lines.extend(progress.failures.iter().map(|failure| format!("failed on {failure}")));
    lines.extend(
        progress
            .pending
            .iter()
            .map(|pending| format!("still waiting for {pending}")),
    );
    if lines.is_empty() {
        lines.push(match progress.waiting_kubelets.is_empty() {
            true => "the upgrade is done".to_owned(),
            false => "the upgrade is done, except for these kubelets; drain one node at a time, and uncordon it after"
                .to_owned(),
        });
    }
    let drain = |node| format!("the kubelet of {node} waits for: kubectl drain {node} --ignore-daemonsets");
    lines.extend(progress.waiting_kubelets.iter().map(drain));
    lines.extend(
        down.iter()
            .map(|node| format!("{node} is down, and upgrades when it returns")),
    );
    lines.iter().map(|line| printable(line) + "\n").collect()
}
