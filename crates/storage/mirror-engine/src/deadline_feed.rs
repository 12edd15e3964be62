//! The deadlines of a volume's users, on their way from the engine to the guard.
//!
//! The engine sends the present state when the guard connects, and then each change. A state is two big-endian numbers:
//! the open epoch or 0, and the deadline. Both processes outlive upgrades, so another format needs another socket.

use std::io::{self, Read as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use revoada_mirror::UserDeadline;
use revoada_system::unix_socket::ShortSocketPath;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use crate::folder;

const STATE_BYTES: usize = 16;

fn decode(state: [u8; STATE_BYTES]) -> Option<UserDeadline> {
    let both = u128::from_be_bytes(state);
    let (epoch, until_ms) = ((both >> 64) as u64, both as u64);
    (epoch > 0).then_some(UserDeadline { epoch, until_ms })
}

/// The guard's connection to the engine of a copy. It becomes readable when [`Self::read`] has something to return.
#[derive(Debug)]
pub struct DeadlineFeed {
    socket: UnixStream,
    /// The state that is arriving, and the number of its bytes so far.
    partial: [u8; STATE_BYTES],
    filled: usize,
}

impl DeadlineFeed {
    /// Connects to the engine of the copy in this folder. It does not wait for the engine.
    ///
    /// # Errors
    /// No engine that knows promises runs there, or it has stopped accepting connections.
    pub fn connect(copy_folder: &Path) -> io::Result<Self> {
        let path = ShortSocketPath::of(&copy_folder.join(folder::DEADLINES))?;
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        rustix::net::connect(&socket, &SocketAddrUnix::new(path.path())?)?;
        Ok(Self {
            socket: socket.into(),
            partial: [0; STATE_BYTES],
            filled: 0,
        })
    }

    /// Returns the newest state without waiting; none if the engine has no open epoch.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if nothing is new. Any other error means that the engine has gone.
    pub fn read(&mut self) -> io::Result<Option<UserDeadline>> {
        let mut newest = None;
        loop {
            match self.socket.read(&mut self.partial[self.filled..]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => self.filled = (self.filled + bytes) % STATE_BYTES,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return newest.ok_or(error),
                Err(error) => return Err(error),
            }
            if self.filled == 0 {
                newest = Some(decode(self.partial));
            }
        }
    }
}

impl AsFd for DeadlineFeed {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
