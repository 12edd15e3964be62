//! The decisions of a rollout, as pure functions of its record and of the nodes' reports.
//!
//! The record names the nodes whose turn it is before they learn it, so a new leader never lets a second voter restart.
//! Untrusted nodes have no part in the record, since they may report anything: they follow its end by the clock.
//! Rejected: turns that are handed out as soon as one ends. Batches need a few writes, however many nodes there are.

#[cfg(test)]
mod tests;

use std::time::Duration;

use revoada_attest::NodeId;

use super::limits::{BATCH_NODES_MAX, BATCHES, SETTLE_MS, report_wait_max};
use super::model::{RolloutFailure, RolloutNodeState, RolloutPhase, RolloutRecord, RolloutStep};

/// The part of a node in its cluster. Trusted nodes restart in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RestartRank {
    Untrusted,
    Worker,
    Standby,
    Voter,
    Leader,
}

/// One node, as the leader sees it.
#[derive(Debug, Clone)]
pub(super) struct RolloutNodeView {
    pub id: NodeId,
    pub name: String,
    pub rank: RestartRank,
    pub is_alive: bool,
    pub state: RolloutNodeState,
    /// The time for which the leader has waited for its next report.
    pub silence: Duration,
}

/// The cluster, as the leader sees it.
#[derive(Debug, Clone)]
pub(super) struct RolloutClusterView {
    pub nodes: Vec<RolloutNodeView>,
    pub are_voters_caught_up: bool,
    pub feature_level: u32,
}

impl RolloutClusterView {
    fn alive(&self) -> impl Iterator<Item = &RolloutNodeView> {
        self.nodes.iter().filter(|node| node.is_alive)
    }

    /// Returns the reason why no voter may restart now.
    pub fn held_up(&self) -> Option<String> {
        let is_down = |node: &&RolloutNodeView| node.rank >= RestartRank::Voter && !node.is_alive;
        match self.nodes.iter().find(is_down) {
            Some(node) => Some(format!("the voter {} is down", node.name)),
            None => (!self.are_voters_caught_up).then(|| "a voter has not caught up".to_owned()),
        }
    }
}

/// Returns the time from the end of a rollout to the turn of the untrusted node at `position` of `count`.
pub(super) fn untrusted_delay(record: &RolloutRecord, position: usize, count: usize) -> Duration {
    let batch = position / count.div_ceil(BATCHES).max(1);
    Duration::from_millis(record.release.trial_ms.min(SETTLE_MS) * batch as u64)
}

/// Returns the next step of a node that has reported `state`.
pub(super) fn step(
    record: &RolloutRecord,
    has_turn: bool,
    state: &RolloutNodeState,
    feature_level: u32,
) -> RolloutStep {
    if record.phase.is_backward() {
        return match (state.has_switched(), has_turn) {
            // An upgrade may have been finished at the moment of the rollback.
            _ if feature_level > record.feature_level => RolloutStep::Rest,
            (true, true) => RolloutStep::GoBack,
            (true, false) => RolloutStep::Wait,
            (false, _) => RolloutStep::Rest,
        };
    }
    match state {
        RolloutNodeState::Waiting => RolloutStep::Prepare {
            release: record.release.clone(),
            feature_level,
        },
        RolloutNodeState::Ready { .. } if has_turn => RolloutStep::Switch,
        _ if record.phase.has_ended() && state.is_settled() => RolloutStep::Rest,
        _ => RolloutStep::Wait,
    }
}

/// Returns the record as it has to be now.
pub(super) fn advance(record: &RolloutRecord, cluster: &RolloutClusterView) -> RolloutRecord {
    let mut trusted = cluster.clone();
    trusted.nodes.retain(|node| node.rank != RestartRank::Untrusted);
    let cluster = &trusted;
    let mut next = record.clone();
    let can_go_back = cluster.feature_level <= record.feature_level;
    // A program that the cluster has run since an earlier rollout stays if one more node fails with it.
    let is_under_way = !record.phase.has_ended() && !record.phase.is_backward() && record.continues.is_none();
    if let Some(failure) = failure(record, cluster).filter(|_| is_under_way && can_go_back) {
        next.revert(failure);
        return next;
    }
    let are_turns_valid = can_go_back || !record.phase.is_backward();
    if are_turns_valid && cluster.nodes.iter().any(|node| is_taking_turn(record, node)) {
        return next;
    }
    next.turns.clear();
    match record.phase {
        RolloutPhase::Preparing => choose_first(&mut next, cluster),
        RolloutPhase::Trial => {
            // A first node that has left the cluster, or runs another program by now, has not passed the trial.
            let has_passed =
                |node: &RolloutNodeView| record.turns.contains(&node.id) && node.state == RolloutNodeState::Upgraded;
            next.phase = match cluster.nodes.iter().any(has_passed) {
                true => RolloutPhase::Spreading,
                false => RolloutPhase::Preparing,
            };
        }
        RolloutPhase::Spreading | RolloutPhase::Done => spread(&mut next, cluster),
        RolloutPhase::Reverting | RolloutPhase::Reverted => go_back(&mut next, cluster, can_go_back),
    }
    // A node keeps only one former program, so the first switch ends the way back of the rollout before.
    if next.phase != RolloutPhase::Preparing && next.suspended.take().is_some() {
        next.keeps = vec![next.release.program.address];
    }
    next
}

/// Returns true if the leader waits for a node's reports. One that has restarted is down for a while.
pub(super) fn is_awaited(record: &RolloutRecord, node: &RolloutNodeView) -> bool {
    node.is_alive || record.turns.contains(&node.id) || matches!(node.state, RolloutNodeState::Trying { .. })
}

fn is_lost(record: &RolloutRecord, node: &RolloutNodeView) -> bool {
    node.silence > report_wait_max(record.release.trial())
}

fn failure(record: &RolloutRecord, cluster: &RolloutClusterView) -> Option<RolloutFailure> {
    cluster.nodes.iter().find_map(|node| {
        let why = match &node.state {
            RolloutNodeState::Failed { why } => why.clone(),
            state if !state.is_settled() && is_awaited(record, node) && is_lost(record, node) => {
                format!("it has not reported for {} s", node.silence.as_secs())
            }
            _ => return None,
        };
        let node = Some(node.name.clone());
        Some(RolloutFailure { node, why })
    })
}

/// Returns true while the other nodes have to wait for this one.
fn is_taking_turn(record: &RolloutRecord, node: &RolloutNodeView) -> bool {
    if !record.turns.contains(&node.id) || is_lost(record, node) {
        return false;
    }
    match &node.state {
        RolloutNodeState::Unknown => true,
        state if record.phase.is_backward() => state.has_switched(),
        RolloutNodeState::Trying { served_ms } => record.phase == RolloutPhase::Trial || *served_ms < SETTLE_MS,
        state => !state.is_settled(),
    }
}

fn is_ready(node: &&RolloutNodeView) -> bool {
    matches!(node.state, RolloutNodeState::Ready { .. })
}

/// Chooses the first node when all have checked the program. One that replicates tries more of it than a worker does.
fn choose_first(next: &mut RolloutRecord, cluster: &RolloutClusterView) {
    let is_prepared = |node: &RolloutNodeView| is_ready(&node) || node.state.is_settled() || is_lost(next, node);
    if !cluster.alive().all(is_prepared) {
        return;
    }
    let ranks = [
        RestartRank::Standby,
        RestartRank::Voter,
        RestartRank::Worker,
        RestartRank::Leader,
    ];
    let of_rank = |rank| cluster.alive().filter(is_ready).find(|node| node.rank == rank);
    let Some(first) = ranks.into_iter().find_map(of_rank) else {
        // All trusted nodes run it already.
        next.phase = RolloutPhase::Spreading;
        return;
    };
    if first.rank >= RestartRank::Voter && cluster.held_up().is_some() {
        return;
    }
    if let RolloutNodeState::Ready { version } = &first.state {
        next.version.clone_from(version);
    }
    next.phase = RolloutPhase::Trial;
    next.turns = vec![first.id];
}

fn spread(next: &mut RolloutRecord, cluster: &RolloutClusterView) {
    let is_open = |node: &RolloutNodeView| !node.state.is_settled() && is_awaited(next, node) && !is_lost(next, node);
    if !cluster.nodes.iter().any(is_open) {
        next.phase = RolloutPhase::Done;
        return;
    }
    // After a change of the leader, the reports of the nodes that come first may be missing.
    let is_unknown = |node: &RolloutNodeView| node.state == RolloutNodeState::Unknown && !is_lost(next, node);
    if next.phase.has_ended() || !cluster.alive().any(is_unknown) {
        let due = cluster.alive().filter(is_ready).filter(|node| !is_lost(next, node));
        let due: Vec<_> = due.collect();
        next.turns = batch(cluster, due);
    }
}

fn go_back(next: &mut RolloutRecord, cluster: &RolloutClusterView, can_go_back: bool) {
    let reachable: Vec<_> = cluster.alive().filter(|node| !is_lost(next, node)).collect();
    // A node without a report may be about to restart.
    if !next.phase.has_ended() && reachable.iter().any(|node| node.state == RolloutNodeState::Unknown) {
        return;
    }
    let switched = reachable.into_iter().filter(|node| node.state.has_switched());
    let switched: Vec<_> = switched.filter(|_| can_go_back).collect();
    if switched.is_empty() {
        next.phase = RolloutPhase::Reverted;
        next.keeps.clear();
    }
    next.turns = batch(cluster, switched);
}

/// Returns those of the `due` nodes that restart next: some workers, or else one replica.
fn batch(cluster: &RolloutClusterView, mut due: Vec<&RolloutNodeView>) -> Vec<NodeId> {
    let is_worker = |node: &&RolloutNodeView| node.rank == RestartRank::Worker;
    due.sort_by_key(|node| node.rank);
    match due.first() {
        Some(node) if is_worker(node) => {
            let workers = cluster.nodes.iter().filter(is_worker).count();
            let size = workers.div_ceil(BATCHES).min(BATCH_NODES_MAX);
            let due = due.into_iter().filter(is_worker);
            due.take(size).map(|node| node.id).collect()
        }
        Some(node) if node.rank == RestartRank::Standby || cluster.held_up().is_none() => vec![node.id],
        _ => Vec::new(),
    }
}
