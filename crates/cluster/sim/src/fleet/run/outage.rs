//! One outage of a running cluster: the simulation starts from that cluster's own state, and some nodes fail at once.
//!
//! The event loop and the policy are those of a whole simulation, so damping, quarantines, zones and standbys count as they
//! would in the cluster. Rejected: counting the voters that are left, which tells if there is a quorum and nothing else.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::limits::CAUGHT_UP_LAG_MAX;
use revoada_core::payloads::lacks_any;
use revoada_core::policy::{NodeObservation, PolicyObservations, plan, survives, voters_declared};
use revoada_core::roles::{MemberLiveness, Roles};
use revoada_store::admin::NodeStatus;

use super::{BEGINNING_MS, Fleet, FleetEvent, FleetMachine, head, initial_member_of};
use crate::fleet::{Faults, Options};

/// Length of a forecast: several times the damping of role changes.
const FORECAST_MS: u64 = 300_000;

/// The state of a running cluster.
#[derive(Clone, Copy)]
pub struct RunningCluster<'a> {
    /// Its cluster file, with the declaration in force.
    pub cluster_file: &'a ClusterFile,
    /// Its committed roles.
    pub roles: &'a Roles,
    /// Its nodes, as the status has them.
    pub nodes: &'a [NodeStatus],
    /// The time, in milliseconds since 1970.
    pub now_ms: u64,
}

/// A reaction of the cluster to an outage. Nodes are given by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutageEvent {
    /// The remaining voters have elected a leader; any of them may win.
    Elected,
    /// The failure detector reports the failed nodes dead.
    Detected,
    /// A change of the voters is committed.
    Replaced {
        /// The nodes that begin to vote.
        promoted: Vec<String>,
        /// The nodes that no longer vote.
        demoted: Vec<String>,
    },
}

/// An event and its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutageStep {
    /// Time since the failure.
    pub after_ms: u64,
    /// The event.
    pub event: OutageEvent,
}

/// The course of an outage in which the failed nodes stay down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutageForecast {
    /// The reactions, in order.
    pub steps: Vec<OutageStep>,
    /// The names of the voters that are alive in the end.
    pub voters_alive: Vec<String>,
    /// Number of voters in the end, alive or not.
    pub voters: usize,
    /// Number of voters that the topology declares.
    pub voters_declared: usize,
    /// Number of further failures that the cluster tolerates in the end; none if it has lost its quorum.
    pub survives: Option<usize>,
    /// The obstacles to the declared topology in the end, as messages for users.
    pub why: Vec<String>,
}

/// Simulates that the nodes `failing` die at the same moment. Deterministic, and blocks until it is done.
pub fn forecast_outage(cluster: RunningCluster<'_>, failing: &BTreeSet<NodeId>) -> OutageForecast {
    let options = Options {
        faults: Faults::none(),
        ..Options::default()
    };
    let mut fleet = Fleet::resume(cluster, &options);
    let numbers = failing.iter().filter_map(|id| fleet.numbers.get(id).copied());
    for number in numbers.collect::<Vec<_>>() {
        fleet.falls(number);
    }
    let steps = fleet.follow_outage(failing);
    let voters = &fleet.observed.voters;
    let is_lost = |id: &NodeId| !fleet.machines[fleet.numbers[id]].present;
    let mut why = match fleet.leader {
        Some(_) => plan(&fleet.observed, &fleet.intent(), fleet.wall_ms()).why,
        None => Vec::new(),
    };
    let stuck = fleet.stuck.iter();
    why.extend(stuck.map(|stuck| format!("the simulation ends early, at {}: {}", stuck.planned, stuck.source)));
    OutageForecast {
        steps,
        voters_alive: fleet.names(voters.iter().filter(|id| !is_lost(id))),
        voters: voters.len(),
        voters_declared: voters_declared(&*fleet.topology, fleet.observed.roles.staying()),
        survives: survives(voters, is_lost),
        why,
    }
}

impl<'a> Fleet<'a> {
    fn resume(cluster: RunningCluster<'a>, options: &'a Options) -> Self {
        let (machines, observed) = (machines_of(cluster), observations_of(cluster));
        let mut fleet = Self::of(cluster.cluster_file, options, FORECAST_MS, machines, observed);
        (fleet.now_ms, fleet.bootstrapped, fleet.news) = (cluster.now_ms.saturating_sub(BEGINNING_MS), true, true);
        fleet.leader = cluster.nodes.iter().position(|node| node.leader);
        fleet.replicate();
        for (number, node) in cluster.nodes.iter().enumerate() {
            if (node.voter || node.learner) && !fleet.machines[number].has_data {
                fleet.after(fleet.timing.catches_up_ms, FleetEvent::CaughtUp(number, 0));
            }
        }
        fleet
    }

    /// Runs the events of [`FORECAST_MS`], and returns what has changed at which time.
    fn follow_outage(&mut self, failing: &BTreeSet<NodeId>) -> Vec<OutageStep> {
        let began_ms = self.now_ms;
        let is_detected = |fleet: &Self| {
            let mut seen = failing.iter().filter_map(|id| fleet.observed.membership.get(id));
            seen.all(|seen| seen.membership == MemberLiveness::Dead)
        };
        let mut steps = Vec::new();
        self.settle();
        while let Some(Reverse((at_ms, _, event))) = self.queue.pop() {
            if at_ms > began_ms + FORECAST_MS || self.stuck.is_some() {
                break;
            }
            let (had_leader, was_detected) = (self.leader.is_some(), is_detected(self));
            let voters = self.observed.voters.clone();
            self.now_ms = at_ms;
            self.happens(event);
            // Simultaneous events are evaluated together.
            if self.queue.peek().is_none_or(|Reverse((next_ms, ..))| *next_ms > at_ms) {
                self.settle();
            }
            let events = [
                (!had_leader && self.leader.is_some()).then_some(OutageEvent::Elected),
                (!was_detected && is_detected(self)).then_some(OutageEvent::Detected),
                (voters != self.observed.voters).then(|| OutageEvent::Replaced {
                    promoted: self.names(self.observed.voters.difference(&voters)),
                    demoted: self.names(voters.difference(&self.observed.voters)),
                }),
            ];
            let after_ms = at_ms - began_ms;
            steps.extend(events.into_iter().flatten().map(|event| OutageStep { after_ms, event }));
        }
        steps
    }

    fn names<'n>(&self, nodes: impl Iterator<Item = &'n NodeId>) -> Vec<String> {
        let mut names: Vec<String> = nodes.map(|id| self.machines[self.numbers[id]].name.clone()).collect();
        names.sort();
        names
    }
}

/// Returns the machines in the order of the status. A member that the status lacks follows them, and is down.
fn machines_of(cluster: RunningCluster<'_>) -> Vec<FleetMachine> {
    let machine = |id, name: &str, runs, has_data| FleetMachine {
        id,
        name: name.to_owned(),
        away: 0,
        cut: 0,
        starts: 0,
        runs,
        emptied: false,
        has_data,
        present: runs,
        sights: 0,
    };
    let listed = cluster.nodes.iter().map(|node| {
        let has_data = (node.voter || node.learner) && node.lag <= CAUGHT_UP_LAG_MAX;
        machine(node.id, &node.name, node.membership != MemberLiveness::Dead, has_data)
    });
    let known: BTreeSet<NodeId> = cluster.nodes.iter().map(|node| node.id).collect();
    let others = cluster.roles.members().filter(|record| !known.contains(&record.id));
    listed
        .chain(others.map(|record| machine(record.id, &record.name, false, false)))
        .collect()
}

fn observations_of(cluster: RunningCluster<'_>) -> PolicyObservations {
    let those = |is: fn(&NodeStatus) -> bool| cluster.nodes.iter().filter(move |node| is(node)).map(|node| node.id);
    let membership = cluster.nodes.iter().map(|node| {
        let record = cluster.roles.get(&node.id);
        let since_ms = record.map(|record| record.lost_since_ms.unwrap_or(record.admitted_at_ms));
        let seen = NodeObservation {
            membership: node.membership,
            since_ms: since_ms.unwrap_or(cluster.now_ms),
            excused: false,
            location: record.map(|record| record.location.clone()),
            log_went_back: false,
            lacks_programs: lacks_any(&node.programs),
        };
        (node.id, seen)
    });
    let initial_members = cluster.cluster_file.initial_members().iter();
    PolicyObservations {
        // Without a leader nothing is planned until one is elected.
        leader: those(|node| node.leader).next().unwrap_or(NodeId::from_bytes([0; 32])),
        chain_head: head(0),
        roles: cluster.roles.clone(),
        membership: membership.collect(),
        replication: BTreeMap::new(),
        voters: those(|node| node.voter).collect(),
        learners: those(|node| node.learner).collect(),
        membership_change_in_flight: false,
        founders: initial_members
            .map(|(id, initial_member)| (*id, initial_member_of(initial_member)))
            .collect(),
    }
}
