//! Properties that hold for random histories of clusters with every topology.
//!
//! A history is a list of events; after each one some or all steps of the plan are executed, so that events hit plans
//! that are half done. The checks run before and after every single step.

use proptest::prelude::*;
use revoada_attest::{NodeId, TransitionKind};

use super::cluster::{TestCluster, TestShape, id};
use crate::policy::{OperatorRequestKind, PlanStep, PlannedNodes, rehearse, voters_declared};
use crate::roles::{MemberLiveness, NodeRecord, PendingRoleChange};
use crate::topology::{MeshAllPeers, TopologyStrategy as _};

#[derive(Debug, Clone)]
enum Event {
    Join,
    Lose(u8),
    Return(u8),
    Start(u8),
    Flap(u8),
    Suspect(u8),
    Empty(u8),
    Ask(OperatorRequestKind, u8),
    Pass(u64),
}

fn event() -> impl Strategy<Value = Event> {
    let kinds = [
        OperatorRequestKind::Promote,
        OperatorRequestKind::Demote,
        OperatorRequestKind::Drain,
        OperatorRequestKind::Quarantine,
        OperatorRequestKind::Restore,
    ];
    prop_oneof![
        1 => Just(Event::Join),
        4 => (1..10u8).prop_map(Event::Lose),
        4 => (1..10u8).prop_map(Event::Return),
        1 => (1..10u8).prop_map(Event::Start),
        2 => (1..10u8).prop_map(Event::Flap),
        1 => (1..10u8).prop_map(Event::Suspect),
        2 => (1..10u8).prop_map(Event::Empty),
        3 => (prop::sample::select(kinds.to_vec()), 1..10u8).prop_map(|(kind, node)| Event::Ask(kind, node)),
        2 => (0..120_000u64).prop_map(Event::Pass),
        1 => Just(Event::Pass(700_000)),
    ]
}

fn shape() -> impl Strategy<Value = TestShape> {
    let own = [
        TestShape::Fixed(1),
        TestShape::Fixed(3),
        TestShape::Fixed(5),
        TestShape::AllOdd,
        TestShape::Ratio,
        TestShape::Even,
    ];
    prop::sample::select([&own[..], &TestShape::BUILT_IN, &[TestShape::witnessed()]].concat())
}

/// Generates a history: the topology, the number of initial members and of standbys, and events, each with the number
/// of steps that follow it.
fn history() -> impl Strategy<Value = (TestShape, u8, usize, Vec<(Event, usize)>)> {
    let steps = prop_oneof![2 => 0..5usize, 3 => Just(usize::MAX)];
    (
        shape(),
        1..8u8,
        0..3usize,
        prop::collection::vec((event(), steps), 1..40),
    )
}

/// A cluster whose steps are checked as they are executed.
struct Watched {
    cluster: TestCluster,
    /// Number of failures, drains, quarantines and demotions of voters, requested exchanges, and additional declared
    /// voters.
    causes: usize,
    /// Number of times that a voter's disk was emptied.
    emptied: usize,
    promotions: usize,
    demotions: usize,
}

impl Watched {
    fn bootstrapped(shape: TestShape, initial_members: u8, standbys: usize) -> Self {
        Self::bootstrapped_in(&[], shape, initial_members, standbys)
    }

    fn bootstrapped_in(zones: &[&str], shape: TestShape, initial_members: u8, standbys: usize) -> Self {
        let cluster = TestCluster::bootstrapped(initial_members, shape, standbys, zones);
        let mut watched = Self {
            cluster,
            causes: 0,
            emptied: 0,
            promotions: 0,
            demotions: 0,
        };
        watched.settle();
        watched
    }

    fn declared(&self) -> usize {
        voters_declared(&self.cluster.shape, self.cluster.roles.members().count())
    }

    fn votes(&self, node: &NodeId) -> bool {
        self.cluster.voters.contains(node) || self.cluster.roles.get(node).is_some_and(|record| record.is_voter())
    }

    fn lose(&mut self, node: NodeId) {
        if self.cluster.nodes.contains_key(&node) && self.cluster.is_up(&node) {
            // One voter becomes three, never two: a promotion is undone if its partner fails before its own.
            let is_promoting = |record: &NodeRecord| record.moving == Some(PendingRoleChange::Promoting);
            let may_be_partner = self.cluster.roles.members().any(is_promoting);
            self.causes += usize::from(self.votes(&node) || may_be_partner);
            self.cluster.lose(node);
        } else if self.cluster.is_refused(&node) {
            self.cluster.lose(node);
        }
    }

    fn empty(&mut self, node: NodeId) {
        if self.cluster.nodes.contains_key(&node) {
            self.lose(node);
            self.emptied += usize::from(self.cluster.voters.contains(&node));
            self.cluster.go_back(node);
        }
    }

    fn bring_back(&mut self, node: NodeId, excused: bool) {
        if self.cluster.nodes.contains_key(&node) && self.cluster.is_lost(&node) {
            self.cluster.bring_back(node, excused);
        }
    }

    fn happen(&mut self, event: &Event) {
        match *event {
            Event::Join if self.cluster.nodes.len() < 9 && self.cluster.has_leader() => {
                let declared = self.declared();
                let number = u8::try_from(self.cluster.nodes.len() + 1).expect("nine nodes at most");
                self.cluster.join(id(number));
                self.causes += self.declared().saturating_sub(declared);
            }
            Event::Join => {}
            Event::Lose(number) => self.lose(id(number)),
            Event::Return(number) => self.bring_back(id(number), false),
            Event::Start(number) => self.bring_back(id(number), true),
            Event::Flap(number) => {
                for _ in 0..4 {
                    self.lose(id(number));
                    self.run(1);
                    self.bring_back(id(number), false);
                    self.run(1);
                }
            }
            Event::Suspect(number) => {
                if let Some(seen) = self.cluster.nodes.get_mut(&id(number)).filter(|seen| seen.reachable) {
                    seen.membership = MemberLiveness::Suspect;
                }
            }
            Event::Empty(number) => self.empty(id(number)),
            Event::Ask(kind, number) => {
                if let Ok(steps) = self.cluster.ask(kind, id(number)) {
                    self.causes += usize::from(kind != OperatorRequestKind::Restore);
                    steps.iter().for_each(|step| self.execute(step));
                }
            }
            Event::Pass(passed_ms) => self.cluster.now_ms += passed_ms,
        }
    }

    fn execute(&mut self, step: &PlanStep) {
        let had_quorum = self.cluster.survives(&self.cluster.voters).is_some();
        self.check(step);
        self.cluster.execute(step);
        let voters = &self.cluster.voters;
        assert!(!voters.is_empty(), "a cluster without voters");
        assert!(
            !had_quorum || self.cluster.survives(voters).is_some(),
            "{step:?} loses the quorum"
        );
    }

    fn check(&mut self, step: &PlanStep) {
        let cluster = &self.cluster;
        match step {
            PlanStep::Commit(transition) => {
                let node = &transition.node;
                let record = cluster.roles.get(node);
                // Not computed by the product's own `is_damped`, whose errors this has to catch.
                let changed_ms = record.and_then(|record| record.changed_at_ms);
                let damped_at = |changed_ms: Option<u64>, at_ms: u64| {
                    changed_ms.is_some_and(|changed_ms| {
                        changed_ms > cluster.declared_at_ms && at_ms.saturating_sub(changed_ms) < 60_000
                    })
                };
                let damped = damped_at(changed_ms, cluster.now_ms);
                let voters = || cluster.roles.members().filter(|record| record.is_voter());
                match transition.kind {
                    TransitionKind::Promote => {
                        assert!(!cluster.is_lost(node), "a lost node is promoted: {transition:?}");
                        // An unreachable node counts as long as its role is a voter's; if its demotion is committed,
                        // until the membership has followed, unless another node was promoted in its place.
                        let gone = |record: &&NodeRecord| {
                            cluster.is_lost(&record.id) && (record.is_voter() || cluster.voters.contains(&record.id))
                        };
                        let gone: Vec<&NodeRecord> = cluster.roles.members().filter(gone).collect();
                        let entering = voters().filter(|record| {
                            record.moving == Some(PendingRoleChange::Promoting) && !cluster.voters.contains(&record.id)
                        });
                        let replaces = gone.iter().any(|record| record.is_voter()) || gone.len() > entering.count();
                        assert!(!damped || replaces, "damping is broken: {transition:?}");
                        self.promotions += 1;
                    }
                    TransitionKind::Demote => {
                        // A damped node completes an exchange only if no other node could have started it.
                        let completes = voters().any(|chosen| {
                            let half_done = chosen.moving == Some(PendingRoleChange::Promoting)
                                && !cluster.voters.contains(&chosen.id);
                            let begun_ms = chosen.changed_at_ms.unwrap_or(cluster.now_ms);
                            half_done && voters().all(|record| damped_at(record.changed_at_ms, begun_ms))
                        });
                        // It was promoted together with a node that died before either voted.
                        let is_undone = record.is_some_and(|record| {
                            record.moving == Some(PendingRoleChange::Promoting) && !cluster.voters.contains(node)
                        });
                        let exempt = cluster.is_lost(node) || completes || is_undone;
                        // A node that is merely dead keeps its vote unless another one votes in its place.
                        let forgot = |node: &&NodeId| cluster.nodes.get(*node).is_some_and(|seen| seen.went_back);
                        if cluster.is_lost(node) && !cluster.is_refused(node) {
                            let kept = cluster.voters.len() - cluster.voters.iter().filter(forgot).count();
                            let left = voters().count() - 1;
                            assert!(
                                left >= kept.min(self.declared()),
                                "a dead voter is let go: {transition:?}"
                            );
                        }
                        assert!(!damped || exempt, "damping is broken: {transition:?}");
                        self.demotions += 1;
                    }
                    TransitionKind::Quarantine => self.causes += usize::from(self.votes(node)),
                    TransitionKind::Reassign => assert!(!damped, "damping is broken: {transition:?}"),
                    TransitionKind::Admit | TransitionKind::Restore | TransitionKind::Evict => {}
                }
            }
            PlanStep::SetMembership { voters, learners } => {
                let grown_even = voters.len().is_multiple_of(2) && !cluster.voters.len().is_multiple_of(2);
                let forgot = |node: &&NodeId| cluster.nodes.get(*node).is_some_and(|seen| seen.went_back);
                let let_go = cluster.voters.difference(voters).filter(forgot).count();
                let fewer = cluster.voters.len().saturating_sub(voters.len());
                assert!(
                    !grown_even || 0 < fewer && fewer <= let_go,
                    "an even number of voters on purpose: {step:?}"
                );
                let entering = voters.difference(&cluster.voters);
                entering.for_each(|node| assert!(!cluster.is_lost(node), "a lost node enters: {step:?}"));
                assert!(voters.is_disjoint(learners), "a voter is a learner: {step:?}");
            }
            PlanStep::TransferLeader { to } => {
                assert!(
                    cluster.voters.contains(to) && !cluster.is_lost(to),
                    "leadership goes astray: {step:?}"
                );
            }
            PlanStep::Note(_) | PlanStep::WaitCaughtUp { .. } => {}
        }
    }

    /// Executes at most `steps` steps, planning again after each. Returns true if nothing is left to do.
    fn run(&mut self, steps: usize) -> bool {
        let bound = 20 + 12 * self.cluster.nodes.len();
        let start = self.cluster.survives(&self.cluster.voters);
        let mut least = start;
        for _ in 0..steps.min(bound) {
            let plan = self.cluster.plan();
            assert_eq!(plan, self.cluster.plan(), "one sight gives one plan");
            assert_eq!(plan.parent, self.cluster.head());
            let Some(step) = plan.steps.first() else {
                let end = self.cluster.survives(&self.cluster.voters);
                assert!(
                    least >= start.min(end),
                    "redundancy dips: {start:?}, {least:?}, {end:?}"
                );
                return true;
            };
            self.execute(step);
            least = least.min(self.cluster.survives(&self.cluster.voters));
        }
        assert!(
            steps < bound,
            "it does not converge within {bound} steps: {:?}",
            self.cluster.plan()
        );
        false
    }

    fn settle(&mut self) {
        assert!(self.run(usize::MAX));
    }

    /// Checks that the reaction is bounded by the failures: no promotion without a cause of its own, and no demotion
    /// without a promotion before it or the failure of the node that a promotion brought in.
    fn check_reaction(&self) {
        let Self {
            causes,
            promotions,
            demotions,
            ..
        } = self;
        // A witness that was replaced takes its vote back, which is a second promotion for that cause.
        let returns = self.cluster.shape.witness().map_or(0, |_| *causes);
        assert!(
            *promotions <= causes + returns,
            "{promotions} promotions for {causes} causes"
        );
        assert!(
            *demotions <= promotions + self.emptied,
            "{demotions} demotions for {promotions} promotions"
        );
    }

    /// Checks that the voters are those of the topology, as far as the living nodes allow.
    fn check_shape(&self) {
        let cluster = &self.cluster;
        let declared = self.declared();
        let fit = |node: &NodeId| cluster.roles.get(node).is_some_and(|record| record.is_fit());
        let alive = |node: &NodeId| {
            *node == cluster.leader
                || cluster
                    .nodes
                    .get(node)
                    .is_some_and(|seen| seen.membership == MemberLiveness::Alive)
        };
        let able: Vec<NodeId> = cluster
            .roles
            .members()
            .map(|record| record.id)
            .filter(|node| fit(node) && alive(node))
            .collect();
        let voters = &cluster.voters;
        let even = voters.len().is_multiple_of(2);
        assert!(
            !even || self.emptied > 0 && able.len() < declared,
            "{} voters",
            voters.len()
        );
        assert!(voters.len() <= declared, "{} voters of {declared}", voters.len());
        let by_role = cluster
            .roles
            .members()
            .filter(|record| record.is_voter())
            .map(|record| record.id);
        if able.len() >= declared {
            assert_eq!(voters.len(), declared, "there are enough: {able:?}");
            let sound = |node: &NodeId| fit(node) && !cluster.is_lost(node);
            assert!(
                voters.iter().all(sound),
                "somebody votes who should not, and could be replaced"
            );
            assert!(by_role.eq(voters.iter().copied()), "the membership follows the roles");
            let workers = able.iter().filter(|node| !voters.contains(node)).count();
            assert!(
                cluster.learners.len() >= workers.min(cluster.standbys),
                "standbys are missing"
            );
        }
    }
}

#[test]
fn a_promotion_is_repeated_after_its_partner_has_failed() {
    let mut watched = Watched::bootstrapped(TestShape::Fixed(3), 1, 0);
    watched.happen(&Event::Join);
    watched.happen(&Event::Join);
    watched.run(3);
    watched.happen(&Event::Flap(3));
    watched.run(2);
    watched.happen(&Event::Pass(700_000));
    watched.settle();
    assert_eq!((watched.promotions, watched.demotions), (3, 1));
    watched.check_reaction();
    watched.check_shape();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn invariant_any_history_with_a_quorum_ends_in_the_desired_topology(
        (shape, initial_members, standbys, events) in history(),
    ) {
        let mut watched = Watched::bootstrapped(shape, initial_members, standbys);
        for (event, steps) in &events {
            watched.happen(event);
            watched.run(*steps);
            watched.check_reaction();
        }
        // Damping and quarantines end eventually; nodes that are down stay down.
        for _ in 0..3 {
            watched.cluster.now_ms += 61_000;
            watched.settle();
        }
        watched.check_reaction();
        if watched.cluster.survives(&watched.cluster.voters).is_some() {
            watched.check_shape();
        }
    }

    #[test]
    fn invariant_the_plan_is_empty_without_a_failure(
        (shape, initial_members, standbys) in (shape(), 1..9u8, 0..4usize),
        passed_ms in 0..10_000_000u64,
    ) {
        let mut watched = Watched::bootstrapped(shape, initial_members, standbys);
        watched.check_shape();
        watched.cluster.now_ms += passed_ms;
        let plan = watched.cluster.plan();
        prop_assert!(plan.is_empty(), "{plan:?}");
    }

    /// Another declaration waits for no minute, and the cluster never tolerates fewer failures than before or after it.
    #[test]
    fn invariant_a_topology_change_converges_promptly_and_as_rehearsed(
        (first, initial_members, standbys) in (shape(), 1..9u8, 0..4usize),
        shapes in prop::collection::vec(shape(), 1..5),
    ) {
        let mut watched = Watched::bootstrapped(first, initial_members, standbys);
        let begun_ms = watched.cluster.now_ms;
        for shape in shapes {
            watched.cluster.declare(shape);
            let (cluster, nodes) = (&watched.cluster, PlannedNodes::default());
            let rehearsal = rehearse(&cluster.observe(), &cluster.intent(), &nodes, cluster.now_ms);
            let before = watched.cluster.voters.len();
            watched.settle();
            let last = rehearsal.steps.last().map_or(before, |step| step.voters);
            prop_assert_eq!(last, watched.cluster.voters.len(), "{:?}", rehearsal);
            watched.check_shape();
        }
        prop_assert!(watched.cluster.now_ms - begun_ms < 30_000);
    }

    /// The cluster recovers without spare nodes and without an operator, as long as there is a quorum.
    #[test]
    fn invariant_the_voter_count_recovers_after_nodes_lose_their_logs(
        (shape, initial_members, standbys) in (shape(), 1..9u8, 0..3usize),
        (emptied, more) in (1..9u8, 1..9u8),
    ) {
        let mut watched = Watched::bootstrapped(shape, initial_members, standbys);
        let voters = watched.cluster.voters.len();
        watched.empty(id(emptied));
        watched.empty(id(more));
        if watched.cluster.survives(&watched.cluster.voters).is_none() {
            return Ok(());
        }
        for _ in 0..2 {
            watched.settle();
            watched.cluster.now_ms += 61_000;
        }
        watched.settle();
        watched.check_shape();
        watched.check_reaction();
        prop_assert_eq!(watched.cluster.voters.len(), voters);
        prop_assert!(watched.cluster.nodes.values().all(|seen| !seen.went_back && seen.membership == MemberLiveness::Alive));
    }

    #[test]
    fn invariant_a_plan_gives_the_same_result_executed_at_once_or_stepwise(
        (shape, initial_members, _, events) in history(), zones in zones(),
    ) {
        let events: Vec<Event> = events.into_iter().map(|(event, _)| event).collect();
        executed_whole_comes_to_the_same(&zones, shape, initial_members, &events);
    }
}

/// Generates the zones of the initial members: none, or three in random order.
fn zones() -> impl Strategy<Value = Vec<&'static str>> {
    prop_oneof![
        Just(Vec::new()),
        prop::collection::vec(prop::sample::select(vec!["a", "b", "c"]), 8),
    ]
}

fn executed_whole_comes_to_the_same(zones: &[&str], shape: TestShape, initial_members: u8, events: &[Event]) {
    // All non-voters are standbys that have caught up: this test is not about the order in which they are ready.
    let mut watched = Watched::bootstrapped_in(zones, shape, initial_members, 9);
    for event in events.iter().filter(|event| !matches!(event, Event::Join)) {
        watched.happen(event);
        watched.cluster.now_ms += 1_000;
        let mut whole = watched.cluster.clone();
        for step in whole.plan().steps {
            // The old leader executes nothing after it has handed over.
            let handed_over = matches!(step, PlanStep::TransferLeader { .. });
            whole.execute(&step);
            if handed_over {
                break;
            }
        }
        let mut whole = Watched {
            cluster: whole,
            causes: 0,
            emptied: 0,
            promotions: 0,
            demotions: 0,
        };
        whole.settle();
        watched.settle();
        assert_eq!(whole.cluster.voters, watched.cluster.voters);
        let roles = |watched: &Watched| -> Vec<_> {
            let members = watched.cluster.roles.members();
            members
                .map(|record| (record.name.clone(), record.role, record.state()))
                .collect()
        };
        assert_eq!(roles(&whole), roles(&watched));
    }
}

/// An operator demoted 3 and wants it to vote again, for which it has to wait a minute; meanwhile 6 has replaced 4.
/// After that minute 6 is damped, so 3 gets the place of 2. The plan after 3's promotion must not demote 6 instead.
#[test]
fn an_exchange_ends_with_the_node_that_it_was_granted_for() {
    let mut events = vec![
        Event::Ask(OperatorRequestKind::Demote, 3),
        Event::Pass(40_000),
        Event::Lose(5),
        Event::Lose(4),
        Event::Start(5),
        Event::Start(4),
        Event::Pass(8_000),
        Event::Ask(OperatorRequestKind::Promote, 3),
    ];
    events.extend([const { Event::Pass(0) }; 10]);
    executed_whole_comes_to_the_same(&[], TestShape::Fixed(3), 6, &events);
}

/// All seven nodes vote; 1 and 2 lost their logs and wait as learners. 3 loses its log as well, and 1 replaces it. The
/// plan after 1's promotion must not keep 3, which would make six voters and block every further step.
#[test]
fn replacing_a_voter_that_lost_its_log_keeps_the_voter_count_odd() {
    let events = [1, 2, 3].map(Event::Empty);
    executed_whole_comes_to_the_same(&[], TestShape::AllOdd, 7, &events);
}

/// 2 is quarantined and 6 promoted in its place, 3 lost its log and was demoted without a replacement, and the
/// membership has followed neither when 1 dies. 6 must not count as the replacement of 1: that would leave four voters,
/// one of them dead.
#[test]
fn a_dead_voter_is_not_demoted_for_the_replacement_of_another_voter() {
    let events = [
        (Event::Join, 0),
        (Event::Join, 0),
        (Event::Ask(OperatorRequestKind::Promote, 1), usize::MAX),
        (Event::Flap(2), 4),
        (Event::Empty(3), 2),
        (Event::Lose(1), 0),
    ];
    let mut watched = Watched::bootstrapped(TestShape::Fixed(5), 4, 1);
    for (event, steps) in &events {
        watched.happen(event);
        watched.run(*steps);
    }
    watched.cluster.now_ms += 61_000;
    watched.settle();
    watched.check_reaction();
    assert_eq!(watched.cluster.voters, [1, 3, 4, 5, 6].map(id).into());
}

/// 4 lost its log and is demoted without a replacement, and 6 was promoted to replace 2, which is quarantined. The
/// plan must stay the same while 4's demotion is committed and 2's is not.
#[test]
fn a_demotion_without_a_replacement_is_not_paired_with_another_promotion() {
    let events = [Event::Lose(1), Event::Flap(2), Event::Empty(6), Event::Empty(4)];
    executed_whole_comes_to_the_same(&[], TestShape::BuiltIn(&MeshAllPeers), 6, &events);
}

/// 1 lost its log, was demoted without a replacement, and the membership has not followed; 5, which changed its role a
/// moment ago, replaces it all the same once it may.
#[test]
fn damping_does_not_block_the_replacement_of_a_voter_that_lost_its_log() {
    let events = [
        (Event::Lose(3), 1),
        (Event::Flap(5), 2),
        (Event::Join, usize::MAX),
        (Event::Join, 2),
        (Event::Lose(6), 3),
        (Event::Empty(1), 2),
        (Event::Ask(OperatorRequestKind::Restore, 5), 2),
    ];
    let mut watched = Watched::bootstrapped(TestShape::AllOdd, 6, 0);
    for (event, steps) in &events {
        watched.happen(event);
        watched.run(*steps);
    }
    assert!(watched.cluster.roles.get(&id(5)).is_some_and(NodeRecord::is_voter));
    watched.settle();
    watched.check_reaction();
}
