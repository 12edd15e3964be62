//! Network shares: the volumes on NFS or CIFS that the container engine mounts.
//!
//! Their files are on a server, so they have neither a record nor a claim, and hold no work on a node. Rejected: a mount of the
//! type `volume` with options. Every reader of volumes would have to skip it, and one that did not would mirror or delete it.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::data_claims::items;
use crate::TaskGroup;

/// The type of the `mount` block of a share. Its `source` is the device, such as `:/export` or `//nas/media`.
pub const SHARE_MOUNT: &str = "share";
/// The block in such a mount with the volume's `name`, the file system's `type`, its options `o`, and `no_copy`.
pub const SHARE_OPTIONS: &str = "share_options";
/// The file systems of shares.
pub const SHARE_TYPES: [&str; 4] = ["nfs", "nfs4", "cifs", "smb3"];

/// Returns the mounts of shares of a task with this `config`.
pub(crate) fn share_mounts(config: &Map<String, Value>) -> impl Iterator<Item = &Value> {
    let mounts = items(config, "mount").chain(items(config, "mounts"));
    mounts.filter(|mount| mount["type"] == SHARE_MOUNT)
}

/// Returns the names of the shares to which a task with this `config` may write, each with the target of its mount.
pub fn shares_with_targets(config: &Map<String, Value>) -> impl Iterator<Item = (&str, &str)> {
    let written = share_mounts(config).filter(|mount| mount["readonly"] != true && mount["readonly"] != "true");
    written.filter_map(|mount| {
        let name = mount[SHARE_OPTIONS][0]["name"].as_str();
        name.or(mount["source"].as_str()).zip(mount["target"].as_str())
    })
}

impl TaskGroup {
    /// Returns the names of the shares to which it may write.
    pub fn written_shares(&self) -> BTreeSet<&str> {
        let mounts = self.tasks.iter().flat_map(|task| shares_with_targets(&task.config));
        mounts.map(|(name, _)| name).collect()
    }

    /// Returns true if it has one replica, and that writes to a share.
    pub(crate) fn is_only_writer_of_share(&self) -> bool {
        self.count <= 1 && !self.written_shares().is_empty()
    }
}
