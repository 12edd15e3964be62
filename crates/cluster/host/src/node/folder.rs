//! The folder of a node: its owner, its cluster and its key.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use revoada_attest::NodeKey;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::topology::TopologyStrategy;
use revoada_node::untrusted::UntrustedMembership;
use revoada_store::locked_file::{LockRefusal, LockedFile};
use revoada_system::durable_file::{self, FileReaders};

use super::REMOVED_FILE;
use super::running_mark::RUNNING_FILE;
use crate::access::ACCESS_FILE;
use crate::boot::BootError;
use crate::config::{JobsConfig, NodeConfig};
use crate::folder_entries::{CONTENT_FOLDER, FENCE_FILE, FLOATING_FOLDER, PROGRAMS_FOLDER, RESTIC_FOLDER};

/// The file with the digest of the cluster that owns the folder.
const CLUSTER_FILE: &str = "cluster";

/// The entries of a node's folder that nodes write, without those of a backend and without backups.
const ENTRIES: &[&str] = &[
    ACCESS_FILE,
    "addresses",
    "audit",
    "audit.log",
    "ca.crt",
    "checkpoints",
    CLUSTER_FILE,
    CONTENT_FOLDER,
    "control.sock",
    "directory.json",
    "disks.json",
    "event-log.jsonl",
    "events.json",
    FENCE_FILE,
    FLOATING_FOLDER,
    "generation",
    "http.crt",
    "http.former.crt",
    "http.former.key",
    "http.key",
    "https.json",
    "ingress",
    JobsConfig::FOLDER,
    "joined-at",
    "kubernetes",
    "log",
    "members.json",
    "node.key",
    "node.log",
    "node.pid",
    revoada_notify::NotifyService::FILE,
    "positions.json",
    "problems.json",
    PROGRAMS_FOLDER,
    RESTIC_FOLDER,
    REMOVED_FILE,
    RUNNING_FILE,
    "spool",
    UntrustedMembership::FILE,
];

/// Returns true if a node writes an entry of this name into its folder. Whatever deletes a node must keep all others: they
/// are its operator's.
pub fn is_node_entry(name: &OsStr) -> bool {
    let path = Path::new(name);
    // A file that was being replaced when the node was killed.
    let is_part = path.extension().is_some_and(|extension| extension == "part");
    durable_file::is_temporary(name)
        || ENTRIES
            .iter()
            .any(|entry| name == *entry || is_part && Path::new(entry).file_stem() == path.file_stem())
}

const REMOVED: &str = "this node was removed from its cluster, and is stopping: `revoada join` lets the machine join \
                       again, with a new key";

/// Records that the node was removed, so that it does not start again.
pub(super) fn note_removal(folder: &Path) {
    tracing::warn!("{REMOVED}");
    let path = folder.join(REMOVED_FILE);
    if let Err(error) = durable_file::write(&path, b"", FileReaders::Owner) {
        tracing::warn!(path = %path.display(), %error, "cannot record that this node was removed");
    }
    // Without it, the guard of a fenced machine exits as soon as it has stopped the Pods.
    let fence = folder.join(FENCE_FILE);
    if let Err(error) = fs::remove_file(&fence)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %fence.display(), %error, "cannot delete the session of this node");
    }
}

/// Removes the access of other users to the folder. It contains all data of the cluster, and may have been created with
/// a wider mode.
pub(super) fn close_to_others(folder: &Path) -> Result<(), BootError> {
    let failed = |source| BootError::Folder {
        verb: "restrict access to",
        path: folder.to_owned(),
        source,
    };
    let mode = fs::metadata(folder).map_err(failed)?.permissions().mode();
    if mode & 0o077 == 0 {
        return Ok(());
    }
    fs::set_permissions(folder, fs::Permissions::from_mode(0o700)).map_err(failed)
}

pub(super) fn lock(folder: &Path) -> Result<LockedFile, BootError> {
    let path = folder.join("node.pid");
    let failed = |source| BootError::Folder {
        verb: "lock",
        path: path.clone(),
        source,
    };
    let lock = LockedFile::open(&path).map_err(|refusal| match refusal {
        LockRefusal::Held { owner } => BootError::Owned {
            path: folder.to_owned(),
            owner,
        },
        LockRefusal::Failed(source) => failed(source),
    })?;
    lock.write_owner(&std::process::id().to_string()).map_err(failed)?;
    Ok(lock)
}

pub(super) fn read_cluster_file(
    config: &NodeConfig,
    own: &[Arc<dyn TopologyStrategy>],
) -> Result<ClusterFile, BootError> {
    let path = &config.genesis;
    let bytes = fs::read(path).map_err(|source| BootError::Folder {
        verb: "read the cluster file",
        path: path.clone(),
        source,
    })?;
    ClusterFile::parse_with(&bytes, own).map_err(|source| BootError::Genesis {
        path: path.clone(),
        source,
    })
}

/// Returns true if a cluster owns the folder.
pub(super) fn has_cluster(folder: &Path) -> bool {
    folder.join(CLUSTER_FILE).exists()
}

/// Checks that the folder belongs to this cluster. The first cluster that uses a folder owns it.
pub(super) fn check_cluster(folder: &Path, cluster_file: &ClusterFile) -> Result<(), BootError> {
    let path = folder.join(CLUSTER_FILE);
    let failed = |verb| {
        let path = path.clone();
        move |source| BootError::Folder { verb, path, source }
    };
    let expected = cluster_file.digest().to_string();
    match fs::read_to_string(&path) {
        Ok(found) if found.trim() == expected => Ok(()),
        Ok(found) => Err(BootError::OtherCluster {
            path: folder.to_owned(),
            expected,
            found: found.trim().to_owned(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let text = format!("{expected}\n");
            durable_file::write(&path, text.as_bytes(), FileReaders::Everyone).map_err(failed("write"))
        }
        Err(error) => Err(failed("read")(error)),
    }
}

/// Checks that the node has the key of its name. `joined_as` is its name if it joined a running cluster.
pub(super) fn check_key(
    config: &NodeConfig,
    cluster_file: &ClusterFile,
    key: &NodeKey,
    joined_as: Option<String>,
) -> Result<(), BootError> {
    let initial_members = cluster_file.initial_members();
    let initial_name = || {
        initial_members
            .get(&key.id())
            .map(|initial_member| initial_member.name.clone())
    };
    let hint = match joined_as.or_else(initial_name) {
        Some(name) if name == config.name => return Ok(()),
        Some(name) => format!(": this key is {name}'s"),
        None => match initial_members
            .iter()
            .find(|(_, initial_member)| initial_member.name == config.name)
        {
            Some((id, _)) => format!(
                ": {0} has the key {id}; restore the file node.key in its folder, or let a new machine replace it with \
                 `revoada join-token create --replace {0}`",
                config.name
            ),
            None => format!(
                ", and the list of members that it got when it joined is missing: run `revoada join` on this machine, \
                 with a token from `revoada join-token create --replace {}` if the file node.key is missing too",
                config.name
            ),
        },
    };
    Err(BootError::NotAFounder {
        name: config.name.clone(),
        id: key.id().to_string(),
        hint,
    })
}
