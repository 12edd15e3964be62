//! The IPv6 addresses of this process's network interfaces, from the kernel's table.
//!
//! The crate `procfs` does not read it. Rejected: getifaddrs(3), which does not report whether an address is temporary or deprecated.

use std::fs;
use std::net::Ipv6Addr;

/// The table. Each line has an address, the number of its interface, the length of its prefix, its scope and its flags, all
/// in hexadecimal digits, and the name of the interface.
const TABLE: &str = "/proc/net/if_inet6";

/// An IPv6 address of a network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ipv6InterfaceAddress {
    /// The address.
    pub address: Ipv6Addr,
    /// Its scope; 0 is global.
    pub scope: u32,
    /// Its `IFA_F_*` flags.
    pub flags: u32,
    /// The name of the interface.
    pub interface: String,
}

/// Returns the addresses in the kernel's order; none if the table is unreadable, as on a machine without IPv6. Blocks.
pub fn read() -> Vec<Ipv6InterfaceAddress> {
    parse(&fs::read_to_string(TABLE).unwrap_or_default())
}

/// Returns the addresses in the text of a table, and skips malformed lines.
pub fn parse(table: &str) -> Vec<Ipv6InterfaceAddress> {
    table.lines().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<Ipv6InterfaceAddress> {
    let [address, _, _, scope, flags, interface] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    Some(Ipv6InterfaceAddress {
        address: Ipv6Addr::from(u128::from_str_radix(address, 16).ok()?),
        scope: u32::from_str_radix(scope, 16).ok()?,
        flags: u32::from_str_radix(flags, 16).ok()?,
        interface: interface.to_owned(),
    })
}
