//! `volume export`: writes the files of a volume as a tar archive.

use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal as _, Read, Write};
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};
use clap::Args;
use futures::StreamExt as _;
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::counted;
use revoada_system::durable_file::{DurableFile, FileReaders};
use revoada_system::task;
use revoada_volume_archive::{ArchiveError, ArchiveSummary, FrameReader};
use tokio::sync::mpsc;

use super::NamedVolume;
use super::transfer::{contents, warn_of_left_out};
use crate::commands::interruption::Interruption;
use crate::commands::resources::content::progress_bar;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The size of one write.
const CHUNK_BYTES: usize = 256 << 10;
/// The most parts of the answer that wait for the disk.
const WAITING_CHUNKS_MAX: usize = 32;

#[derive(Debug, Args)]
pub struct ExportArguments {
    #[command(flatten)]
    volume: NamedVolume,
    /// Write the archive to this file, not to stdout
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Go on if files change while they are read; the archive may then be inconsistent
    #[arg(long)]
    allow_changes: bool,
}

/// The answer of the node, for a thread that blocks.
struct BlockingDownload {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    unread: Bytes,
}

impl Read for BlockingDownload {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else {
                return Ok(0);
            };
            self.unread = chunk?;
        }
        (&mut self.unread).reader().read(into)
    }
}

pub async fn run(context: &CommandContext, arguments: &ExportArguments) -> Result<(), CliError> {
    let name = &arguments.volume.name;
    let to = arguments.to.clone().filter(|path| path != Path::new("-"));
    if to.is_none() && io::stdout().is_terminal() {
        return Err(CliError::invalid("an archive is binary, and stdout is a terminal")
            .hint("pass --to FILE, or redirect stdout"));
    }
    let request = NomadRequest::get(&["revoada", "volume", name, "export"]);
    let request = request.with("allow_changes", &arguments.allow_changes.to_string());
    let request = arguments.volume.request(request);
    let chunks = context
        .call(async |client| client.nomad_download(&request).await)
        .await?;
    // An interrupt ends the download, so that the unfinished file is deleted.
    let mut interruption = Interruption::listen_except_hangup()?;
    let mut chunks = chunks.take_until(async move { interruption.received().await }).boxed();
    let (send, received) = mpsc::channel(WAITING_CHUNKS_MAX);
    tokio::spawn(async move {
        while let Some(chunk) = chunks.next().await
            && send.send(chunk).await.is_ok()
        {}
    });
    let mut download = BlockingDownload {
        chunks: received,
        unread: Bytes::new(),
    };
    let path = to.clone();
    let summary = task::blocking(move || match &path {
        Some(path) => save(&mut download, path),
        None => copy(&mut download, &mut io::stdout().lock(), &|error| {
            CliError::stdout(&error)
        }),
    });
    let summary = summary.await?;
    warn_of_left_out(context, summary.left_out);
    if summary.changed > 0 {
        let files = counted(summary.changed, "file", "files");
        let warning = format!("{files} changed during the export, so the archive may be inconsistent");
        context.out.warn(&warning);
    }
    let Some(path) = to else { return Ok(()) };
    let value = serde_json::json!({"files": summary.files, "bytes": summary.bytes, "left_out": summary.left_out,
        "changed": summary.changed});
    let contents = contents(summary.files, summary.bytes);
    context
        .out
        .value(&value, || format!("exported {name:?} to {path:?}: {contents}\n"))
}

/// Writes a file that only its owner reads, and that appears when it is complete.
fn save(download: &mut dyn Read, path: &Path) -> Result<ArchiveSummary, CliError> {
    let failed = |error: io::Error| CliError::file(format!("cannot write {}", path.display()), &error);
    // A device or a pipe is written to, and never replaced.
    if fs::metadata(path).is_ok_and(|former| !former.is_file()) {
        let mut device = OpenOptions::new().write(true).open(path).map_err(failed)?;
        return copy(download, &mut device, &failed);
    }
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let mut file = DurableFile::create(&target, FileReaders::Owner).map_err(failed)?;
    let summary = copy(download, &mut file, &failed)?;
    file.commit().map_err(failed).map(|()| summary)
}

fn copy(
    download: &mut dyn Read,
    output: &mut dyn Write,
    unwritable: &dyn Fn(io::Error) -> CliError,
) -> Result<ArchiveSummary, CliError> {
    let (bar, mut frames, mut buffer) = (
        progress_bar("exporting", None),
        FrameReader::new(download),
        vec![0; CHUNK_BYTES],
    );
    while let count @ 1.. = frames.next_part(&mut buffer).map_err(incomplete)? {
        output.write_all(&buffer[..count]).map_err(unwritable)?;
        bar.inc(count as u64);
    }
    output.flush().map_err(unwritable)?;
    frames.finish().map_err(incomplete)
}

fn incomplete(error: ArchiveError) -> CliError {
    let failure = CliError::because(ErrorKind::Unavailable, "the export is incomplete", &error).exit(1);
    match error {
        ArchiveError::Sender(sender) if sender.is_change => {
            failure.hint("stop the job that writes to the volume, or pass --allow-changes")
        }
        _ => failure,
    }
}
