//! The state of Raft on one node, for the rest of that node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::error::Fatal;
use openraft::{Instant as _, ServerState};
use revoada_attest::NodeId;
use revoada_core::error::ErrorChain;
use revoada_core::machine::ReplicatedState;

use super::epochs::{epoch_of, position_of};
use super::{Consensus, types};
use crate::runtime::Runtime;

/// The state of consensus on one node, as gossip announces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsensusSummary {
    /// The current term.
    pub term: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// This node is the leader.
    pub leads: bool,
}

/// The age of a copy of the chain. The greater version is newer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainVersion {
    /// Grows with each recovery without a majority, which may shorten the chain; 0 before the first.
    pub epoch: u64,
    /// Number of blocks.
    pub blocks: u64,
}

/// The state of this node's Raft and, on the leader, of the other nodes.
#[derive(Debug, Clone)]
pub struct RaftView {
    /// The term.
    pub term: u64,
    /// The leader that this node knows.
    pub leader: Option<NodeId>,
    /// This node is the leader.
    pub leads: bool,
    /// The index of the last entry of the log.
    pub last_index: u64,
    /// The index of the last entry that is known to be committed.
    pub committed: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The voters of the committed membership.
    pub voters: BTreeSet<NodeId>,
    /// The learners of the committed membership.
    pub learners: BTreeSet<NodeId>,
    /// A membership change is in progress.
    pub changing: bool,
    /// On the leader: the last index that each other node is known to have.
    pub matched: BTreeMap<NodeId, u64>,
    /// On the leader: the nodes that have no entry from after the last recovery, and may have entries that it lost.
    pub before_recovery: BTreeSet<NodeId>,
    /// On the leader: the time since each other node last answered; absent if it never did.
    pub answered: BTreeMap<NodeId, Duration>,
    /// On the leader: the time since a quorum last answered.
    pub quorum_answered: Option<Duration>,
    /// The reason why consensus has stopped on this node, if it has.
    pub stopped: Option<String>,
}

impl<R: Runtime> Consensus<R> {
    /// Returns the present state of Raft.
    pub fn view(&self) -> RaftView {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = &metrics.committed_membership_config;
        let joint = |membership: &types::StoredMembership| membership.membership().get_joint_config().len() > 1;
        let matched = metrics.replication.iter().flatten();
        let answered = metrics.heartbeat.iter().flatten();
        let epoch = epoch_of(metrics.current_term);
        let is_before = |log: &Option<types::LogId>| log.map_or(0, |log| epoch_of(position_of(log).term)) < epoch;
        let before_recovery = matched.clone().filter(|(_, log)| is_before(log));
        RaftView {
            before_recovery: before_recovery.map(|(id, _)| *id).collect(),
            term: metrics.current_term,
            leader: metrics.current_leader,
            leads: metrics.state == ServerState::Leader,
            last_index: metrics.last_log_index.unwrap_or_default(),
            committed: metrics.local_committed.map_or(0, |id| id.index),
            applied: metrics.last_applied.map_or(0, |id| id.index),
            voters: committed.membership().voter_ids().collect(),
            learners: committed.membership().learner_ids().collect(),
            changing: joint(committed)
                || metrics.membership_config.log_id() != metrics.committed_membership_config.log_id(),
            matched: matched.map(|(id, log)| (*id, log.map_or(0, |log| log.index))).collect(),
            answered: answered.filter_map(|(id, at)| Some((*id, (*at)?.elapsed()))).collect(),
            quorum_answered: metrics.last_quorum_acked.map(|at| at.elapsed()),
            stopped: self
                .epochs
                .stop_reason()
                .map(str::to_owned)
                .or_else(|| match metrics.running_state.as_ref() {
                    Err(fatal) => Some(match (fatal, self.log.engine().failure()) {
                        (_, Some(failed)) => ErrorChain(&failed).to_string(),
                        _ => ErrorChain(fatal).to_string(),
                    }),
                    Ok(()) if self.gone.load(Ordering::Relaxed) => Some("its task has panicked".to_owned()),
                    Ok(()) => None,
                }),
        }
    }

    /// As [`Self::read`], with the version of the state's chain.
    pub fn read_versioned<T>(&self, look: impl FnOnce(ChainVersion, &ReplicatedState) -> T) -> T {
        self.shared.read_with_id(|id, state| {
            let version = ChainVersion {
                epoch: id.map_or(0, |id| epoch_of(position_of(id).term)),
                blocks: state.chain().len(),
            };
            look(version, state)
        })
    }

    /// Returns true if consensus has stopped because this node could not read or write its files.
    pub fn has_storage_failed(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.running_state.as_ref() {
            Err(Fatal::StorageError(_)) => true,
            Err(Fatal::Panicked | Fatal::Stopped) => self.log.engine().failure().is_some(),
            Ok(()) => false,
        }
    }

    /// Returns the term in which this node leads. Unlike [`Self::summary`], it never lags behind [`Self::changes`].
    pub fn leading_term(&self) -> Option<u64> {
        let runs = self.raft.metrics().borrow_watched().running_state.is_ok() && !self.gone.load(Ordering::Relaxed);
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        (runs && metrics.state == ServerState::Leader).then(|| metrics.vote.leader_id().term)
    }

    /// Returns the parts of the view that gossip announces.
    pub fn summary(&self) -> ConsensusSummary {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        ConsensusSummary {
            term: metrics.current_term,
            applied,
            leads: metrics.state == ServerState::Leader,
        }
    }
}
