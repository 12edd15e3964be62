//! The devices of the containers on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, IoSlice};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use rustix::event::epoll::EventFlags;
use rustix::io::Errno;

use super::{Source, Watched};
use crate::device;
use crate::table::DropReason;

pub(super) struct Ports {
    epoll: Rc<OwnedFd>,
    holders: BTreeMap<Ipv4Addr, Watched<OwnedFd>>,
    devices: BTreeMap<Ipv4Addr, Watched<OwnedFd>>,
    /// The ports of the table that have no connection to a holder.
    closed: BTreeSet<Ipv4Addr>,
    /// The devices that are not read until the backlog of the UDP socket is sent.
    paused: BTreeSet<Ipv4Addr>,
}

impl Ports {
    pub fn new(epoll: &Rc<OwnedFd>) -> Self {
        Self {
            epoll: Rc::clone(epoll),
            holders: BTreeMap::new(),
            devices: BTreeMap::new(),
            closed: BTreeSet::new(),
            paused: BTreeSet::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    pub const fn closed(&self) -> &BTreeSet<Ipv4Addr> {
        &self.closed
    }

    /// Takes a new connection to the holder of a port. An old device stays in use until the holder has answered.
    pub fn connect(&mut self, address: Ipv4Addr, holder: Option<OwnedFd>) {
        match holder.map(|holder| Watched::new(&self.epoll, holder, Source::Holder(address))) {
            Some(Ok(holder)) => {
                self.holders.insert(address, holder);
                self.closed.remove(&address);
                self.serve_holder(address);
            }
            _ => self.close(address),
        }
    }

    pub fn remove(&mut self, address: Ipv4Addr) {
        self.holders.remove(&address);
        self.devices.remove(&address);
        self.closed.remove(&address);
    }

    fn close(&mut self, address: Ipv4Addr) {
        self.remove(address);
        self.closed.insert(address);
    }

    /// Takes the device that a holder has sent, or closes the port of a holder that has exited.
    pub fn serve_holder(&mut self, address: Ipv4Addr) {
        let Some(holder) = self.holders.get(&address) else {
            return;
        };
        let device = device::borrow(&holder.file);
        match device.and_then(|device| Watched::new(&self.epoll, device, Source::Device(address))) {
            Ok(device) => drop(self.devices.insert(address, device)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => self.close(address),
        }
    }

    /// Reads a frame, and returns its length; none if there is none.
    pub fn read(&mut self, address: Ipv4Addr, buffer: &mut [u8]) -> Option<usize> {
        match rustix::io::read(&self.devices.get(&address)?.file, &mut *buffer) {
            Ok(length) => Some(length.min(buffer.len())),
            Err(Errno::AGAIN | Errno::INTR) => None,
            // The kernel has dropped a packet that no virtio header can describe.
            Err(Errno::INVAL) => Some(0),
            // A privileged container has deleted its device.
            Err(_) => self.devices.remove(&address).and(None),
        }
    }

    /// Writes one frame that consists of these pieces.
    pub fn write(&self, address: Ipv4Addr, pieces: &[IoSlice<'_>]) -> Result<(), DropReason> {
        let device = self.devices.get(&address).ok_or(DropReason::Unreachable)?;
        match rustix::io::writev(&device.file, pieces) {
            Ok(_) => Ok(()),
            Err(Errno::INVAL) => Err(DropReason::Malformed),
            Err(Errno::AGAIN | Errno::NOMEM | Errno::NOBUFS) => Err(DropReason::Congested),
            Err(_) => Err(DropReason::Unreachable),
        }
    }

    pub fn pause(&mut self, address: Ipv4Addr) {
        if let Some(device) = self.devices.get(&address) {
            device.wait_for(EventFlags::empty());
            self.paused.insert(address);
        }
    }

    pub fn resume_all(&mut self) {
        while let Some(address) = self.paused.pop_first() {
            if let Some(device) = self.devices.get(&address) {
                device.wait_for(EventFlags::IN);
            }
        }
    }
}
