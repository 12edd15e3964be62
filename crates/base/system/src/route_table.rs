//! The IPv4 routes of this process's network, from the kernel's table (proc_pid_net(5)).
//!
//! Rejected: netlink, which takes a binary protocol to return the same three fields.

use std::fs;
use std::net::Ipv4Addr;

/// The table: a header, and a line for each route.
const TABLE: &str = "/proc/net/route";

/// A route of IPv4.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ipv4Route {
    /// The name of its network interface.
    pub interface: String,
    /// The network that it leads to; unspecified for the default route.
    pub destination: Ipv4Addr,
    /// The next hop; unspecified for a directly connected network.
    pub gateway: Ipv4Addr,
}

/// Returns the routes in the kernel's order; none if the table is unreadable. Blocks.
pub fn read() -> Vec<Ipv4Route> {
    parse(&fs::read_to_string(TABLE).unwrap_or_default())
}

/// Returns the routes in the text of a table, and skips malformed lines.
pub fn parse(table: &str) -> Vec<Ipv4Route> {
    table.lines().skip(1).filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<Ipv4Route> {
    let [interface, destination, gateway, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    // An address is printed in hexadecimal digits, in the machine's byte order.
    let address = |text: &str| u32::from_str_radix(text, 16).map(|number| Ipv4Addr::from(number.to_ne_bytes()));
    Some(Ipv4Route {
        interface: interface.to_owned(),
        destination: address(destination).ok()?,
        gateway: address(gateway).ok()?,
    })
}
