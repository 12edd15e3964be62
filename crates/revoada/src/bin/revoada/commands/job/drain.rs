//! The scheduler's part of a drain: the allocations that the node still runs.

use std::time::Duration;

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::Allocation;
use revoada_core::error::ErrorKind;
use revoada_core::roles::NodeState;
use revoada_core::text::{counted, shell_word};
use revoada_store::admin::QuorumState;
use tokio::time::Instant;

use super::api;
use super::runners::WorkRunners;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};

/// Interval between two checks of the allocations.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which the cluster may be unavailable, or the scheduler idle: more than an election takes.
const STALL_MAX: Duration = Duration::from_secs(30);

/// The scheduler's view of a drained node.
#[derive(Default)]
struct DrainProgress {
    /// Names of the allocations that have not ended, as far as the caller may list them.
    left: Vec<String>,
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
        let nodes = api::nodes(context).await?;
        // A node that is down reports the end of no allocation.
        for one in nodes.iter().filter(|one| one.name == node && one.status != "down") {
            let request = NomadRequest::get(&["node", &one.id, "allocations"]);
            let mut running: Vec<Allocation> = api::call(context, &request).await?.body;
            running.retain(|allocation| !allocation.has_ended());
            let names = running.iter().map(|one| format!("{}.{}", one.job_id, one.instance()));
            progress.left.extend(names);
            progress.is_pending |= one.scheduling_eligibility == "eligible";
            // At its deadline a drain ends, while the tasks that it has stopped may still be shutting down.
            progress.is_running |= one.drain || !running.iter().all(Allocation::is_desired);
        }
        Ok(progress)
    }
}

/// Tells the user if `node` still runs allocations. The drain has succeeded even if the cluster does not answer this.
pub async fn note_allocations(context: &CommandContext, node: &str) {
    let progress = DrainProgress::of(context, node).await.unwrap_or_default();
    if !progress.left.is_empty() {
        let left = counted(progress.left.len() as u64, "allocation", "allocations");
        note(format!(
            "{node} still runs {left}: pass --wait to wait for the scheduler"
        ));
    }
}

/// Waits until `node` runs no allocation. `migrate` blocks and batch jobs may delay that until the drain's deadline.
pub async fn wait_until_empty(context: &CommandContext, node: &str) -> Result<(), CliError> {
    let (mut reported, mut active_at) = (Vec::new(), Instant::now());
    loop {
        match DrainProgress::of(context, node).await {
            Ok(progress) if progress.left.is_empty() && !progress.is_pending && !progress.is_running => return Ok(()),
            Ok(progress) => {
                if progress.is_running {
                    active_at = Instant::now();
                }
                if active_at.elapsed() > STALL_MAX || is_restored(context, node).await {
                    return Err(cancelled(node));
                }
                let new = progress
                    .left
                    .iter()
                    .filter(|name| !reported.contains(*name) && !context.out.is_json());
                new.for_each(|name| note(format!("waiting for the allocation {}", printable(name))));
                reported = progress.left;
            }
            Err(error) if error.kind() == ErrorKind::Denied => {
                note("warning: you may not read the scheduler's nodes, so this command has not waited for allocations");
                return Ok(());
            }
            Err(error) if error.kind() == ErrorKind::Unavailable && active_at.elapsed() < STALL_MAX => {}
            Err(error) => return Err(error.hint("the drain continues: run the command again to wait for it")),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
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
    let message = format!("the drain of {node} has ended, and the node may still run allocations");
    let node = shell_word(node);
    let hint = format!("`revoada restore {node}` and then `revoada drain {node}` start it again");
    CliError::new(ErrorKind::Conflict, message).hint(hint)
}
