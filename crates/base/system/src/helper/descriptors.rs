//! Descriptors that one process gives another: at its start, or over a Unix socket (unix(7), `SCM_RIGHTS`).

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use rustix::process::{Resource, getrlimit, setrlimit};

/// The result of one read.
#[derive(Debug)]
pub struct ReceivedBytes {
    /// The number of bytes; not zero.
    pub length: usize,
    /// The descriptor that came with them. The kernel discards it if this process has too many.
    pub descriptor: Option<OwnedFd>,
}

/// Writes once, with a descriptor at the first byte, and returns the number of bytes. It blocks if the socket does.
///
/// # Errors
/// The socket is full, or its other end is closed.
pub fn send_with_descriptor(
    socket: impl AsFd,
    parts: &[IoSlice<'_>],
    descriptor: Option<BorrowedFd<'_>>,
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if descriptor.is_some() {
        control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
    }
    Ok(rustix::net::sendmsg(socket, parts, &mut control, SendFlags::NOSIGNAL)?)
}

/// Reads once. No child inherits the descriptor. It blocks if the socket does.
///
/// # Errors
/// The socket is empty, or its connection has ended ([`io::ErrorKind::UnexpectedEof`]).
pub fn receive_with_descriptor(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<ReceivedBytes> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC;
    let received = rustix::net::recvmsg(socket, &mut [IoSliceMut::new(buffer)], &mut control, flags)?;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    match received.bytes {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        length => Ok(ReceivedBytes { length, descriptor }),
    }
}

/// Returns the listening socket that the node has given this helper as its input.
///
/// # Errors
/// The input is something else, as when a user has typed the helper's command.
pub fn inherited_listener() -> io::Result<OwnedFd> {
    let input = io::stdin().as_fd().try_clone_to_owned()?;
    match rustix::net::sockopt::socket_acceptconn(&input) {
        Ok(true) => Ok(input),
        _ => Err(io::Error::other("only nodes run this command")),
    }
}

/// Lets this process open as many descriptors as its hard limit allows.
pub fn raise_descriptor_limit() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    // A lower limit only means fewer connections.
    let _ = setrlimit(Resource::Nofile, files);
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{Read as _, Write as _};
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;

    use rustix::io::{FdFlags, fcntl_getfd};

    use super::*;

    #[test]
    fn a_descriptor_arrives_with_its_bytes_and_the_end_is_an_error() {
        let ((near, far), (mut reader, writer)) = (UnixStream::pair().unwrap(), io::pipe().unwrap());
        let parts = [IoSlice::new(b"a"), IoSlice::new(b"b")];
        assert_eq!(send_with_descriptor(&near, &parts, Some(writer.as_fd())).unwrap(), 2);
        send_with_descriptor(&near, &[IoSlice::new(b"c")], None).unwrap();
        near.shutdown(Shutdown::Write).unwrap();

        let mut buffer = [0; 2];
        let first = receive_with_descriptor(&far, &mut buffer).unwrap();
        assert_eq!((first.length, &buffer), (2, b"ab"));
        let passed = first.descriptor.unwrap();
        assert!(fcntl_getfd(&passed).unwrap().contains(FdFlags::CLOEXEC));
        File::from(passed).write_all(b"ok").unwrap();
        reader.read_exact(&mut buffer).unwrap();
        assert_eq!(&buffer, b"ok");

        let second = receive_with_descriptor(&far, &mut buffer).unwrap();
        assert!(second.length == 1 && second.descriptor.is_none());
        let end = receive_with_descriptor(&far, &mut buffer).unwrap_err();
        assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);
    }
}
