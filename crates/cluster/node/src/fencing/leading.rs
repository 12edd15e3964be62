//! The leader's part: it answers renewals, marks silent nodes as out of service, and starts their work elsewhere.
//!
//! The order of the steps matters, and each comment here names the race that it excludes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};
use revoada_core::error::ErrorChain;
use revoada_core::fencing::{FenceChange, FenceContacts, FenceRecord, FenceRecords, FenceRefused};
use revoada_core::keyspace::space;
use revoada_mesh::consensus::{ConsensusSummary, ProposeError};
use revoada_mesh::runtime::{PeriodicTimer, Runtime};

use super::message::{FenceAnswer, FenceRequest};
use super::{FencedWork, Fencing, MarkedNode};
use crate::stored_value::{ReplaceValueError, replace_value};

/// Number of leases after which the leader compares again what it has moved, and what is marked as moved. Others may have
/// changed that.
const COMPARED: u32 = 3;

/// The memory of a leader. Another leader starts without it.
#[derive(Debug, Default)]
pub(super) struct LeaderMemory {
    contacts: FenceContacts,
    /// Sessions whose end is proposed, and may be committed at any moment. None of them is renewed.
    ending: BTreeSet<(NodeId, u64)>,
    /// Sessions whose work was started elsewhere, with the time of that.
    moved: BTreeMap<(NodeId, u64), Duration>,
}

/// A change of the records was not made.
#[derive(Debug, thiserror::Error)]
pub(super) enum FenceChangeError {
    /// This node does not lead.
    #[error("this node is not the leader")]
    NoLeader,
    /// The records do not allow it.
    #[error(transparent)]
    Refused(#[from] FenceRefused),
    /// It was not committed, or nobody knows if it was.
    #[error(transparent)]
    Store(#[from] ReplaceValueError),
}

impl FenceChangeError {
    /// Returns true if the change may still be committed.
    fn is_pending(&self) -> bool {
        matches!(
            self,
            Self::Store(ReplaceValueError::Propose(ProposeError::OutcomeUnknown(_)))
        )
    }
}

impl<R: Runtime> Fencing<R> {
    /// Answers a request of another node, or of this one.
    pub(super) async fn answer(&self, request: serde_json::Result<FenceRequest>) -> FenceAnswer {
        let answered = match request {
            Err(error) => Err(error.to_string()),
            Ok(FenceRequest::Want) => self.fence().await.map(|()| FenceAnswer::Granted),
            Ok(FenceRequest::Renew { node, session }) => self.renew(node, session).await,
            Ok(FenceRequest::Arm { node, ended, is_empty }) => self.arm(node, ended, is_empty).await,
            Ok(FenceRequest::Start { node, session }) => self.start(node, session).await,
            Ok(FenceRequest::LoseGuard { node, session }) => {
                let changed = self.change(&FenceChange::LoseGuard { node, session }).await;
                changed.map(|_| FenceAnswer::Granted).map_err(|error| error.to_string())
            }
            Ok(FenceRequest::Release { node, session }) => {
                match self.change(&FenceChange::Release { node, session }).await {
                    // It was removed by a request whose answer was lost.
                    Ok(_) | Err(FenceChangeError::Refused(FenceRefused::OtherSession { .. })) => {
                        Ok(FenceAnswer::Granted)
                    }
                    Err(error) => Err(error.to_string()),
                }
            }
        };
        answered.unwrap_or_else(FenceAnswer::Refused)
    }

    /// Returns the term in which this node leads, if it does.
    pub(super) fn leading_term(&self) -> Option<u64> {
        let ConsensusSummary { term, leads, .. } = self.options.consensus.summary();
        leads.then_some(term)
    }

    async fn renew(&self, node: NodeId, session: u64) -> Result<FenceAnswer, String> {
        let (arrived, term) = (self.uptime(), self.leading_term());
        // A majority confirms this leader after the node has sent its request. So the next leader is elected after that, and
        // waits for the full time from then on.
        if !is_planted(Bug::RenewsAlone) {
            let newest = self.options.consensus.newest().await;
            newest.map_err(|error| error.to_string())?;
        }
        let mut memory = self.memory.lock();
        let term = term.filter(|term| self.leading_term() == Some(*term));
        let term = term.ok_or("this node is not the leader")?;
        let records = self.records().map(|(_, records)| records).unwrap_or_default();
        if records.term != term {
            return Err("this leader has not written its term yet".to_owned());
        }
        // In the same lock as the decision to end it: either this arrival counts there, or the end counts here.
        match records.nodes.get(&node) {
            Some(record) if record.in_service() == Some(session) && !memory.ending.contains(&(node, session)) => {
                memory.contacts.renewed(node, session, arrived);
                let hold_ms = record.hold_ms;
                Ok(FenceAnswer::Lease { session, hold_ms })
            }
            _ => Err("this session has ended".to_owned()),
        }
    }

    async fn arm(&self, node: NodeId, ended: Option<u64>, is_empty: bool) -> Result<FenceAnswer, String> {
        let is_member = self
            .options
            .consensus
            .read(|state| state.roles().get(&node).is_some_and(|record| record.is_member()));
        if !is_member {
            return Err("it is not a member of the cluster".to_owned());
        }
        let hold_ms = self.options.timing.hold_ms();
        let change = FenceChange::Arm {
            node,
            ended,
            is_empty,
            hold_ms,
        };
        let records = self.change(&change).await.map_err(|error| error.to_string())?;
        let session = records.nodes[&node].session;
        Ok(FenceAnswer::Lease { session, hold_ms })
    }

    async fn start(&self, node: NodeId, session: u64) -> Result<FenceAnswer, String> {
        let record = self
            .records()
            .and_then(|(_, records)| records.nodes.get(&node).cloned());
        let record = record.filter(|record| record.in_service() == Some(session));
        let record = record.ok_or("this session has ended")?;
        let (Some(work), Some(name)) = (self.work.get(), self.name_of(&node)) else {
            return Err("the leader cannot schedule workloads on this node yet".to_owned());
        };
        // The new session is committed. A former leader that would start the old one's work elsewhere either reads that, or
        // has an older version of the node's record, which changes here.
        work.readmit(&name, session).await?;
        if record.is_starting {
            let started = self.change(&FenceChange::Start { node, session }).await;
            started.map_err(|error| error.to_string())?;
        }
        Ok(FenceAnswer::Granted)
    }

    /// Commits a change of the records, and returns them. Only the leader whose term they have can do that.
    async fn change(&self, change: &FenceChange) -> Result<FenceRecords, FenceChangeError> {
        loop {
            let term = self.leading_term().ok_or(FenceChangeError::NoLeader)?;
            let (revision, records) = self.records().unwrap_or_default();
            // The first session is granted before any leader has written its term.
            let led = match revision {
                0 => Arc::new(records.apply(term, &FenceChange::Lead)?),
                _ => records,
            };
            let next = led.apply(term, change)?;
            // If another leader has written its term meanwhile, the revision differs, also for a proposal that is forwarded
            // to it.
            if replace_value(&self.options.consensus, space::FENCES, revision, &next, None).await? {
                return Ok(next);
            }
            // The next attempt needs the value that was written instead.
            let newest = self.options.consensus.newest().await;
            newest.map_err(|_| FenceChangeError::NoLeader)?;
        }
    }

    /// While this node leads: writes its term, and marks silent nodes as out of service.
    pub(super) async fn lead(&self) {
        let mut ticks = PeriodicTimer::<R>::every(self.options.timing.renew);
        loop {
            ticks.tick().await;
            let Some(term) = self.leading_term() else {
                *self.memory.lock() = LeaderMemory::default();
                continue;
            };
            // Nothing is written before the first node is armed.
            let Some((_, records)) = self.records() else { continue };
            if records.term == term {
                self.mark_silent(&records).await;
                continue;
            }
            *self.memory.lock() = LeaderMemory::default();
            if let Err(error) = self.change(&FenceChange::Lead).await {
                tracing::debug!(%error, "cannot take over the fenced nodes yet");
            }
        }
    }

    async fn mark_silent(&self, records: &FenceRecords) {
        let silent = {
            let mut memory = self.memory.lock();
            let silent = memory.contacts.silent(records, self.uptime());
            let sessions = silent.iter().map(|silent| (silent.node, silent.session));
            memory.ending.extend(sessions);
            silent
        };
        for silent in silent {
            let (node, session) = (silent.node, silent.session);
            let at_ms = (self.options.clock_ms)();
            let marked = self.change(&FenceChange::MarkOut { node, session, at_ms }).await;
            let name = self.name_of(&node).unwrap_or_else(|| node.short());
            match &marked {
                Ok(_) => tracing::warn!("{name} is out of service: it is unreachable, and its workloads are stopped"),
                Err(error) => tracing::warn!(error = %ErrorChain(error), "cannot mark {name} as out of service"),
            }
            // Until its outcome is known, the next check tries again.
            if marked.is_ok() || marked.is_err_and(|error| !error.is_pending()) {
                self.memory.lock().ending.remove(&(node, session));
            }
        }
    }

    /// While this node leads: starts the work of nodes that are out of service elsewhere. A loop of its own, because the
    /// system that places work may be slow.
    pub(super) async fn move_work(&self, work: &dyn FencedWork) {
        let mut ticks = PeriodicTimer::<R>::every(self.options.timing.renew);
        let mut compared = Duration::ZERO;
        loop {
            ticks.tick().await;
            let Some(records) = self.led_records() else { continue };
            for (&node, record) in &records.nodes {
                if record.in_service().is_none() {
                    self.move_work_of((node, record.session), work).await;
                }
            }
            if self.uptime() >= compared + self.options.timing.hold * COMPARED {
                compared = self.uptime();
                if let Err(why) = self.unmark(work).await {
                    tracing::debug!(why, "cannot compare the nodes that are marked as out of service");
                }
            }
        }
    }

    /// While this node leads: asks the members that are out of service for a new session, which readmits them. A node that
    /// has lost the file of its session would never ask: the mark keeps all work away from it.
    pub(super) async fn recall_nodes(&self) {
        let mut ticks = PeriodicTimer::<R>::every(self.options.timing.hold);
        loop {
            ticks.tick().await;
            let Some(records) = self.led_records() else { continue };
            let mut requests = Vec::new();
            for (node, record) in &records.nodes {
                if record.in_service().is_none() && self.name_of(node).is_some() {
                    requests.push(self.fence_node(*node));
                }
            }
            // Errors are expected: most of these nodes are down.
            futures::future::join_all(requests).await;
        }
    }

    /// Returns the records if this node leads and they have its term. A cluster that was restored from a snapshot has
    /// empty ones, and may have marked nodes.
    fn led_records(&self) -> Option<Arc<FenceRecords>> {
        let term = self.leading_term()?;
        match self.records() {
            Some((_, records)) => (records.term == term).then_some(records),
            None => Some(Arc::default()),
        }
    }

    async fn move_work_of(&self, moved: (NodeId, u64), work: &dyn FencedWork) {
        let Some(name) = self.name_of(&moved.0) else {
            // It was removed from the cluster.
            if let Err(error) = self.change(&FenceChange::Forget { node: moved.0 }).await {
                tracing::debug!(%error, "cannot forget a removed node yet");
            }
            return;
        };
        let again = self.options.timing.hold * COMPARED;
        let last = self.memory.lock().moved.get(&moved).copied();
        if last.is_some_and(|last| self.uptime() < last + again) {
            return;
        }
        match self.start_elsewhere(&name, moved, work).await {
            Ok(()) => drop(self.memory.lock().moved.insert(moved, self.uptime())),
            Err(why) => tracing::warn!(why, "cannot reschedule the workloads of {name} yet"),
        }
    }

    async fn start_elsewhere(
        &self,
        name: &str,
        (node, session): (NodeId, u64),
        work: &dyn FencedWork,
    ) -> Result<(), String> {
        // The version is read first. If the node returns after the check, its return changes the version.
        let Some(version) = work.version_of(name).await? else {
            return Ok(());
        };
        let records = self.newest_records().await?;
        let is_out = |record: &FenceRecord| record.session == session && record.in_service().is_none();
        match records.nodes.get(&node).is_some_and(is_out) {
            true => work.start_elsewhere(name, session, &version).await,
            false => Ok(()),
        }
    }

    /// Readmits nodes that are marked as out of service and are not, as after the restore of a snapshot.
    async fn unmark(&self, work: &dyn FencedWork) -> Result<(), String> {
        let marked = work.marked().await?;
        if marked.is_empty() {
            return Ok(());
        }
        let records = self.newest_records().await?;
        for MarkedNode { name, session } in marked {
            let node = self
                .options
                .consensus
                .read(|state| state.roles().by_name(&name).map(|record| record.id));
            let record = node.and_then(|node| records.nodes.get(&node));
            match record {
                Some(record) if record.in_service().is_none() && record.session == session => {}
                // A restored mark may be of a higher session than any since the restore.
                Some(record) if record.in_service().is_some() && record.session <= session => {
                    work.readmit(&name, session.saturating_add(1)).await?;
                }
                Some(record) => work.readmit(&name, record.session).await?,
                None => work.readmit(&name, session.saturating_add(1)).await?,
            }
        }
        Ok(())
    }

    /// Returns the records with every change that was committed before the call.
    async fn newest_records(&self) -> Result<Arc<FenceRecords>, String> {
        let newest = self.options.consensus.newest().await;
        newest.map_err(|error| error.to_string())?;
        Ok(self.records().map(|(_, records)| records).unwrap_or_default())
    }

    /// Returns the name of a member.
    fn name_of(&self, node: &NodeId) -> Option<String> {
        self.options.consensus.read(|state| {
            let record = state.roles().get(node).filter(|record| record.is_member());
            record.map(|record| record.name.clone())
        })
    }
}
