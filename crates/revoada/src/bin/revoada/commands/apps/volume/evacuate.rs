//! Moves the volumes of a drained node to the other nodes.

use std::collections::{BTreeMap, BTreeSet};

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{Allocation, JobStub, NodeStub};
use revoada_core::error::ErrorKind;
use revoada_scheduler::{VolumeStatus, VolumeSummary, VolumeTransfer, VolumeUser};
use serde::Serialize;

use super::transfer::{contents, move_together, require_success, warn_of_left_out};
use super::{NamedVolume, read};
use crate::commands::apps::job::api;
use crate::commands::apps::job::runners::WorkRunners;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};

/// A volume that has left the node.
#[derive(Debug, Serialize)]
pub struct MovedVolume {
    name: String,
    namespace: String,
    /// Its new node.
    node: String,
}

/// Moves the volumes of `node` that jobs use, one after the other. Those of global services belong to their node, and stay.
/// A volume that no other node can take stays too, with a warning.
pub async fn move_volumes(context: &CommandContext, node: &str) -> Result<Vec<MovedVolume>, CliError> {
    let mut moved: Vec<MovedVolume> = Vec::new();
    if !WorkRunners::of(context).await?.has_volumes_and_routes() {
        return Ok(moved);
    }
    for volume in volumes_in_use(context, node).await? {
        // It may have gone along with another volume of its service.
        let is_it = |one: &MovedVolume| one.name == volume.name && one.namespace == volume.namespace;
        if !moved.iter().any(is_it) {
            move_to_any_node(context, &volume, &mut moved).await?;
        }
    }
    Ok(moved)
}

async fn volumes_in_use(context: &CommandContext, node: &str) -> Result<Vec<VolumeSummary>, CliError> {
    let everywhere = |path: &[&str]| NomadRequest::get(path).with("namespace", "*");
    let jobs: Vec<JobStub> = api::call(context, &everywhere(&["jobs"])).await?.body;
    let global = jobs.iter().filter(|job| job.kind.starts_with("sys"));
    let global: BTreeSet<(&str, &str)> = global.map(|job| (&*job.namespace, &*job.id)).collect();
    let mut volumes = read(context, &everywhere(&["revoada", "volumes"])).await?;
    volumes.retain(|volume| {
        let is_global = |user: &VolumeUser| global.contains(&(&*volume.namespace, &*user.job));
        let is_there = volume.node == node && volume.node_status.is_some() && volume.status == VolumeStatus::Active;
        // A mirrored volume follows its services to another copy by itself.
        is_there && volume.mirror.is_none() && !volume.users.is_empty() && !volume.users.iter().any(is_global)
    });
    Ok(volumes)
}

/// Tries the nodes in turn, until the leader accepts the move to one of them.
async fn move_to_any_node(
    context: &CommandContext,
    volume: &VolumeSummary,
    moved: &mut Vec<MovedVolume>,
) -> Result<(), CliError> {
    let named = NamedVolume {
        name: volume.name.clone(),
        namespace: volume.namespace.clone(),
        node: Some(volume.node_id.to_string()),
    };
    let (count, mut refusal) = (moved.len(), "no other node takes work".to_owned());
    for target in targets(context, &volume.node, moved).await? {
        let record = |transfer: &VolumeTransfer| {
            require_success(transfer)?;
            warn_of_left_out(context, transfer.filled.left_out);
            let VolumeTransfer { volume, filled, .. } = transfer;
            if !context.out.is_json() {
                let contents = contents(filled.files, filled.bytes);
                note(printable(&format!(
                    "moved {:?} to {}: {contents}",
                    volume.name, target.name
                )));
            }
            moved.push(MovedVolume {
                name: volume.name.clone(),
                namespace: volume.namespace.clone(),
                node: target.name.clone(),
            });
            Ok(())
        };
        match move_together(context, &named, &target.name, record).await {
            Err(error) if error.kind() == ErrorKind::Invalid && moved.len() == count => refusal = error.failure.message,
            result => return result,
        }
    }
    context
        .out
        .warn(&format!("the volume {:?} cannot move: {refusal}", volume.name));
    Ok(())
}

/// Returns the other nodes that take work, first the one with the fewest allocations and moved volumes.
async fn targets(context: &CommandContext, source: &str, moved: &[MovedVolume]) -> Result<Vec<NodeStub>, CliError> {
    let request = NomadRequest::get(&["allocations"]).with("namespace", "*");
    let allocations: Vec<Allocation> = api::call(context, &request.with("task_states", "false")).await?.body;
    let mut nodes = api::nodes(context).await?;
    nodes.retain(|node| node.name != source && node.status == "ready" && node.scheduling_eligibility == "eligible");
    let running = allocations.iter().filter(|one| !one.has_ended());
    let mut load = BTreeMap::<&str, usize>::new();
    for node in running
        .map(|one| &one.node_name)
        .chain(moved.iter().map(|one| &one.node))
    {
        *load.entry(node).or_default() += 1;
    }
    nodes.sort_by_key(|node| load.get(node.name.as_str()).copied());
    Ok(nodes)
}
