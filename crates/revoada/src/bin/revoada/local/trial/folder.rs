//! The paths of a cluster's files in its folder.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::failure::CliError;
use crate::local::absolute_folder;

/// The longest path of a Unix socket, in bytes: `sun_path` without its NUL (unix(7)).
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// The folder of a cluster, by its absolute path.
#[derive(Debug, Clone)]
pub struct LocalClusterFolder {
    root: PathBuf,
}

impl LocalClusterFolder {
    /// The folder `dir`, which need not exist.
    pub fn new(dir: &Path) -> Result<Self, CliError> {
        let root = absolute_folder(dir)?;
        Ok(Self { root })
    }

    /// Its absolute path.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The record of the cluster that `up` created.
    pub fn record(&self) -> PathBuf {
        self.root.join("cluster.json")
    }

    /// The cluster file.
    pub fn cluster_file(&self) -> PathBuf {
        self.root.join("genesis.json")
    }

    /// The operator's token.
    pub fn token(&self) -> PathBuf {
        self.root.join("token")
    }

    /// Exists while the token has to be renewed because a node was removed.
    pub fn stale_token(&self) -> PathBuf {
        self.root.join("token.stale")
    }

    /// The lock of a running `up`.
    pub fn lock(&self) -> PathBuf {
        self.root.join("up.lock")
    }

    /// The folder in which `up` prepares a cluster.
    pub fn forming(&self) -> PathBuf {
        self.root.join(".forming")
    }

    /// The nodes' folders.
    pub fn nodes(&self) -> PathBuf {
        self.root.join("nodes")
    }

    /// The folder of one node.
    pub fn node(&self, name: &str) -> PathBuf {
        self.nodes().join(name)
    }

    /// A node's config.
    pub fn config(&self, name: &str) -> PathBuf {
        self.node(name).join("config.yaml")
    }

    /// A node's log.
    pub fn log(&self, name: &str) -> PathBuf {
        self.node(name).join("node.log")
    }

    /// The pid of a process that `up` or `start` created, until the node writes its own pid file.
    pub fn spawned(&self, name: &str) -> PathBuf {
        self.node(name).join("spawned.pid")
    }

    /// The pid of a node that runs. It is the node's lock, and never replaced by anyone else.
    pub fn pid(&self, name: &str) -> PathBuf {
        self.node(name).join("node.pid")
    }

    /// A node's control socket: in its folder, or where the system's limit on such paths allows it.
    pub fn control(&self, name: &str) -> PathBuf {
        let path = self.node(name).join("control.sock");
        if path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX {
            return path;
        }
        self.short_sockets().join(format!("{name}.sock"))
    }

    /// Returns true if a node's control socket is in the node's own folder.
    pub fn control_is_at_home(&self, name: &str) -> bool {
        self.control(name).starts_with(&self.root)
    }

    /// The folder of sockets whose own place has too long a path.
    fn short_sockets(&self) -> PathBuf {
        let digest = blake3::hash(self.root.as_os_str().as_bytes()).to_hex();
        own_short_folder().join(&digest.as_str()[..16])
    }

    /// Makes the folders that control sockets need beside the nodes' own.
    pub fn prepare_sockets(&self, name: &str) -> Result<(), CliError> {
        if self.control_is_at_home(name) {
            return Ok(());
        }
        for folder in [own_short_folder(), self.short_sockets()] {
            private_folder(&folder).map_err(|error| {
                CliError::file(format!("cannot use {} for control sockets", folder.display()), &error)
            })?;
        }
        Ok(())
    }

    /// Deletes the folders that [`Self::prepare_sockets`] made for this cluster.
    pub fn remove_sockets(&self) {
        // What is left is an empty folder below /tmp, which the system clears.
        let _ = fs::remove_dir_all(self.short_sockets());
    }
}

fn own_short_folder() -> PathBuf {
    PathBuf::from(format!("/tmp/revoada-{}", rustix::process::geteuid().as_raw()))
}

/// Makes a folder that only this user may enter, or makes sure that the one that is there is such a folder: anyone can
/// make one below /tmp first.
fn private_folder(path: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        made => return made,
    }
    let found = fs::symlink_metadata(path)?;
    let own = found.uid() == rustix::process::geteuid().as_raw();
    if !found.is_dir() || !own || found.mode() & 0o077 != 0 {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "it exists, and is not a folder that only this user can access",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_whose_path_is_too_long_moves_to_a_short_place() {
        let near = LocalClusterFolder::new(Path::new("/nowhere/c")).unwrap();
        assert_eq!(
            near.control("node-1"),
            Path::new("/nowhere/c/nodes/node-1/control.sock")
        );
        let far = LocalClusterFolder::new(&Path::new("/nowhere").join("x".repeat(100))).unwrap();
        let path = far.control("node-1");
        assert!(path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX, "{}", path.display());
        assert!(path.starts_with("/tmp") && !far.control_is_at_home("node-1"));
        assert_ne!(path, far.control("node-2"));
    }

    #[test]
    fn a_folder_that_others_may_enter_holds_no_sockets() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("sockets");
        private_folder(&path).unwrap();
        private_folder(&path).unwrap();
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        assert_eq!(
            private_folder(&path).unwrap_err().kind(),
            io::ErrorKind::PermissionDenied
        );
    }
}
