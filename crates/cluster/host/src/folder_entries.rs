//! The entries that optional subsystems have in a node's folder. A build without a subsystem still recognizes them.

/// The folder of restic's cache, and of a backup's temporary files.
pub(crate) const RESTIC_FOLDER: &str = "restic";
/// The folder of the floating address, and of the process that holds it.
pub(crate) const FLOATING_FOLDER: &str = "floating-address";
/// The folder of the blobs.
pub(crate) const CONTENT_FOLDER: &str = "content";
/// The file that exists while the node is fenced.
pub(crate) const FENCE_FILE: &str = "fence.json";
/// The folder of the programs that rollouts have brought.
pub(crate) const PROGRAMS_FOLDER: &str = "programs";
