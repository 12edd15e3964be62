//! Asks the cluster what the job of a Compose file depends on.

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{JobTask, VolumeStub};
use revoada_core::FeatureLevel;
use revoada_core::error::ErrorKind;
use revoada_jobspec::compose::ComposeCluster;

use super::api::NamedJob;
use crate::commands::access::permissions;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The level of [`ComposeCluster::is_upgraded`].
const UPGRADED: FeatureLevel = FeatureLevel::up_to(7);

pub async fn ask(context: &CommandContext, named: &NamedJob) -> Result<ComposeCluster, CliError> {
    let level = context.find().await?.status.cluster.feature_level;
    let mut cluster = ComposeCluster {
        is_upgraded: level >= Some(UPGRADED.number()),
        ..ComposeCluster::default()
    };
    cluster.has_ingress = cluster.is_upgraded && crate::commands::apps::ingress::status(context).await?.enabled;
    if let Some(job) = named.find(context).await? {
        let tasks = job.task_groups.iter().flat_map(|group| &group.tasks);
        cluster
            .volumes
            .extend(tasks.flat_map(JobTask::volumes).map(str::to_owned));
    }
    if cluster.is_upgraded && permissions::may_list_volumes(context, &named.namespace).await {
        // Volumes outlive their job. For a user who may not list them, the stored job has to do.
        let request = NomadRequest::get(&["revoada", "volumes"]);
        match named.call::<Vec<VolumeStub>>(context, request).await {
            Ok(listed) => cluster.volumes.extend(listed.into_iter().map(|volume| volume.name)),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::Denied | ErrorKind::NotFound | ErrorKind::Unsupported
                ) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(cluster)
}
