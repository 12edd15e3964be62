//! The volumes that Kubernetes' PersistentVolumes use.
//!
//! A [`BoundVolume`] does for a volume what a stored job does: it keeps the volume from being deleted, and asks for its mirror.
//! Its holder does what an allocation does: the writer follows it, and a transfer waits for it.
//!
//! Nodes ask for volumes in their reports, and get the answers in their assignments. Rejected: calls to take and to return a
//! volume. A node that reboots, or whose guard unmounts everything, would never make the second one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{MirrorOptions, NamespacedName, RecordIndexes, WorkId};

/// The engine of the volumes that a node keeps in its own folder.
pub const FOLDER_ENGINE: &str = "folder";
/// The word in the place of a job's name, for a volume whose user is a PersistentVolumeClaim.
pub const CLAIM_USER: &str = "pvc";

/// The record of a volume's PersistentVolume.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BoundVolume {
    /// The volume.
    pub volume: NamespacedName,
    /// Its indexes.
    pub indexes: RecordIndexes,
    /// The PersistentVolume.
    pub owner: PersistentVolumeNames,
    /// Its options if it is mirrored. After an import or a restore, it is ordinary until a node asks for it.
    pub mirror: Option<MirrorOptions>,
    /// The node that has to create its folder. No node ever creates it later.
    pub creating_on: Option<WorkId>,
    /// The one node whose Pods may have it mounted.
    pub holder: Option<VolumeHolder>,
    /// The nodes that ask for it in vain, each with the reason. If the holder is among them, its Pods have to end.
    pub waiting: BTreeMap<WorkId, String>,
    /// The holder's guard freezes its Pods when the promises lapse.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_guarded: bool,
    /// The last guarded holder that was given up. Its Pods may still run, so no new one may share their mount.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deserted: Option<VolumeHolder>,
    /// The time at which its holder went down or out of service, until it has another one.
    pub fenced_ns: Option<u64>,
}

impl BoundVolume {
    /// Returns the nodes that have its record in their assignments.
    pub fn nodes(&self) -> impl Iterator<Item = WorkId> {
        let holder = self.holder.map(|holder| holder.node);
        self.waiting.keys().copied().chain(holder).chain(self.creating_on)
    }
}

/// The names of a PersistentVolume and of its claim.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PersistentVolumeNames {
    /// Its own.
    pub name: String,
    /// That of its claim; empty if it has none.
    pub claim: String,
}

/// A node that has a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeHolder {
    /// The node.
    pub node: WorkId,
    /// The number of its wish. It tells the node that this is not the answer to an earlier one, which it has withdrawn.
    pub ticket: u64,
}

/// A volume that the Pods of a node have mounted, or wait for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeWish {
    /// The volume.
    pub volume: NamespacedName,
    /// A number that stays for as long as the wish does, and that the node never uses again.
    pub ticket: u64,
}

/// A change of the volumes that PersistentVolumes use.
#[derive(Debug, Clone)]
pub enum BindingCommand {
    /// Creates a volume and binds it. One that has the name already is only bound.
    Create {
        /// The volume.
        volume: NamespacedName,
        /// Its PersistentVolume.
        owner: PersistentVolumeNames,
        /// The name of its node, or of its first writer.
        node: String,
        /// Its options if it is mirrored.
        mirror: Option<MirrorOptions>,
    },
    /// Binds a volume that exists.
    Bind {
        /// The volume.
        volume: NamespacedName,
        /// Its PersistentVolume.
        owner: PersistentVolumeNames,
    },
    /// Forgets the PersistentVolume of a volume, and keeps the data.
    Release(NamespacedName),
    /// Has a volume deleted if it is bound.
    Delete(NamespacedName),
    /// Names all nodes whose guards have ended their Pods. Each leader has to learn them.
    SetOutOfService(std::collections::BTreeSet<WorkId>),
}
