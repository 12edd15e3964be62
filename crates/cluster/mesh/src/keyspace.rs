//! The keyspace of a running cluster behind the store's port: it writes through consensus and reads this node's state.
//!
//! With [`KeyspaceBackend`] on top it is the backend named `openraft`. A restore is split into parts that fit into log
//! entries, and takes effect with the last one.

use std::io;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use revoada_attest::planted::{Bug, is_planted};
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{
    KeyspaceOperation, KeyspaceOutcome, KeyspaceRestore, KeyspaceView, LeaseId, OperationAnswer, RestoredLease,
    Revision, Txn,
};
use revoada_core::limits;
use revoada_core::machine::{ClusterCommand, CommandResult};
use revoada_core::snapshot::section;
use revoada_core::timestamp::milliseconds;
use revoada_core::versions::{Authorship, ReportedChange, VersionTrails};
use revoada_store::{
    Capabilities, Capability, Consistency, Exhausted, HealthCheck, Keyspace, KeyspaceBackend, KeyspaceError,
    LoginSecret, OutcomeUnknown, SnapshotExtras, SnapshotSection, TxnOutcome, Unavailable,
};

use crate::consensus::{Consensus, ProposeError, RaftView};
use crate::runtime::{Runtime, Tokio, wait_until};

/// The backend that stores resources in the cluster's own Raft group.
pub type RaftBackend<R = Tokio> = KeyspaceBackend<RaftKeyspace<R>>;

/// A [`KeyspaceView`] on Raft; see the module.
pub struct RaftKeyspace<R: Runtime = Tokio> {
    consensus: Consensus<R>,
    entropy: EntropySource,
    freshness: StateFreshness,
}

/// Tracks that this node's state is kept up to date, for [`Keyspace::is_current`].
///
/// Contact with the leader does not prove it: after a start or an interruption the state is old until the node has
/// caught up. So it also has to reach a revision that the cluster has reported since then.
#[derive(Debug)]
struct StateFreshness {
    /// The state counts as current until this time of the node's clock, in milliseconds. Then it is examined again.
    current_until_ms: AtomicU64,
    /// The first revision that the cluster has reported since the last interruption.
    reported: AtomicU64,
}

impl StateFreshness {
    /// Stands for a revision that was not reported yet, and that no state reaches.
    const NOT_REPORTED: Revision = Revision::MAX;

    const fn new() -> Self {
        Self {
            current_until_ms: AtomicU64::new(0),
            reported: AtomicU64::new(Self::NOT_REPORTED),
        }
    }

    /// Records a revision that the cluster has now.
    fn report(&self, revision: Revision) {
        if self.reported.load(Ordering::Relaxed) == Self::NOT_REPORTED {
            self.reported.store(revision, Ordering::Relaxed);
        }
    }

    /// True if the last examination is recent and found the state current.
    fn is_known(&self, now_ms: u64) -> bool {
        now_ms < self.current_until_ms.load(Ordering::Relaxed)
    }

    /// Examines a state at `revision`, on a node that has contact with the cluster's leader or not.
    fn examine(&self, now_ms: u64, has_contact: bool, revision: Revision) -> bool {
        if !has_contact {
            self.reported.store(Self::NOT_REPORTED, Ordering::Relaxed);
        }
        let is_current = has_contact && revision >= self.reported.load(Ordering::Relaxed);
        if is_current {
            let until = now_ms.saturating_add(limits::CURRENT_STATE_MS);
            self.current_until_ms.store(until, Ordering::Relaxed);
        }
        is_current
    }
}

/// A clock: milliseconds since 1970.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Fills a buffer with random bytes.
pub type EntropySource = Arc<dyn Fn(&mut [u8]) -> io::Result<()> + Send + Sync>;

/// The capabilities of the Raft backend: all that a keyspace can have, durable and replicated.
pub const RAFT_CAPABILITIES: Capabilities = Capabilities::of(&Capability::ALL);

/// The backend named `openraft`.
pub fn raft_backend<R: Runtime>(consensus: Consensus<R>, entropy: EntropySource) -> RaftBackend<R> {
    let keyspace = RaftKeyspace::new(consensus, entropy);
    KeyspaceBackend::on("openraft", RAFT_CAPABILITIES, Arc::new(keyspace))
}

impl<R: Runtime> RaftKeyspace<R> {
    /// Makes the keyspace of the cluster that `consensus` belongs to.
    pub fn new(consensus: Consensus<R>, entropy: EntropySource) -> Self {
        Self {
            consensus,
            entropy,
            freshness: StateFreshness::new(),
        }
    }

    /// As [`Keyspace::txn`], and records the author of the resource that it writes.
    pub async fn authored_txn(&self, txn: Txn, by: Authorship) -> Result<TxnOutcome, KeyspaceError> {
        if let CommandResult::Keyspace(outcome) = self.run(ClusterCommand::Authored { txn, by }).await?
            && let OperationAnswer::Txn(answer) = outcome.answer
        {
            self.freshness.report(outcome.revision);
            return Ok(TxnOutcome {
                revision: outcome.revision,
                answer,
            });
        }
        Err(OutcomeUnknown::new("a transaction got the response to another operation").into())
    }

    /// Records a change of a resource in another backend.
    pub async fn report(&self, change: ReportedChange) -> Result<(), KeyspaceError> {
        self.run(ClusterCommand::Reported(Box::new(change))).await.map(drop)
    }

    /// Passes the versions of resources at hand to `look`. Writers wait meanwhile, so it has to be short.
    pub fn look_at_versions(&self, look: &mut dyn FnMut(&VersionTrails)) {
        self.consensus.read(|state| look(state.versions()));
    }

    /// Returns true if this node has heard from the leader or, if it leads, from a quorum within this time.
    fn has_contact(&self, view: &RaftView, within: Duration) -> bool {
        match view.leads {
            true => view.voters.len() == 1 || view.quorum_answered.is_some_and(|ago| ago <= within),
            false => self.consensus.leader_silence() <= within,
        }
    }

    fn draw<const BYTES: usize>(&self) -> Result<[u8; BYTES], KeyspaceError> {
        let mut drawn = [0; BYTES];
        match (self.entropy)(&mut drawn) {
            Ok(()) => Ok(drawn),
            Err(error) => Err(Unavailable::because("the operating system returned no random bytes", error).into()),
        }
    }

    async fn run(&self, command: ClusterCommand) -> Result<CommandResult, KeyspaceError> {
        match self.consensus.propose(command).await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(refused)) => Err(match refused.operation {
                Some(operation) => KeyspaceError::Refused(*operation),
                None if refused.kind == ErrorKind::Exhausted => Exhausted::new(refused.reason).into(),
                None => Unavailable::new(refused.reason).into(),
            }),
            Err(ProposeError::OutcomeUnknown(what)) if is_planted(Bug::RefusesTheUnknown) => {
                Err(Unavailable::new(what).into())
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn restore(&self, restore: KeyspaceRestore) -> Result<CommandResult, KeyspaceError> {
        // Each restore has an id, so that the parts of two concurrent ones cannot be mixed.
        let id = u64::from_le_bytes(self.draw()?);
        let mut first = true;
        let mut entries = restore.entries.into_iter().peekable();
        let mut numbers = restore.numbers.into_iter();
        let mut leases = restore.leases.into_iter().flat_map(parts_of).peekable();
        while first || entries.peek().is_some() || leases.peek().is_some() {
            let mut room = limits::BATCH_BYTES_MAX;
            let mut fits = |bytes: usize| {
                let fits = room == limits::BATCH_BYTES_MAX || bytes <= room;
                room = room.saturating_sub(if fits { bytes } else { 0 });
                fits
            };
            let entries = iter::from_fn(|| entries.next_if(|(key, value)| fits(key.len() + value.len())));
            let entries: Vec<_> = entries.collect();
            // Numbers without entries mark a restore that only a new cluster accepts.
            let numbers = match entries.len() {
                0 => numbers.by_ref().collect(),
                count => numbers.by_ref().take(count).collect(),
            };
            let leases = iter::from_fn(|| leases.next_if(|lease| fits(lease_bytes(lease)))).collect();
            self.run(ClusterCommand::Stage {
                id,
                first,
                entries,
                numbers,
                leases,
            })
            .await?;
            first = false;
        }
        self.run(ClusterCommand::RestoreStaged {
            id,
            prefix: restore.prefix,
            also: restore.also,
            revision: restore.revision,
            now_ms: 0,
        })
        .await
    }
}

/// Estimates the size of a lease in a command.
fn lease_bytes(lease: &RestoredLease) -> usize {
    32 + lease.keys.iter().map(|key| key.len() + 16).sum::<usize>()
}

/// Splits a lease into parts that fit into log entries.
fn parts_of(lease: RestoredLease) -> impl Iterator<Item = RestoredLease> {
    let keys_max = limits::BATCH_BYTES_MAX / (limits::KEY_BYTES_MAX + 64);
    let RestoredLease { id, ttl_ms, keys } = lease;
    let none = keys.is_empty().then(Vec::new);
    let parts: Vec<_> = keys.chunks(keys_max).map(<[Bytes]>::to_vec).chain(none).collect();
    parts.into_iter().map(move |keys| RestoredLease { id, ttl_ms, keys })
}

#[async_trait]
impl<R: Runtime> Keyspace for RaftKeyspace<R> {
    async fn execute(&self, operation: KeyspaceOperation) -> Result<KeyspaceOutcome, KeyspaceError> {
        if let KeyspaceOperation::LeaseKeepAlive { id, .. } = operation
            && let Some(renewed) = self.consensus.keep_alive(id).await.map_err(Unavailable::new)?
        {
            self.freshness.report(renewed.revision);
            return Ok(renewed);
        }
        let done = match operation {
            // Boxed, because it would enlarge the future of every write.
            KeyspaceOperation::Restore(restore) => Box::pin(self.restore(restore)).await?,
            operation => self.run(ClusterCommand::Keyspace(operation)).await?,
        };
        match done {
            CommandResult::Keyspace(outcome) => {
                self.freshness.report(outcome.revision);
                Ok(*outcome)
            }
            other => {
                let what = format_args!("the state machine returned an unexpected response: {other:?}");
                Err(OutcomeUnknown::new(what).into())
            }
        }
    }

    async fn view(&self, consistency: Consistency) -> Result<KeyspaceView, KeyspaceError> {
        if consistency == Consistency::Linearizable && !is_planted(Bug::ReadsStale) {
            self.consensus.newest().await.map_err(Unavailable::new)?;
            let view = self.view_at_hand();
            self.freshness.report(view.revision());
            return Ok(view);
        }
        Ok(self.view_at_hand())
    }

    fn renew_at_once(&self, lease: LeaseId) -> Option<KeyspaceOutcome> {
        self.consensus.keep_alive_at_once(lease)
    }

    async fn settle_renewals(&self, lease: LeaseId) {
        self.consensus.settle_renewals(lease).await;
    }

    fn view_at_hand(&self) -> KeyspaceView {
        self.consensus.read(|state| state.keyspace().clone())
    }

    fn look(&self, look: &mut dyn FnMut(&KeyspaceView)) {
        self.consensus.read(|state| look(state.keyspace()));
    }

    async fn changed(&self, revision: Revision) -> Option<Revision> {
        let mut applied = self.consensus.applied();
        let look = Duration::from_millis(limits::REPLICATION_POLL_MS);
        loop {
            // A node that was drained, or is no longer a standby, receives no entries, so this would never return.
            tokio::select! {
                biased;
                newer = wait_until::<R, _>(&mut applied, |applied| applied.revision > revision) => {
                    return newer.map(|newer| newer.revision);
                }
                () = R::sleep(look) => {}
            }
            if self.consensus.is_left_out().await {
                return None;
            }
        }
    }

    fn is_current(&self) -> bool {
        let now_ms = self.consensus.own_time_ms();
        self.freshness.is_known(now_ms) || {
            // Rare heartbeats do not extend this: it bounds the time for which a node without contact trusts its users.
            let within = Duration::from_millis(limits::QUORUM_SILENCE_MS_MAX);
            let has_contact = self.has_contact(&self.consensus.view(), within);
            let revision = self.consensus.read(|state| state.keyspace().revision());
            self.freshness.examine(now_ms, has_contact, revision)
        }
    }

    async fn is_left_out(&self) -> bool {
        // A node that has never had the log knows nobody to ask.
        self.consensus.view().voters.is_empty() || self.consensus.is_left_out().await
    }

    fn time_ms(&self) -> u64 {
        self.consensus.leaders_time_ms()
    }

    async fn checks(&self) -> Vec<HealthCheck> {
        let view = self.consensus.view();
        // After a leader fails, it is still reported until another is elected.
        let silent = !self.has_contact(&view, self.consensus.quorum_silence_max());
        let (ok, detail) = match view.leader {
            Some(leader) => {
                let name = self.consensus.name_of(&leader);
                match silent {
                    false => (true, format!("{name} leads in term {}", view.term)),
                    true if view.leads => (
                        false,
                        format!(
                            "{name} leads in term {}, but cannot reach a majority of the voters",
                            view.term
                        ),
                    ),
                    true => (
                        false,
                        format!("this node has no contact with {name}, the leader of term {}", view.term),
                    ),
                }
            }
            None => (false, format!("there is no leader in term {}", view.term)),
        };
        vec![HealthCheck {
            name: "quorum".to_owned(),
            ok,
            detail,
        }]
    }

    fn new_login_secret(&self) -> Result<Option<LoginSecret>, KeyspaceError> {
        self.draw().map(Some)
    }

    fn snapshot_extras(&self) -> SnapshotExtras {
        let (roles, chain, view) = self
            .consensus
            .read(|state| (state.roles().clone(), state.chain().clone(), state.keyspace().clone()));
        let roles = cbor4ii::serde::to_vec(Vec::new(), &*roles)
            .expect("a vector takes every write, and nothing in roles has keys that CBOR lacks");
        let section = |name: &str, content| SnapshotSection {
            name: name.to_owned(),
            content,
        };
        let mut extras = SnapshotExtras::of(&view);
        extras.declaration = self.consensus.declaration();
        extras.sections.insert(0, section(section::ROLES, roles.into()));
        extras
            .sections
            .insert(1, section(section::CHAIN, chain.export().into()));
        extras
    }

    fn allow_for_distance(&self, limit: Duration) -> Duration {
        // One call to the leader, and its own to a quorum.
        self.consensus.allow_for_distance(limit, 2)
    }

    fn freshness_ms(&self) -> u64 {
        let view = self.consensus.view();
        let since_leader = if view.leads {
            // A sole voter has nobody to wait for.
            view.quorum_answered.filter(|_| view.voters.len() > 1)
        } else {
            Some(self.consensus.leader_silence())
        };
        since_leader.map_or(0, milliseconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_current_from_applying_the_reported_index_until_contact_is_lost() {
        let freshness = StateFreshness::new();
        assert!(
            !freshness.examine(0, true, 9),
            "it may be as old as the last checkpoint"
        );
        freshness.report(12);
        freshness.report(15);
        assert!(!freshness.examine(10, true, 11));
        assert!(freshness.examine(20, true, 12));
        assert!(freshness.is_known(20) && freshness.is_known(19 + limits::CURRENT_STATE_MS));
        let later = 20 + limits::CURRENT_STATE_MS;
        assert!(!freshness.is_known(later));

        assert!(!freshness.examine(later, false, 20));
        assert!(!freshness.examine(later, true, 20), "more may have happened meanwhile");
        freshness.report(30);
        assert!(!freshness.examine(later, true, 29));
        assert!(freshness.examine(later, true, 30));
    }
}
