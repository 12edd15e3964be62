//! Disaster recovery: makes one node the only voter of its group, offline, after a majority is lost for good.
//!
//! Raft itself forbids this, because it can lose writes that only the lost nodes had acknowledged. It appends a
//! membership entry to the log, in the first term of a new epoch (`epochs`); at the next start the node elects itself.

use std::collections::BTreeMap;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::vote::RaftLeaderId;
use openraft::{Membership, RaftLogReader, StorageHelper};
use revoada_attest::NodeId;

use super::epochs::{epoch_of, term_after_recovery};
use super::seats::VoterSeat;
use super::types::{Entry, LogId, RaftMember, RaftTypes, Vote};
use super::{ConsensusOpenError, OpenedConsensus};
use crate::runtime::Runtime;

impl<R: Runtime> OpenedConsensus<R> {
    /// Appends a membership of this node alone, durably. `now_ms` is the time since 1970, and `known_epoch` the
    /// latest that the node has received. After an error it has to be called again: the node may already refuse its
    /// former leader.
    pub async fn make_sole_voter(&mut self, now_ms: u64, known_epoch: u64) -> Result<(), ConsensusOpenError> {
        let failed = |what: String| ConsensusOpenError::Start { what };
        let io = |error: std::io::Error| failed(error.to_string());
        self.log.name_disk(self.config.new_disk).await.map_err(io)?;
        let state = self.log.get_log_state().await.map_err(io)?;
        let applied = self.machine.last_applied();
        let last = state
            .last_log_id
            .max(applied)
            .ok_or_else(|| failed("the log is empty".to_owned()))?;
        if state.last_log_id < applied {
            // A checkpoint was installed, and the log was not purged up to it yet.
            self.log.purge(last).await.map_err(io)?;
        }
        let voted = self.log.read_vote().await.map_err(io)?;
        let voted = voted.map_or(0, |vote| vote.leader_id().term);
        let former = StorageHelper::new(&mut self.log, &mut self.machine)
            .get_membership()
            .await;
        let former = former.map_err(|error| failed(error.to_string()))?;
        let rank = former
            .effective()
            .nodes()
            .filter(|(id, _)| **id < self.config.id)
            .count();
        let known_epoch = known_epoch.max(epoch_of(voted.max(last.committed_leader_id().term)));
        let term = term_after_recovery(known_epoch, now_ms, rank);
        let vote = Vote::new(term, self.config.id);
        self.log.save_vote(&vote).await.map_err(io)?;
        let name = self
            .config
            .cluster_file
            .initial_members()
            .get(&self.config.id)
            .map(|initial_member| initial_member.name.clone());
        let member = RaftMember {
            name: name.unwrap_or_else(|| self.config.id.short()),
            seat: VoterSeat::Disk(self.log.seats().own().disk),
        };
        let nodes: BTreeMap<NodeId, RaftMember> = BTreeMap::from([(self.config.id, member)]);
        let membership =
            Membership::new(vec![nodes.keys().copied().collect()], nodes).map_err(|error| failed(error.to_string()))?;
        let leader = vote.leader_id().to_committed();
        let entry = Entry::new_membership(LogId::new(leader, last.index + 1), membership);
        let (done, flushed) = RaftTypes::<R>::oneshot();
        self.log
            .append([entry], IOFlushed::<RaftTypes<R>>::signal(done))
            .await
            .map_err(io)?;
        flushed
            .await
            .map_err(|_| failed("the log's writer has stopped".to_owned()))?
            .map_err(io)
    }
}
