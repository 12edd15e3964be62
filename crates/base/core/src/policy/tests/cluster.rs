//! A simulated cluster without nodes: it executes steps at once, and gives the policy the observations of a driver.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use revoada_attest::{Digest, NodeId, Role};

use crate::declaration::Placement;
use crate::policy::{
    LocatedInitialMember, NodeObservation, OperatorRequest, OperatorRequestKind, OperatorRequestRefused, PlanStep,
    PolicyObservations, ReplicationStatus, RoleIntent, RolePlan,
};
use crate::policy::{admissible, admission, plan, survives, voters_declared};
use crate::roles::{MemberLiveness, NodeLocation, Roles};
use crate::topology::{Cluster3MNW, MeshAllPeers, Pair, PairWithWitness, Phalanx, Quorum3M, Solo, TopologyStrategy};

/// Time that a new learner takes to catch up, in milliseconds.
const CATCH_UP_MS: u64 = 50;

/// The topology of a test.
#[derive(Debug, Clone, Copy)]
pub(super) enum TestShape {
    /// This number of voters, whatever the number of nodes.
    Fixed(usize),
    /// All nodes vote, an odd number of at most 7; the others are observers.
    AllOdd,
    /// Two fifths of the nodes vote, rounded up to an odd number.
    Ratio,
    /// A custom topology that requires even numbers, and more voters than there are nodes.
    Even,
    /// A built-in topology.
    BuiltIn(&'static dyn TopologyStrategy),
}

impl TestShape {
    /// Returns a pair whose third node breaks the tie.
    pub(super) fn witnessed() -> Self {
        static WITNESSED: LazyLock<PairWithWitness> = LazyLock::new(|| Pair::with_witness("n3"));
        Self::BuiltIn(&*WITNESSED)
    }

    /// The built-in topologies, in the order of `topology::NAMES`.
    pub(super) const BUILT_IN: [Self; 6] = [
        Self::BuiltIn(&Solo),
        Self::BuiltIn(&Pair),
        Self::BuiltIn(&Quorum3M),
        Self::BuiltIn(&Cluster3MNW),
        Self::BuiltIn(&MeshAllPeers),
        Self::BuiltIn(&Phalanx),
    ];
}

impl TopologyStrategy for TestShape {
    fn name(&self) -> &str {
        match self {
            Self::Fixed(1) => "fixed-1",
            Self::Fixed(3) => "fixed-3",
            Self::Fixed(_) => "fixed-n",
            Self::AllOdd => "all-odd",
            Self::Ratio => "ratio",
            Self::Even => "even",
            Self::BuiltIn(topology) => topology.name(),
        }
    }

    fn nodes_min(&self) -> usize {
        match self {
            Self::BuiltIn(topology) => topology.nodes_min(),
            Self::Fixed(_) | Self::AllOdd | Self::Ratio | Self::Even => 1,
        }
    }

    fn voters(&self, nodes: usize) -> usize {
        match self {
            Self::Fixed(voters) => (*voters).min(nodes),
            Self::AllOdd if nodes.is_multiple_of(2) => nodes.saturating_sub(1).clamp(1, 7),
            Self::AllOdd => nodes.min(7),
            Self::Ratio => {
                let masters = (2 * nodes).div_ceil(5);
                (masters + usize::from(masters.is_multiple_of(2))).min(nodes)
            }
            Self::Even => 4,
            Self::BuiltIn(topology) => topology.voters(nodes),
        }
    }

    fn others(&self, nodes: usize) -> Role {
        match self {
            Self::AllOdd => Role::Observer,
            Self::Fixed(_) | Self::Ratio | Self::Even => Role::Worker,
            Self::BuiltIn(topology) => topology.others(nodes),
        }
    }

    fn witness(&self) -> Option<&str> {
        match self {
            Self::BuiltIn(topology) => topology.witness(),
            Self::Fixed(_) | Self::AllOdd | Self::Ratio | Self::Even => None,
        }
    }
}

/// A node as the others observe it.
#[derive(Debug, Clone)]
pub(super) struct TestNode {
    pub(super) membership: MemberLiveness,
    pub(super) since_ms: u64,
    pub(super) reachable: bool,
    pub(super) excused: bool,
    /// Time at which it has caught up; none while it does not replicate.
    pub(super) caught_up_at_ms: Option<u64>,
    pub(super) lag: u64,
    /// Its disk has less than its peers remember; they refuse it as long as it votes.
    pub(super) went_back: bool,
    /// Its process runs, whether or not the others hear from it.
    pub(super) runs: bool,
    pub(super) lacks_programs: bool,
}

#[derive(Debug, Clone)]
pub(super) struct TestCluster {
    pub(super) now_ms: u64,
    pub(super) shape: TestShape,
    pub(super) standbys: usize,
    pub(super) placement: Placement,
    pub(super) lingers_ms: u64,
    /// Time of the newest [`Self::declare`].
    pub(super) declared_at_ms: u64,
    pub(super) nodes: BTreeMap<NodeId, TestNode>,
    pub(super) initial_members: BTreeMap<NodeId, LocatedInitialMember>,
    pub(super) roles: Roles,
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) learners: BTreeSet<NodeId>,
    pub(super) leader: NodeId,
    pub(super) blocks: u64,
    pub(super) in_flight: bool,
}

pub(super) fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

pub(super) fn name(node: &NodeId) -> String {
    format!("n{}", node.as_bytes()[0])
}

pub(super) fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let names: Vec<String> = nodes.into_iter().map(name).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(" ")
    }
}

impl TestCluster {
    /// Returns a new cluster of `count` initial members, all alive; the first ones vote.
    pub(super) fn bootstrapped(count: u8, shape: TestShape, standbys: usize, zones: &[&str]) -> Self {
        let first = voters_declared(&shape, usize::from(count));
        let now_ms = 1_000_000;
        let initial_member = |number: u8| {
            let zone = zones.get(usize::from(number) - 1).map(|zone| (*zone).to_owned());
            LocatedInitialMember {
                name: name(&id(number)),
                location: NodeLocation {
                    address: String::new(),
                    zone,
                    rack: None,
                },
            }
        };
        let initial_members: BTreeMap<NodeId, LocatedInitialMember> =
            (1..=count).map(|number| (id(number), initial_member(number))).collect();
        let mut cluster = Self {
            now_ms,
            shape,
            standbys,
            placement: if zones.is_empty() {
                Placement::None
            } else {
                Placement::ZoneAware
            },
            lingers_ms: 0,
            declared_at_ms: 0,
            nodes: BTreeMap::new(),
            voters: initial_members.keys().take(first).copied().collect(),
            initial_members,
            roles: Roles::default(),
            learners: BTreeSet::new(),
            leader: id(1),
            blocks: 0,
            in_flight: false,
        };
        for number in 1..=count {
            cluster.appear(id(number));
        }
        cluster
    }

    fn appear(&mut self, node: NodeId) {
        let replicates = self.voters.contains(&node) || self.learners.contains(&node);
        let caught_up_at_ms = replicates.then_some(self.now_ms + CATCH_UP_MS);
        let (membership, since_ms) = (MemberLiveness::Alive, self.now_ms);
        let seen = TestNode {
            membership,
            since_ms,
            reachable: true,
            excused: false,
            caught_up_at_ms,
            lag: 0,
            went_back: false,
            runs: true,
            lacks_programs: false,
        };
        self.nodes.insert(node, seen);
    }

    pub(super) fn lose(&mut self, node: NodeId) {
        let now_ms = self.now_ms;
        if let Some(seen) = self.nodes.get_mut(&node) {
            (seen.membership, seen.since_ms, seen.reachable) = (MemberLiveness::Dead, now_ms, false);
            seen.runs = false;
        }
        if self.leader == node {
            self.elect();
        }
    }

    /// Empties its disk and restarts its process. Its peers accept that from a non-voter.
    pub(super) fn go_back(&mut self, node: NodeId) {
        self.lose(node);
        if let Some(seen) = self.nodes.get_mut(&node) {
            seen.went_back = true;
        }
        self.bring_back(node, false);
    }

    /// Returns true if its peers refuse it now.
    pub(super) fn is_refused(&self, node: &NodeId) -> bool {
        let knocks = self.nodes.get(node).is_some_and(|seen| seen.went_back && seen.runs);
        knocks && self.voters.contains(node)
    }

    pub(super) fn bring_back(&mut self, node: NodeId, excused: bool) {
        if let Some(seen) = self.nodes.get_mut(&node) {
            seen.runs = true;
        }
        if self.is_refused(&node) {
            return;
        }
        self.appear(node);
        if let Some(seen) = self.nodes.get_mut(&node) {
            seen.excused = excused;
        }
        // Without a quorum a non-voter may have observed in the leader's place, but only until there is a quorum again.
        if !self.is_up(&self.leader) || !self.voters.contains(&self.leader) {
            self.elect();
        }
    }

    /// Elects the first living voter, which leads if there is a quorum; without a living voter any other node observes.
    pub(super) fn elect(&mut self) {
        let up = |node: &&NodeId| self.is_up(node);
        let successor = self.voters.iter().find(up).or_else(|| self.nodes.keys().find(up));
        self.leader = successor.copied().unwrap_or(self.leader);
    }

    /// An operator declares another topology.
    pub(super) fn declare(&mut self, shape: TestShape) {
        (self.shape, self.declared_at_ms) = (shape, self.now_ms);
    }

    pub(super) fn join(&mut self, node: NodeId) {
        self.appear(node);
        let admitted = admission(&self.observe(), &self.intent(), node, &name(&node), "a join token");
        self.roles
            .apply(&admitted, self.now_ms)
            .expect("a new key with a new name is admitted");
        self.blocks += 1;
    }

    pub(super) fn is_up(&self, node: &NodeId) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|seen| seen.membership != MemberLiveness::Dead || seen.reachable)
    }

    pub(super) fn is_lost(&self, node: &NodeId) -> bool {
        !self.is_up(node)
    }

    pub(super) fn survives(&self, voters: &BTreeSet<NodeId>) -> Option<usize> {
        survives(voters, |node| self.is_lost(node))
    }

    pub(super) fn intent(&self) -> RoleIntent<'_> {
        RoleIntent {
            topology: &self.shape,
            standbys: self.standbys,
            placement: self.placement,
            lingers_ms: self.lingers_ms,
            declared_at_ms: self.declared_at_ms,
        }
    }

    pub(super) fn observe(&self) -> PolicyObservations {
        let zone_of = |node: &NodeId| {
            self.initial_members
                .get(node)
                .map(|initial_member| initial_member.location.clone())
        };
        let membership = self.nodes.iter().map(|(node, seen)| {
            let location = zone_of(node).filter(|location| location.zone.is_some());
            let log_went_back = self.is_refused(node);
            let TestNode {
                membership,
                since_ms,
                excused,
                lacks_programs,
                ..
            } = *seen;
            (
                *node,
                NodeObservation {
                    membership,
                    since_ms,
                    excused,
                    location,
                    log_went_back,
                    lacks_programs,
                },
            )
        });
        let replicating = self
            .nodes
            .iter()
            .filter(|(node, _)| **node != self.leader && (self.voters.contains(node) || self.learners.contains(node)));
        let replication = replicating.map(|(node, seen)| {
            let caught_up = seen.reachable && seen.caught_up_at_ms.is_some_and(|at_ms| at_ms <= self.now_ms);
            (
                *node,
                ReplicationStatus {
                    reachable: seen.reachable,
                    caught_up,
                    lag: seen.lag,
                },
            )
        });
        PolicyObservations {
            leader: self.leader,
            chain_head: self.head(),
            roles: self.roles.clone(),
            membership: membership.collect(),
            replication: replication.collect(),
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            membership_change_in_flight: self.in_flight,
            founders: self.initial_members.clone(),
        }
    }

    pub(super) fn head(&self) -> Digest {
        let mut bytes = [0; Digest::BYTES];
        bytes[..8].copy_from_slice(&self.blocks.to_be_bytes());
        Digest::from_bytes(bytes)
    }

    /// Returns true if there is a leader with a quorum.
    pub(super) fn has_leader(&self) -> bool {
        self.is_up(&self.leader) && self.survives(&self.voters).is_some()
    }

    /// Returns the leader's plan; an empty one if the whole cluster is down.
    pub(super) fn plan(&self) -> RolePlan {
        if self.is_lost(&self.leader) {
            return RolePlan {
                parent: self.head(),
                ..RolePlan::default()
            };
        }
        plan(&self.observe(), &self.intent(), self.now_ms)
    }

    /// Executes one step, and advances the time a little.
    pub(super) fn execute(&mut self, step: &PlanStep) {
        match step {
            PlanStep::Commit(transition) => {
                self.roles
                    .apply(transition, self.now_ms)
                    .expect("the machine accepts what is planned");
                self.blocks += 1;
            }
            PlanStep::Note(note) => self
                .roles
                .apply_note(note)
                .expect("the machine accepts what is planned"),
            PlanStep::SetMembership { voters, learners } => {
                let caught_up_at_ms = self.now_ms + CATCH_UP_MS;
                for (node, seen) in &mut self.nodes {
                    let replicates = voters.contains(node) || learners.contains(node);
                    seen.caught_up_at_ms = replicates.then(|| seen.caught_up_at_ms.unwrap_or(caught_up_at_ms));
                }
                (self.voters, self.learners) = (voters.clone(), learners.clone());
                if !self.voters.contains(&self.leader) {
                    self.elect();
                }
                self.forget_positions();
            }
            PlanStep::TransferLeader { to } => self.leader = *to,
            PlanStep::WaitCaughtUp { .. } => self.now_ms += CATCH_UP_MS,
        }
        self.now_ms += 1;
    }

    /// Allows nodes that no longer vote to return with an empty log.
    fn forget_positions(&mut self) {
        let forgotten = self
            .nodes
            .iter()
            .filter(|(node, seen)| seen.went_back && seen.runs && !self.voters.contains(node));
        let forgotten: Vec<NodeId> = forgotten.map(|(node, _)| *node).collect();
        forgotten.into_iter().for_each(|node| self.bring_back(node, false));
    }

    pub(super) fn ask(&self, kind: OperatorRequestKind, node: NodeId) -> Result<Vec<PlanStep>, OperatorRequestRefused> {
        admissible(
            &OperatorRequest { node, kind },
            &self.observe(),
            &self.intent(),
            self.now_ms,
        )
    }
}
