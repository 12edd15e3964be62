//! Keep-alives of leases, answered by the leader from memory.
//!
//! The leader answers at once if a quorum has confirmed it within the last [`CONFIRMATION_MS`], and otherwise after a new
//! confirmation. The renewals are committed shortly after, one for each lease however many keep-alives there were, and
//! until then the leader does not expire these leases. If it fails in between, nothing is lost: its successor restarts
//! every TTL, was elected after the confirmation began, and expires every lease that much after its TTL.
//!
//! Rejected: to commit each keep-alive first, which syncs the log for something that the next leader does not use; to
//! commit none, because other nodes could not tell how long a lease lives; and a confirmation for each keep-alive, as
//! for a read. Reads trust no clock, but a lease is nothing else than trust in clocks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use revoada_core::keyspace::{KeyspaceOperation, KeyspaceOutcome, KeyspaceView, LeaseId, OperationAnswer};
use revoada_core::limits;
use revoada_core::machine::ClusterCommand;
use tokio::sync::Notify;

use super::propose::Proposer;
use super::read::LinearizableReadError;
use super::types::Raft;
use super::{Consensus, forward};
use crate::runtime::Runtime;

/// The time for which a confirmation of the leader serves keep-alives, from its beginning, in milliseconds. Leases
/// expire this much later. It has to be the same on all nodes.
const CONFIRMATION_MS: u64 = 20;

/// Leases that the leader has found expired.
#[derive(Debug)]
pub struct ExpiredLeases {
    /// The leases.
    pub ids: Vec<LeaseId>,
    /// The leader's time of the check.
    pub now_ms: u64,
}

/// Renewed leases whose renewal is not committed yet.
#[derive(Debug, Default)]
pub(super) struct UncommittedRenewals {
    /// Locked after the applied state, never before it.
    pub leases: Mutex<RenewedLeases>,
    renewed: Notify,
    committed: Notify,
}

#[derive(Debug, Default)]
pub(super) struct RenewedLeases {
    /// Renewed since the last commit began.
    pub waiting: BTreeSet<LeaseId>,
    /// Being committed.
    leaving: BTreeSet<LeaseId>,
    /// Number of commits that have ended.
    commits: u64,
    /// The last term at whose beginning this node, as its leader, restarted the TTLs of all leases.
    restarted_in: u64,
    confirmation: RecentConfirmation,
}

/// The newest confirmation of this node as leader that a keep-alive has asked for. Times are those of this node's clock.
#[derive(Debug, Default)]
struct RecentConfirmation {
    /// The term in which it was confirmed; 0 if it never was.
    term: u64,
    /// The time at which that confirmation was asked for.
    began_ms: u64,
    /// The time at which a confirmation was last asked for, whatever its outcome.
    asked_ms: u64,
}

impl RecentConfirmation {
    /// Returns true if a keep-alive needs no confirmation of its own. After half of the time one keep-alive has to ask
    /// for the next confirmation, so that the others never wait while it is in progress.
    fn serves(&self, term: u64, now_ms: u64) -> bool {
        self.term == term && now_ms < self.began_ms + CONFIRMATION_MS && now_ms < self.asked_ms + CONFIRMATION_MS / 2
    }
}

impl RenewedLeases {
    fn contains(&self, id: LeaseId) -> bool {
        self.waiting.contains(&id) || self.leaving.contains(&id)
    }
}

impl UncommittedRenewals {
    /// Waits until the renewals of a lease that were answered before the call are committed.
    pub(super) async fn settle(&self, id: LeaseId) {
        // The commit in progress may have begun before the last renewal, but the one after it includes that.
        let enough = self.leases.lock().commits + 2;
        loop {
            let committed = self.committed.notified();
            tokio::pin!(committed);
            committed.as_mut().enable();
            let is_settled = {
                let leases = self.leases.lock();
                !leases.contains(id) || leases.commits >= enough
            };
            if is_settled {
                return;
            }
            committed.await;
        }
    }
}

impl<R: Runtime> Consensus<R> {
    /// Renews a lease, if this node leads and the lease lives. Otherwise returns `None`, and the caller has to propose
    /// [`KeyspaceOperation::LeaseKeepAlive`]. The lease then lives for its TTL from the call on, also under another
    /// leader.
    /// Cancel-safe.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<Option<KeyspaceOutcome>, LinearizableReadError> {
        if let Some(renewed) = self.keep_alive_at_once(id) {
            return Ok(Some(renewed));
        }
        let Some(term) = leads_in(&self.raft) else {
            return Ok(None);
        };
        let began_ms = self.own_time_ms();
        self.renewals.leases.lock().confirmation.asked_ms = began_ms;
        self.newest().await?;
        // A node leads in a term once, so it has led throughout, and no other was elected before the confirmation.
        if leads_in(&self.raft) != Some(term) {
            return Ok(None);
        }
        Ok(self.renew(id, term, |confirmation, _| {
            confirmation.term = term;
            confirmation.began_ms = confirmation.began_ms.max(began_ms);
            true
        }))
    }

    /// Renews a lease as [`Self::keep_alive`] does, if that needs no confirmation. Otherwise returns `None`.
    pub fn keep_alive_at_once(&self, id: LeaseId) -> Option<KeyspaceOutcome> {
        let term = leads_in(&self.raft)?;
        self.renew(id, term, |confirmation, now_ms| confirmation.serves(term, now_ms))
    }

    /// Renews a lease in memory, if it lives and `is_confirmed` returns true for the present time.
    fn renew(
        &self,
        id: LeaseId,
        term: u64,
        is_confirmed: impl FnOnce(&mut RecentConfirmation, u64) -> bool,
    ) -> Option<KeyspaceOutcome> {
        let renewed = self.read(|state| {
            let mut renewals = self.renewals.leases.lock();
            // Read under the lock, as in `expired_leases`: a lease that was found expired there is expired here.
            let now_ms = self.own_time_ms();
            // Before the restart, the expiry times are from the clock of the former leader.
            if !is_confirmed(&mut renewals.confirmation, now_ms) || renewals.restarted_in != term {
                return None;
            }
            let lease = state.keyspace().lease(id)?;
            if lease.expires_at_ms <= now_ms && !renewals.contains(id) {
                return None;
            }
            renewals.waiting.insert(id);
            Some(KeyspaceOutcome {
                revision: state.keyspace().revision(),
                changed: false,
                answer: OperationAnswer::Lease {
                    id,
                    ttl_ms: lease.ttl_ms,
                    expires_at_ms: now_ms.saturating_add(lease.ttl_ms),
                },
            })
        })?;
        self.renewals.renewed.notify_one();
        Some(renewed)
    }

    /// Waits until the renewals of a lease that were answered before the call are committed, so that the next
    /// linearizable read on this node includes them.
    pub async fn settle_renewals(&self, id: LeaseId) {
        let limit = Duration::from_millis(limits::READ_MS_MAX);
        if leads_in(&self.raft).is_some() {
            drop(R::timeout(limit, self.renewals.settle(id)).await);
        } else {
            // Without a leader the read fails.
            let id = Bytes::copy_from_slice(&id.to_le_bytes());
            drop(self.ask_leader(forward::verb::SETTLE_RENEWALS, id, limit).await);
        }
    }

    /// Records that the TTLs of all leases were restarted in a term that this node leads.
    pub fn restarted_leases(&self, term: u64) {
        self.renewals.leases.lock().restarted_in = term;
    }

    /// Returns up to `count_max` leases that have expired by the clock of this node, which must lead.
    pub fn expired_leases(&self, keyspace: &KeyspaceView, count_max: usize) -> ExpiredLeases {
        let renewals = self.renewals.leases.lock();
        let now_ms = self.own_time_ms();
        let renewed = renewals.waiting.len() + renewals.leaving.len();
        // The former leader may have answered keep-alives for this long after this one restarted the TTLs.
        let over_ms = now_ms.saturating_sub(CONFIRMATION_MS);
        let mut expired = keyspace.leases_over(over_ms, count_max.saturating_add(renewed));
        expired.retain(|id| !renewals.contains(*id));
        expired.truncate(count_max);
        ExpiredLeases { ids: expired, now_ms }
    }
}

/// Returns the term in which this node leads.
fn leads_in<R: Runtime>(raft: &Raft<R>) -> Option<u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    (metrics.state == ServerState::Leader).then_some(metrics.current_term)
}

/// Commits renewals for ever: the first at once, and those that follow it closely together.
pub(super) async fn commit<R: Runtime>(renewals: Arc<UncommittedRenewals>, raft: Raft<R>, proposer: Proposer) {
    loop {
        renewals.renewed.notified().await;
        let leaving = {
            let mut leases = renewals.leases.lock();
            leases.leaving = std::mem::take(&mut leases.waiting);
            leases.leaving.clone()
        };
        let proposals = leaving.iter().map(|id| {
            let renewal = KeyspaceOperation::LeaseKeepAlive { id: *id, now_ms: 0 };
            proposer.propose(ClusterCommand::Keyspace(renewal))
        });
        let results = futures::future::join_all(proposals).await;
        {
            let mut leases = renewals.leases.lock();
            leases.leaving.clear();
            leases.commits += 1;
            // Another leader has restarted every TTL. A refusal, which is no error here, means that the lease was
            // revoked.
            if leads_in(&raft).is_some() {
                let failed = leaving.iter().zip(&results).filter(|(_, result)| result.is_err());
                leases.waiting.extend(failed.map(|(id, _)| *id));
            }
            if !leases.waiting.is_empty() {
                renewals.renewed.notify_one();
            }
        }
        renewals.committed.notify_waiters();
        R::sleep(Duration::from_millis(limits::LEASE_RENEWALS_GATHER_MS)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leadership_confirmation_is_valid_briefly_in_its_term_and_is_renewed_early() {
        let mut confirmation = RecentConfirmation {
            term: 3,
            began_ms: 100,
            asked_ms: 100,
        };
        let (half, end) = (100 + CONFIRMATION_MS / 2, 100 + CONFIRMATION_MS);
        assert!(confirmation.serves(3, half - 1) && !confirmation.serves(4, 100));
        assert!(!confirmation.serves(3, half), "nobody has asked for the next one");
        confirmation.asked_ms = end - 1;
        assert!(confirmation.serves(3, end - 1));
        assert!(!confirmation.serves(3, end), "the next one has not succeeded");
    }
}
