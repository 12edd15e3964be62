//! What a node knows about its own ports, and the words for closed ones. It does no I/O and reads no clock.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use revoada_agent::MIRROR_ENGINE_PORTS;
use revoada_core::text::enumerated;
use revoada_core::timestamp::milliseconds;
use revoada_floating::{ClosedPortCount, PortVerdict};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The time from the start of one test to that of the next.
pub(super) const TEST_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which a port stays closed while no other node can be asked.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(60);
/// The most ports that a sentence names.
const NAMED_MAX: usize = 8;

/// The reason why a node listens on a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum PortPurpose {
    /// The connections of other nodes.
    Node,
    /// HTTP or HTTPS of the ingress.
    Web,
    /// A copy of a mirrored volume.
    Mirror,
    /// A TCP port that the ingress forwards to a service.
    Forwarded,
}

impl PortPurpose {
    pub const fn is_of_ingress(self) -> bool {
        matches!(self, Self::Web | Self::Forwarded)
    }
}

/// A TCP port that other machines have to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct NeededPort {
    pub purpose: PortPurpose,
    pub address: SocketAddr,
}

pub(super) type PortSet = BTreeSet<NeededPort>;

/// The result of a node's last test.
#[derive(Debug, Clone)]
pub(super) struct PortFindings {
    pub closed: PortSet,
    tested: PortSet,
    /// The start of that test.
    tested_at: Instant,
    /// The start of the last test that other nodes have answered.
    confirmed_at: Instant,
    /// The start of the last test that has found another closed port of the ingress.
    found_at: Instant,
}

impl PortFindings {
    /// Returns the findings after a test. `closed` is none if no other node could tell.
    pub fn after(before: Option<&Self>, tested: PortSet, closed: Option<PortSet>, began: Instant) -> Self {
        let confirmed_at = before
            .filter(|_| closed.is_none())
            .map_or(began, |before| before.confirmed_at);
        let kept = before.filter(|_| began - confirmed_at < UNCONFIRMED_MAX);
        let closed = closed.or_else(|| Some(&kept?.closed & &tested)).unwrap_or_default();
        let knew_all = |before: &&Self| {
            let mut new = closed.difference(&before.closed);
            !new.any(|port| port.purpose.is_of_ingress())
        };
        Self {
            found_at: before.filter(knew_all).map_or(began, |before| before.found_at),
            closed,
            tested,
            tested_at: began,
            confirmed_at,
        }
    }

    /// Returns true if the test was of these ports, and has not begun before `since`.
    pub fn covers(&self, used: &PortSet, since: Instant) -> bool {
        self.tested == *used && self.tested_at >= since
    }

    pub fn is_due(&self, used: &PortSet, now: Instant) -> bool {
        self.tested != *used || now - self.tested_at >= TEST_INTERVAL
    }

    /// Returns the state of the ingress's ports among those that are in use now.
    pub fn verdict(&self, used: &PortSet, now: Instant) -> PortVerdict {
        let count = |purpose| {
            let closed = self.closed.intersection(used);
            closed.filter(|port| port.purpose == purpose).count()
        };
        let is_complete = !used.difference(&self.tested).any(|port| port.purpose.is_of_ingress());
        PortVerdict {
            closed: ClosedPortCount {
                web: count(PortPurpose::Web),
                forwarded: count(PortPurpose::Forwarded),
            },
            found_ms_ago: milliseconds(now - self.found_at),
            tested_ms_ago: is_complete.then(|| milliseconds(now - self.tested_at)),
        }
    }
}

/// Returns `TCP port 80`, or `TCP ports 80 and 443`.
fn tcp_ports(numbers: &[u16]) -> String {
    let mut named = Vec::from_iter(numbers.iter().take(NAMED_MAX).map(u16::to_string));
    named.extend((numbers.len() > NAMED_MAX).then(|| format!("{} more", numbers.len() - NAMED_MAX)));
    let plural = if numbers.len() == 1 { "" } else { "s" };
    format!("TCP port{plural} {}", enumerated(&named))
}

/// Describes closed ports of the ingress, as a clause that follows the node's name.
pub(crate) fn describe_ingress_ports(numbers: &[u16], whom: &str) -> String {
    let them = if numbers.len() == 1 { "it" } else { "them" };
    let ports = tcp_ports(numbers);
    format!("has the ingress's {ports} closed to {whom}: open {them} in its firewall")
}

/// Describes the ports that are closed to `whom`, as clauses that follow the node's name.
pub(super) fn describe(closed: &PortSet, whom: &str) -> Vec<String> {
    let numbers = |is_wanted: fn(PortPurpose) -> bool| {
        let wanted = closed.iter().filter(|port| is_wanted(port.purpose));
        Some(Vec::from_iter(wanted.map(|port| port.address.port()))).filter(|numbers| !numbers.is_empty())
    };
    let of_node = numbers(|purpose| purpose == PortPurpose::Node).map(|numbers| {
        let port = tcp_ports(&numbers);
        format!("runs, but has its {port} closed to {whom}: open it in its firewall, for TCP and UDP")
    });
    let of_ingress = numbers(PortPurpose::is_of_ingress).map(|numbers| describe_ingress_ports(&numbers, whom));
    let of_mirrors = numbers(|purpose| purpose == PortPurpose::Mirror).map(|numbers| {
        format!(
            "has the {} for mirrored volumes closed to {whom}: open the TCP ports {} to {} in its firewall",
            tcp_ports(&numbers),
            MIRROR_ENGINE_PORTS.start(),
            MIRROR_ENGINE_PORTS.end()
        )
    });
    [of_node, of_ingress, of_mirrors].into_iter().flatten().collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn ports(purpose: PortPurpose, numbers: &[u16]) -> PortSet {
        let port = |number: &u16| NeededPort {
            purpose,
            address: ([192, 0, 2, 1], *number).into(),
        };
        numbers.iter().map(port).collect()
    }

    pub fn web(numbers: &[u16]) -> PortSet {
        ports(PortPurpose::Web, numbers)
    }

    #[test]
    fn each_kind_of_port_has_its_remedy() {
        let mut closed = web(&[443, 80]);
        closed.extend(ports(PortPurpose::Forwarded, &[8_080]));
        closed.extend(ports(PortPurpose::Mirror, &[7_401]));
        closed.extend(ports(PortPurpose::Node, &[7_100]));
        assert_eq!(
            describe(&closed, "b"),
            [
                "runs, but has its TCP port 7100 closed to b: open it in its firewall, for TCP and UDP",
                "has the ingress's TCP ports 80, 443 and 8080 closed to b: open them in its firewall",
                "has the TCP port 7401 for mirrored volumes closed to b: open the TCP ports 7400 to 7655 in its firewall",
            ]
        );
        assert!(tcp_ports(&Vec::from_iter(1..=20)).ends_with("7, 8 and 12 more"));
    }

    #[test]
    fn a_port_stays_closed_for_a_while_if_no_node_can_be_asked() {
        let (start, used) = (Instant::now(), web(&[80, 443]));
        let first = PortFindings::after(None, used.clone(), Some(web(&[80])), start);
        let second = PortFindings::after(Some(&first), used.clone(), None, start + TEST_INTERVAL);
        assert_eq!(second.closed, web(&[80]));
        let third = PortFindings::after(Some(&second), used.clone(), None, start + UNCONFIRMED_MAX);
        assert_eq!(third.closed, web(&[]));
        assert_eq!(PortFindings::after(None, used, None, start).closed, web(&[]));
    }

    #[test]
    fn the_verdict_tells_when_a_port_was_first_found_closed_and_whether_all_were_tested() {
        let (start, used) = (Instant::now(), web(&[80, 443]));
        let first = PortFindings::after(None, used.clone(), Some(web(&[80])), start);
        let later = start + TEST_INTERVAL;
        let second = PortFindings::after(Some(&first), used.clone(), Some(web(&[80])), later);
        let verdict = second.verdict(&used, later);
        assert_eq!(
            (verdict.closed.web, verdict.found_ms_ago, verdict.tested_ms_ago),
            (1, 10_000, Some(0))
        );
        let moved = second.verdict(&web(&[8_000, 443]), later);
        assert_eq!((moved.closed.web, moved.tested_ms_ago), (0, None));
    }
}
