//! The type configuration of openraft. No module outside `consensus` uses these types.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use openraft::vote::RaftLeaderId;
use openraft::{OptionalSend, RaftTypeConfig};
use revoada_attest::NodeId;
use revoada_core::machine::CommandReply;
use serde::{Deserialize, Serialize};

use super::seats::VoterSeat;
use crate::runtime::{Runtime, Tokio};

/// Encoded commands that share one log entry, because they were waiting while an append was in flight.
///
/// The proposer, the log, the wire and the followers' logs handle it as bytes; it is decoded once, when it is applied.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandBatch(pub Bytes);

impl fmt::Debug for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} bytes)", self.0.len())
    }
}

impl fmt::Display for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of commands", self.0.len())
    }
}

/// The replies to the commands of one batch, in order.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CommandReplies(pub Vec<CommandReply>);

impl fmt::Display for CommandReplies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} replies", self.0.len())
    }
}

/// The data that Raft's membership holds of a node besides its id. Addresses can change, and gossip carries them;
/// without them every initial member proposes the same first entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftMember {
    /// The node's name, for display.
    pub name: String,
    /// The disk with which it votes.
    pub seat: VoterSeat,
}

impl fmt::Display for RaftMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// The configuration of openraft's types, on the runtime `R`.
///
/// Each term has at most one leader (Raft §5.2), so that a block's term identifies its proposer.
pub struct RaftTypes<R = Tokio>(PhantomData<fn() -> R>);

// Written by hand, because derived implementations would need the same traits of `R`.
impl<R> fmt::Debug for RaftTypes<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}

impl<R> Clone for RaftTypes<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for RaftTypes<R> {}

impl<R> Default for RaftTypes<R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<R> PartialEq for RaftTypes<R> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<R> Eq for RaftTypes<R> {}

impl<R> PartialOrd for RaftTypes<R> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<R> Ord for RaftTypes<R> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl<R: Runtime> RaftTypeConfig for RaftTypes<R> {
    type D = CommandBatch;
    type R = CommandReplies;
    type NodeId = NodeId;
    type Node = RaftMember;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = R;
    type Responder<T>
        = openraft::impls::ProgressResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, NodeId>;
type CommittedLeader = <LeaderId as RaftLeaderId>::Committed;
type Payload = openraft::EntryPayload<CommandBatch, NodeId, RaftMember>;

pub type Entry = openraft::impls::Entry<CommittedLeader, Payload>;
pub type LogId = openraft::LogId<CommittedLeader>;
pub type Vote = openraft::impls::Vote<LeaderId>;
pub type RaftMembership = openraft::Membership<NodeId, RaftMember>;
pub type StoredMembership = openraft::StoredMembership<CommittedLeader, NodeId, RaftMember>;
pub type SnapshotMeta = openraft::storage::SnapshotMeta<CommittedLeader, NodeId, RaftMember>;
pub type RaftSnapshot =
    openraft::storage::Snapshot<CommittedLeader, NodeId, RaftMember, super::checkpoint::CheckpointFile>;
pub type AppendEntriesRequest<R> = openraft::raft::AppendEntriesRequest<RaftTypes<R>>;
pub type StreamAppendResult<R> = openraft::raft::StreamAppendResult<RaftTypes<R>>;
pub type RpcError<R> = openraft::errors::RPCError<RaftTypes<R>>;
pub type Raft<R> = openraft::Raft<RaftTypes<R>, super::machine::ClusterStateMachine<R>>;
