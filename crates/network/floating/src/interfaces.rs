//! The machine's interfaces and their addresses, through rtnetlink(7).

use std::io;
use std::net::IpAddr;

use futures::{FutureExt as _, TryStreamExt as _};
use rtnetlink::Handle;
use rtnetlink::packet_route::address::{AddressAttribute, AddressCacheInfo, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkLayerType};
use tokio_util::task::AbortOnDropHandle;

use crate::frames::MacAddress;

/// The time after which the kernel deletes the floating address, unless it is renewed.
const LIFETIME_SECONDS: u32 = 2;

/// An address of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InterfaceAddress {
    pub interface: u32,
    pub address: IpAddr,
    pub prefix_length: u8,
    /// A keeper has added it: it has no subnet, and is about to expire.
    pub is_floating: bool,
}

/// A network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub index: u32,
    pub name: String,
    /// Its hardware address, if it uses ARP and NDP.
    pub mac: Option<MacAddress>,
    /// It is up, and has a carrier.
    pub is_connected: bool,
}

/// A connection to the kernel.
pub(crate) struct Netlink {
    handle: Handle,
    _connection: AbortOnDropHandle<()>,
}

fn io_error(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    }
}

pub(crate) const fn bits_of(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn parse_address(message: &AddressMessage) -> Option<InterfaceAddress> {
    let (mut local, mut remote, mut valid_seconds) = (None, None, u32::MAX);
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(address) => local = Some(*address),
            AddressAttribute::Address(address) => remote = Some(*address),
            AddressAttribute::CacheInfo(times) => valid_seconds = times.ifa_valid,
            _ => {}
        }
    }
    // The two differ only on a link with one peer, and IPv6 has only the second on other links.
    let (address, prefix_length) = (local.or(remote)?, message.header.prefix_len);
    Some(InterfaceAddress {
        interface: message.header.index,
        address,
        prefix_length,
        is_floating: prefix_length == bits_of(address) && valid_seconds <= LIFETIME_SECONDS,
    })
}

impl Netlink {
    pub fn open() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        // Requests report a connection that has failed.
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection.map(drop)));
        Ok(Self { handle, _connection })
    }

    pub async fn addresses(&self) -> io::Result<Vec<InterfaceAddress>> {
        let messages = self.handle.address().dump().execute().try_collect::<Vec<_>>().await;
        Ok(messages.map_err(io_error)?.iter().filter_map(parse_address).collect())
    }

    pub async fn interface(&self, index: u32) -> io::Result<Interface> {
        let messages = self
            .handle
            .link()
            .dump()
            .match_ifindex(index)
            .execute()
            .try_collect::<Vec<_>>()
            .await;
        let message = messages.map_err(io_error)?.pop().ok_or(io::ErrorKind::NotFound)?;
        let flags = message.header.flags;
        let has_arp = message.header.link_layer_type == LinkLayerType::Ether && !flags.contains(LinkFlags::NoArp);
        let mut interface = Interface {
            index,
            name: String::new(),
            mac: None,
            is_connected: flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
        };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => interface.name = name,
                LinkAttribute::Address(bytes) if has_arp => interface.mac = bytes.try_into().ok().map(MacAddress),
                _ => {}
            }
        }
        Ok(interface)
    }

    /// Adds the floating address, or restarts its lifetime. That needs `CAP_NET_ADMIN`.
    ///
    /// The kernel must not choose it as the source of the machine's own connections, or the node would take it for its own
    /// address. With IPv4 it has no subnet, and with IPv6 it is deprecated.
    pub async fn renew(&self, interface: u32, address: IpAddr) -> io::Result<()> {
        let mut request = self.handle.address().replace_ip(interface, address, bits_of(address));
        let (message, mut times) = (request.message_mut(), AddressCacheInfo::default());
        times.ifa_valid = LIFETIME_SECONDS;
        match address {
            IpAddr::V4(_) => times.ifa_preferred = LIFETIME_SECONDS,
            // Detecting duplicates would take a second, and fail while the former owner still has the address.
            IpAddr::V6(_) => message.header.flags = AddressHeaderFlags::NoDad,
        }
        message.attributes.push(AddressAttribute::CacheInfo(times));
        request.execute().await.map_err(io_error)
    }

    /// Deletes the floating address.
    pub async fn remove(&self, interface: u32, address: IpAddr) -> io::Result<()> {
        let request = self.handle.address().del_ip(interface, address, bits_of(address));
        request.execute().await.map_err(io_error)
    }
}
