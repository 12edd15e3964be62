//! The part of `deploy` and `apply` that keeps what services write into relative mounts.
//!
//! [`plan`] compares the project's files with those in the cluster, and asks all questions. [`RelativeSteps`] then makes
//! the imports, just before the job is submitted. Each import is atomic and leaves its own record in the volume, so the same
//! command continues after an interruption at any step.

mod copies;
mod files;
mod folders;
mod local_writers;
mod questions;
mod steps;

use std::path::Path;

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::Allocation;
use revoada_core::FeatureLevel;
use revoada_core::error::ErrorKind;
use revoada_jobspec::compose::{ComposeCluster, JobMount};
use revoada_scheduler::{
    DeployedFiles, GroupFields, JobFields, JobOrigin, MetaFields as _, VolumeStatus, VolumeSummary,
    writable_copy_target,
};
use serde_json::Value;

pub use self::questions::RelativeAnswers;
pub use self::steps::RelativeSteps;
use super::job::api::{NamedJob, if_found};
use super::job::input::PreparedJob;
use crate::commands::access::permissions;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The arguments of a command that concern relative mounts.
#[derive(Clone, Copy)]
pub struct RelativeOptions<'a> {
    pub answers: &'a RelativeAnswers,
    /// The container engine of this machine; none for docker and podman.
    pub engine: Option<&'a Path>,
    pub is_dry_run: bool,
}

/// A job, the cluster as it is before the submission, and the steps between the two.
struct RelativePlan<'a> {
    context: &'a CommandContext,
    options: RelativeOptions<'a>,
    prepared: &'a mut PreparedJob,
    /// The JSON of the stored job; null if there is none.
    stored: Value,
    /// Its allocations that should run and have not ended.
    replicas: Vec<Allocation>,
    /// The volumes of its namespace that bind work; none if the user may not list them.
    volumes: Option<Vec<VolumeSummary>>,
    steps: RelativeSteps,
}

/// Returns the JSON of the stored job of a project; null if there is none.
async fn stored_job(context: &CommandContext, named: &NamedJob) -> Result<Value, CliError> {
    let stored = named.find(context).await?.map(|job| job.json().clone());
    let of_compose = stored.filter(|job| JobFields::of_json(job).origin == JobOrigin::Compose);
    Ok(of_compose.unwrap_or_default())
}

async fn live_replicas(context: &CommandContext, named: &NamedJob) -> Result<Vec<Allocation>, CliError> {
    let mut replicas = named.allocations(context).await?;
    replicas.retain(|one| one.is_desired() && !one.has_ended());
    Ok(replicas)
}

async fn active_volumes(context: &CommandContext, named: &NamedJob) -> Result<Option<Vec<VolumeSummary>>, CliError> {
    if !permissions::may_list_volumes(context, &named.namespace).await {
        return Ok(None);
    }
    let request = NomadRequest::get(&["revoada", "volumes"]);
    let mut volumes = match named.call::<Vec<VolumeSummary>>(context, request).await {
        Err(error) if error.kind() == ErrorKind::Denied => return Ok(None),
        listed => listed?,
    };
    volumes.retain(|volume| volume.status == VolumeStatus::Active);
    Ok(Some(volumes))
}

/// Asks the node of a volume what deploys have put there; none if it cannot tell, or the user may not know.
async fn deployed_files(
    context: &CommandContext,
    named: &NamedJob,
    volume: &VolumeSummary,
) -> Result<Option<DeployedFiles>, CliError> {
    let request = NomadRequest::get(&["revoada", "volume", &volume.name, "deployed"]);
    let request = request.with("node", &volume.node_id.to_string());
    match if_found(named.call::<Option<DeployedFiles>>(context, request).await) {
        Err(error) if error.kind() == ErrorKind::Denied => Ok(None),
        answer => answer.map(Option::flatten),
    }
}

fn is_global(job: &Value, group: &Value) -> bool {
    job["Type"] == "system" || GroupFields::of_json(group).is_global
}

/// Translates a project. A folder that is only read, and in whose volume no service has changed anything, becomes a copy
/// again, so that `:ro` frees its services.
pub async fn translate(
    context: &CommandContext,
    cluster: &ComposeCluster,
    prepare: impl Fn(&ComposeCluster) -> Result<PreparedJob, CliError>,
) -> Result<PreparedJob, CliError> {
    let prepared = prepare(cluster)?;
    let mut read_only = prepared.relative.folders.clone();
    read_only.retain(|_, folder| !folder.is_written && folder.has_content && !folder.is_streamed);
    if read_only.is_empty() {
        return Ok(prepared);
    }
    let (named, mut without) = (&prepared.named, cluster.clone());
    let stored = stored_job(context, named).await?;
    let volumes = active_volumes(context, named).await?.unwrap_or_default();
    for name in read_only.keys() {
        let mut answers = Vec::new();
        for volume in volumes.iter().filter(|volume| volume.name == *name) {
            answers.push(deployed_files(context, named, volume).await?);
        }
        // A job that has left the volume does not return to it because its node is down.
        let has_left = !stored.is_null() && JobMount::of_volume(&stored, name).is_empty();
        let is_free = |files: &Option<DeployedFiles>| files.as_ref().map_or(has_left, |files| !files.is_touched);
        if !answers.is_empty() && answers.iter().all(is_free) {
            without.volumes.remove(name);
        }
    }
    Ok(prepare(&without).unwrap_or(prepared))
}

/// Asks all questions about the relative mounts of a project, completes its job, and notes the steps before its submission.
/// It changes nothing, except that a file which a service has just changed gets its volume a moment earlier.
pub async fn plan(
    context: &CommandContext,
    prepared: &mut PreparedJob,
    options: RelativeOptions<'_>,
) -> Result<(), CliError> {
    let named = prepared.named.clone();
    let stored = stored_job(context, &named).await?;
    let has_copies = JobMount::all(&stored)
        .iter()
        .any(|mount| writable_copy_target(mount.block).is_some());
    if prepared.relative.is_empty() && !has_copies {
        return Ok(());
    }
    // A node of the former version would drop what its replicas have written, and its leader would not refuse that.
    if context.find().await?.status.cluster.feature_level < FeatureLevel::NEWEST.number() {
        let message = "a project with writable relative mounts needs a finished upgrade of the cluster";
        return Err(CliError::invalid(message).hint("run `revoada upgrade finish`"));
    }
    let replicas = match stored.is_null() {
        true => Vec::new(),
        false => live_replicas(context, &named).await?,
    };
    let mut plan = RelativePlan {
        context,
        options,
        prepared,
        stored,
        replicas,
        volumes: None,
        steps: RelativeSteps::default(),
    };
    let copies = plan.read_copies().await?;
    plan.volumes = active_volumes(context, &named).await?;
    Box::pin(plan.plan_former_copies(&copies)).await?;
    Box::pin(plan.plan_folders()).await?;
    Box::pin(plan.plan_files()).await?;
    Box::pin(plan.ask_before_gathering()).await?;
    Box::pin(plan.size_mirrors()).await?;
    plan.prepared.relative_steps = plan.steps;
    Ok(())
}

impl RelativePlan<'_> {
    /// Returns the volumes of a name. A global service has one on each node.
    fn volumes_named(&self, name: &str) -> Vec<VolumeSummary> {
        let all = self.volumes.iter().flatten();
        all.filter(|volume| volume.name == name).cloned().collect()
    }

    fn has_volume(&self, name: &str) -> bool {
        match self.volumes {
            Some(_) => !self.volumes_named(name).is_empty(),
            None => !JobMount::of_volume(&self.stored, name).is_empty(),
        }
    }

    /// Adds a line to the warnings of the submission.
    fn warn(&mut self, warning: String) {
        self.prepared.warnings.push(warning);
    }
}
