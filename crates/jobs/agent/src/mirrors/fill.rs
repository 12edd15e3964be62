//! Copies the files of an ordinary volume into a new mirrored one.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use revoada_system::durable_file::{self, FileReaders};
use revoada_system::task;
use revoada_volume_archive::{ArchiveFailure, ArchiveSummary};
use tokio::process::Command;

use crate::volume_program::{RECEIVE, SEND};

/// The file beside the volume's files that says that they are complete. The record of a restored cluster may ask for them
/// again, after a service has changed them.
const FILLED_FILE: &str = "filled";

/// Returns true if the volume whose files are in this folder was filled. It blocks.
pub(super) fn is_filled(files: &Path) -> io::Result<bool> {
    files.with_file_name(FILLED_FILE).try_exists()
}

/// Deletes what an earlier attempt has left. It blocks.
fn clear(files: &Path) -> io::Result<()> {
    for entry in files.read_dir()? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => std::fs::remove_dir_all(entry.path())?,
            false => std::fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

/// Copies the folder `original` into the folder `files`, checks the copy against its digest, and syncs it.
pub(super) async fn fill(program: &Path, original: &Path, files: PathBuf) -> io::Result<()> {
    let own = files.clone();
    task::blocking(move || clear(&own)).await?;
    let command = |mode: &str, folder: &Path| {
        let mut command = Command::new(program);
        command.args(["task", "volume", mode]).arg(folder);
        command.env_clear().kill_on_drop(true).stderr(Stdio::piped());
        command
    };
    let (reader, writer) = io::pipe()?;
    let _sender = command(SEND, original).stdin(Stdio::null()).stdout(writer).spawn()?;
    let receiver = command(RECEIVE, &files).stdin(reader).stdout(Stdio::piped()).spawn()?;
    let output = receiver.wait_with_output().await?;
    match serde_json::from_slice::<Result<ArchiveSummary, ArchiveFailure>>(&output.stdout) {
        Ok(Ok(_)) => {}
        Ok(Err(failure)) => return Err(io::Error::other(failure.message)),
        Err(_) => return Err(io::Error::other(String::from_utf8_lossy(output.stderr.trim_ascii()))),
    }
    task::blocking(move || durable_file::write(&files.with_file_name(FILLED_FILE), b"", FileReaders::Owner)).await
}
