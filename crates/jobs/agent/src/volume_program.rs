//! `revoada task volume MODE FOLDER`: the process that reads or fills a volume.
//!
//! It is a process of its own so that it can run in the user namespace of rootless podman, where files have the owners that
//! containers see. It ends when the agent closes its pipes.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada_volume_archive::{ArchiveFailure, FileChanges, FileTree};

pub(crate) use crate::containers::root_access::{VolumesInaccessible, launcher};

/// Writes the frames of the volume's archive.
pub(crate) const SEND: &str = "send";
/// Does the same, also if files change.
pub(crate) const SEND_CHANGING: &str = "send-changing";
/// Fills the volume from such frames, and writes the result in JSON.
pub(crate) const RECEIVE: &str = "receive";
/// Does the same from a bare archive.
pub(crate) const IMPORT: &str = "import";
/// Counts the inodes and blocks of the volume's files, and writes the result in JSON.
pub(crate) const FOOTPRINT: &str = "footprint";

/// For `revoada task survey MODE PATH SINCE_NS SKIPPED…`: counts the changed files, and writes the result in JSON.
pub(crate) const COUNT_CHANGED: &str = "count-changed";
/// Renews their change times, and writes the same.
pub(crate) const MARK_CHANGED: &str = "mark-changed";
/// Deletes device files, syncs the rest, and writes the same.
pub(crate) const FINISH_RESTORE: &str = "finish-restore";
/// Syncs the volume's file system, and writes the same.
pub(crate) const SYNC: &str = "sync";
/// Adds up the sizes for at most that many nanoseconds, and writes the same.
pub(crate) const MEASURE: &str = "measure";

pub(crate) fn survey_main(mode: &OsString, folder: &Path, since_ns: &OsString, skipped: &[OsString]) -> io::Result<()> {
    let skipped: Vec<PathBuf> = skipped.iter().map(PathBuf::from).collect();
    let tree = FileTree {
        root: folder,
        skipped: &skipped,
    };
    let since_ns: u64 = since_ns.to_string_lossy().parse().map_err(io::Error::other)?;
    let result = match mode.to_str() {
        Some(COUNT_CHANGED) => revoada_volume_archive::count_changed(tree, since_ns),
        Some(MARK_CHANGED) => revoada_volume_archive::mark_changed(tree, since_ns),
        Some(MEASURE) => revoada_volume_archive::measure(tree, Duration::from_nanos(since_ns)),
        Some(FINISH_RESTORE) => revoada_volume_archive::finish_restore(folder),
        Some(SYNC) => {
            rustix::fs::syncfs(File::open(folder)?)?;
            Ok(Default::default())
        }
        _ => return Err(io::ErrorKind::InvalidInput.into()),
    };
    Ok(serde_json::to_writer(io::stdout(), &result.map_err(io::Error::other)?)?)
}

pub(crate) fn main(mode: &OsString, folder: &Path) -> io::Result<()> {
    // The standard library's streams would look for line breaks.
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let fill = match mode.to_str() {
        Some(SEND) => return revoada_volume_archive::send(folder, FileChanges::Refused, &mut output),
        Some(SEND_CHANGING) => return revoada_volume_archive::send(folder, FileChanges::Allowed, &mut output),
        Some(FOOTPRINT) => {
            let result = revoada_volume_archive::footprint(folder).map_err(ArchiveFailure::from);
            return Ok(serde_json::to_writer(output, &result)?);
        }
        Some(RECEIVE) => revoada_volume_archive::receive,
        Some(IMPORT) => revoada_volume_archive::import,
        _ => return Err(io::ErrorKind::InvalidInput.into()),
    };
    if folder.read_dir()?.next().is_some() {
        return Err(io::Error::other("the new volume is not empty"));
    }
    let result = fill(folder, &mut input).map_err(ArchiveFailure::from);
    Ok(serde_json::to_writer(output, &result)?)
}
