//! The trait of the Raft group that a node belongs to, for APIs that report its members, terms and indexes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

/// Raft state of one member of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupMemberState {
    /// The cluster's id, never 0.
    pub cluster: u64,
    /// This member's id, never 0.
    pub member: u64,
    /// Its term.
    pub term: u64,
    /// The leader's id, if one is known.
    pub leader: Option<u64>,
    /// The index of the last entry of its log.
    pub last_index: u64,
    /// The index of the last entry that it has applied.
    pub applied_index: u64,
    /// The member is a learner: it replicates without a vote.
    pub learner: bool,
}

/// A member with its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// Its id, never 0.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Peer URLs: the addresses for other members.
    pub peer_urls: Vec<String>,
    /// Client URLs; none if they are not known, or if the member serves no clients.
    pub client_urls: Vec<String>,
    /// The member is a learner: it replicates without a vote.
    pub learner: bool,
}

/// Error of a leadership transfer.
#[derive(Debug, thiserror::Error)]
pub enum MoveLeaderError {
    /// This member is not the leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// The target is not a voter.
    #[error("no voter has this id")]
    NoVoter,
    /// The transfer failed.
    #[error("the leadership transfer failed: {0}")]
    Failed(String),
}

/// A membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum GroupChange {
    /// Adds a member, which starts afterwards.
    Add {
        /// Peer URLs of the new member.
        peer_urls: Vec<String>,
        /// The new member joins as a learner.
        learner: bool,
    },
    /// Removes a member for good.
    Remove {
        /// Its id.
        id: u64,
    },
    /// Changes a member's peer URLs.
    Update {
        /// Its id.
        id: u64,
        /// The new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Makes a learner a voter.
    Promote {
        /// Its id.
        id: u64,
    },
}

/// Error of a membership change. The group is unchanged, except where the variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GroupChangeError {
    /// Clients cannot make this change: the addresses of declared nodes come from their own configs.
    #[error("clients cannot change the addresses of this cluster's nodes; change them in the config of each node")]
    NotByClients,
    /// The cluster refuses the change, for a reason that etcd does not have.
    #[error("{0}")]
    Refused(String),
    /// No member has this id, and none ever had.
    #[error("no member has this id")]
    NotFound,
    /// The member with this id was removed.
    #[error("the member was removed")]
    Removed,
    /// Another member has one of these URLs.
    #[error("another member has one of these URLs")]
    UrlTaken,
    /// The group has the most learners that it may have.
    #[error("the cluster has as many learners as it allows")]
    TooManyLearners,
    /// The member is a voter already.
    #[error("the member is not a learner")]
    NoLearner,
    /// The learner is too far behind the leader.
    #[error("the learner has not caught up")]
    LearnerLags,
    /// The members that ever started would be no quorum after the change.
    #[error("too few members were ever started")]
    NotEnoughStarted,
    /// The members that have been healthy for long enough would be no quorum after the change.
    #[error("too few members are healthy")]
    Unhealthy,
    /// There is no leader, or it does not answer.
    #[error("{0}")]
    Unavailable(String),
    /// The request was sent and no answer came: the change may or may not have happened.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
}

/// Result of a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupChanged {
    /// The id of the changed member.
    pub id: u64,
    /// All members after the change.
    pub members: Vec<GroupMember>,
}

/// Counters that a member keeps about its group since it started, for metrics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupMetrics {
    /// Number of changes of the leader that this member observed.
    pub leader_changes: u64,
    /// The index of the last entry that is known to be committed.
    pub committed_index: u64,
    /// Durations of the log's syncs, until the writes were durable.
    pub syncs: SyncTimes,
    /// The connections to the other members, in the order of their ids.
    pub peers: Vec<PeerMetrics>,
    /// Bytes on the connections of etcd's clients.
    pub client_bytes: TrafficBytes,
}

/// Counters of the connections between a member and another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PeerMetrics {
    /// The id of the other member.
    pub member: u64,
    /// Durations of the answered probes.
    pub round_trips: RoundTripTimes,
    /// Number of probes that could not be sent, or had no answer.
    pub failures: u64,
    /// Bytes of the messages between the two.
    pub bytes: TrafficBytes,
}

/// Bytes in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TrafficBytes {
    /// Received by this member.
    pub received: u64,
    /// Sent by this member.
    pub sent: u64,
}

/// Counts [`TrafficBytes`].
#[derive(Debug, Default)]
pub struct TrafficCounters {
    received: AtomicU64,
    sent: AtomicU64,
}

impl TrafficCounters {
    /// Adds received bytes.
    pub fn receive(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Adds sent bytes.
    pub fn send(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the present counts.
    pub fn read(&self) -> TrafficBytes {
        TrafficBytes {
            received: self.received.load(Ordering::Relaxed),
            sent: self.sent.load(Ordering::Relaxed),
        }
    }
}

/// Histogram of sync durations, with the buckets of etcd (`server/storage/wal/metrics.go`).
pub type SyncTimes = DoublingHistogram<1_000, 15>;

/// Histogram of round trips, with the buckets of etcd (`server/etcdserver/api/rafthttp/metrics.go`).
pub type RoundTripTimes = DoublingHistogram<100, 17>;

/// Histogram of durations whose buckets double from `FIRST_US` microseconds on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DoublingHistogram<const FIRST_US: u64, const CLASSES: usize> {
    /// Number of durations per bucket: those above the limit of the bucket before, up to and including its own. The
    /// last bucket holds all that exceeded every limit.
    pub counts: [u64; CLASSES],
    /// The sum of all durations.
    pub total: Duration,
}

impl<const FIRST_US: u64, const CLASSES: usize> Default for DoublingHistogram<FIRST_US, CLASSES> {
    fn default() -> Self {
        Self {
            counts: [0; CLASSES],
            total: Duration::ZERO,
        }
    }
}

impl<const FIRST_US: u64, const CLASSES: usize> DoublingHistogram<FIRST_US, CLASSES> {
    /// The number of buckets.
    pub const CLASSES: usize = CLASSES;

    /// The upper limit of each bucket but the last, which has none.
    pub fn limits() -> impl Iterator<Item = Duration> {
        (0..CLASSES as u32 - 1).map(|class| Duration::from_micros(FIRST_US << class))
    }

    /// The bucket of this duration.
    pub fn class(took: Duration) -> usize {
        Self::limits().position(|limit| took <= limit).unwrap_or(CLASSES - 1)
    }

    /// Adds a duration.
    pub fn add(&mut self, took: Duration) {
        self.counts[Self::class(took)] += 1;
        self.total += took;
    }
}

/// A Raft group, seen from one of its members.
#[async_trait]
pub trait RaftGroup: Send + Sync {
    /// Returns the member's term, [`GroupMemberState::term`], for callers that ask often.
    fn term(&self) -> u64;

    /// Returns true if an operator added this member as a learner, by name. It then serves only stale reads. A standby
    /// of a topology does not count as one.
    fn is_asked_learner(&self) -> bool {
        false
    }

    /// Returns true if a declared topology chooses the voters, so that members are the nodes of the declaration.
    fn is_declared(&self) -> bool {
        false
    }

    /// Returns the Raft state of this member.
    fn standing(&self) -> GroupMemberState;

    /// Returns the counters of this member; all zero if it keeps none.
    fn figures(&self) -> GroupMetrics {
        GroupMetrics::default()
    }

    /// Returns the voters and the learners, in the order of their ids.
    fn members(&self) -> Vec<GroupMember>;

    /// Transfers leadership to another voter. Returns when that is the leader, as far as this member sees.
    async fn move_leader(&self, to: u64) -> Result<(), MoveLeaderError>;

    /// Changes the members. Returns when the change is recorded, which is before a new member votes.
    ///
    /// # Errors
    /// [`GroupChangeError`] says which condition does not hold.
    async fn change(&self, change: GroupChange) -> Result<GroupChanged, GroupChangeError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sync_is_of_one_class() {
        let class = |micros: u64| SyncTimes::class(Duration::from_micros(micros));
        assert_eq!([class(0), class(1_000), class(1_001), class(2_000)], [0, 0, 1, 1]);
        assert_eq!([class(8_192_000), class(8_192_001), class(60_000_000)], [13, 14, 14]);
    }
}
