//! `content get`: downloads a file, resumes after a broken connection, and verifies it.

use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::time::Duration;

use revoada::client::content::SharedFile;
use revoada_core::error::ErrorKind;
use revoada_core::text::byte_size;
use revoada_net::backoff::Backoff;
use revoada_system::durable_file::{DurableFile, FileReaders};

use super::{described, progress_bar};
use crate::commands::interruption::Interruption;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The largest file that is shown on a terminal, in bytes.
const TERMINAL_BYTES_MAX: u64 = 1 << 20;
/// The most attempts in a row to resume a download that bring no byte.
const RESUMPTIONS_MAX: u32 = 6;
/// The pauses between those.
const RESUMPTION_PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));

type ChunkSink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), CliError>;

pub async fn run(context: &CommandContext, asked: &str, to: Option<&Path>) -> Result<(), CliError> {
    let file = context.call(async |client| client.file(asked).await).await?;
    // An address is verified as it was typed, whatever the node has found for it.
    if blake3::Hash::from_hex(asked).is_ok() && file.address != asked {
        let message = format!("there is no file with the address {asked}, only one with this name");
        return Err(CliError::new(ErrorKind::NotFound, message).hint(format!("its address is {}", described(&file))));
    }
    match to.filter(|path| *path != Path::new("-")) {
        Some(path) => {
            save(context, &file, path).await?;
            let (name, size) = (described(&file), byte_size(file.size_bytes));
            let saved = || format!("wrote {name} to {path:?}, {size}\n");
            context.out.value(&file, saved)
        }
        None if io::stdout().is_terminal() => show(context, &file).await,
        None => download(context, &file, &mut |chunk| context.out.bytes(chunk)).await,
    }
}

/// Prints a file if it is a short text that cannot control the terminal.
async fn show(context: &CommandContext, file: &SharedFile) -> Result<(), CliError> {
    let mut content = Vec::new();
    if file.size_bytes <= TERMINAL_BYTES_MAX {
        let keep: ChunkSink<'_> = &mut |chunk| {
            content.extend_from_slice(chunk);
            Ok(())
        };
        download(context, file, keep).await?;
        if is_plain_text(&content) {
            return context.out.bytes(&content);
        }
    }
    let message = format!("{} is binary or large, and stdout is a terminal", described(file));
    Err(CliError::invalid(message).hint("pass --to FILE, or redirect stdout"))
}

fn is_plain_text(content: &[u8]) -> bool {
    let is_plain = |letter: char| !letter.is_control() || matches!(letter, '\n' | '\t');
    std::str::from_utf8(content).is_ok_and(|text| text.replace("\r\n", "\n").chars().all(is_plain))
}

async fn save(context: &CommandContext, file: &SharedFile, path: &Path) -> Result<(), CliError> {
    let failed = |error: io::Error| CliError::file(format!("cannot write {}", path.display()), &error);
    let former = fs::metadata(path).ok();
    // A device or a pipe is written to, and never replaced.
    if former.as_ref().is_some_and(|former| !former.is_file()) {
        let mut device = OpenOptions::new().write(true).open(path).map_err(failed)?;
        return download(context, file, &mut |chunk| device.write_all(chunk).map_err(failed)).await;
    }
    let mut interruption = Interruption::listen()?;
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let readers = former.as_ref().map_or(FileReaders::Everyone, |_| FileReaders::Owner);
    let mut written = DurableFile::create(&target, readers).map_err(failed)?;
    let write: ChunkSink<'_> = &mut |chunk| written.write_all(chunk).map_err(failed);
    tokio::select! {
        downloaded = download(context, file, write) => downloaded?,
        () = interruption.received() => {
            let message = format!("interrupted; {} is unchanged", path.display());
            return Err(CliError::new(ErrorKind::Unavailable, message));
        }
    }
    if let Some(former) = former {
        written.file().set_permissions(former.permissions()).map_err(failed)?;
    }
    written.commit().map_err(failed)
}

/// Passes all bytes of a file to `sink`, and then verifies them.
async fn download(context: &CommandContext, file: &SharedFile, sink: ChunkSink<'_>) -> Result<(), CliError> {
    let (bar, mut hasher) = (progress_bar("receiving", Some(file.size_bytes)), blake3::Hasher::new());
    let (mut failures, mut pauses) = (0, RESUMPTION_PAUSES);
    let mut take = |hasher: &mut blake3::Hasher, chunk: &[u8]| {
        bar.inc(chunk.len() as u64);
        hasher.update(chunk);
        sink(chunk)
    };
    while hasher.count() < file.size_bytes {
        let first_byte = hasher.count();
        let attempt = async {
            let opened = context.call(async |client| client.download_file(&file.address, first_byte).await);
            let mut download = opened.await?;
            while hasher.count() < file.size_bytes {
                let cut = || CliError::new(ErrorKind::Unavailable, "the node sent only a part of the file");
                take(&mut hasher, &download.chunk().await?.ok_or_else(cut)?)?;
            }
            Ok::<(), CliError>(())
        };
        let Err(error) = attempt.await else { break };
        if hasher.count() > first_byte {
            (failures, pauses) = (0, RESUMPTION_PAUSES);
        }
        failures += 1;
        if error.kind() != ErrorKind::Unavailable || hasher.count() == 0 || failures > RESUMPTIONS_MAX {
            return Err(error);
        }
        pauses.wait().await;
    }
    if *hasher.finalize().to_hex() != *file.address {
        let message = format!("the received bytes do not match {}", described(file));
        return Err(CliError::new(ErrorKind::Unavailable, message)
            .hint("discard them, and try another node with --endpoint")
            .exit(1));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_without_control_sequences_reaches_a_terminal() {
        assert!(is_plain_text("a\tß\r\n".as_bytes()));
        for content in [&b"\x1b[2J"[..], b"a\0", b"\xff", b"a\rb", "\u{9b}2J".as_bytes()] {
            assert!(!is_plain_text(content), "{content:?}");
        }
    }
}
