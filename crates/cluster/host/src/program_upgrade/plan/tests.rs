use super::RestartRank::{Leader, Standby, Untrusted, Voter, Worker};
use super::*;
use crate::program_upgrade::model::RolloutReport;
use crate::program_upgrade::pinned::record;

/// A cluster whose nodes obey at once. They are called by their positions.
struct ObedientCluster {
    record: RolloutRecord,
    view: RolloutClusterView,
    /// The batches that have restarted.
    restarts: Vec<Vec<usize>>,
    writes: usize,
}

impl ObedientCluster {
    fn of(ranks: &[RestartRank]) -> Self {
        let nodes = ranks.iter().zip(0_u16..).map(|(rank, number)| RolloutNodeView {
            id: NodeId::from_bytes(std::array::from_fn(|index| number.to_le_bytes()[index % 2])),
            name: number.to_string(),
            rank: *rank,
            is_alive: true,
            state: RolloutNodeState::Waiting,
            silence: Duration::ZERO,
        });
        Self {
            record: record(),
            view: RolloutClusterView {
                nodes: nodes.collect(),
                are_voters_caught_up: true,
                feature_level: 6,
            },
            restarts: Vec::new(),
            writes: 0,
        }
    }

    /// Lets each node take a step, or serve for ten seconds, and then the leader decide.
    fn round(&mut self) {
        let mut restarted = Vec::new();
        for (number, node) in self.view.nodes.iter_mut().enumerate().filter(|(_, node)| node.is_alive) {
            let has_turn = match node.rank {
                Untrusted => self.record.phase.has_ended(),
                _ => self.record.turns.contains(&node.id),
            };
            let step = step(&self.record, has_turn, &node.state, self.view.feature_level);
            restarted.extend(matches!(step, RolloutStep::Switch | RolloutStep::GoBack).then_some(number));
            node.state = match (step, node.state.clone()) {
                (RolloutStep::Prepare { .. }, _) => RolloutNodeState::Ready { version: "1.0".into() },
                (RolloutStep::Switch, _) => RolloutNodeState::Trying { served_ms: 0 },
                (RolloutStep::GoBack, _) => RolloutNodeState::Reverted,
                (_, RolloutNodeState::Trying { served_ms: 50_000 }) => RolloutNodeState::Upgraded,
                (_, RolloutNodeState::Trying { served_ms }) => RolloutNodeState::Trying {
                    served_ms: served_ms + 10_000,
                },
                (_, state) => state,
            };
        }
        self.restarts.extend((!restarted.is_empty()).then_some(restarted));
        let next = advance(&self.record, &self.view);
        self.writes += usize::from(next != self.record);
        self.record = next;
    }

    fn run(&mut self, rounds: usize) -> RolloutPhase {
        (0..rounds).for_each(|_| self.round());
        self.record.phase
    }

    fn roll_back(&mut self) {
        let why = String::new();
        self.record.revert(RolloutFailure { node: None, why });
    }

    fn fail(&mut self, node: usize) {
        self.view.nodes[node].state = RolloutNodeState::Failed { why: "no".into() };
    }
}

#[test]
fn a_standby_serves_for_the_whole_trial_before_workers_voters_and_the_leader_switch() {
    let mut cluster = ObedientCluster::of(&[Leader, Voter, Voter, Standby, Worker, Untrusted]);
    assert_eq!(cluster.run(7), RolloutPhase::Trial);
    assert_eq!(cluster.restarts, [[3]]);
    assert_eq!(cluster.run(40), RolloutPhase::Done);
    assert_eq!(cluster.restarts, [[3], [4], [1], [2], [0], [5]]);
    assert_eq!(cluster.record.version, "1.0");
}

#[test]
fn a_single_node_is_its_own_first_one_and_an_untrusted_one_never_is() {
    let mut cluster = ObedientCluster::of(&[Untrusted, Leader]);
    assert_eq!(cluster.run(40), RolloutPhase::Done);
    assert_eq!(cluster.restarts, [[1], [0]]);
}

#[test]
fn only_the_first_node_passes_the_trial() {
    let mut cluster = ObedientCluster::of(&[Leader, Standby, Untrusted]);
    assert_eq!(cluster.run(2), RolloutPhase::Trial);
    cluster.view.nodes[1].state = RolloutNodeState::Replaced;
    cluster.view.nodes[2].state = RolloutNodeState::Upgraded;
    assert_eq!(cluster.run(1), RolloutPhase::Preparing);
}

#[test]
fn no_report_of_an_untrusted_node_changes_a_rollout_or_its_rollback() {
    let course = |lie: Option<RolloutNodeState>| {
        let mut cluster = ObedientCluster::of(&[Leader, Voter, Voter, Worker, Untrusted]);
        cluster.view.nodes.truncate(4 + usize::from(lie.is_some()));
        let mut records = Vec::new();
        for round in 0..60 {
            if round == 40 {
                assert_eq!(cluster.record.phase, RolloutPhase::Done, "{lie:?}");
                cluster.roll_back();
            }
            cluster.round();
            if let Some(lie) = &lie {
                cluster.view.nodes[4].state = lie.clone();
            }
            records.push(cluster.record.clone());
        }
        records
    };
    let undisturbed = course(None);
    for lie in [
        RolloutNodeState::Unknown,
        RolloutNodeState::Fetching,
        RolloutNodeState::Ready { version: "9".into() },
        RolloutNodeState::Trying { served_ms: 0 },
        RolloutNodeState::Failed { why: "no".into() },
    ] {
        assert_eq!(course(Some(lie)), undisturbed);
    }
}

#[test]
fn untrusted_nodes_follow_in_ten_batches_at_most() {
    let seconds = |position, count| untrusted_delay(&record(), position, count).as_secs();
    assert_eq!([seconds(0, 1), seconds(1, 2)], [0, 5]);
    assert_eq!([99, 100, 999].map(|position| seconds(position, 1000)), [0, 5, 45]);
}

#[test]
fn a_thousand_nodes_switch_in_bounded_batches_with_few_writes() {
    let mut ranks = vec![Leader, Voter, Voter];
    ranks.resize(1000, Worker);
    let mut cluster = ObedientCluster::of(&ranks);
    assert_eq!(cluster.run(70), RolloutPhase::Done);
    assert_eq!(cluster.restarts.iter().map(Vec::len).max(), Some(BATCH_NODES_MAX));
    assert!(cluster.writes <= 30, "{}", cluster.writes);
}

#[test]
fn no_voter_restarts_while_another_one_is_down_or_behind() {
    let mut cluster = ObedientCluster::of(&[Leader, Voter, Voter, Standby]);
    cluster.view.nodes[2].is_alive = false;
    assert_eq!(cluster.run(40), RolloutPhase::Spreading);
    assert_eq!(cluster.view.held_up().unwrap(), "the voter 2 is down");
    cluster.view.nodes[2].is_alive = true;
    cluster.view.are_voters_caught_up = false;
    cluster.run(40);
    assert_eq!(cluster.restarts, [[3]]);
    cluster.view.are_voters_caught_up = true;
    assert_eq!(cluster.run(40), RolloutPhase::Done);
}

#[test]
fn a_new_leader_waits_for_the_node_whose_turn_it_is() {
    let mut cluster = ObedientCluster::of(&[Leader, Voter, Voter, Standby]);
    while cluster.restarts.len() < 2 {
        cluster.round();
    }
    cluster.view.nodes[1].state = RolloutNodeState::Unknown;
    assert_eq!(advance(&cluster.record, &cluster.view), cluster.record);
}

#[test]
fn a_refusal_stops_the_rollout_before_any_node_restarts() {
    let mut cluster = ObedientCluster::of(&[Leader, Voter, Voter, Worker]);
    cluster.fail(3);
    assert_eq!(cluster.run(5), RolloutPhase::Reverted);
    assert!(cluster.restarts.is_empty() && cluster.record.keeps.is_empty());
    assert_eq!(cluster.record.failure.unwrap().node.unwrap(), "3");
}

#[test]
fn a_failure_of_the_last_node_sends_the_others_back_one_by_one() {
    let mut cluster = ObedientCluster::of(&[Leader, Voter, Voter, Worker]);
    while cluster.restarts.len() < 4 {
        cluster.round();
    }
    cluster.fail(0);
    assert_eq!(cluster.run(20), RolloutPhase::Reverted);
    assert_eq!(cluster.restarts[4..], [[3], [1], [2]]);
}

#[test]
fn a_first_node_that_never_returns_fails_the_rollout() {
    let mut cluster = ObedientCluster::of(&[Leader, Voter, Voter, Standby]);
    cluster.run(2);
    cluster.view.nodes[3].is_alive = false;
    assert_eq!(cluster.run(20), RolloutPhase::Trial);
    cluster.view.nodes[3].silence = Duration::from_secs(121);
    assert_eq!(cluster.run(5), RolloutPhase::Reverted);
    assert_eq!(cluster.record.failure.unwrap().why, "it has not reported for 121 s");
}

#[test]
fn nodes_that_were_down_follow_later_and_their_failures_stay_their_own() {
    let mut cluster = ObedientCluster::of(&[Leader, Worker, Worker, Worker]);
    cluster.view.nodes[2].is_alive = false;
    cluster.view.nodes[3].is_alive = false;
    assert_eq!(cluster.run(40), RolloutPhase::Done);
    cluster.view.nodes.iter_mut().for_each(|node| node.is_alive = true);
    cluster.fail(3);
    assert_eq!(cluster.run(40), RolloutPhase::Done);
    assert_eq!(cluster.restarts, [[1], [0], [2]]);
    let rests = |node: &RolloutNodeView| step(&cluster.record, false, &node.state, 6) == RolloutStep::Rest;
    assert!(cluster.view.nodes.iter().all(rests));
}

#[test]
fn no_node_is_sent_back_to_a_program_below_the_feature_level() {
    let mut cluster = ObedientCluster::of(&[Leader, Standby, Worker]);
    cluster.run(10);
    cluster.view.feature_level = 7;
    cluster.fail(2);
    assert_eq!(cluster.run(40), RolloutPhase::Done);
    assert_eq!(cluster.view.nodes[1].state, RolloutNodeState::Upgraded);
}

#[test]
fn a_turn_to_go_back_ends_when_the_feature_level_rises() {
    let mut cluster = ObedientCluster::of(&[Leader, Standby]);
    assert_eq!(cluster.run(40), RolloutPhase::Done);
    cluster.roll_back();
    cluster.round();
    assert_eq!(cluster.record.turns.len(), 1);
    cluster.view.feature_level = 7;
    assert_eq!(cluster.run(5), RolloutPhase::Reverted);
    assert_eq!(cluster.restarts, [[1], [0]]);
}

#[test]
fn a_repeated_rollout_continues_the_first_and_a_failure_sends_no_node_back() {
    let mut cluster = ObedientCluster::of(&[Leader, Worker, Worker]);
    assert_eq!(cluster.run(40), RolloutPhase::Done);
    for id in [8, 9] {
        let mut again = record();
        (again.release.id, again.feature_level) = (id, 7);
        again.follow_on(cluster.record.clone());
        assert_eq!((again.continues, again.feature_level), (Some(7), 6));
        cluster.record = again;
        cluster.view.nodes[1].state = RolloutNodeState::Waiting;
        cluster.fail(2);
        assert_eq!(cluster.run(20), RolloutPhase::Done);
    }
    assert_eq!(cluster.restarts[3..], [[1], [1]]);
    let state_of = |rollout, state| cluster.record.state_of(RolloutReport::new(rollout, state));
    assert_eq!(state_of(7, RolloutNodeState::Upgraded), RolloutNodeState::Upgraded);
    assert_eq!(state_of(6, RolloutNodeState::Upgraded), RolloutNodeState::Waiting);
    assert_eq!(state_of(8, RolloutNodeState::Replaced), RolloutNodeState::Waiting);
}

/// Returns the record of a rollout of another program, which begins after `before`.
fn another_after(before: &RolloutRecord) -> RolloutRecord {
    let mut next = record();
    next.release.id = 8;
    next.release.program.address = revoada_content::ContentAddress([8; 32]);
    next.keeps = vec![next.release.program.address];
    next.follow_on(before.clone());
    next
}

#[test]
fn a_late_node_follows_the_completed_rollout_after_a_refused_one() {
    let mut cluster = ObedientCluster::of(&[Leader, Worker]);
    cluster.view.nodes[1].is_alive = false;
    assert_eq!(cluster.run(40), RolloutPhase::Done);
    cluster.record = another_after(&cluster.record);
    assert!(cluster.record.keeps.contains(&record().release.program.address));
    cluster.fail(0);
    cluster.round();
    cluster.view.nodes[0].state = RolloutNodeState::Upgraded;
    cluster.view.nodes[1].is_alive = true;
    assert_eq!(cluster.run(40), RolloutPhase::Done);
    assert_eq!(cluster.restarts, [[0], [1]]);
    assert_eq!(cluster.record.release, record().release);
    assert_eq!(cluster.record.keeps, record().keeps);

    // A rollout that restarts a node replaces the completed one for good.
    cluster.record = another_after(&cluster.record);
    cluster.view.nodes[1].state = RolloutNodeState::Waiting;
    assert_eq!(cluster.run(2), RolloutPhase::Trial);
    assert_eq!(cluster.record.keeps, [cluster.record.release.program.address]);
    cluster.fail(1);
    assert_eq!(cluster.run(10), RolloutPhase::Reverted);
}
