//! The event loop: takes the next event, updates which machines are up, and carries out the plans of the policy.
//!
//! [`PolicyObservations`] is not built for each plan: it is the state of the simulation, and changes as a leader's observations
//! would. A plan is made when an event would wake the driver, and at the driver's next tick after a time for which the
//! policy waits. Rejected: a plan at each tick. Ten years have 630 million ticks, and all but some thousands of the
//! plans would be empty.

mod failures;
mod operator;
pub(super) mod outage;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use revoada_attest::{Digest, NodeId, Transition, TransitionKind};
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::Placement;
use revoada_core::limits::{PLANS_PER_TICK_MAX, QUARANTINE_ALIVE_MS, ROLE_CHANGE_INTERVAL_MS};
use revoada_core::policy::{
    LocatedInitialMember, NodeObservation, PlanStep, PolicyObservations, ReplicationStatus, RoleIntent, RolePlan, plan,
    survives, voters_declared,
};
use revoada_core::roles::{MemberLiveness, NodeLocation, Roles, TransitionRefused};
use revoada_core::topology::{TopologyStrategy, losses_survived};

use super::Options;
use super::report::{Report, SimulatedSubject};
use super::schedule::{FailureStream, ScheduledFailure, streams};
use super::tally::{ClusterCondition, FleetTally};
use super::timing::Timing;
use crate::entropy::SeededRng;

/// Time of the leader's clock at the beginning: 2026-01-01. Any time far from zero would do.
const BEGINNING_MS: u64 = 1_767_225_600_000;

/// A future event. Some carry a counter, which identifies outdated ones: those are skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FleetEvent {
    /// The pending failure of a stream begins.
    Fails(usize),
    /// The failure ends.
    Ends(usize),
    /// The node of a restarted machine serves.
    Started(usize, u64),
    /// The detector declares a silent node dead.
    Dead(usize, u64),
    /// The detector declares a node alive.
    Alive(usize, u64),
    /// A learner has caught up.
    CaughtUp(usize, u64),
    /// An election is over.
    Elected(u64),
    /// A membership change is committed.
    Changed(u64),
    /// A time for which the policy waits has come.
    Tick,
    /// An operator recovers the cluster.
    Operator,
}

/// Part of the network in which a machine is: machines in one part reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NetworkPart {
    Whole,
    SplitOff,
    Alone(usize),
}

#[derive(Debug)]
pub(super) struct FleetMachine {
    pub(super) id: NodeId,
    name: String,
    /// Number of failures that keep it down.
    away: u32,
    /// Number of failures that keep it off the network.
    cut: u32,
    /// Counter of its stops and starts.
    starts: u64,
    runs: bool,
    /// Its disk holds less than its peers remember.
    emptied: bool,
    /// It has all the data of a voter.
    has_data: bool,
    /// The part of the network with the quorum can reach it.
    pub(super) present: bool,
    /// Counter of the changes of `present`.
    sights: u64,
}

/// A membership change under way.
#[derive(Debug)]
struct PendingMembershipChange {
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
}

/// A simulated cluster.
pub(super) struct Fleet<'a> {
    cluster_file: &'a ClusterFile,
    options: &'a Options,
    pub(super) topology: Arc<dyn TopologyStrategy>,
    standbys: usize,
    placement: Placement,
    timing: Timing,
    end_ms: u64,
    /// Time from which on nothing fails any more.
    pub(super) calm_from_ms: u64,
    /// The driver plans at each of its ticks, instead of only when the passage of time can matter.
    pub(super) ticks_always: bool,
    now_ms: u64,
    queue: BinaryHeap<Reverse<(u64, u64, FleetEvent)>>,
    queued: u64,
    streams: Vec<FailureStream>,
    /// The next or the present failure of each stream.
    failures: Vec<ScheduledFailure>,
    pub(super) machines: Vec<FleetMachine>,
    numbers: BTreeMap<NodeId, usize>,
    /// Membership of the smaller side by machine, while the network is split.
    split: Option<Vec<bool>>,
    pub(super) observed: PolicyObservations,
    pub(super) leader: Option<usize>,
    /// Counter of elections, which identifies the newest.
    elections: u64,
    electing: bool,
    chance: SeededRng,
    flight: Option<PendingMembershipChange>,
    flights: u64,
    blocks: u64,
    /// The next tick that was queued.
    tick_at_ms: Option<u64>,
    operator_called: bool,
    /// All initial members have joined.
    bootstrapped: bool,
    /// Something has happened since the last plan.
    news: bool,
    tally: FleetTally,
    stuck: Option<RefusedStep>,
}

/// A step that the policy planned and the role machine refused.
#[derive(Debug)]
pub(super) struct RefusedStep {
    /// Time since the beginning, in milliseconds.
    pub(super) at_ms: u64,
    /// The step, in words.
    pub(super) planned: String,
    /// The reason of the refusal.
    pub(super) source: TransitionRefused,
}

impl<'a> Fleet<'a> {
    pub(super) fn new(cluster_file: &'a ClusterFile, options: &'a Options, end_ms: u64) -> Self {
        let mut initial_members: Vec<(NodeId, LocatedInitialMember)> = cluster_file
            .initial_members()
            .iter()
            .map(|(id, initial_member)| (*id, initial_member_of(initial_member)))
            .collect();
        // In the order of the machines' numbers, which differs from that of the keys.
        let numbers: BTreeMap<NodeId, usize> = (0..initial_members.len())
            .map(|number| (super::key_of(number).id(), number))
            .collect();
        initial_members.sort_by_key(|(id, _)| numbers[id]);
        let machines = initial_members.iter().map(|(id, initial_member)| FleetMachine {
            id: *id,
            name: initial_member.name.clone(),
            away: 0,
            cut: 0,
            starts: 0,
            runs: true,
            emptied: false,
            has_data: false,
            present: true,
            sights: 0,
        });
        let machines: Vec<FleetMachine> = machines.collect();
        // The location that a node publishes, including its address, which the cluster file does not have.
        let located = |initial_member: &LocatedInitialMember| NodeLocation {
            address: format!("{}:7400", initial_member.name),
            ..initial_member.location.clone()
        };
        let membership = initial_members.iter().map(|(id, initial_member)| {
            let seen = NodeObservation {
                membership: MemberLiveness::Alive,
                since_ms: BEGINNING_MS,
                excused: false,
                location: Some(located(initial_member)),
                log_went_back: false,
                lacks_programs: false,
            };
            (*id, seen)
        });
        let observed = PolicyObservations {
            leader: initial_members[0].0,
            chain_head: Digest::from_bytes([0; Digest::BYTES]),
            roles: Roles::default(),
            membership: membership.collect(),
            replication: BTreeMap::new(),
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
            membership_change_in_flight: false,
            founders: initial_members.into_iter().collect(),
        };
        Self::of(cluster_file, options, end_ms, machines, observed)
    }

    /// Makes a cluster of these machines, in the state that its leader observes.
    fn of(
        cluster_file: &'a ClusterFile,
        options: &'a Options,
        end_ms: u64,
        machines: Vec<FleetMachine>,
        observed: PolicyObservations,
    ) -> Self {
        let declaration = cluster_file.declaration();
        let strategy = declaration.strategy();
        Self {
            cluster_file,
            options,
            topology: declaration.topology(),
            standbys: strategy.standbys as usize,
            placement: strategy.placement,
            timing: Timing::of(cluster_file),
            end_ms,
            calm_from_ms: u64::MAX,
            ticks_always: false,
            now_ms: 0,
            queue: BinaryHeap::new(),
            queued: 0,
            streams: streams(&options.faults, options.seed, machines.len(), options.zones),
            failures: Vec::new(),
            numbers: machines.iter().map(|machine| machine.id).zip(0..).collect(),
            machines,
            split: None,
            observed,
            leader: None,
            elections: 0,
            electing: false,
            chance: SeededRng::of(options.seed, "elections"),
            flight: None,
            flights: 0,
            blocks: 0,
            tick_at_ms: None,
            operator_called: false,
            bootstrapped: false,
            news: false,
            tally: FleetTally::new(end_ms),
            stuck: None,
        }
    }

    /// Runs the simulation to its end. `watch` sees the cluster after every event.
    ///
    /// # Errors
    /// The first step that the role machine refused, with its time: a bug in revoada, or in the topology. It ends the
    /// simulation.
    pub(super) fn run(
        mut self,
        progress: &mut dyn FnMut(f64),
        watch: &mut dyn FnMut(&Self),
    ) -> Result<Report, RefusedStep> {
        self.failures = self.streams.iter_mut().map(|stream| stream.next(0)).collect();
        for stream in 0..self.failures.len() {
            if self.failures[stream].at_ms < self.calm_from_ms {
                self.at(self.failures[stream].at_ms, FleetEvent::Fails(stream));
            }
        }
        self.begin();
        let first = self.numbers_of(&self.observed.voters).next();
        self.lead(first.expect("a cluster file has voters"));
        self.settle();
        let mut told = 0;
        while let Some(Reverse((at_ms, _, event))) = self.queue.pop() {
            if at_ms > self.end_ms {
                break;
            }
            if at_ms > self.now_ms {
                self.now_ms = at_ms;
                self.tally.advance(at_ms);
                let share = at_ms * 100 / self.end_ms;
                if share > told {
                    told = share;
                    progress(share as f64 / 100.0);
                }
            }
            self.tally.events += 1;
            self.happens(event);
            // Simultaneous events are evaluated together.
            if self
                .queue
                .peek()
                .is_none_or(|Reverse((next_ms, ..))| *next_ms > self.now_ms)
            {
                self.settle();
                watch(&self);
            }
            if self.stuck.is_some() {
                break;
            }
        }
        if let Some(stuck) = self.stuck {
            return Err(stuck);
        }
        self.tally.end(self.end_ms);
        let nodes = self.machines.len();
        let declared = voters_declared(&*self.topology, nodes);
        let subject = SimulatedSubject {
            id: self.cluster_file.declaration().id(),
            nodes,
            voters_declared: declared,
            survives_declared: losses_survived(declared),
            replacement: self.options.replacement,
            simulated_ms: self.end_ms,
        };
        Ok(Report::of(subject, self.tally))
    }

    /// Bootstraps the cluster: the initial voters have all its data, which is none.
    fn begin(&mut self) {
        self.observed.roles = Roles::default();
        self.observed.voters = self.cluster_file.first_voters();
        self.observed.learners.clear();
        self.observed.membership_change_in_flight = false;
        (self.flight, self.bootstrapped, self.blocks) = (None, false, 0);
        self.observed.chain_head = head(0);
        for machine in &mut self.machines {
            machine.emptied = false;
            machine.has_data = self.observed.voters.contains(&machine.id);
        }
        self.replicate();
    }

    fn at(&mut self, at_ms: u64, event: FleetEvent) {
        self.queued += 1;
        self.queue.push(Reverse((at_ms, self.queued, event)));
    }

    fn after(&mut self, delay_ms: u64, event: FleetEvent) {
        self.at(self.now_ms + delay_ms, event);
    }

    fn wall_ms(&self) -> u64 {
        BEGINNING_MS + self.now_ms
    }

    fn happens(&mut self, event: FleetEvent) {
        match event {
            FleetEvent::Fails(stream) => {
                let failure = self.failures[stream];
                self.at(failure.until_ms, FleetEvent::Ends(stream));
                *self.tally.failures.entry(failure.kind.name()).or_default() += 1;
                self.fails(failure);
            }
            FleetEvent::Ends(stream) => {
                self.ends(self.failures[stream]);
                let next = self.streams[stream].next(self.now_ms);
                self.failures[stream] = next;
                if next.at_ms < self.calm_from_ms {
                    self.at(next.at_ms, FleetEvent::Fails(stream));
                }
            }
            FleetEvent::Started(number, starts) => {
                let machine = &mut self.machines[number];
                machine.runs |= machine.starts == starts;
            }
            FleetEvent::Dead(number, sights) => self.judge(number, sights, MemberLiveness::Dead),
            FleetEvent::Alive(number, sights) => self.judge(number, sights, MemberLiveness::Alive),
            FleetEvent::CaughtUp(number, sights) => {
                let machine = &mut self.machines[number];
                if machine.sights == sights && machine.present && self.observed.replication.contains_key(&machine.id) {
                    machine.has_data = true;
                    self.show(number);
                    self.news = true;
                }
            }
            FleetEvent::Elected(elections) => self.elected(elections),
            FleetEvent::Changed(flights) => {
                if flights == self.flights && self.leader.is_some() {
                    self.land();
                }
            }
            FleetEvent::Tick => {
                if self.tick_at_ms == Some(self.now_ms) {
                    self.tick_at_ms = None;
                    self.news = true;
                }
            }
            FleetEvent::Operator => self.recover(),
        }
    }

    fn judge(&mut self, number: usize, sights: u64, membership: MemberLiveness) {
        let wall_ms = self.wall_ms();
        let machine = &self.machines[number];
        if machine.sights != sights {
            return;
        }
        if let Some(seen) = self.observed.membership.get_mut(&machine.id)
            && seen.membership != membership
        {
            (seen.membership, seen.since_ms) = (membership, wall_ms);
            self.news = true;
        }
    }

    fn numbers_of<'s>(&'s self, nodes: &'s BTreeSet<NodeId>) -> impl Iterator<Item = usize> + 's {
        nodes.iter().map(|node| self.numbers[node])
    }

    fn place(&self, number: usize) -> NetworkPart {
        let split_off = self.split.as_ref().is_some_and(|side| side[number]);
        match self.machines[number].cut {
            0 if split_off => NetworkPart::SplitOff,
            0 => NetworkPart::Whole,
            _ => NetworkPart::Alone(number),
        }
    }

    /// Returns true if the machine is a voter, now or after the membership change under way.
    fn votes(&self, number: usize) -> bool {
        let id = &self.machines[number].id;
        let soon = self.flight.as_ref().is_some_and(|flight| flight.voters.contains(id));
        soon || self.observed.voters.contains(id)
    }

    /// Returns true if the others refuse the machine, because it is a voter whose disk has lost data.
    fn is_refused(&self, number: usize) -> bool {
        self.machines[number].emptied && self.votes(number)
    }

    /// Returns true if a part of the network has a quorum.
    pub(super) fn has_quorum(&self) -> bool {
        self.quorum().0.is_some()
    }

    /// Returns the part of the network that has a quorum, in both halves of a joint membership, if there is one; and
    /// that part or else the one with the most votes.
    fn quorum(&self) -> (Option<NetworkPart>, NetworkPart) {
        let soon = self.flight.as_ref().map(|flight| &flight.voters);
        let mut best = (0, Reverse(NetworkPart::Whole));
        let mut places: BTreeMap<NetworkPart, [usize; 2]> = BTreeMap::new();
        let halves = [Some(&self.observed.voters), soon];
        for (half, voters) in halves.iter().enumerate() {
            for number in voters.iter().flat_map(|voters| self.numbers_of(voters)) {
                if self.machines[number].runs && !self.machines[number].emptied {
                    places.entry(self.place(number)).or_default()[half] += 1;
                }
            }
        }
        let mut quorum = None;
        for (place, votes) in places {
            best = best.max((votes[0], Reverse(place)));
            let enough = |half: usize| halves[half].is_none_or(|voters| votes[half] > voters.len() / 2);
            if enough(0) && enough(1) {
                quorum = Some(place);
            }
        }
        (quorum, quorum.unwrap_or(best.1.0))
    }

    /// Updates all state after an event, and lets the policy act until nothing changes any more.
    fn settle(&mut self) {
        loop {
            self.look();
            if !std::mem::take(&mut self.news) || !self.act() {
                break;
            }
        }
        self.wait();
        let lost = |node: &NodeId| !self.counts(self.numbers[node]);
        let survived = survives(&self.observed.voters, lost);
        let there = self
            .numbers_of(&self.observed.voters)
            .filter(|number| self.counts(*number))
            .count();
        let declared = voters_declared(&*self.topology, self.machines.len());
        let quorum = self.has_quorum();
        let now = ClusterCondition {
            leaderless: quorum && self.leader.is_none(),
            lost: !quorum,
            reduced: there < declared,
            exposed: self.leader.is_some() && survived == Some(0) && losses_survived(declared) > 0,
        };
        let machines = &self.machines;
        let voters = &self.observed.voters;
        self.tally.turn(now, || {
            let down = machines
                .iter()
                .filter(|machine| voters.contains(&machine.id) && !machine.present);
            down.map(|machine| machine.name.clone()).collect()
        });
    }

    /// Returns true if the machine is reachable and has all data of a voter.
    fn counts(&self, number: usize) -> bool {
        self.machines[number].present && self.machines[number].has_data
    }

    /// Updates which machines the quorum's part of the network reaches, and if there is a leader.
    fn look(&mut self) {
        let (quorum, main) = self.quorum();
        for number in 0..self.machines.len() {
            let near = self.machines[number].runs && self.place(number) == main;
            if near && self.is_refused(number) {
                self.refuse(number);
            }
            let refused = self.is_refused(number);
            if near && !refused && self.machines[number].emptied {
                // It is no voter: it joins again as an empty learner.
                self.machines[number].emptied = false;
            }
            let present = near && !refused;
            if present != self.machines[number].present {
                self.turn(number, present);
            }
        }
        let leads = |number: &usize| self.machines[*number].present && self.votes(*number);
        if quorum.is_none() || self.leader.as_ref().is_some_and(|leader| !leads(leader)) {
            self.leader = None;
        }
        match quorum {
            Some(_) if self.leader.is_none() && !self.electing => {
                self.electing = true;
                self.elections += 1;
                self.after(self.timing.election_ms, FleetEvent::Elected(self.elections));
            }
            None => {
                self.electing = false;
                self.call_operator();
            }
            Some(_) => {}
        }
    }

    fn turn(&mut self, number: usize, present: bool) {
        let catches_up = {
            let machine = &mut self.machines[number];
            machine.present = present;
            machine.sights += 1;
            present && !machine.has_data
        };
        self.news = true;
        let (id, sights) = (self.machines[number].id, self.machines[number].sights);
        if present {
            if let Some(seen) = self.observed.membership.get_mut(&id) {
                seen.log_went_back = false;
            }
            self.after(self.timing.alive_ms, FleetEvent::Alive(number, sights));
        } else {
            self.after(self.timing.dead_ms, FleetEvent::Dead(number, sights));
        }
        if catches_up && self.observed.replication.contains_key(&id) {
            self.after(self.timing.catches_up_ms, FleetEvent::CaughtUp(number, sights));
        }
        self.show(number);
    }

    /// Marks a voter whose disk has lost data: its peers refuse it and report it.
    fn refuse(&mut self, number: usize) {
        if !self.options.replacement {
            // The operator who replaced the disk adds the machine again, if there is a quorum for it.
            if self.leader.is_some() {
                self.machines[number].emptied = false;
            }
            return;
        }
        let (id, wall_ms) = (self.machines[number].id, self.wall_ms());
        if let Some(seen) = self.observed.membership.get_mut(&id)
            && !seen.log_went_back
        {
            (seen.membership, seen.since_ms, seen.log_went_back) = (MemberLiveness::Dead, wall_ms, true);
            self.news = true;
        }
    }

    /// Updates the leader's replication state of a node.
    fn show(&mut self, number: usize) {
        let machine = &self.machines[number];
        if let Some(replication) = self.observed.replication.get_mut(&machine.id) {
            *replication = replication_to(machine);
        }
    }

    /// Updates the nodes to which the leader replicates.
    fn replicate(&mut self) {
        let (observed, machines, numbers) = (&mut self.observed, &self.machines, &self.numbers);
        let leader = self.leader.map(|number| machines[number].id);
        let members = observed.voters.union(&observed.learners);
        let members = members.filter(|id| Some(**id) != leader);
        observed.replication = members
            .map(|id| (*id, replication_to(&machines[numbers[id]])))
            .collect();
    }

    fn elected(&mut self, elections: u64) {
        if !self.electing || elections != self.elections {
            return;
        }
        self.electing = false;
        let voters = self.numbers_of(&self.observed.voters);
        let heirs: Vec<usize> = voters.filter(|number| self.machines[*number].present).collect();
        if heirs.is_empty() {
            return;
        }
        let heir = heirs[self.chance.below(heirs.len() as u64) as usize];
        self.lead(heir);
        if self.flight.is_some() {
            // The next leader finishes the change that the last one left.
            self.flights += 1;
            self.after(self.timing.change_ms, FleetEvent::Changed(self.flights));
        }
    }

    fn lead(&mut self, number: usize) {
        self.leader = Some(number);
        self.observed.leader = self.machines[number].id;
        self.replicate();
        self.news = true;
    }

    /// Completes the membership change under way.
    fn land(&mut self) {
        let Some(flight) = self.flight.take() else {
            return;
        };
        self.observed.membership_change_in_flight = false;
        self.observed.voters = flight.voters;
        self.enrol(flight.learners);
        self.news = true;
    }

    /// Sets the learners. New ones have to catch up, and removed members fall behind.
    fn enrol(&mut self, learners: BTreeSet<NodeId>) {
        self.observed.learners = learners;
        for number in 0..self.machines.len() {
            let id = self.machines[number].id;
            let member = self.observed.voters.contains(&id) || self.observed.learners.contains(&id);
            let machine = &mut self.machines[number];
            machine.has_data &= member;
            let (behind, sights) = (member && machine.present && !machine.has_data, machine.sights);
            if behind && !self.observed.replication.contains_key(&id) {
                self.after(self.timing.catches_up_ms, FleetEvent::CaughtUp(number, sights));
            }
        }
        self.replicate();
    }

    fn intent(&self) -> RoleIntent<'_> {
        RoleIntent {
            topology: &*self.topology,
            standbys: self.standbys,
            placement: self.placement,
            lingers_ms: 0,
            declared_at_ms: 0,
        }
    }

    /// Acts as the leader's driver: makes plans and carries them out, until nothing is left or a step has to wait.
    /// Returns true if anything was done.
    fn act(&mut self) -> bool {
        let mut acted = false;
        for _ in 0..PLANS_PER_TICK_MAX {
            if self.leader.is_none() || self.stuck.is_some() || (self.bootstrapped && !self.options.replacement) {
                break;
            }
            let plan = plan(&self.observed, &self.intent(), self.wall_ms());
            self.tally.plans += 1;
            let done = self.carry_out(plan);
            self.bootstrapped |= self.observed.roles.nodes.len() == self.machines.len();
            if !done {
                break;
            }
            acted = true;
        }
        acted
    }

    /// Carries out a plan. Returns true if anything was done.
    fn carry_out(&mut self, plan: RolePlan) -> bool {
        let mut done = false;
        for step in plan.steps {
            match step {
                PlanStep::Commit(transition) => {
                    if !self.commit(&transition) {
                        return false;
                    }
                }
                PlanStep::Note(note) => {
                    if let Err(refused) = self.observed.roles.apply_note(&note) {
                        return self.get_stuck(format!("the note {note:?}"), refused);
                    }
                }
                PlanStep::SetMembership { voters, learners } => {
                    if voters == self.observed.voters {
                        self.enrol(learners);
                    } else {
                        self.flight = Some(PendingMembershipChange { voters, learners });
                        self.observed.membership_change_in_flight = true;
                        self.flights += 1;
                        self.after(self.timing.change_ms, FleetEvent::Changed(self.flights));
                    }
                }
                PlanStep::TransferLeader { to } => {
                    self.lead(self.numbers[&to]);
                    return true;
                }
                PlanStep::WaitCaughtUp { .. } => return done,
            }
            done = true;
        }
        done
    }

    /// Ends the simulation with an error.
    fn get_stuck(&mut self, planned: String, source: TransitionRefused) -> bool {
        self.stuck.get_or_insert(RefusedStep {
            at_ms: self.now_ms,
            planned,
            source,
        });
        false
    }

    /// Commits a transition. Returns false if the role machine refuses it.
    pub(super) fn commit(&mut self, transition: &Transition) -> bool {
        let wall_ms = self.wall_ms();
        if transition.kind == TransitionKind::Promote {
            let seen = self.observed.membership.get(&transition.node);
            let dead = seen.is_some_and(|seen| seen.membership == MemberLiveness::Dead);
            self.tally.promoted_while_lost += u64::from(dead && self.observed.leader != transition.node);
            self.tally.promoted();
        }
        if let Err(refused) = self.observed.roles.apply(transition, wall_ms) {
            let planned = format!("{} of {} ({})", transition.kind, transition.name, transition.reason);
            return self.get_stuck(planned, refused);
        }
        *self.tally.transitions.entry(transition.kind.name()).or_default() += 1;
        self.blocks += 1;
        self.observed.chain_head = head(self.blocks);
        true
    }

    /// Queues the driver's tick after the next time for which the policy waits.
    fn wait(&mut self) {
        if self.leader.is_none() || !self.options.replacement {
            return;
        }
        let wall_ms = self.wall_ms();
        let members = self.observed.roles.members();
        let times = members.flat_map(|record| {
            let damped = record.changed_at_ms.map(|at_ms| at_ms + ROLE_CHANGE_INTERVAL_MS);
            let held = record.quarantined.as_ref().and_then(|held| held.alive_since_ms);
            [damped, held.map(|since_ms| since_ms + QUARANTINE_ALIVE_MS)]
        });
        let always = self.ticks_always.then_some(wall_ms + 1);
        let next = times.flatten().filter(|at_ms| *at_ms > wall_ms).chain(always).min();
        let Some(at_ms) = next.map(|at_ms| (at_ms - BEGINNING_MS).next_multiple_of(self.timing.tick_ms)) else {
            return;
        };
        if self.tick_at_ms.is_none_or(|tick_ms| at_ms < tick_ms) {
            self.tick_at_ms = Some(at_ms);
            self.at(at_ms, FleetEvent::Tick);
        }
    }
}

fn initial_member_of(initial_member: &revoada_core::cluster_file::InitialMember) -> LocatedInitialMember {
    LocatedInitialMember {
        name: initial_member.name.clone(),
        location: NodeLocation {
            address: String::new(),
            zone: initial_member.zone.clone(),
            rack: initial_member.rack.clone(),
        },
    }
}

fn replication_to(machine: &FleetMachine) -> ReplicationStatus {
    ReplicationStatus {
        reachable: machine.present,
        caught_up: machine.present && machine.has_data,
        lag: u64::from(!machine.has_data),
    }
}

fn head(blocks: u64) -> Digest {
    let mut bytes = [0; Digest::BYTES];
    bytes[..8].copy_from_slice(&blocks.to_be_bytes());
    Digest::from_bytes(bytes)
}
