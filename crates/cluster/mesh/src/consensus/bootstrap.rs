//! Bootstrapping: every initial member writes the same first membership entry.

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::errors::{InitializeError, RaftError};
use openraft::raft::AppendEntriesResponse;
use revoada_attest::NodeId;
use revoada_core::error::ErrorChain;

use super::seats::VoterSeat;
use super::types::{AppendEntriesRequest, Entry, LogId, RaftMember, RaftMembership, Vote};
use super::{Consensus, ProposeError};
use crate::runtime::Runtime;

/// The result of writing the first membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapResult {
    /// The entry is in this node's log.
    Written,
    /// This node voted for another initial member before it had the entry, and waits to receive it from there.
    Voted,
}

impl<R: Runtime> Consensus<R> {
    /// Writes the first membership if this node's log is empty. All initial members pass the same voters, so any number
    /// of them may call this (Raft §4.1 asks for one agreed first configuration).
    pub async fn bootstrap(&self, voters: &BTreeSet<NodeId>) -> Result<BootstrapResult, ProposeError> {
        match self.raft.initialize(self.initial_members(voters)).await {
            Ok(()) => Ok(BootstrapResult::Written),
            Err(RaftError::APIError(InitializeError::NotAllowed(refused))) if refused.last_log_id.is_none() => {
                Ok(BootstrapResult::Voted)
            }
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(BootstrapResult::Written),
            Err(error) => Err(ProposeError::Unavailable(ErrorChain(&error).to_string())),
        }
    }

    /// Writes the first membership on a node that has voted for another initial member, if that one is lost for good
    /// and never sent the entry.
    ///
    /// A candidate has the first membership in its log, and the entry is the same everywhere. So this node appends the
    /// entry that its candidate would have sent, and can then stand for election in a later term. It keeps its vote. If
    /// it has voted again meanwhile it writes nothing and waits for that candidate.
    pub async fn bootstrap_without_candidate(
        &self,
        voters: &BTreeSet<NodeId>,
    ) -> Result<BootstrapResult, ProposeError> {
        let vote = self.raft.metrics().borrow_watched().vote;
        let membership = RaftMembership::new(vec![voters.clone()], self.initial_members(voters));
        let membership = membership.map_err(|error| ProposeError::Unavailable(ErrorChain(&error).to_string()))?;
        let request = AppendEntriesRequest::<R> {
            vote: Vote {
                committed: true,
                ..vote
            },
            prev_log_id: None,
            entries: vec![Entry::new_membership(LogId::new_term_index(0, 0), membership)],
            leader_commit: None,
        };
        match self.raft.append_entries(request).await {
            Ok(AppendEntriesResponse::Success) => Ok(BootstrapResult::Written),
            Ok(_) => Ok(BootstrapResult::Voted),
            Err(error) => Err(ProposeError::Unavailable(ErrorChain(&error).to_string())),
        }
    }

    fn initial_members(&self, voters: &BTreeSet<NodeId>) -> BTreeMap<NodeId, RaftMember> {
        voters
            .iter()
            .map(|id| (*id, self.member(id, VoterSeat::InitialMember)))
            .collect()
    }
}
