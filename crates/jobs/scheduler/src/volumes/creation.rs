//! Volumes that are created before their job: empty, or with the files that another system had.
//!
//! A creation is an import that never replaces anything. The record appears only when the volume is filled, and already names
//! its owner, so no interruption leaves data that its service would not find.

use serde::{Deserialize, Serialize};

use super::commands::as_arguments;
use crate::nodes::sanitize::bounded_text;
use crate::{
    Allocation, ImageFolder, ImageVolumeOwner, NamespacedName, TransferCommand, VolumeKey, VolumeOwner, VolumeStatus,
    VolumeTransfer, WorkRefused, WorkState, limits,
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
