//! The files in the folder of a copy.

use std::path::{Path, PathBuf};

/// The volume: a plain ext4 image.
const IMAGE: &str = "image";
/// The state of the copy in the protocol.
pub(crate) const HEADER: &str = "header";
/// The stamps of the image's chunks.
pub(crate) const STAMPS: &str = "stamps";
/// The blocks that a resync has overwritten.
pub(crate) const UNDO: &str = "undo";
/// Space that a thin copy releases when a write finds its disk full.
pub(crate) const BALLAST: &str = "ballast";
/// The engine's port and the results of comparisons. Nothing depends on this file.
pub(crate) const NOTES: &str = "notes.json";
/// The error output of the engine.
pub(crate) const LOG: &str = "engine.log";
/// The engine's control socket.
pub(crate) const SOCKET: &str = "socket";
/// The socket on which the engine pushes the deadlines of the volume's users.
pub(crate) const DEADLINES: &str = "deadlines";
/// Locked by the engine, which also tells its process id.
pub(crate) const ENGINE_LOCK: &str = "engine.lock";
/// Locked by a helper that mounts, unmounts or resizes.
pub(crate) const MOUNT_LOCK: &str = "mount.lock";
/// Locked during an offline resize, which must not be interrupted.
pub(crate) const RESIZE_LOCK: &str = "resize.lock";
/// The mount point of the FUSE file, in the engine's mount namespace.
pub(crate) const DEVICE: &str = "device";
/// The mount point of the kernel's list of FUSE connections, in the engine's mount namespace.
pub(crate) const CONNECTIONS: &str = "connections";
/// The mount point of ext4, in the node's mount namespace.
pub(crate) const MOUNT: &str = "mount";
/// The folder in the file system that tasks get. Programs such as `initdb` reject a folder with `lost+found`.
pub(crate) const DATA: &str = "data";

/// Returns the image of the copy in this folder.
pub fn image_path(folder: &Path) -> PathBuf {
    folder.join(IMAGE)
}
