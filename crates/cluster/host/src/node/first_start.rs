//! The record that the node of `revoada init` has started before.
//!
//! The node is the only initial member, so with its key and an empty folder it would bootstrap a second cluster beside the
//! running one. The record is beside the configuration, which outlasts the disk of the data. Rejected: a field in the
//! configuration, which older versions would refuse.

use std::path::PathBuf;
use std::{fs, io};

use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_node::directory::{MemberDirectory, StoredDirectory};
use revoada_system::durable_file::{self, FileReaders};

use crate::boot::BootError;
use crate::config::NodeConfig;

/// The name of the record. It holds the digest of the cluster, so one that an earlier cluster has left does not count.
pub const BOOTSTRAPPED_FILE: &str = "bootstrapped";

fn path(config: &NodeConfig) -> PathBuf {
    config.genesis.with_file_name(BOOTSTRAPPED_FILE)
}

fn is_recorded(config: &NodeConfig, cluster_file: &ClusterFile) -> bool {
    fs::read_to_string(path(config)).is_ok_and(|found| found.trim() == cluster_file.digest().to_string())
}

/// Returns true if the node of `revoada init` has started before, and has neither a log nor a list of the members
/// that have joined, which `revoada join` fetches. Blocks.
pub fn has_lost_first_data(config: &NodeConfig, cluster_file: &ClusterFile) -> bool {
    let mut files = fs::read_dir(config.folder.join("log")).into_iter().flatten().flatten();
    if !is_recorded(config, cluster_file) || files.any(|file| file.path().extension() == Some("log".as_ref())) {
        return false;
    }
    let bytes = fs::read(config.folder.join(StoredDirectory::FILE)).unwrap_or_default();
    let directory: MemberDirectory = serde_json::from_slice(&bytes).unwrap_or_default();
    directory
        .members
        .keys()
        .all(|id| cluster_file.initial_members().contains_key(id))
}

fn is_only_initial_member(cluster_file: &ClusterFile, me: NodeId) -> bool {
    cluster_file.initial_members().keys().eq([&me])
}

/// Refuses a start that would bootstrap the cluster a second time.
pub(super) fn check(config: &NodeConfig, cluster_file: &ClusterFile, me: NodeId) -> Result<(), BootError> {
    if !is_only_initial_member(cluster_file, me) || !has_lost_first_data(config, cluster_file) {
        return Ok(());
    }
    Err(BootError::Folder {
        verb: "find the node's data in",
        path: config.folder.clone(),
        source: io::Error::other(format!(
            "run `revoada join --to ADDRESS` with the address of another node; if there is none, delete {} to start \
             empty, and restore a backup",
            path(config).display()
        )),
    })
}

/// Writes the record, once the log exists. The folder of the configuration may be read-only, so a failure is only logged.
pub(super) fn record(config: &NodeConfig, cluster_file: &ClusterFile, me: NodeId) {
    // Elsewhere the cluster file is the operator's own, or that of `up`.
    let is_of_init = is_only_initial_member(cluster_file, me) && config.genesis.with_file_name("node.yaml").exists();
    if !is_of_init || is_recorded(config, cluster_file) {
        return;
    }
    let (path, text) = (path(config), format!("{}\n", cluster_file.digest()));
    if let Err(error) = durable_file::write(&path, text.as_bytes(), FileReaders::Everyone) {
        tracing::warn!(path = %path.display(), %error, "cannot record that this node has bootstrapped its cluster");
    }
}
