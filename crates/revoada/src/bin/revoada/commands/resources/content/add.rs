//! `content add`: streams a file to a node.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::Path;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use indicatif::ProgressBar;
use revoada::client::content::{FileAddition, SharedFile};
use revoada_core::error::ErrorKind;
use tokio::sync::{mpsc, oneshot};

use super::progress_bar;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::note;

/// Number of bytes that are read at once.
const CHUNK_BYTES: usize = 256 * 1024;
/// The most chunks that wait for the connection.
const WAITING_CHUNKS_MAX: usize = 4;

/// Adds a file, or stdin for `-`, and returns when two nodes have it. Without a `name` it gets the one in its path.
pub(crate) async fn add_file(
    context: &CommandContext,
    path: &Path,
    name: Option<String>,
    is_pinned: bool,
) -> Result<SharedFile, CliError> {
    let is_stdin = path == Path::new("-");
    let (input, size_bytes) = open(path).map_err(|error| CliError::unreadable(path, &error))?;
    let own_name = path.file_name().filter(|_| !is_stdin);
    let addition = FileAddition {
        name: name.or_else(|| own_name.map(|name| name.to_string_lossy().into_owned())),
        is_pinned,
        size_bytes,
    };
    let client = context.find().await?.client;
    let bar = progress_bar("sending", size_bytes);
    let (mut chunks, mut outcome) = read_in_thread(input, bar.clone());
    // A program that writes to stdin may think for minutes first, and a node ends a silent upload.
    let first = chunks.recv().await;
    let chunks = stream::iter(first).chain(stream::poll_fn(move |context| chunks.poll_recv(context)));
    let added = client.add_file(&addition, chunks.boxed()).await;
    bar.finish_and_clear();
    let read = outcome.try_recv().ok().transpose();
    let address = read.map_err(|error| CliError::unreadable(path, &error))?;
    let file = added?;
    if address.is_none_or(|address| *address.to_hex() != *file.address) {
        let message = format!("the node stored different bytes than were sent, as {}", file.address);
        return Err(CliError::new(ErrorKind::Unavailable, message)
            .hint("remove that file with `revoada content remove`, and add yours again")
            .exit(1));
    }
    Ok(file)
}

/// Opens the input, and returns its size if it is a regular file.
pub(crate) fn open(path: &Path) -> io::Result<(Box<dyn Read + Send>, Option<u64>)> {
    if path == Path::new("-") {
        if io::stdin().is_terminal() {
            note("reading the file from the terminal; Ctrl-D ends it");
        }
        return Ok((Box::new(io::stdin()), None));
    }
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        return Err(io::Error::other("it is a folder: pack it first, with tar for example"));
    }
    Ok((Box::new(file), metadata.is_file().then_some(metadata.len())))
}

type InputChunks = mpsc::Receiver<io::Result<Bytes>>;
type InputHash = oneshot::Receiver<io::Result<blake3::Hash>>;

/// Reads and hashes the input. The hash, or the error, is sent before the chunks end.
pub(crate) fn read_in_thread(mut input: Box<dyn Read + Send>, bar: ProgressBar) -> (InputChunks, InputHash) {
    let (send, chunks) = mpsc::channel(WAITING_CHUNKS_MAX);
    let (report, outcome) = oneshot::channel();
    std::thread::spawn(move || {
        let read = pass_on(&mut *input, &send, &bar);
        let has_failed = read.is_err();
        drop(report.send(read));
        if has_failed {
            drop(send.blocking_send(Err(io::Error::other("the input cannot be read"))));
        }
        bar.set_prefix("storing");
    });
    (chunks, outcome)
}

fn pass_on(
    input: &mut dyn Read,
    send: &mpsc::Sender<io::Result<Bytes>>,
    bar: &ProgressBar,
) -> io::Result<blake3::Hash> {
    let (mut hasher, mut buffer) = (blake3::Hasher::new(), vec![0; CHUNK_BYTES]);
    loop {
        let chunk = match input.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => Bytes::copy_from_slice(&buffer[..read?]),
        };
        hasher.update(&chunk);
        bar.inc(chunk.len() as u64);
        // A request that has ended reports its own error.
        if chunk.is_empty() || send.blocking_send(Ok(chunk)).is_err() {
            return Ok(hasher.finalize());
        }
    }
}
