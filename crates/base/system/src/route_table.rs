//! The IPv4 routes of this process's network, from the kernel's table (proc_pid_net(5)).
//!
//! Rejected: netlink, which takes a binary protocol to return the same fields.

use std::fs;
use std::net::Ipv4Addr;

use procfs::FromBufRead as _;
use procfs::net::RouteEntries;

/// The table: a header, and a line for each route.
const TABLE: &str = "/proc/net/route";

/// A route of IPv4.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ipv4Route {
    /// The name of its network interface.
    pub interface: String,
    /// The network that it leads to; unspecified for the default route.
    pub destination: Ipv4Addr,
    /// The length of that network's prefix.
    pub prefix_bits: u32,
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

/// Reads one line as a table of its own. `procfs` refuses a whole table for one line, such as one with a metric that the kernel
/// prints as a negative number.
fn parse_line(line: &str) -> Option<Ipv4Route> {
    let route = RouteEntries::from_buf_read(format!("\n{line}").as_bytes())
        .ok()?
        .0
        .pop()?;
    Some(Ipv4Route {
        interface: route.iface,
        destination: route.destination,
        prefix_bits: route.mask.to_bits().count_ones(),
        gateway: route.gateway,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn a_line_that_cannot_be_read_hides_no_other_route() {
        let table = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n\
                     * 00000000 00000000 0201 0 0 -1 00000000 0 0 0\n\
                     eth0 0000630A 0100000A 0003 0 0 100 0000FFFF 0 0 0\n\
                     eth1 0000";
        let expected = Ipv4Route {
            interface: "eth0".to_owned(),
            destination: Ipv4Addr::new(10, 99, 0, 0),
            prefix_bits: 16,
            gateway: Ipv4Addr::new(10, 0, 0, 1),
        };
        assert_eq!(parse(table), [expected]);
    }
}
