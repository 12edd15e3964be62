//! Membership changes: the voters and learners that the leader requests from Raft, and the conditions for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};
use revoada_core::error::ErrorChain;
use revoada_core::limits;

use super::seats::VoterSeat;
use super::types::RaftMember;
use super::{Consensus, ProposeError};
use crate::disk_id::PresentedDisk;
use crate::failpoints::{self, Failpoint};
use crate::runtime::Runtime;

impl<R: Runtime> Consensus<R> {
    /// Changes the membership to `voters` and `learners`: at most one change of the voters, with a joint configuration
    /// if needed, and learners before and after it. Works only on the leader, and returns when the change is committed.
    /// A new voter votes with the disk that it has presented to this node. A node that has presented none is refused,
    /// and so is one that does not soon acknowledge all entries committed at the time of this call. A majority
    /// of `voters` has to acknowledge them too.
    pub async fn set_membership(
        &self,
        voters: &BTreeSet<NodeId>,
        learners: &BTreeSet<NodeId>,
    ) -> Result<(), ProposeError> {
        let view = self.view();
        let known: BTreeSet<_> = view.voters.union(&view.learners).copied().collect();
        let wanted: BTreeSet<_> = voters.union(learners).copied().collect();
        let new: BTreeMap<_, _> = wanted
            .difference(&known)
            .map(|id| (*id, self.member(id, VoterSeat::Any)))
            .collect();
        if !new.is_empty() {
            self.change(ChangeMembers::AddNodes(new)).await?;
        }
        if *voters != view.voters {
            self.have_acknowledged(voters, &view.voters).await?;
            let mut entering = BTreeMap::new();
            for id in voters.difference(&view.voters) {
                let shown = self.shown_by(id).ok_or_else(|| {
                    ProposeError::Unavailable(format!(
                        "{} has not reported its disk id yet, and cannot become a voter",
                        self.name_of(id)
                    ))
                })?;
                entering.insert(*id, self.member(id, VoterSeat::Disk(shown.disk)));
            }
            // In one entry, so that the membership never names the disk of a node that does not vote.
            let change = vec![
                ChangeMembers::SetNodes(entering),
                ChangeMembers::ReplaceAllVoters(voters.clone()),
            ];
            self.change(ChangeMembers::Batch(change)).await?;
        }
        let gone: BTreeSet<_> = known.difference(&wanted).copied().collect();
        if !gone.is_empty() {
            self.change(ChangeMembers::RemoveNodes(gone)).await?;
        }
        self.settle_seats().await
    }

    /// Waits until a majority of `voters`, and each that is not among the `present` ones, has acknowledged all entries
    /// that are committed now. Their known progress may date from before they failed or lost their disk. The new
    /// majority would then lack them, and nothing could be committed any more, not even another membership change.
    /// Fails as soon as this node stops leading.
    async fn have_acknowledged(
        &self,
        voters: &BTreeSet<NodeId>,
        present: &BTreeSet<NodeId>,
    ) -> Result<(), ProposeError> {
        if is_planted(Bug::PromotesLaggards) {
            return Ok(());
        }
        let (due, term) = (self.view().committed, self.term());
        let leads = || {
            let raft = self.summary();
            raft.leads && raft.term == term
        };
        let obstacle = || {
            let matched = self.view().matched;
            let lacks = |node: &&NodeId| **node != self.me && matched.get(node).is_none_or(|index| *index < due);
            let has_majority = voters.iter().filter(lacks).count() * 2 < voters.len();
            voters
                .iter()
                .filter(lacks)
                .find(|node| !has_majority || !present.contains(node))
        };
        let mut metrics = self.raft.metrics();
        let all = async { while leads() && obstacle().is_some() && metrics.changed().await.is_ok() {} };
        let limit = Duration::from_millis(limits::ACKNOWLEDGES_MS_MAX);
        let is_in_time = R::timeout(limit, all).await.is_ok();
        if !leads() {
            return Err(ProposeError::Unavailable(
                "this node is no longer the leader".to_owned(),
            ));
        }
        if is_in_time {
            return Ok(());
        }
        obstacle().map_or(Ok(()), |node| {
            Err(ProposeError::Unavailable(format!(
                "{} has not acknowledged all committed entries, so the voters cannot change yet",
                self.name_of(node)
            )))
        })
    }

    /// Names the disk of each voter that has none in the membership yet, and removes the disks of nodes that do not
    /// vote. Does nothing if the membership is already right. Works only on the leader.
    pub async fn settle_seats(&self) -> Result<(), ProposeError> {
        let unsettled = self.log.seats().unsettled(&self.me, |node| self.peers.shown(node));
        if unsettled.is_empty() {
            return Ok(());
        }
        let nodes = unsettled.into_iter().map(|(id, seat)| (id, self.member(&id, seat)));
        self.change(ChangeMembers::SetNodes(nodes.collect())).await
    }

    fn shown_by(&self, node: &NodeId) -> Option<PresentedDisk> {
        if *node == self.me {
            return Some(self.shown());
        }
        self.peers.shown(node)
    }

    /// Completes an unfinished change of the voters, begun by this leader or an earlier one; does nothing if there is
    /// none. Works only on the leader.
    pub async fn end_joint(&self) -> Result<(), ProposeError> {
        let joint = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_joint_config().len() > 1
        };
        if !joint {
            return Ok(());
        }
        // Adding no voters to a joint configuration ends it with the newer of its two halves.
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new())).await
    }

    async fn change(&self, change: ChangeMembers<NodeId, RaftMember>) -> Result<(), ProposeError> {
        failpoints::hit(Failpoint::BeforeMembership);
        // Removed voters stay as learners; unwanted ones are removed by a separate change.
        match self.raft.change_membership(change, true).await {
            Ok(_) => {
                failpoints::hit(Failpoint::AfterMembership);
                Ok(())
            }
            Err(RaftError::APIError(error)) => Err(ProposeError::Unavailable(ErrorChain(&error).to_string())),
            Err(RaftError::Fatal(error)) => Err(ProposeError::OutcomeUnknown(ErrorChain(&error).to_string())),
        }
    }
}
