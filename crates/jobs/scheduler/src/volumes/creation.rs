//! Volumes that are created before their job: empty, or with the files that another system had.
//!
//! A creation is an import that never replaces anything. The record appears only when the volume is filled, and already names
//! its owner, so no interruption leaves data that its service would not find.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::commands::as_arguments;
use super::data_claims::{GroupData, NAMED_VOLUME, volumes_of};
use super::placement::GroupVolumes;
use crate::nodes::sanitize::bounded_text;
use crate::placement::ranking::NodeRanking;
use crate::placement::spreading::project_data_nodes;
use crate::{
    Allocation, ImageFolder, ImageVolumeOwner, JobDocument, NamespacedName, TransferCommand, VolumeKey, VolumeOwner,
    VolumeStatus, VolumeTransfer, WorkId, WorkNode, WorkRefused, WorkState, limits,
};

/// The volume that an image declares, for one replica of a Compose service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeOfImage {
    /// The job, which need not exist.
    pub job: String,
    /// The group.
    pub group: String,
    /// The number of the replica.
    pub index: u32,
    /// The task and its folder.
    pub image: ImageFolder,
}

impl VolumeOfImage {
    /// Returns the name under which the replica looks for it.
    pub fn name(&self) -> String {
        self.image.volume_name(&Allocation {
            job: NamespacedName::new("", &self.job),
            group: self.group.clone(),
            index: self.index,
            ..Allocation::default()
        })
    }

    fn into_owner(self) -> VolumeOwner {
        VolumeOwner {
            job: self.job,
            image: Some(ImageVolumeOwner {
                group: self.group,
                index: self.index,
                folder: bounded_text(&self.image.folder, limits::REPORTED_TEXT_BYTES_MAX),
                job_create_index: 0,
            }),
        }
    }
}

/// A request for a volume whose name is free on all nodes.
#[derive(Debug, Clone)]
pub struct VolumeCreation {
    /// The volume.
    pub volume: VolumeKey,
    /// Its owner, if an image declares it.
    pub of_image: Option<VolumeOfImage>,
    /// The user, who sends its archive.
    pub author: String,
}

/// Returns the commands that provide a volume which a file expects to exist.
pub fn missing_volume_advice(namespace: &str, name: &str) -> String {
    let volume = as_arguments(namespace, name);
    format!(
        "`revoada volume import {volume} --from FILE` fills it from an archive, `revoada volume adopt {volume} --to NODE` \
         uses the data of a former node, and `revoada volume create {volume}` creates it empty"
    )
}

impl WorkState {
    /// Returns true if some node has a volume of this name that is not being deleted.
    pub fn has_volume(&self, namespace: &str, name: &str) -> bool {
        let mut named = self.volumes_named(namespace, name);
        named.any(|volume| volume.status != VolumeStatus::Deleting)
    }

    /// Returns the node for a volume that is filled before its job is submitted: that of the other data of its users, or else
    /// the one on which they would run. So the volumes of a service arrive on one node, in any order.
    ///
    /// # Errors
    /// [`WorkRefused`] if the submission would be refused, or no node could run them.
    pub fn node_before_submission(
        &self,
        job: JobDocument,
        volume: &str,
        of_image: Option<&VolumeOfImage>,
        now_ns: u64,
    ) -> Result<WorkId, WorkRefused> {
        let (key, entry) = (job.key(), format!("{NAMED_VOLUME}{volume}"));
        let (mut trial, _) = self.with_planned(job, now_ns)?;
        let version = trial.newest_for(&key)?;
        let (mut candidates, mut hosts, mut rankings) = (Vec::new(), Vec::new(), Vec::new());
        for (position, group) in version.job.task_groups.iter().enumerate() {
            let index = match of_image {
                Some(owner) => (owner.group == group.name).then_some(owner.index),
                None => (0..group.count.clamp(1, limits::JOB_ALLOCATIONS_MAX))
                    .find(|index| volumes_of(group, *index).contains(&entry)),
            };
            let Some(index) = index else { continue };
            let mut data = GroupData::new(&trial, &version.job, group);
            let claimed = data.pin(&trial, group, index);
            let pin = GroupVolumes::new(&trial, &version.job, group).pin(&trial, &data, group, index, claimed);
            candidates.extend(pin.and_then(|pin| pin.only_node()));
            let replicas = trial.allocations_of_job(&key).filter(|one| one.group == group.name);
            hosts.extend(replicas.map(|one| (one.index == index, one.indexes.create, one.node)));
            rankings.push(NodeRanking::new(&mut trial, Arc::clone(&version), position));
        }
        if candidates.is_empty() {
            // The plan does not know of the volume of an image.
            let owner = of_image.and_then(|owner| version.job.group(&owner.group));
            candidates.extend(
                owner
                    .into_iter()
                    .flat_map(|owner| project_data_nodes(&trial, &version.job, owner)),
            );
            // An update places a service with data only when its former allocation has ended, and prefers the node of that one.
            hosts.sort_unstable();
            candidates.extend(hosts.iter().rev().map(|(_, _, node)| *node));
            if let Some(ranking) = rankings.first_mut() {
                candidates.extend(ranking.feasible_nodes());
                // A node that has just started reports its container engine a moment after it has registered.
                candidates.extend(ranking.possible_nodes().iter().map(|node| node.id));
            }
            candidates.retain(|node| trial.get::<WorkNode>(node).is_some_and(|node| node.is_open()));
        }
        let is_fit = |node: &WorkId| rankings.iter_mut().all(|ranking| ranking.keeps(*node));
        candidates.into_iter().find(is_fit).ok_or_else(|| {
            WorkRefused::Invalid(format!(
                "no node can run the services that use the volume {volume:?}, so it has no place; check their \
                 constraints, and `revoada status`"
            ))
        })
    }

    pub(crate) fn begin_creation(&mut self, creation: VolumeCreation) -> Result<(), WorkRefused> {
        let VolumeCreation {
            volume,
            of_image,
            author,
        } = creation;
        self.require_finished_upgrade("creating a volume")?;
        let (name, node) = (
            NamespacedName::new(&volume.namespace, &volume.name),
            self.node_for(volume.node)?,
        );
        if let Some(other) = self.volumes_named(&volume.namespace, &volume.name).next() {
            let state = match other.status {
                VolumeStatus::Deleting => "is still being deleted",
                _ => "exists",
            };
            let reason = format!("the volume {:?} {state} on {}", volume.name, other.node_name);
            return Err(WorkRefused::Conflict(reason));
        }
        if node.witness {
            let reason = format!(
                "the node {} is the witness, which holds no volumes; name another one",
                node.name
            );
            return Err(WorkRefused::Invalid(reason));
        }
        if of_image.as_ref().is_some_and(|owner| owner.name() != volume.name) {
            let reason = format!("{:?} is not the name of the volume of that image", volume.name);
            return Err(WorkRefused::Invalid(reason));
        }
        self.run_transfer_command(TransferCommand::Import {
            volume,
            may_replace: false,
            author,
        })?;
        let begun = self.active_transfers(&name).next().map(|transfer| transfer.id);
        if let Some(id) = begun
            && let Some(transfer) = self.edit::<VolumeTransfer>(&id)
        {
            transfer.owner = of_image.map(VolumeOfImage::into_owner);
        }
        Ok(())
    }
}
