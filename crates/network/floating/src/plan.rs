//! The leader's choice of the owner. It does no I/O and reads no clock.
//!
//! A move resets the open connections, so the address stays where it is until its owner cannot serve or is leaving, until
//! a service needs it elsewhere, or until another node has fewer closed ports.

use std::time::Duration;

use crate::ports::ClosedPortCount;

/// The silence of a node toward the leader from which it counts as down, if gossip agrees.
pub const SILENCE_MIN: Duration = Duration::from_millis(500);
/// The silence up to which a node's last report counts.
const REPORT_VALID: Duration = Duration::from_secs(3);
/// The time for which a node's process may be down while its ingress answers at the address, as during a restart. After that,
/// the routes of its ingress may be out of date.
const RESTART_GRACE: Duration = Duration::from_secs(15);

/// The leader's knowledge of a node that should serve routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FloatingCandidate<N> {
    /// The node.
    pub node: N,
    /// Gossip reports it as dead.
    pub is_dead: bool,
    /// The time since its last answer to this leader, or since this leader has first asked it.
    pub silence: Duration,
    /// Its last report to this leader says that it can hold the address; none if there is no report.
    pub is_able: Option<bool>,
    /// It is drained, or a drain or a removal waits for it.
    pub is_leaving: bool,
    /// Some services answer at the address only while it is on such a node.
    pub is_preferred: bool,
    /// The ports of its ingress that a firewall closes.
    pub closed_ports: ClosedPortCount,
}

impl<N> FloatingCandidate<N> {
    /// Returns true if the address can move to it.
    pub fn can_take_over(&self) -> bool {
        !self.is_dead && self.silence < REPORT_VALID && self.is_able == Some(true)
    }

    fn has_failed(&self, address_answers: Option<bool>) -> bool {
        let is_down = match (self.is_dead, address_answers) {
            (true, Some(false)) => self.silence >= SILENCE_MIN,
            (true, _) | (false, Some(false)) => self.silence >= RESTART_GRACE,
            (false, _) => false,
        };
        is_down || self.is_able == Some(false)
    }
}

/// Returns the node that should hold the address. Among equals, the first of the `candidates` is chosen.
///
/// `address_answers` is true if the leader can connect to the ingress at the floating address. It matters only while the owner is
/// silent, and is none until an attempt has ended.
pub fn choose_owner<'a, N: PartialEq>(
    owner: Option<&N>,
    candidates: &'a [FloatingCandidate<N>],
    address_answers: Option<bool>,
) -> Option<&'a N> {
    let present = candidates.iter().find(|candidate| Some(&candidate.node) == owner);
    let working = present.filter(|present| !present.has_failed(address_answers));
    let able = || candidates.iter().filter(|candidate| candidate.can_take_over());
    // Only the nodes with the fewest closed ports compete, so closed ports never leave the address without an owner.
    let fewest = able().chain(working).map(|candidate| candidate.closed_ports).min();
    let is_open = |candidate: &&FloatingCandidate<N>| Some(candidate.closed_ports) == fewest;
    let (working, able) = (working.filter(is_open), || able().filter(is_open));
    let is_best = |candidate: &&FloatingCandidate<N>| candidate.is_preferred && !candidate.is_leaving;
    let chosen = working
        .filter(is_best)
        .or_else(|| able().find(is_best))
        .or(working.filter(|present| !present.is_leaving))
        .or_else(|| able().find(|candidate| !candidate.is_leaving))
        // A drained node is better than none.
        .or(working)
        .or_else(|| able().next())
        .or(present);
    chosen.map(|candidate| &candidate.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut FloatingCandidate<char>);

    const FINE: Change = |_| {};
    const UNABLE: Change = |node| node.is_able = Some(false);
    const LEAVING: Change = |node| node.is_leaving = true;
    const SILENT: Change = |node| node.silence = Duration::from_secs(5);
    const ONLY_GOSSIP: Change = |node| node.is_dead = true;
    const DOWN: Change = |node| (node.is_dead, node.silence) = (true, SILENCE_MIN);
    const LONG_DOWN: Change = |node| (node.is_dead, node.silence) = (true, RESTART_GRACE);

    /// Returns the choice among the nodes a, b and c, or '-'.
    fn choice(owner: char, changes: [Change; 3], address_answers: Option<bool>) -> char {
        let candidates = ('a'..).zip(changes).map(|(node, change)| {
            let mut candidate = FloatingCandidate {
                node,
                is_dead: false,
                silence: Duration::ZERO,
                is_able: Some(true),
                is_leaving: false,
                is_preferred: false,
                closed_ports: ClosedPortCount::default(),
            };
            change(&mut candidate);
            candidate
        });
        *choose_owner(Some(&owner), &candidates.collect::<Vec<_>>(), address_answers).unwrap_or(&'-')
    }

    #[test]
    fn the_address_moves_only_when_gossip_and_the_leaders_link_agree() {
        assert_eq!(choice('b', [FINE, FINE, FINE], None), 'b');
        assert_eq!(choice('b', [FINE, ONLY_GOSSIP, FINE], Some(false)), 'b');
        assert_eq!(choice('b', [FINE, SILENT, FINE], Some(false)), 'b');
        assert_eq!(choice('b', [FINE, DOWN, FINE], Some(false)), 'a');
    }

    #[test]
    fn a_restarting_node_keeps_the_address_while_its_ingress_answers() {
        assert_eq!(choice('b', [FINE, DOWN, FINE], Some(true)), 'b');
        assert_eq!(choice('b', [FINE, DOWN, FINE], None), 'b');
        assert_eq!(choice('b', [FINE, LONG_DOWN, FINE], Some(true)), 'a');
    }

    #[test]
    fn a_new_leader_waits_for_reports() {
        let unknown: Change = |node| node.is_able = None;
        assert_eq!(choice('b', [FINE, unknown, FINE], None), 'b');
        assert_eq!(choice('b', [unknown, DOWN, unknown], Some(false)), 'b');
    }

    #[test]
    fn only_a_node_that_serves_takes_over() {
        assert_eq!(choice('a', [UNABLE, UNABLE, FINE], None), 'c');
        assert_eq!(choice('a', [UNABLE, SILENT, DOWN], None), 'a');
        assert_eq!(choice('x', [UNABLE, SILENT, FINE], None), 'c');
        assert_eq!(choice('x', [UNABLE, SILENT, DOWN], None), '-');
    }

    #[test]
    fn the_address_moves_to_a_preferred_node_that_can_hold_it() {
        let preferred: Change = |node| node.is_preferred = true;
        let preferred_but_unable: Change = |node| (node.is_preferred, node.is_able) = (true, Some(false));
        assert_eq!(choice('a', [FINE, FINE, preferred], None), 'c');
        assert_eq!(choice('c', [preferred, FINE, preferred], None), 'c');
        assert_eq!(choice('b', [FINE, FINE, preferred_but_unable], None), 'b');
    }

    #[test]
    fn the_address_prefers_open_ports_but_never_goes_without_an_owner_for_them() {
        let closed: Change = |node| node.closed_ports.web = 2;
        let half_closed: Change = |node| node.closed_ports.web = 1;
        let only_forwarded: Change = |node| node.closed_ports.forwarded = 5;
        assert_eq!(choice('a', [closed, closed, FINE], None), 'c');
        assert_eq!(choice('a', [DOWN, closed, FINE], Some(false)), 'c');
        assert_eq!(choice('a', [closed, half_closed, only_forwarded], None), 'c');
        assert_eq!(choice('a', [LEAVING, closed, closed], None), 'a');
        assert_eq!(choice('b', [closed, closed, closed], None), 'b');
        assert_eq!(choice('b', [UNABLE, closed, SILENT], None), 'b');
        assert_eq!(choice('a', [DOWN, closed, UNABLE], Some(false)), 'b');
        assert_eq!(choice('x', [closed, closed, closed], None), 'a');
    }

    #[test]
    fn a_leaving_node_holds_the_address_only_if_no_other_can() {
        assert_eq!(choice('a', [LEAVING, LEAVING, FINE], None), 'c');
        assert_eq!(choice('b', [LEAVING, LEAVING, UNABLE], None), 'b');
        assert_eq!(choice('a', [DOWN, LEAVING, UNABLE], Some(false)), 'b');
    }
}
