//! Epochs: the ranges of terms between two recoveries without a majority.
//!
//! A recovery may lose committed entries, and Raft assumes that none is ever lost: a follower skips what the leader sends
//! for an index that it has committed. So a node that returned with lost entries would keep them, miss the new ones, and
//! serve other data than the cluster. Each recovery therefore continues at the first term of a new epoch:
//!
//! - A node whose committed entries contradict those of a later epoch stops. If the leader no longer has those entries, it
//!   sends a checkpoint, which replaces the node's state.
//! - Nobody answers a message of an earlier epoch, or a candidate whose log is of one. The former voters may be a majority,
//!   and would elect a leader that overwrites the recovered log.
//! - A node that knows of a later epoch than its log's does not stand for election. The only voter of an earlier recovery
//!   needs nobody's answer, and would continue its own log in the new epoch.
//! - A learner does not count as caught up before it has an entry of the leader's epoch.
//!
//! Rejected: that such a node deletes its data at once. It may have the last copy of the lost writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::async_runtime::watch::WatchReceiver as _;
use revoada_core::declaration::RaftPosition;

use super::machine::SharedAppliedState;
use super::seats::VoterSeats;
use super::types::{LogId, Raft, Vote};
use crate::runtime::Runtime;

/// Number of terms in an epoch: more than elections use up in years.
const EPOCH_TERMS: u64 = 100_000_000;

/// Number of epochs for each minute, so that up to ten replicas of one membership that recover at once get different ones.
const MINUTE_EPOCHS: u64 = 10;

/// Start of 2026, in minutes since 1970. Counted from there, terms stay exact in JavaScript (below 2^53) until 2043.
const FIRST_MINUTE: u64 = 29_453_760;

const HAS_LOST_ENTRIES: &str = "it has changes that its cluster lost in a recovery without a quorum: copy its folder if you \
                                need them, run `revoada remove` for it, and add it again without its data";

pub(super) const fn epoch_of(term: u64) -> u64 {
    term / EPOCH_TERMS
}

/// Returns the term in which a node leads after a recovery at `now_ms`, if it knows of `epoch`. The epoch follows the
/// clock, so that a second recovery also supersedes one that is unknown to its node. Within a minute,
/// `rank` decides: the place of the node among those that replicated.
pub(super) fn term_after_recovery(epoch: u64, now_ms: u64, rank: usize) -> u64 {
    let minute = (now_ms / 60_000).saturating_sub(FIRST_MINUTE);
    let minute = minute.max(epoch / MINUTE_EPOCHS + 1);
    (minute * MINUTE_EPOCHS + rank as u64 % MINUTE_EPOCHS) * EPOCH_TERMS
}

pub(super) fn position_of(id: LogId) -> RaftPosition {
    RaftPosition {
        term: id.committed_leader_id().term,
        index: id.index,
    }
}

/// Returns true if no log can have both entries, because its terms never decrease.
fn contradict(one: RaftPosition, other: RaftPosition) -> bool {
    let by_term = one.term.cmp(&other.term);
    by_term.is_ne() && by_term != one.index.cmp(&other.index)
}

/// Checks the epochs of the messages that a node receives, before Raft sees them.
pub(super) struct EpochGuard<R: Runtime> {
    raft: Raft<R>,
    applied: Arc<SharedAppliedState<R>>,
    seats: Arc<VoterSeats>,
    /// The term on the disk at the start, for the time before Raft first reports its own.
    first_term: u64,
    has_lost_entries: AtomicBool,
}

impl<R: Runtime> EpochGuard<R> {
    pub fn new(raft: Raft<R>, applied: Arc<SharedAppliedState<R>>, seats: Arc<VoterSeats>, first_term: u64) -> Self {
        Self {
            raft,
            applied,
            seats,
            first_term,
            has_lost_entries: AtomicBool::new(false),
        }
    }

    /// Returns true if Raft may see a message of `sender`. `entries` are those of the sender's log that the message names.
    /// Stops Raft if they show that the cluster has lost what this node has committed.
    pub fn admits(&self, sender: &Vote, entries: impl IntoIterator<Item = LogId>) -> bool {
        let (term, committed) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_term.max(self.first_term), metrics.local_committed)
        };
        let epoch = epoch_of(sender.leader_id().term);
        if epoch < epoch_of(term) || self.has_lost_entries.load(Ordering::Relaxed) {
            return false;
        }
        // Raft may hold an election between taking the term and storing it.
        self.seats.note_term(sender.leader_id().term);
        let committed = (epoch > 0)
            .then(|| committed.max(self.applied.last_applied()))
            .flatten();
        let Some(committed) = committed.map(position_of).filter(|last| epoch_of(last.term) < epoch) else {
            return true;
        };
        if !entries.into_iter().any(|id| contradict(position_of(id), committed)) {
            return true;
        }
        self.has_lost_entries.store(true, Ordering::Relaxed);
        let raft = self.raft.clone();
        R::detach(async move { drop(raft.shutdown().await) });
        false
    }

    /// Returns true if Raft may see the request of a candidate whose log ends with `last`. A former voter has the new term as
    /// soon as the recovered leader has called it.
    pub fn admits_candidate(&self, candidate: &Vote, last: Option<LogId>) -> bool {
        let of_log = last.map_or(0, |last| epoch_of(position_of(last).term));
        of_log == epoch_of(candidate.leader_id().term) && self.admits(candidate, None)
    }

    /// Returns the reason why it has stopped Raft, if it has.
    pub fn stop_reason(&self) -> Option<&'static str> {
        self.has_lost_entries
            .load(Ordering::Relaxed)
            .then_some(HAS_LOST_ENTRIES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_contradict_each_other_unless_their_terms_follow_their_order() {
        let committed = RaftPosition { term: 5, index: 100 };
        for (term, fitting) in [(4, 99..=99), (5, 99..=101), (term_after_recovery(0, 0, 0), 101..=101)] {
            for index in 99..=101 {
                let is_contradiction = contradict(RaftPosition { term, index }, committed);
                assert_eq!(
                    is_contradiction,
                    !fitting.contains(&index),
                    "term {term}, index {index}"
                );
            }
        }
    }

    #[test]
    fn a_later_recovery_has_a_later_epoch_even_without_a_clock() {
        let now_ms = 1_800_000_000_000;
        let first = term_after_recovery(0, now_ms, 9);
        assert!(epoch_of(term_after_recovery(0, now_ms + 60_000, 0)) > epoch_of(first));
        assert!(epoch_of(term_after_recovery(epoch_of(first), 0, 0)) > epoch_of(first));
        assert_ne!(epoch_of(term_after_recovery(0, now_ms, 8)), epoch_of(first));
    }
}
