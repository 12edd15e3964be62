//! The record of a volume's move or import, and the commands that advance it.

use serde::{Deserialize, Serialize};

use crate::{NamespacedName, RecordIndexes, VolumeKey, VolumeOwner, WorkId};

/// A move of a volume, or an import of an archive. Both fill a new volume of the engine, which then replaces the original.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeTransfer {
    /// Its id.
    pub id: WorkId,
    /// Its indexes.
    pub indexes: RecordIndexes,
    /// The volume.
    pub volume: NamespacedName,
    /// The data comes from a user's archive, and not from the original.
    pub is_import: bool,
    /// The import is a restore from a backup, in which the volume has this owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored: Option<VolumeOwner>,
    /// The restore is part of that of the cluster, whose snapshot will name the target. So the target is not mirrored before.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub precedes_snapshot: bool,
    /// The volume as it was; none for an import that creates it.
    pub original: Option<EngineCopy>,
    /// The new volume. Each attempt has another name; it is empty before the first.
    pub target: EngineCopy,
    /// Its phase.
    pub phase: TransferPhase,
    /// The reason of its failure.
    pub failure: String,
    /// The contents of the new volume, once it is filled.
    pub filled: FilledVolume,
    /// The copies that are no longer valid, until their nodes have deleted them.
    pub obsolete: Vec<EngineCopy>,
    /// The user who began it.
    pub author: String,
    /// The owner of the volume that the import creates, if an image declares that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<VolumeOwner>,
}

/// A volume in the engine of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineCopy {
    /// The node.
    pub node: WorkId,
    /// The node's name.
    pub node_name: String,
    /// The engine's name for it.
    pub engine_name: String,
}

/// The phase of a [`VolumeTransfer`]. The original is the valid copy in all but `Done`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferPhase {
    /// The volume's users are being stopped. For a mirrored volume, that comes after `Copying`.
    #[default]
    Stopping,
    /// The target is being filled.
    Copying,
    /// The volume's record names the target.
    Done,
    /// It has failed or was cancelled.
    Failed,
}

/// A node's answer when it has filled and synced a new volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FilledVolume {
    /// The node's engine: `docker` or `podman`.
    pub engine: String,
    /// Number of files, folders and links.
    pub files: u64,
    /// The size of their data.
    pub bytes: u64,
    /// Number of device files and sockets that were left out.
    pub left_out: u64,
    /// The room that they need in a mirrored volume, if the node has counted that. It is not stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub footprint: Option<crate::VolumeFootprint>,
}

/// A transfer in the API.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TransferProgress {
    /// Its record.
    pub transfer: VolumeTransfer,
    /// The bytes of the archive that the present attempt has sent.
    pub sent_bytes: u64,
}

impl VolumeTransfer {
    /// Returns true until it is done or has failed.
    pub const fn is_active(&self) -> bool {
        matches!(self.phase, TransferPhase::Stopping | TransferPhase::Copying)
    }

    /// Returns the key of the volume's record on a node.
    pub fn key_on(&self, node: WorkId) -> VolumeKey {
        VolumeKey {
            namespace: self.volume.namespace.clone(),
            name: self.volume.name.clone(),
            node,
        }
    }
}

/// A change of a transfer. Users give the first six, and the leader the others.
#[derive(Debug, Clone)]
pub enum TransferCommand {
    /// Begins an import into a new volume.
    Create(crate::VolumeCreation),
    /// Begins to move a volume.
    Move {
        /// The volume.
        volume: VolumeKey,
        /// The node that gets it.
        to: WorkId,
        /// The user.
        author: String,
    },
    /// Begins to make a mirrored volume ordinary.
    Unmirror {
        /// The volume.
        volume: NamespacedName,
        /// The user.
        author: String,
    },
    /// Begins an import.
    Import {
        /// The volume, which need not exist.
        volume: VolumeKey,
        /// The data of a volume that exists may be replaced.
        may_replace: bool,
        /// The user.
        author: String,
    },
    /// Begins a restore from a backup. The volume's present node need not be up.
    Restore {
        /// The volume, which need not exist.
        volume: VolumeKey,
        /// The node that gets the restored files.
        to: WorkId,
        /// Its owner in the backup.
        owner: VolumeOwner,
        /// As [`VolumeTransfer::precedes_snapshot`].
        precedes_snapshot: bool,
        /// The data of a volume that exists may be replaced.
        may_replace: bool,
    },
    /// Ends a transfer and keeps the original. One that has ended stays as it is.
    Fail {
        /// The transfer.
        transfer: WorkId,
        /// The reason.
        reason: String,
    },
    /// Begins an attempt to fill the target, and gives up an earlier one.
    BeginCopy(WorkId),
    /// Makes the target the valid copy. For a mirrored volume, the scheduler does that when it has mirrored the target.
    Finish {
        /// The transfer.
        transfer: WorkId,
        /// The engine's name of the attempt that has succeeded.
        engine_name: String,
        /// The answer of the target's node.
        filled: FilledVolume,
    },
    /// Forgets an obsolete copy.
    Forget {
        /// The transfer.
        transfer: WorkId,
        /// The copy.
        copy: EngineCopy,
    },
}

/// The leader's next step for a transfer.
#[derive(Debug, Clone)]
pub enum TransferStep {
    /// Waits for users to stop, or for a node to return.
    Wait,
    /// Executes this command.
    Execute(TransferCommand),
    /// Executes [`TransferCommand::BeginCopy`] and fills the target, unless this leader does so already.
    Copy,
    /// Deletes a copy, and then executes [`TransferCommand::Forget`].
    Delete {
        /// The copy.
        obsolete: EngineCopy,
        /// The valid copy, whose node has to confirm first that it has it. A restored snapshot may be wrong about that.
        valid: Option<EngineCopy>,
    },
}
