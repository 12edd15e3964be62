//! Asks the cluster what the job of a Compose file depends on.

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{JobTask, VolumeStub};
use revoada_core::error::ErrorKind;
use revoada_jobspec::compose::ComposeCluster;

use super::api::NamedJob;
use crate::commands::access::permissions;
use crate::connect::CommandContext;
use crate::failure::CliError;

pub async fn ask(context: &CommandContext, named: &NamedJob) -> Result<ComposeCluster, CliError> {
    let mut cluster = ComposeCluster {
        has_ingress: crate::commands::apps::ingress::status(context).await?.enabled,
        ..ComposeCluster::default()
    };
    if let Some(job) = named.find(context).await? {
        super::submit::require_compose(named, &job)?;
        let tasks = job.task_groups.iter().flat_map(|group| &group.tasks);
        cluster
            .volumes
            .extend(tasks.flat_map(JobTask::volumes).map(str::to_owned));
    }
    if permissions::may_list_volumes(context, &named.namespace).await {
        // Volumes outlive their job. For a user who may not list them, the stored job has to do.
        let request = NomadRequest::get(&["revoada", "volumes"]);
        match named.call::<Vec<VolumeStub>>(context, request).await {
            Ok(listed) => cluster.volumes.extend(listed.into_iter().map(|volume| volume.name)),
            Err(error) if error.kind() == ErrorKind::Denied => {}
            Err(error) => return Err(error),
        }
    }
    Ok(cluster)
}
