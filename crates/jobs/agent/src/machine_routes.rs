//! The destinations of the machine's IPv4 routes, which the range of the containers' addresses must avoid.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::net::Ipv4Addr;

use revoada_scheduler::NodeFingerprint;
use revoada_scheduler::limits::REPORTED_TEXT_BYTES_MAX;
use revoada_system::route_table;

/// The most bytes that are read of the routing table.
const TABLE_BYTES_MAX: u64 = 256 << 10;
/// The beginnings of the names of the container engines' bridges.
const ENGINE_DEVICES: [&str; 3] = ["podman", "cni-podman", "docker"];

/// A destination. The widest ones are ordered first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RouteDestination {
    prefix_bits: u32,
    first: Ipv4Addr,
}

impl RouteDestination {
    fn contains(self, other: Self) -> bool {
        let differing = self.first.to_bits() ^ other.first.to_bits();
        self.prefix_bits <= other.prefix_bits && differing.leading_zeros() >= self.prefix_bits
    }
}

/// The routes of the machine over time.
#[derive(Default)]
pub(crate) struct MachineRoutes {
    /// The routes that the engines' bridges have had. podman deletes its bridge with its last container, and each change
    /// of a node makes the scheduler retry the failed global services there.
    of_engines: BTreeSet<RouteDestination>,
}

impl MachineRoutes {
    /// Gives a description the present routes. Returns true if it had others.
    pub fn update(&mut self, fingerprint: &mut NodeFingerprint) -> bool {
        let mut table = String::new();
        let file = std::fs::File::open("/proc/net/route");
        if file
            .and_then(|file| file.take(TABLE_BYTES_MAX).read_to_string(&mut table))
            .is_err()
        {
            return false;
        }
        let (routes, attributes) = (self.describe(&table), &mut fingerprint.attributes);
        let former = match routes.is_empty() {
            true => attributes.remove(NodeFingerprint::ROUTES),
            false => attributes.insert(NodeFingerprint::ROUTES.to_owned(), routes.clone()),
        };
        former.unwrap_or_default() != routes
    }

    /// Returns the widest destinations of a table that fit into an attribute. It leaves out default routes, the halves of
    /// them that VPNs add, and routes to single hosts.
    fn describe(&mut self, table: &str) -> String {
        let mut all = self.of_engines.clone();
        for found in route_table::parse(table) {
            let route = RouteDestination {
                prefix_bits: found.prefix_bits,
                first: found.destination,
            };
            if (8..32).contains(&route.prefix_bits) {
                all.insert(route);
                let is_of_engine = ENGINE_DEVICES.iter().any(|name| found.interface.starts_with(name));
                self.of_engines.extend(is_of_engine.then_some(route));
            }
        }
        let (mut listed, mut text) = (Vec::<RouteDestination>::new(), String::new());
        for route in all {
            let item = format!(",{}/{}", route.first, route.prefix_bits);
            if text.len() + item.len() <= REPORTED_TEXT_BYTES_MAX && !listed.iter().any(|wide| wide.contains(route)) {
                listed.push(route);
                text += &item;
            }
        }
        text.trim_start_matches(',').to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(routes: &[(&str, [u8; 4], u32)]) -> String {
        let line = |(device, first, bits): &(&str, [u8; 4], u32)| {
            let mask = u32::MAX.checked_shl(32 - bits).unwrap_or(0).to_be_bytes();
            let [first, mask] = [*first, mask].map(u32::from_ne_bytes);
            format!("{device}\t{first:08X}\t00000000\t0001\t0\t0\t0\t{mask:08X}\t0\t0\t0\n")
        };
        let heading = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n";
        heading.to_owned() + &routes.iter().map(line).collect::<String>()
    }

    #[test]
    fn networks_are_listed_once_and_the_bridge_of_an_engine_stays() {
        let mut routes = MachineRoutes::default();
        let first = table(&[
            ("eth0", [0, 0, 0, 0], 0),
            ("tun0", [128, 0, 0, 0], 1),
            ("eth0", [192, 168, 1, 0], 24),
            ("eth0", [192, 168, 1, 128], 25),
            ("wg0", [10, 9, 9, 9], 32),
            ("podman0", [10, 88, 0, 0], 16),
        ]);
        assert_eq!(routes.describe(&first), "10.88.0.0/16,192.168.1.0/24");
        assert_eq!(routes.describe(&table(&[])), "10.88.0.0/16");
    }
}
