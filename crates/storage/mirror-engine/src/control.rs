//! The messages between a node and its engine: one line of JSON each way on a new connection to the engine's socket.
//!
//! An engine outlives an upgrade of its node. So a later version only adds fields with defaults, and checks
//! [`EngineStatus::protocol`] before it sends a new request.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use revoada_mirror::{CopyId, CopyReport, MirrorRecord};
use revoada_system::unix_socket::ShortSocketPath;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::folder;

/// The version of these messages.
pub(crate) const PROTOCOL: u32 = 1;
/// The longest line.
pub(crate) const LINE_BYTES_MAX: u64 = 1 << 20;
/// The time after which the engine answers [`Request::Watch`] without a change.
pub(crate) const WATCH_TIME_MAX: Duration = Duration::from_secs(30);
/// The time in which the engine answers any other request.
pub(crate) const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);

/// Everything that an engine needs from its node.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineOrders {
    /// The copy that it serves.
    pub copy: CopyId,
    /// The record of the volume. It has to be committed.
    pub record: MirrorRecord,
    /// The node's ed25519 key, as PKCS #8. The engine never stores it.
    pub key_pkcs8: Vec<u8>,
    /// The address on which it listens for a writer.
    pub listen: IpAddr,
    /// It takes its former port if that is one of these and free, and otherwise the first free one. `0..=0` is any port.
    /// Without any port it needs no key, and reaches no other copy.
    pub ports: RangeInclusive<u16>,
    /// The other copies.
    pub peers: BTreeMap<CopyId, EnginePeer>,
}

impl std::fmt::Debug for EngineOrders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut orders = f.debug_struct("EngineOrders");
        orders
            .field("copy", &self.copy)
            .field("record", &self.record)
            .field("peers", &self.peers);
        orders.finish_non_exhaustive()
    }
}

/// The engine of another copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnginePeer {
    /// The ed25519 key of its node.
    pub public_key: [u8; 32],
    /// Its node's address with the port that it has reported; none before that.
    pub address: Option<SocketAddr>,
}

/// The state of an engine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineStatus {
    /// The version of the control messages that it understands.
    pub protocol: u32,
    /// The version of its program.
    pub version: String,
    /// Changes whenever anything else here does.
    pub serial: u64,
    /// The state of the copy, for the leader.
    pub report: CopyReport,
    /// The port on which it listens.
    pub port: u16,
    /// The file system is mounted and works. A mount for which this has turned false only returns I/O errors.
    pub is_mounted: bool,
    /// The size of the volume when its file system was mounted or last resized.
    pub mounted_size_bytes: u64,
    /// The kernel has refused to grow the mounted file system. It grows when it is unmounted and mounted again.
    pub growth_needs_remount: bool,
    /// On the writer: the reason why it cannot connect to a copy, as a sentence.
    pub unreachable: BTreeMap<CopyId, String>,
    /// The bytes that it has sent in all resyncs that have ended.
    pub resync_sent_bytes: u64,
    /// It can follow a record with [`MirrorRecord::promise_ms`]. An engine of 0.8.0 has to be replaced first.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub knows_promises: bool,
    /// The space of a thin copy. Its changes wake no watcher.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<ThinSpace>,
}

/// The space of a thin copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ThinSpace {
    /// The space that it takes on its disk.
    pub used_bytes: u64,
    /// The space by which it may grow. On the writer, that is the least among the copies in sync.
    pub room_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    Status,
    /// Answers once the status has another serial.
    Watch {
        serial: u64,
    },
    /// Replaces the orders. A new engine reads this request from its input.
    Orders(Box<EngineOrders>),
    /// Becomes the writer when the record allows it.
    Open,
    /// Mounts the FUSE file. The engine has to be the writer.
    Serve,
    /// A helper has mounted or resized the file system.
    Mounted {
        size_bytes: u64,
        growth_needs_remount: bool,
    },
    /// Stops writing, cleanly, and removes the FUSE file.
    Close,
    /// Closes, stores a token, and exits.
    Stop,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Answer {
    /// The status after the request, and the size of the volume.
    Done {
        status: Box<EngineStatus>,
        size_bytes: u64,
    },
    Failed(String),
}

pub(crate) fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    line
}

pub(crate) fn parse<T: DeserializeOwned>(line: &[u8]) -> io::Result<T> {
    if !line.ends_with(b"\n") {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(line)?)
}

pub(crate) fn read<T: DeserializeOwned>(reader: impl Read) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(reader.take(LINE_BYTES_MAX)).read_until(b'\n', &mut line)?;
    parse(&line)
}

/// Sends a request from a process without a runtime. Returns the status and the size of the volume.
pub(crate) fn ask(folder: &Path, request: &Request) -> io::Result<(EngineStatus, u64)> {
    let mut stream = UnixStream::connect(ShortSocketPath::of(&folder.join(folder::SOCKET))?.path())?;
    stream.set_read_timeout(Some(ANSWER_TIME_MAX))?;
    stream.write_all(&line(request))?;
    match read(stream)? {
        Answer::Done { status, size_bytes } => Ok((*status, size_bytes)),
        Answer::Failed(message) => Err(io::Error::other(message)),
    }
}
