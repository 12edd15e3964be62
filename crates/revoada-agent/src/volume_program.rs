//! `revoada task volume MODE FOLDER`: the process that reads or fills a volume.
//!
//! It is a process of its own so that it can run in the user namespace of rootless podman, where files have the owners that
//! containers see. It ends when the agent closes its pipes.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use revoada_volumes::{ArchiveFailure, FileChanges};

/// Writes the frames of the volume's archive.
pub(crate) const SEND: &str = "send";
/// Does the same, also if files change.
pub(crate) const SEND_CHANGING: &str = "send-changing";
/// Fills the volume from such frames, and writes the result in JSON.
pub(crate) const RECEIVE: &str = "receive";
/// Does the same from a bare archive.
pub(crate) const IMPORT: &str = "import";

pub(crate) fn main(mode: &OsString, folder: &Path) -> io::Result<()> {
    // The standard library's streams would look for line breaks.
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let fill = match mode.to_str() {
        Some(SEND) => return revoada_volumes::send(folder, FileChanges::Refused, &mut output),
        Some(SEND_CHANGING) => return revoada_volumes::send(folder, FileChanges::Allowed, &mut output),
        Some(RECEIVE) => revoada_volumes::receive,
        Some(IMPORT) => revoada_volumes::import,
        _ => return Err(io::ErrorKind::InvalidInput.into()),
    };
    if folder.read_dir()?.next().is_some() {
        return Err(io::Error::other("the new volume is not empty"));
    }
    let result = fill(folder, &mut input).map_err(ArchiveFailure::from);
    Ok(serde_json::to_writer(output, &result)?)
}
