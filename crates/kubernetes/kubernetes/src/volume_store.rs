//! The cluster's volumes, as PersistentVolumes need them.
//!
//! They are those of `revoada volume list`. The jobs' machinery has their records, their copies and their backups, and the
//! host connects it to this trait.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;

/// The name of a volume in `revoada volume list`. It is written as `NAMESPACE/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeHandle {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl VolumeHandle {
    /// Reads `NAMESPACE/NAME`.
    pub fn parse(text: &str) -> Option<Self> {
        let (namespace, name) = text.split_once('/')?;
        (!namespace.is_empty() && !name.is_empty()).then(|| Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }
}

impl fmt::Display for VolumeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// The options of a new mirrored volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorRequest {
    /// The size of its file system. A size below the minimum is raised.
    pub size_bytes: u64,
    /// The number of copies; 2 by default.
    pub copies: Option<u32>,
    /// With fewer copies in sync, writes wait; 1 by default.
    pub min_copies: Option<u32>,
}

/// The PersistentVolume that uses a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeBinding {
    /// Its name.
    pub persistent_volume: String,
    /// The name of its claim; empty if it has none.
    pub claim: String,
}

/// The Pods of a volume that are frozen when its promises lapse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardedPods {
    /// None of them.
    None,
    /// Those that start after the present ones have ended.
    Next,
    /// All of them.
    All,
}

impl GuardedPods {
    /// Returns the value of a claim's annotation.
    pub(crate) const fn annotation(self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::Next => Some("next"),
            Self::All => Some("true"),
        }
    }
}

/// A volume of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedVolume {
    /// Its name.
    pub handle: VolumeHandle,
    /// Its PersistentVolume; none if `revoada volume delete` may delete it.
    pub binding: Option<VolumeBinding>,
    /// Its size if it is mirrored.
    pub mirrored_bytes: Option<u64>,
    /// The nodes on which a Pod can have it: its own, or those of its copies in sync. They may be down.
    pub nodes: BTreeSet<String>,
    /// The Pods that rely on the promises of its copies, so that their nodes need no fence.
    pub guarded: GuardedPods,
    /// The nodes that it has left without their help, whose Pods have to be deleted.
    pub deserted: BTreeSet<String>,
}

/// A Pod that mounts a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountingPod {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
}

/// The treatment of a Pod while its volume is backed up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodPause {
    /// It is paused, for less than the time that its probes tolerate; none if it has no probes.
    Within(Option<Duration>),
    /// It keeps running.
    Never,
}

/// The order to mount a volume for a Pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishRequest {
    /// The volume.
    pub handle: VolumeHandle,
    /// The folder at which it appears. It is created.
    pub target: PathBuf,
    /// The Pod may not write.
    pub is_read_only: bool,
    /// The Pod.
    pub pod: MountingPod,
    /// Its treatment during backups.
    pub pause: PodPause,
}

/// The reason why a call of a [`VolumeStore`] has failed. The messages are for users.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeStoreError {
    /// This node does not lead the volumes, or not yet.
    #[error("this node does not lead the cluster's volumes")]
    NotLeading,
    /// The same call may succeed later.
    #[error("{0}")]
    Waiting(String),
    /// The call cannot succeed until somebody changes something.
    #[error("{0}")]
    Refused(String),
}

/// The cluster's volumes. Every call may be repeated, and dropped at any moment.
#[async_trait]
pub trait VolumeStore: Send + Sync {
    /// On the leader: returns all volumes that are not being deleted.
    async fn list(&self) -> Result<Vec<ListedVolume>, VolumeStoreError>;

    /// On the leader: creates a volume on the node with this name, and returns when it exists. That node is the first writer
    /// of a mirrored one. A volume that has the name already is only bound.
    async fn create(
        &self,
        handle: &VolumeHandle,
        binding: &VolumeBinding,
        node: &str,
        mirror: Option<MirrorRequest>,
    ) -> Result<(), VolumeStoreError>;

    /// On the leader: records the PersistentVolume of a volume that exists. It never creates one.
    async fn bind(&self, handle: &VolumeHandle, binding: &VolumeBinding) -> Result<(), VolumeStoreError>;

    /// On the leader: forgets the PersistentVolume of a volume, and keeps the data.
    async fn release(&self, handle: &VolumeHandle) -> Result<(), VolumeStoreError>;

    /// On the leader: deletes a bound volume with its data. Any other volume stays, and the call succeeds.
    async fn delete(&self, handle: &VolumeHandle) -> Result<(), VolumeStoreError>;

    /// Mounts a bound volume on this node. If its data is not here within `patience`, the error says what it waits for.
    async fn publish(&self, request: PublishRequest, patience: Duration) -> Result<(), VolumeStoreError>;

    /// Unmounts a target on this node, and removes its folder. It needs no leader.
    async fn unpublish(&self, target: &Path) -> Result<(), VolumeStoreError>;

    /// Returns the Pods of this node that have to end because their volume moves, is replaced, or has lost its mount. Each
    /// comes with the reason.
    fn displaced_pods(&self) -> Vec<(MountingPod, String)>;
}
