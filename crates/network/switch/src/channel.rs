//! Unix sockets that keep the bounds of messages and pass descriptors. No call here blocks.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use revoada_system::helper;
use revoada_system::unix_socket::ShortSocketPath;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, sockopt};

/// The connections that may wait for a listener.
const BACKLOG: i32 = 128;
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

fn socket() -> io::Result<OwnedFd> {
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None);
    Ok(socket?)
}

/// Listens at `path`, in the place of an older socket.
pub(crate) fn listen(path: &Path) -> io::Result<OwnedFd> {
    drop(std::fs::remove_file(path));
    let (socket, short) = (socket()?, ShortSocketPath::of(path)?);
    rustix::net::bind(&socket, &SocketAddrUnix::new(short.path())?)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

pub(crate) fn accept(listener: impl AsFd) -> io::Result<OwnedFd> {
    Ok(rustix::net::accept_with(listener, FLAGS)?)
}

pub(crate) fn connect(path: &Path) -> io::Result<OwnedFd> {
    let (socket, short) = (socket()?, ShortSocketPath::of(path)?);
    rustix::net::connect(&socket, &SocketAddrUnix::new(short.path())?)?;
    Ok(socket)
}

/// Returns true if a connection has failed because no process listens.
pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// Sets the send buffer of any socket. Without privileges, `net.core.wmem_max` limits it.
pub(crate) fn set_send_buffer(socket: impl AsFd, bytes: usize) {
    let _ = sockopt::set_socket_send_buffer_size_force(&socket, bytes)
        .or_else(|_| sockopt::set_socket_send_buffer_size(&socket, bytes));
}

/// Sends one message that consists of these parts.
pub(crate) fn send(socket: impl AsFd, parts: &[IoSlice<'_>], descriptor: Option<BorrowedFd<'_>>) -> io::Result<()> {
    helper::send_with_descriptor(socket, parts, descriptor).map(drop)
}

/// Receives one message, and returns its length and its descriptor. The end of the connection is an error.
pub(crate) fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
    helper::receive_with_descriptor(socket, buffer).map(|received| (received.length, received.descriptor))
}
