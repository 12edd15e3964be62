//! A leader's knowledge of the floating address, and what follows from it. It does no I/O and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_floating::{
    ClosedPortCount, FloatingAssignment, FloatingCandidate, FloatingReport, FloatingRole, FloatingSettings,
    FloatingStatus, PortVerdict, choose_owner,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::demand::CommittedIngress;

/// The time for which the owner announces again after another node has had the address.
const CONTESTED: Duration = Duration::from_secs(1);
/// The time for which a node counts as leaving after the last request for its drain or removal.
const DEPARTURE_VALID: Duration = Duration::from_secs(60);
/// The time without a holder after which `health` warns.
const UNHELD_WARNING: Duration = Duration::from_secs(5);
/// The silence after which a node's report no longer counts for the status.
const REPORT_SHOWN: Duration = Duration::from_secs(3);
/// The time within which the tests of two nodes' ports count as simultaneous.
const SAME_TEST: Duration = Duration::from_secs(2);

/// The committed choice. It repeats what it needs of the ingress's state, so that a new leader can move the address before it has
/// taken over the jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FloatingRecord {
    /// None if the cluster no longer has a floating address.
    pub settings: Option<FloatingSettings>,
    pub http_port: u16,
    /// The nodes that should serve routes.
    pub nodes: BTreeSet<NodeId>,
    pub owner: Option<NodeId>,
    /// It rises whenever the owner or the settings change.
    pub epoch: u64,
}

/// The facts about the nodes from other sources than the leader's calls.
#[derive(Debug, Default)]
pub(super) struct NodeFacts {
    pub dead: BTreeSet<NodeId>,
    pub cordoned: BTreeSet<NodeId>,
}

/// The state of a leader.
#[derive(Debug)]
pub(super) struct FloatingTerm {
    pub record: FloatingRecord,
    /// The ingress answers at the address, as far as the leader has tried since the owner fell silent.
    pub address_answers: Option<bool>,
    began: Instant,
    /// The last report of each node about the present settings, and its time.
    reports: BTreeMap<NodeId, (FloatingReport, Instant)>,
    leaving: BTreeMap<NodeId, Instant>,
    contested_until: Instant,
    /// The last time at which the owner reported that it holds the address.
    held: Instant,
}

impl FloatingTerm {
    pub fn new(record: FloatingRecord, now: Instant) -> Self {
        Self {
            record,
            address_answers: None,
            began: now,
            reports: BTreeMap::new(),
            leaving: BTreeMap::new(),
            contested_until: now,
            held: now,
        }
    }

    /// Returns the time since a node's last answer.
    pub fn silence(&self, node: &NodeId, now: Instant) -> Duration {
        now - self.reports.get(node).map_or(self.began, |(_, at)| *at)
    }

    /// Returns a node's answer to an assignment of the present epoch.
    fn current_report(&self, node: &NodeId) -> Option<&FloatingReport> {
        self.reports
            .get(node)
            .map(|(report, _)| report)
            .filter(|report| report.epoch == self.record.epoch)
    }

    pub fn is_held(&self) -> bool {
        let report = self.record.owner.and_then(|owner| self.current_report(&owner));
        report.is_some_and(|report| report.holds)
    }

    /// Returns the closed ports of a node. A firewall is often switched on everywhere at once, so a node counts as better than
    /// an owner that answers only if it was tested since the owner's ports were found closed.
    fn closed_ports(&self, node: &NodeId, now: Instant) -> ClosedPortCount {
        let verdict_of = |node: &NodeId| Some((self.reports.get(node)?.0.ports?, self.silence(node, now)));
        let Some((own, silence)) = verdict_of(node) else {
            return ClosedPortCount::default();
        };
        let of_owner = self.record.owner.and_then(|owner| verdict_of(&owner));
        let is_newer = |(of_owner, owner_silence): &(PortVerdict, Duration)| {
            let found = Duration::from_millis(of_owner.found_ms_ago) + *owner_silence;
            let is_outdated = |tested_ms| Duration::from_millis(tested_ms) + silence > found + SAME_TEST;
            *owner_silence < REPORT_SHOWN && own.tested_ms_ago.is_none_or(is_outdated)
        };
        let newer = of_owner.filter(is_newer);
        newer.map_or(own.closed, |(of_owner, _)| of_owner.closed.max(own.closed))
    }

    /// Returns true if a node's ports are still to be tested, as after its start.
    fn awaits_test(&self, node: &NodeId) -> bool {
        let verdict = self.reports.get(node).and_then(|(report, _)| report.ports);
        verdict.is_some_and(|verdict| verdict.tested_ms_ago.is_none())
    }

    fn candidates(&self, nodes: &BTreeSet<NodeId>, facts: &NodeFacts, now: Instant) -> Vec<FloatingCandidate<NodeId>> {
        let candidates = nodes.iter().map(|node| FloatingCandidate {
            node: *node,
            is_dead: facts.dead.contains(node),
            silence: self.silence(node, now),
            is_able: self.reports.get(node).map(|(report, _)| report.obstacle.is_none()),
            is_preferred: false,
            closed_ports: self.closed_ports(node, now),
            is_leaving: facts.cordoned.contains(node) || self.leaving.get(node).is_some_and(|until| now < *until),
        });
        candidates.collect()
    }

    /// Returns the record that should be committed. `committed` is none until the leader has taken over the jobs.
    pub fn next_record(&self, committed: Option<&CommittedIngress>, facts: &NodeFacts, now: Instant) -> FloatingRecord {
        let (before, mut next) = (&self.record, self.record.clone());
        if let Some(committed) = committed {
            next.settings.clone_from(&committed.floating);
            next.http_port = committed.http_port;
            next.nodes.clone_from(&committed.nodes);
        }
        let address_of = |record: &FloatingRecord| record.settings.as_ref().map(|settings| settings.address);
        if next.settings.is_none() {
            next = FloatingRecord {
                epoch: next.epoch,
                ..FloatingRecord::default()
            };
        } else if address_of(&next) != address_of(before) {
            // The nodes have to report about the new address first.
            next.owner = None;
        } else {
            let mut candidates = self.candidates(&next.nodes, facts, now);
            let preferred = committed.map(|committed| &committed.preferred_holders);
            for candidate in &mut candidates {
                // The address would have to move back if the test found closed ports.
                let is_known = before.owner == Some(candidate.node) || !self.awaits_test(&candidate.node);
                candidate.is_preferred = is_known && preferred.is_some_and(|nodes| nodes.contains(&candidate.node));
            }
            next.owner = choose_owner(before.owner.as_ref(), &candidates, self.address_answers).copied();
        }
        // A node has seen a higher epoch than the record's if the cluster was recovered from an older state.
        let seen = self.reports.values().map(|(report, _)| report.epoch).max().unwrap_or(0);
        if next.owner != before.owner || next.settings != before.settings || seen > before.epoch {
            next.epoch = before.epoch.max(seen) + 1;
        }
        next
    }

    /// Returns true if the owner, if there is one, has reported since `asked`, and keeps the address.
    pub fn is_settled(
        &self,
        committed: Option<&CommittedIngress>,
        facts: &NodeFacts,
        asked: Instant,
        now: Instant,
    ) -> bool {
        self.record.owner.is_none_or(|owner| {
            self.silence(&owner, now) <= now - asked && self.next_record(committed, facts, now).owner == Some(owner)
        })
    }

    /// Notes that a record is committed.
    pub fn adopt(&mut self, record: FloatingRecord, now: Instant) {
        if record.settings != self.record.settings {
            *self = Self {
                leaving: std::mem::take(&mut self.leaving),
                ..Self::new(record, now)
            };
            return;
        }
        if record.owner != self.record.owner {
            self.address_answers = None;
        }
        self.record = record;
    }

    /// Returns the assignment of a node; none if there is no address, and the node knows that.
    pub fn assignment(&self, node: &NodeId, now: Instant) -> Option<FloatingAssignment> {
        let FloatingRecord {
            settings, owner, epoch, ..
        } = &self.record;
        let role = match owner {
            None if settings.is_none() && self.current_report(node).is_some() => return None,
            Some(owner) if owner == node && now < self.contested_until => FloatingRole::ContestedOwner,
            Some(owner) if owner == node => FloatingRole::Owner,
            Some(_) if !self.is_held() => FloatingRole::AwaitingOwner,
            _ => FloatingRole::Standby,
        };
        Some(FloatingAssignment {
            settings: settings.clone(),
            epoch: *epoch,
            role,
        })
    }

    /// Notes a node's answer to an assignment.
    pub fn note_report(&mut self, node: NodeId, assignment: &FloatingAssignment, report: FloatingReport, now: Instant) {
        if assignment.settings != self.record.settings {
            return;
        }
        if self.record.owner == Some(node) {
            self.address_answers = None;
            self.held = if report.holds { now } else { self.held };
        } else if report.holds || report.has_released {
            self.contested_until = now + CONTESTED;
        }
        self.reports.insert(node, (report, now));
    }

    /// Starts to move the address away from a node. Returns true if its drain or removal has to wait for that.
    pub fn prepare_departure(&mut self, node: NodeId, facts: &NodeFacts, now: Instant) -> bool {
        self.leaving.retain(|_, until| now < *until);
        self.leaving.insert(node, now + DEPARTURE_VALID);
        let still_holds =
            self.reports.get(&node).is_some_and(|(report, _)| report.holds) && !facts.dead.contains(&node);
        let closed_ports = self.closed_ports(&node, now);
        let may_succeed = |other: &FloatingCandidate<NodeId>| {
            !other.is_leaving
                && other.closed_ports <= closed_ports
                && (other.can_take_over() || other.is_able.is_none() && other.silence < REPORT_SHOWN)
        };
        let has_successor = self.candidates(&self.record.nodes, facts, now).iter().any(may_succeed);
        has_successor && (still_holds || self.record.owner == Some(node))
    }

    fn rival(&self) -> Option<&str> {
        self.current_report(&self.record.owner?)?.rival.as_deref()
    }

    /// Returns the warning for `health`.
    pub fn warning(&self, now: Instant) -> Option<String> {
        let address = self.record.settings.as_ref()?.address;
        let what = match self.rival() {
            _ if now - self.held > UNHELD_WARNING => {
                format!("no node has confirmed that it holds the floating address {address}")
            }
            Some(_) => format!("another machine claims the floating address {address}"),
            None => return None,
        };
        Some(format!("{what}; `revoada ingress` shows more"))
    }

    pub fn status(&self, name_of: &dyn Fn(&NodeId) -> String, now: Instant) -> Option<FloatingStatus> {
        let FloatingRecord {
            settings,
            nodes,
            owner,
            epoch,
            ..
        } = &self.record;
        let address = settings.as_ref()?.address;
        let is_heard = |node: &NodeId| self.silence(node, now) < REPORT_SHOWN;
        let obstacles = nodes.iter().filter(|node| is_heard(node)).filter_map(|node| {
            let obstacle = self.reports.get(node)?.0.obstacle.as_ref()?;
            Some(format!("{} cannot hold {address}: {obstacle}", name_of(node)))
        });
        let mut problems: Vec<String> = obstacles.collect();
        problems.sort();
        problems.extend(
            self.rival()
                .map(|rival| format!("the machine {rival} claims {address} too: give it another address")),
        );
        Some(FloatingStatus {
            address,
            node: owner.as_ref().map(name_of),
            is_held: self.is_held() && owner.as_ref().is_some_and(is_heard),
            epoch: *epoch,
            problems,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId::from_bytes([1; 32]);
    const B: NodeId = NodeId::from_bytes([2; 32]);

    fn committed() -> CommittedIngress {
        let address = [10, 0, 0, 50].into();
        CommittedIngress {
            floating: Some(FloatingSettings {
                address,
                takeover_program: None,
            }),
            nodes: [A, B].into(),
            ..CommittedIngress::default()
        }
    }

    /// Commits the next record, and returns its owner and its epoch.
    fn decide(term: &mut FloatingTerm, committed: &CommittedIngress, now: Instant) -> (Option<NodeId>, u64) {
        term.adopt(term.next_record(Some(committed), &NodeFacts::default(), now), now);
        (term.record.owner, term.record.epoch)
    }

    /// Has a node answer its assignment, and returns the role in that.
    fn answer(term: &mut FloatingTerm, node: NodeId, holds: bool, now: Instant) -> Option<FloatingRole> {
        let assignment = term.assignment(&node, now)?;
        let report = FloatingReport {
            epoch: assignment.epoch,
            holds,
            ..FloatingReport::default()
        };
        term.note_report(node, &assignment, report, now);
        Some(assignment.role)
    }

    fn held_by_a(now: Instant) -> FloatingTerm {
        let mut term = FloatingTerm::new(FloatingRecord::default(), now);
        assert_eq!(decide(&mut term, &committed(), now), (None, 1));
        assert_eq!(
            [A, B].map(|node| answer(&mut term, node, false, now)),
            [Some(FloatingRole::Standby); 2]
        );
        assert_eq!(decide(&mut term, &committed(), now), (Some(A), 2));
        assert_eq!(answer(&mut term, A, true, now), Some(FloatingRole::Owner));
        term
    }

    #[test]
    fn a_drain_waits_until_the_successor_holds_the_address() {
        let (now, facts) = (Instant::now(), NodeFacts::default());
        let mut term = held_by_a(now);
        assert!(term.prepare_departure(A, &facts, now));
        assert_eq!(decide(&mut term, &committed(), now), (Some(B), 3));
        assert_eq!(answer(&mut term, A, true, now), Some(FloatingRole::AwaitingOwner));
        assert!(term.prepare_departure(A, &facts, now));
        assert_eq!(answer(&mut term, B, true, now), Some(FloatingRole::ContestedOwner));
        assert_eq!(answer(&mut term, A, false, now), Some(FloatingRole::Standby));
        assert!(!term.prepare_departure(A, &facts, now));
        // The last node has no successor to wait for.
        assert!(!term.prepare_departure(B, &facts, now));
        assert_eq!(decide(&mut term, &committed(), now), (Some(B), 3));
    }

    /// Has a node report this many closed ports, which its last test has found.
    fn report_ports(term: &mut FloatingTerm, node: NodeId, web: usize, tested_ms_ago: Option<u64>, now: Instant) {
        let assignment = term.assignment(&node, now).unwrap();
        let ports = PortVerdict {
            closed: ClosedPortCount { web, forwarded: 0 },
            found_ms_ago: tested_ms_ago.unwrap_or_default(),
            tested_ms_ago,
        };
        let report = FloatingReport {
            epoch: assignment.epoch,
            holds: term.record.owner == Some(node),
            ports: Some(ports),
            ..FloatingReport::default()
        };
        term.note_report(node, &assignment, report, now);
    }

    #[test]
    fn the_address_leaves_closed_ports_only_for_a_node_that_was_tested_since() {
        let now = Instant::now();
        let mut term = held_by_a(now);
        report_ports(&mut term, A, 2, Some(6_000), now);
        for (web, tested_ms_ago, owner) in [(0, None, A), (0, Some(9_000), A), (2, Some(0), A), (0, Some(0), B)] {
            report_ports(&mut term, B, web, tested_ms_ago, now);
            assert_eq!(decide(&mut term, &committed(), now).0, Some(owner));
        }
        report_ports(&mut term, A, 0, Some(0), now);
        assert_eq!(decide(&mut term, &committed(), now).0, Some(B));
    }

    #[test]
    fn a_node_that_does_not_probe_counts_as_open() {
        let now = Instant::now();
        let mut term = held_by_a(now);
        report_ports(&mut term, A, 1, Some(0), now);
        assert_eq!(decide(&mut term, &committed(), now).0, Some(B));
    }

    #[test]
    fn a_drain_does_not_wait_for_a_successor_with_closed_ports() {
        let now = Instant::now();
        let mut term = held_by_a(now);
        report_ports(&mut term, B, 2, Some(0), now);
        assert!(!term.prepare_departure(A, &NodeFacts::default(), now));
        assert_eq!(decide(&mut term, &committed(), now).0, Some(A));
    }

    #[test]
    fn after_the_address_is_removed_each_node_is_told_once() {
        let now = Instant::now();
        let mut term = held_by_a(now);
        assert_eq!(decide(&mut term, &CommittedIngress::default(), now), (None, 3));
        assert_eq!(
            [A, A].map(|node| answer(&mut term, node, false, now)),
            [Some(FloatingRole::Standby), None]
        );
        assert_eq!(decide(&mut term, &CommittedIngress::default(), now), (None, 3));
    }

    #[test]
    fn the_epoch_rises_above_any_that_a_node_has_seen() {
        let now = Instant::now();
        let mut term = held_by_a(now);
        let (assignment, report) = (
            term.assignment(&B, now).unwrap(),
            FloatingReport {
                epoch: 9,
                ..FloatingReport::default()
            },
        );
        term.note_report(B, &assignment, report, now);
        assert_eq!(decide(&mut term, &committed(), now), (Some(A), 10));
    }

    #[test]
    fn health_warns_when_nobody_has_held_the_address_for_a_while() {
        let now = Instant::now();
        let (term, later) = (held_by_a(now), now + 2 * UNHELD_WARNING);
        let shown = |now| {
            (
                term.status(&|_| "a".to_owned(), now).unwrap().to_string(),
                term.warning(now).is_some(),
            )
        };
        assert_eq!(shown(now), ("10.0.0.50 is on a".to_owned(), false));
        assert_eq!(
            shown(later),
            (
                "10.0.0.50 is assigned to a, which has not confirmed it".to_owned(),
                true
            )
        );
    }
}
