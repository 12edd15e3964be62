//! The scheduler's part of a drain: its deadline, the allocations that the node still runs, and drains by Nomad's API.

use std::collections::BTreeMap;
use std::time::Duration;

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::Allocation;
use revoada_core::access::{AccessVerb, cluster_resource};
use revoada_core::error::ErrorKind;
use revoada_core::roles::NodeState;
use revoada_core::text::{counted, shell_word};
use revoada_scheduler::CANNOT_MOVE;
use revoada_store::admin::{ClusterStatus, QuorumState};
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::api;
use super::runners::WorkRunners;
use crate::commands::access::permissions;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};

/// Time limit for what a command only reports beside its result.
const REPORT_LIMIT: Duration = Duration::from_secs(2);
/// Interval between two checks of the allocations.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which the cluster may be unavailable, or the scheduler idle: more than an election takes.
const STALL_MAX: Duration = Duration::from_secs(30);

/// An allocation that cannot leave a drained node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StayingAllocation {
    /// `JOB.GROUP[INDEX]`.
    name: String,
    reason: String,
}

impl StayingAllocation {
    fn warn(&self, context: &CommandContext) {
        let Self { name, reason } = self;
        if !context.out.is_json() {
            note(printable(&format!("warning: {name} cannot move: {reason}")));
        }
    }
}

/// Explains what becomes of the allocations that cannot move.
fn note_remedies(context: &CommandContext) {
    if !context.out.is_json() {
        note(
            "such work runs until the drain's deadline, an hour by default: `--deadline 0s` stops it now, and \
             `--move-volumes` takes its volumes along",
        );
    }
}

/// The scheduler's view of a drained node.
#[derive(Default)]
struct DrainProgress {
    /// Names of the allocations that have not ended, as far as the caller may list them.
    left: Vec<String>,
    /// Those of them that cannot move.
    staying: Vec<StayingAllocation>,
    /// The scheduler has not started the drain yet.
    is_pending: bool,
    /// The scheduler moves allocations, perhaps some that the caller may not list.
    is_running: bool,
}

impl DrainProgress {
    async fn of(context: &CommandContext, node: &str) -> Result<Self, CliError> {
        let mut progress = Self::default();
        if !WorkRunners::of(context).await?.has_jobs() {
            return Ok(progress);
        }
        if !permissions::may_in_cluster(context, AccessVerb::Get, cluster_resource::NODES).await {
            return Err(CliError::new(
                ErrorKind::Denied,
                "you may not read the scheduler's nodes",
            ));
        }
        let nodes = api::nodes(context).await?;
        // A node that is down reports the end of no allocation.
        for one in nodes.iter().filter(|one| one.name == node && one.status != "down") {
            let request = NomadRequest::get(&["node", &one.id, "allocations"]);
            let mut running: Vec<Allocation> = api::call(context, &request).await?.body;
            running.retain(|allocation| !allocation.has_ended());
            for allocation in &running {
                let name = format!("{}.{}", allocation.job_id, allocation.instance());
                progress.left.push(name.clone());
                let reason = allocation
                    .desired_description
                    .strip_prefix(CANNOT_MOVE)
                    .map(str::to_owned);
                progress
                    .staying
                    .extend(reason.map(|reason| StayingAllocation { name, reason }));
            }
            progress.is_pending |= one.scheduling_eligibility == "eligible";
            // At its deadline a drain ends, while the tasks that it has stopped may still be shutting down.
            progress.is_running |= one.drain || !running.iter().all(Allocation::is_desired);
        }
        Ok(progress)
    }
}

/// Tells the user if `node` still runs allocations, and returns those that cannot move. The drain has succeeded even if the
/// cluster does not answer this.
pub async fn note_allocations(context: &CommandContext, node: &str) -> Vec<StayingAllocation> {
    let deadline = Instant::now() + REPORT_LIMIT;
    let progress = loop {
        let progress = DrainProgress::of(context, node).await.unwrap_or_default();
        if !progress.is_pending || Instant::now() >= deadline {
            break progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    progress.staying.iter().for_each(|one| one.warn(context));
    if !progress.staying.is_empty() {
        note_remedies(context);
    }
    if !progress.left.is_empty() && !context.out.is_json() {
        let left = counted(progress.left.len() as u64, "replica", "replicas");
        note(format!(
            "{node} still runs {left}: pass --wait to wait for the scheduler"
        ));
    }
    progress.staying
}

/// Waits until `node` runs no allocation, and returns those that could not move. These, `migrate` blocks and batch jobs may
/// delay that until the drain's deadline.
pub async fn wait_until_empty(context: &CommandContext, node: &str) -> Result<Vec<StayingAllocation>, CliError> {
    let (mut reported, mut stayed, mut active_at) = (Vec::new(), Vec::new(), Instant::now());
    loop {
        match DrainProgress::of(context, node).await {
            Ok(progress) if progress.left.is_empty() && !progress.is_pending && !progress.is_running => {
                return Ok(stayed);
            }
            Ok(progress) => {
                if progress.is_running {
                    active_at = Instant::now();
                }
                if active_at.elapsed() > STALL_MAX || is_restored(context, node).await {
                    return Err(cancelled(node));
                }
                let known = stayed.len();
                for staying in progress.staying {
                    if !stayed.contains(&staying) {
                        staying.warn(context);
                        stayed.push(staying);
                    }
                }
                if known == 0 && !stayed.is_empty() {
                    note_remedies(context);
                }
                let new = progress
                    .left
                    .iter()
                    .filter(|name| !reported.contains(*name) && !context.out.is_json());
                new.for_each(|name| note(format!("waiting for the replica {}", printable(name))));
                reported = progress.left;
            }
            Err(error) if error.kind() == ErrorKind::Denied => {
                note("warning: you may not read the scheduler's nodes, so this command has not waited for replicas");
                return Ok(stayed);
            }
            Err(error) if error.kind() == ErrorKind::Unavailable && active_at.elapsed() < STALL_MAX => {}
            Err(error) => return Err(error.hint("the drain continues: run the command again to wait for it")),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sets the time from now after which the allocations on a drained node are stopped.
pub async fn set_deadline(context: &CommandContext, node: &str, deadline: Duration) -> Result<(), CliError> {
    if !WorkRunners::of(context).await?.has_jobs() {
        return Ok(());
    }
    // For Nomad, 0 is never and a negative time is at once.
    let deadline_ns = match deadline.is_zero() {
        true => -1,
        false => i64::try_from(deadline.as_nanos()).unwrap_or(i64::MAX),
    };
    for one in api::nodes(context).await?.iter().filter(|one| one.name == node) {
        put_drain(context, &one.id, &json!({"DrainSpec": {"Deadline": deadline_ns}})).await?;
    }
    Ok(())
}

async fn put_drain(context: &CommandContext, id: &str, body: &Value) -> Result<(), CliError> {
    let request = NomadRequest::put(&["node", id, "drain"], body);
    api::call::<IgnoredAny>(context, &request).await.map(drop)
}

/// Returns the scheduler's ids of the nodes that Nomad's API has drained, by name.
async fn nomad_drains(context: &CommandContext) -> Result<BTreeMap<String, String>, CliError> {
    if !WorkRunners::of(context).await?.has_jobs() {
        return Ok(BTreeMap::new());
    }
    let request = NomadRequest::get(&["revoada", "drained-nodes"]);
    Ok(api::call(context, &request).await?.body)
}

/// Ends a drain of `node` by Nomad's API. Returns false if there is none.
pub async fn end_nomad_drain(context: &CommandContext, node: &str) -> Result<bool, CliError> {
    let Some(id) = nomad_drains(context).await?.remove(node) else {
        return Ok(false);
    };
    put_drain(context, &id, &json!({"DrainSpec": null, "MarkEligible": true})).await?;
    Ok(true)
}

/// Shows the nodes that Nomad's API has drained as draining. Without a leader, it leaves the status as it is.
pub async fn mark_nomad_drains(context: &CommandContext, status: &mut ClusterStatus) {
    if status.cluster.state != QuorumState::Formed {
        return;
    }
    let Ok(Ok(drained)) = tokio::time::timeout(REPORT_LIMIT, nomad_drains(context)).await else {
        return;
    };
    let trusted = status.nodes.iter_mut().map(|node| (&node.name, &mut node.state));
    for (name, state) in trusted.chain(status.untrusted.iter_mut().map(|node| (&node.name, &mut node.state))) {
        if *state == NodeState::Active && drained.contains_key(name) {
            *state = NodeState::Draining;
        }
    }
}

/// Returns true if the leader reports that `node` is active again.
async fn is_restored(context: &CommandContext, node: &str) -> bool {
    let Ok(found) = context.find().await else { return false };
    let trusted = found.status.nodes.iter().map(|one| (&one.name, one.state));
    let mut states = trusted.chain(found.status.untrusted.iter().map(|one| (&one.name, one.state)));
    found.status.cluster.state == QuorumState::Formed
        && states.any(|(name, state)| name == node && state == NodeState::Active)
}

fn cancelled(node: &str) -> CliError {
    let message = format!("the drain of {node} has ended, and the node may still run replicas");
    let node = shell_word(node);
    let hint = format!("`revoada restore {node}` and then `revoada drain {node}` start it again");
    CliError::new(ErrorKind::Conflict, message).hint(hint)
}
