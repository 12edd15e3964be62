//! Switches a network interface off (netdevice(7)). The call is `ioctl`, which has no safe form.

use std::io;
use std::os::fd::AsRawFd as _;

use rustix::net::{AddressFamily, SocketType};

/// A `struct ifreq` with an interface's flags.
#[repr(C, align(8))]
struct FlagsRequest {
    name: [u8; libc::IFNAMSIZ],
    flags: u16,
    padding: [u8; 22],
}

const _: () = assert!(size_of::<FlagsRequest>() >= size_of::<libc::ifreq>());

/// Switches an interface of this thread's network off, which deletes its routes.
pub(crate) fn switch_off(interface: &str) -> io::Result<()> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    let mut request = FlagsRequest {
        name: [0; _],
        flags: 0,
        padding: [0; _],
    };
    let name = &interface.as_bytes()[..interface.len().min(libc::IFNAMSIZ - 1)];
    request.name[..name.len()].copy_from_slice(name);
    // SAFETY: the kernel reads one `struct ifreq`, which lives until the call returns, and follows no pointer in it.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, &raw mut request) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
