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
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType};

use crate::folder;

const STATE_BYTES: usize = 16;

pub(crate) fn encode(state: Option<UserDeadline>) -> [u8; STATE_BYTES] {
    let both = state.map_or(0, |state| u128::from(state.epoch) << 64 | u128::from(state.until_ms));
    both.to_be_bytes()
}

fn decode(state: [u8; STATE_BYTES]) -> Option<UserDeadline> {
    let both = u128::from_be_bytes(state);
    let (epoch, until_ms) = ((both >> 64) as u64, both as u64);
    (epoch > 0).then_some(UserDeadline { epoch, until_ms })
}

/// The engine's connections to guards. Nothing here waits.
#[derive(Default)]
pub(crate) struct DeadlineListeners {
    sockets: Vec<UnixStream>,
    state: Option<UserDeadline>,
}

fn send(socket: &UnixStream, state: Option<UserDeadline>) -> Result<usize, Errno> {
    rustix::net::send(socket, &encode(state), SendFlags::DONTWAIT | SendFlags::NOSIGNAL)
}

impl DeadlineListeners {
    /// Adds a connection, and forgets those that were closed.
    pub fn add(&mut self, socket: UnixStream) {
        self.sockets
            .retain(|socket| rustix::net::recv(socket, &mut [0; 1], RecvFlags::DONTWAIT) == Err(Errno::AGAIN));
        if send(&socket, self.state) == Ok(STATE_BYTES) {
            self.sockets.push(socket);
        }
    }

    /// Sends a state if it is new. A guard whose socket is full may miss a later deadline. It must not miss the end of an
    /// epoch, so it is disconnected then, which has the same effect.
    pub fn publish(&mut self, state: Option<UserDeadline>) {
        let former = std::mem::replace(&mut self.state, state);
        if former != state {
            let is_renewal = former.map(|former| former.epoch) == state.map(|state| state.epoch);
            self.sockets.retain(|socket| match send(socket, state) {
                Ok(bytes) => bytes == STATE_BYTES,
                Err(errno) => errno == Errno::AGAIN && is_renewal,
            });
        }
    }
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

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    fn connected(listeners: &mut DeadlineListeners) -> DeadlineFeed {
        let folder = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(folder.path().join(folder::DEADLINES)).unwrap();
        let feed = DeadlineFeed::connect(folder.path()).unwrap();
        listeners.add(listener.accept().unwrap().0);
        feed
    }

    fn until(until_ms: u64) -> Option<UserDeadline> {
        Some(UserDeadline { epoch: 3, until_ms })
    }

    #[test]
    fn a_guard_reads_the_newest_state_once() {
        let mut listeners = DeadlineListeners::default();
        let mut feed = connected(&mut listeners);
        assert_eq!(feed.read().unwrap(), None);
        listeners.publish(until(1));
        listeners.publish(until(u64::MAX));
        assert_eq!(feed.read().unwrap(), until(u64::MAX));
        assert_eq!(feed.read().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(listeners);
        assert_eq!(feed.read().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_guard_that_does_not_read_blocks_nothing_and_learns_of_the_end() {
        let mut listeners = DeadlineListeners::default();
        let (mut slow, mut stalled) = (connected(&mut listeners), connected(&mut listeners));
        (1..100_000).for_each(|until_ms| listeners.publish(until(until_ms)));
        assert!(slow.read().unwrap().is_some());
        listeners.publish(None);
        assert_eq!(slow.read().unwrap(), None);
        assert_eq!(stalled.read().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
