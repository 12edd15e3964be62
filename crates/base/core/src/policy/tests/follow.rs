//! Tests of a cluster whose members are added and removed by name.

use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::{Digest, NodeId, Role};

use super::cluster::{id, name, names};
use crate::declaration::Placement;
use crate::policy::{
    LocatedInitialMember, OperatorRequest, OperatorRequestKind, OperatorRequestRefused, PlanStep, PolicyObservations,
    ReplicationStatus, RoleIntent, RolePlan, admissible, plan,
};
use crate::roles::{NodeLocation, Roles};
use crate::roster::{RosterChange, RosterMember};
use crate::topology::AsAsked;

const INTENT: RoleIntent<'static> = RoleIntent {
    topology: &AsAsked,
    standbys: 2,
    placement: Placement::ZoneAware,
    lingers_ms: 0,
    declared_at_ms: 0,
};

/// A cluster whose Raft membership follows at once, and whose learners have caught up if they are in `ready`.
struct Group {
    leader: NodeId,
    roles: Roles,
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    ready: BTreeSet<NodeId>,
    initial_members: u8,
    in_flight: bool,
}

impl Group {
    fn of(initial_members: u8) -> Self {
        let mut group = Self {
            leader: id(1),
            roles: Roles::default(),
            voters: (1..=initial_members).map(id).collect(),
            learners: BTreeSet::new(),
            ready: (1..=initial_members).map(id).collect(),
            initial_members,
            in_flight: false,
        };
        assert!(group.plan().is_empty(), "nothing is known of the members yet");
        let members = (1..=initial_members).map(|n| RosterMember {
            id: u64::from(n),
            name: String::new(),
            peer_urls: vec![url(n)],
            client_urls: Vec::new(),
            learner: false,
            node: Some(id(n)),
        });
        let members = members.collect();
        group.ask(RosterChange::Found { members });
        group.settle();
        group
    }

    fn ask(&mut self, change: RosterChange) {
        self.roles.roster.apply(&change).unwrap();
    }

    fn add(&mut self, n: u8, learner: bool) {
        self.ask(RosterChange::Add {
            id: u64::from(n),
            peer_urls: vec![url(n)],
            learner,
            learners_max: 1,
        });
    }

    fn introduce(&mut self, n: u8) {
        let (id, node) = (u64::from(n), id(n));
        self.ask(RosterChange::Introduce { id, node });
    }

    fn observe(&self) -> PolicyObservations {
        let others = self.voters.union(&self.learners).filter(|node| **node != self.leader);
        let replication = others.map(|node| {
            let caught_up = self.ready.contains(node);
            let (reachable, lag) = (true, 0);
            (
                *node,
                ReplicationStatus {
                    reachable,
                    caught_up,
                    lag,
                },
            )
        });
        let initial_members = (1..=self.initial_members).map(|n| {
            let (name, location) = (name(&id(n)), NodeLocation::default());
            (id(n), LocatedInitialMember { name, location })
        });
        PolicyObservations {
            leader: self.leader,
            chain_head: Digest::default(),
            roles: self.roles.clone(),
            membership: BTreeMap::new(),
            replication: replication.collect(),
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            membership_change_in_flight: self.in_flight,
            founders: initial_members.collect(),
        }
    }

    fn plan(&self) -> RolePlan {
        plan(&self.observe(), &INTENT, 1_000)
    }

    /// Executes plans until one only waits.
    fn settle(&mut self) {
        for _ in 0..20 {
            let steps = self.plan().steps;
            if steps.iter().all(|step| matches!(step, PlanStep::WaitCaughtUp { .. })) {
                return;
            }
            for step in steps {
                match step {
                    PlanStep::Commit(transition) => self.roles.apply(&transition, 1_000).unwrap(),
                    PlanStep::Note(note) => self.roles.apply_note(&note).unwrap(),
                    PlanStep::SetMembership { voters, learners } => {
                        assert!(voters.contains(&self.leader), "the leader removes itself");
                        (self.voters, self.learners) = (voters, learners);
                    }
                    PlanStep::TransferLeader { to } => self.leader = to,
                    PlanStep::WaitCaughtUp { .. } => {}
                }
            }
        }
        panic!("it does not settle: {:?}", self.plan());
    }

    fn shape(&self) -> String {
        format!("{} / {}", names(&self.voters), names(&self.learners))
    }

    fn role(&self, n: u8) -> Option<Role> {
        let record = self.roles.get(&id(n)).filter(|record| record.is_member());
        record.map(|record| record.role)
    }
}

fn url(n: u8) -> String {
    format!("http://10.0.0.{n}:2380")
}

#[test]
fn an_even_number_of_voters_or_an_unreachable_voter_causes_no_change() {
    for initial_members in 1..=5 {
        let mut group = Group::of(initial_members);
        assert_eq!(group.voters.len(), usize::from(initial_members));
        assert!((1..=initial_members).all(|n| group.role(n) == Some(Role::ControlPlane)));
        // An unreachable voter with an empty log is still a voter.
        group.ready.remove(&id(initial_members));
        assert!(group.plan().is_empty(), "{:?}", group.plan());
    }
}

#[test]
fn a_member_that_is_added_votes_once_it_has_caught_up() {
    let mut group = Group::of(1);
    group.add(2, false);
    assert!(group.plan().is_empty(), "nobody has started it: {:?}", group.plan());
    group.introduce(2);
    group.settle();
    assert_eq!(group.shape(), "n1 / n2");
    assert_eq!(group.role(2), Some(Role::Observer));
    group.ready.insert(id(2));
    group.settle();
    assert_eq!(
        (group.shape().as_str(), group.role(2)),
        ("n1 n2 / none", Some(Role::ControlPlane))
    );
    assert_eq!(group.roles.get(&id(2)).unwrap().moving, None);
}

#[test]
fn a_learner_votes_when_it_is_promoted() {
    let mut group = Group::of(2);
    group.add(3, true);
    group.introduce(3);
    group.ready.insert(id(3));
    group.settle();
    assert_eq!(group.shape(), "n1 n2 / n3");
    group.ask(RosterChange::Promote { id: 3 });
    group.settle();
    assert_eq!(group.shape(), "n1 n2 n3 / none");
}

#[test]
fn a_member_that_is_removed_is_evicted_the_leader_included() {
    let mut group = Group::of(3);
    group.ask(RosterChange::Remove { id: 3 });
    group.settle();
    assert_eq!((group.shape().as_str(), group.role(3)), ("n1 n2 / none", None));
    group.ask(RosterChange::Remove { id: 1 });
    group.settle();
    assert_eq!((group.shape().as_str(), group.leader), ("n2 / none", id(2)));
    assert_eq!((group.role(1), group.role(2)), (None, Some(Role::ControlPlane)));
    // The same for a learner, and for a member that never introduced itself.
    group.add(4, true);
    group.introduce(4);
    group.add(5, false);
    group.settle();
    group.ask(RosterChange::Remove { id: 4 });
    group.ask(RosterChange::Remove { id: 5 });
    group.settle();
    assert_eq!((group.shape().as_str(), group.role(4)), ("n2 / none", None));
}

#[test]
fn while_the_membership_changes_no_other_change_is_planned() {
    let mut group = Group::of(2);
    group.add(3, false);
    group.introduce(3);
    group.in_flight = true;
    let plan = group.plan();
    assert!(
        plan.steps.iter().all(|step| matches!(step, PlanStep::Commit(_))),
        "{plan:?}"
    );
    assert!(!plan.why.is_empty());
}

#[test]
fn an_operator_request_is_refused_when_the_member_list_decides() {
    let group = Group::of(3);
    let kind = OperatorRequestKind::Demote;
    let request = OperatorRequest { node: id(2), kind };
    assert_eq!(
        admissible(&request, &group.observe(), &INTENT, 1_000),
        Err(OperatorRequestRefused::RosterDecides)
    );
}
