//! The TUN device of a holder, and the protocol by which the switch borrows it.
//!
//! The holder answers each connection to its socket with one byte, the version, and the device's descriptor. It then keeps
//! the connection open. The switch closes the device when the connection ends, because the descriptor would keep the network
//! namespace of a dead holder in existence.

use std::fs::Permissions;
use std::io::{self, IoSlice};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{Mode, OFlags};

use crate::limits::MTU;
use crate::{channel, system};

/// The name of the device in the containers.
pub const DEVICE_NAME: &str = "rv0";
/// A device with virtio headers of 10 bytes, and the offloads of checksums and of TCP segmentation. A holder outlives an
/// upgrade of its node, so every later switch has to accept this version.
pub(crate) const LENDING_VERSION: u8 = 1;
/// The pause after a connection that could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A TUN device for the switch. It exists as long as one of its descriptors is open.
#[derive(Debug)]
pub struct TunDevice(OwnedFd);

impl TunDevice {
    /// Creates the device in this thread's network namespace, gives it an address, and brings it up.
    ///
    /// # Errors
    /// `/dev/net/tun` cannot be opened, or the process lacks `CAP_NET_ADMIN`.
    pub fn create(address: Ipv4Addr, prefix_length: u8) -> io::Result<Self> {
        let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let device = rustix::fs::open("/dev/net/tun", flags, Mode::empty())?;
        system::make_tun(device.as_fd(), DEVICE_NAME)?;
        let host_bits = u32::MAX.checked_shr(prefix_length.into()).unwrap_or(0);
        system::configure_interface(DEVICE_NAME, address, Ipv4Addr::from_bits(!host_bits), MTU)?;
        Ok(Self(device))
    }

    /// Lends the device on a new Unix socket, from a thread that runs until the process exits. Whoever reaches the socket
    /// gets the device, so its folder has to be private.
    ///
    /// # Errors
    /// The socket or the thread cannot be created.
    pub fn lend(self, socket: &Path) -> io::Result<()> {
        let listener = channel::listen(socket)?;
        // The node may be another user.
        std::fs::set_permissions(socket, Permissions::from_mode(0o666))?;
        std::thread::Builder::new().spawn(move || self.serve(&listener))?;
        Ok(())
    }

    fn serve(&self, listener: &OwnedFd) {
        let mut borrowers = Vec::new();
        loop {
            let _ = poll(&mut [PollFd::new(listener, PollFlags::IN)], None);
            borrowers.retain(|borrower| {
                let read = channel::receive(borrower, &mut [0]);
                read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
            });
            let Ok(borrower) = channel::accept(listener) else {
                std::thread::sleep(ACCEPT_PAUSE);
                continue;
            };
            if channel::send(&borrower, &[IoSlice::new(&[LENDING_VERSION])], Some(self.0.as_fd())).is_ok() {
                borrowers.push(borrower);
            }
        }
    }
}

/// Takes the device from a connection to its holder. The error is `WouldBlock` until the holder has answered.
pub(crate) fn borrow(holder: &OwnedFd) -> io::Result<OwnedFd> {
    let mut version = [0];
    match channel::receive(holder, &mut version)? {
        (_, Some(device)) if version == [LENDING_VERSION] => {
            rustix::io::ioctl_fionbio(&device, true)?;
            Ok(device)
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
