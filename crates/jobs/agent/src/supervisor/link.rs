//! The agent's end of the connection to a supervisor or a guard.
//!
//! The agent binds the socket, connects, and gives the listener to the new process as its input. So it never waits for
//! a socket to appear, and a refused connection means that the process has exited.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use futures::StreamExt as _;
use revoada_system::unix_socket::{self, ShortSocketPath};
use revoada_system::{helper, task};
use tokio::io::AsyncWriteExt as _;
use tokio_util::codec::{FramedRead, LinesCodec};

use super::protocol::MESSAGE_BYTES_MAX;

/// A connection to a process of `revoada task`.
pub(crate) struct HelperLink(FramedRead<tokio::net::UnixStream, LinesCodec>);

impl HelperLink {
    fn new(stream: tokio::net::UnixStream) -> Self {
        Self(FramedRead::new(
            stream,
            LinesCodec::new_with_max_length(MESSAGE_BYTES_MAX),
        ))
    }

    /// Connects to the process that listens on `socket`; none if it has exited. After an error it may still run.
    pub async fn connect(socket: &Path) -> io::Result<Option<Self>> {
        match unix_socket::connect(socket).await {
            Ok(stream) => Ok(Some(Self::new(stream))),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Starts `PROGRAM task COMMAND ARGUMENT`, which listens on `socket`, and connects to it.
    pub async fn start(program: &Path, command: &str, argument: &Path, socket: PathBuf) -> io::Result<Self> {
        let mut process = helper::command(program);
        process.args(["task", command]).arg(argument);
        let stream = task::blocking(move || {
            crate::folders::create_private(socket.parent().unwrap_or(&socket))?;
            drop(std::fs::remove_file(&socket));
            let short = ShortSocketPath::of(&socket)?;
            let listener = UnixListener::bind(short.path())?;
            let stream = UnixStream::connect(short.path())?;
            stream.set_nonblocking(true)?;
            process.stdin(OwnedFd::from(listener));
            helper::spawn_detached(process)?;
            io::Result::Ok(stream)
        });
        Ok(Self::new(tokio::net::UnixStream::from_std(stream.await?)?))
    }

    /// Sends a line. A failure shows as the end of [`Self::receive`].
    pub async fn send(&mut self, line: &[u8]) {
        drop(self.0.get_mut().write_all(line).await);
    }

    /// Sends a short line unless that has to wait. A process that is frozen does not hold up its agent.
    pub fn offer(&mut self, line: &[u8]) {
        let flags = rustix::net::SendFlags::DONTWAIT | rustix::net::SendFlags::NOSIGNAL;
        let _ = rustix::net::send(self.0.get_ref(), line, flags);
    }

    /// Returns the next line; none at the end of the connection. It is cancel safe.
    pub async fn receive(&mut self) -> Option<String> {
        self.0.next().await?.ok()
    }
}

/// Returns true if a connection failed because nobody listens.
pub(super) fn is_absent(error: &io::Error) -> bool {
    use ErrorKind::{ConnectionRefused, InvalidFilename, InvalidInput, NotADirectory, NotFound};
    matches!(
        error.kind(),
        NotFound | NotADirectory | InvalidFilename | InvalidInput | ConnectionRefused
    )
}
