//! The leader's part: one loop that executes commands, runs the scheduler, and commits what has changed.
//!
//! Commands that arrive during a commit share the next one. Readers see only committed states. The loop's memory is dropped
//! with the lead, and the next leader loads the records, so no other node keeps a second copy of them.

mod agents;
mod backups;
mod batch;
mod fenced_nodes;
#[cfg(test)]
mod fixtures;
mod images;
mod launches;
mod long_batch;
mod migration;
mod network;
mod probe;
mod reports;
mod resource_trial;
mod secrets;
mod stale_copy;
mod term;
mod untrusted;
mod upkeep;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use revoada_agent::AgentRole;
use revoada_core::error::ErrorChain;
use revoada_core::fencing::FenceTiming;
use revoada_core::keyspace::Revision;
use revoada_failover::{LoadedWork, NodeMonitor, TakenWorkStorage, WorkStorage};
use revoada_jobs_api::{JobsUnavailable, NomadApi, WorkFailure};
use revoada_mesh::consensus::Consensus;
use revoada_mesh::keyspace::{EntropySource, WallClock};
use revoada_net::backoff::Backoff;
use revoada_node::leadership::{LeaderTerm, Leadership};
use revoada_rpc::NodeRpc;
use revoada_scheduler::{
    MirrorCommand, NetworkView, StoredWorkRecord, VolumeCommand, WorkCommand, WorkOutcome, WorkState,
};
use revoada_store::access::AccessControl;
use revoada_store::audit::AuditTrail;
use revoada_store::{Keyspace, KeyspaceError, StoreError};
use revoada_system::task;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

pub(crate) use self::agents::connected_allocation;
pub use self::backups::{JobsLeader, restored_places_announcement};
use self::batch::{ExecutedBatch, ExecutedCommand};
use self::long_batch::LongBatchSignal;
pub use self::stale_copy::StaleReads;
pub(crate) use self::term::LeadingTerm;
use self::term::TermState;
use self::untrusted::UntrustedShares;
use self::upkeep::LeaderUpkeep;
use crate::image_digests::PushedTags;
use crate::limits::{
    COMMANDS_PER_COMMIT_MAX, COMMANDS_WAITING_MAX, COMMIT_BYTES_MAX, COMMIT_PAUSE, LEADER_POLL_INTERVAL,
    LIVENESS_POLL_INTERVAL, LONG_BATCH_AFTER, SILENCE_MIN,
};
use crate::roster::WorkRoster;

/// Marks an answer that was made while this node lost the lead.
pub(crate) const DEPOSED_HEADER: &str = "x-revoada-deposed";

/// The parts of a trusted node that it needs to lead.
pub struct LeaderSettings {
    /// Its consensus.
    pub consensus: Consensus,
    /// The terms in which it leads.
    pub leadership: Leadership,
    /// The cluster's keyspace.
    pub keyspace: Arc<dyn Keyspace>,
    /// The users.
    pub access: AccessControl,
    /// Its audit log.
    pub audit: AuditTrail,
    /// The cluster's region.
    pub region: String,
    /// The purpose of the cluster's agents.
    pub role: AgentRole,
    /// The declared election timeout.
    pub election_timeout: Duration,
    /// The time, in milliseconds since 1970.
    pub clock_ms: WallClock,
    /// Random bytes.
    pub entropy: EntropySource,
    /// The text of `/metrics`.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// The tags of the cluster's registry, if the node has one.
    pub tags: Option<Arc<dyn PushedTags>>,
    /// Its copy of the jobs for the time in which nobody leads.
    pub stale: StaleReads,
}

impl LeaderSettings {
    pub(crate) fn now_ns(&self) -> u64 {
        (self.clock_ms)().saturating_mul(1_000_000)
    }
}

type CommandAnswer = oneshot::Sender<Result<WorkOutcome, WorkFailure>>;

/// A command, and the caller who waits for it.
struct QueuedCommand {
    command: WorkCommand,
    answer: Option<CommandAnswer>,
}

/// Withdraws a term however its loop ends.
struct PublishedTerm<'a>(&'a watch::Sender<Option<Arc<LeadingTerm>>>);

impl Drop for PublishedTerm<'_> {
    fn drop(&mut self) {
        if let Some(term) = self.0.send_replace(None) {
            term.state.assignments.lock().clear();
        }
    }
}

/// Leads whenever this node leads the Raft group. Runs until it is dropped.
pub(crate) async fn lead(
    settings: &Arc<LeaderSettings>,
    links: &NodeRpc,
    roster: &Arc<dyn WorkRoster>,
    published: &watch::Sender<Option<Arc<LeadingTerm>>>,
) {
    // Callers wait for the outcome of a commit, also during a planned change of the leader.
    let lead = |term| lead_in(term, settings, (links, roster), published);
    settings.leadership.while_leading_to_completion(lead).await;
}

/// Leads until a Raft term ends. A restore ends the term of the jobs before that, and the next one begins.
async fn lead_in(
    raft_term: LeaderTerm,
    settings: &Arc<LeaderSettings>,
    nodes: (&NodeRpc, &Arc<dyn WorkRoster>),
    published: &watch::Sender<Option<Arc<LeadingTerm>>>,
) {
    let (mut pauses, mut waited_for) = (Backoff::new(LEADER_POLL_INTERVAL, 10 * SILENCE_MIN), None);
    while raft_term.is_current() {
        match TermLoop::start(settings, raft_term.clone(), nodes, waited_for).await {
            Ok((term, running)) => {
                pauses.reset();
                published.send_replace(Some(term));
                let _published = PublishedTerm(published);
                waited_for = running.run().await;
            }
            Err(error) => {
                match error {
                    StoreError::Unavailable(_) | StoreError::OutcomeUnknown(_) => {
                        tracing::debug!(error = %ErrorChain(&error), "this leader cannot take over the jobs yet");
                    }
                    _ => tracing::warn!(error = %ErrorChain(&error), "this leader cannot take over the jobs"),
                }
                raft_term.run(pauses.wait()).await;
            }
        }
    }
}

/// Commits the changes with which a term begins, if there are any.
async fn commit_at_start(storage: &WorkStorage, changes: Vec<StoredWorkRecord>) -> Result<(), StoreError> {
    if changes.is_empty() || storage.commit(changes).await? {
        return Ok(());
    }
    Err(StoreError::unavailable("another leader has taken over the jobs"))
}

/// Executes and commits a command with which a term begins. It schedules nothing.
async fn execute_at_start(
    storage: &WorkStorage,
    state: &mut WorkState,
    command: WorkCommand,
    now_ns: u64,
) -> Result<(), StoreError> {
    state.execute(command, now_ns).map_err(StoreError::invalid)?;
    match state.has_changes() {
        true => commit_at_start(storage, state.take_changes()).await,
        false => Ok(()),
    }
}

/// The loop of one term.
struct TermLoop {
    term: Arc<TermState>,
    commands: mpsc::Receiver<QueuedCommand>,
    states: watch::Sender<Arc<WorkState>>,
    /// The state with changes that are not committed.
    working: WorkState,
    upkeep: LeaderUpkeep,
    /// The time at which the scheduler has something to do.
    due_ns: Option<u64>,
    /// The last commit was refused, which is logged once.
    is_refused: bool,
}

impl TermLoop {
    async fn start(
        settings: &Arc<LeaderSettings>,
        raft_term: LeaderTerm,
        (links, roster): (&NodeRpc, &Arc<dyn WorkRoster>),
        waited_for: Option<Revision>,
    ) -> Result<(Arc<LeadingTerm>, Self), StoreError> {
        let timing = FenceTiming::of(settings.election_timeout);
        let TakenWorkStorage { storage, view } =
            WorkStorage::take(settings.keyspace.clone(), timing.hold, waited_for).await?;
        let mut seed = [0; 32];
        (settings.entropy)(&mut seed).map_err(|error| StoreError::unavailable_because("no random bytes", error))?;
        let (restored, now_ns) = (storage.restored(&view), settings.now_ns());
        let after_restore = restored.map_or_else(Vec::new, |restored| backups::restored_places(&view, restored));
        let has_places = !after_restore.is_empty();
        let loading = storage.clone();
        let loaded = task::blocking(move || loading.take_over(&view, seed, now_ns, after_restore)).await?;
        let LoadedWork {
            state: mut working,
            changes,
        } = loaded;
        commit_at_start(&storage, changes).await?;
        working.set_feature_level(settings.consensus.feature_level());
        while let Some(migration) = migration::next_migration(&working, settings.role) {
            execute_at_start(&storage, &mut working, migration, now_ns).await?;
        }
        // A recovery without a quorum may have brought back old records of mirrored volumes.
        let cluster_epoch = settings.consensus.read_versioned(|version, _| version.epoch);
        let monitor = NodeMonitor::new(settings.election_timeout, storage.hold());
        let promise_ms = revoada_core::timestamp::milliseconds(monitor.timing(&working).promise());
        let begin = VolumeCommand::Mirror(MirrorCommand::BeginTerm {
            cluster_epoch,
            promise_ms,
        });
        execute_at_start(&storage, &mut working, WorkCommand::Volume(begin), now_ns).await?;
        if let Some(restored) = restored.filter(|_| has_places) {
            backups::withdraw_restored_places(&*settings.keyspace, restored).await?;
        }
        let snapshot = working.clone();
        let network = task::blocking(move || NetworkView::of_cluster(&snapshot)).await;
        let (sender, commands) = mpsc::channel(COMMANDS_WAITING_MAX);
        let states = watch::Sender::new(Arc::new(working.clone()));
        let state = Arc::new(TermState {
            settings: settings.clone(),
            links: links.clone(),
            roster: roster.clone(),
            raft_term,
            began: Instant::now(),
            timing,
            restored,
            monitor: parking_lot::Mutex::new(monitor),
            storage,
            commands: sender,
            batches: LongBatchSignal::new(LONG_BATCH_AFTER),
            states: states.subscribe(),
            keys: parking_lot::Mutex::default(),
            untrusted: UntrustedShares::default(),
            assignments: parking_lot::Mutex::default(),
            network: watch::Sender::new(network),
        });
        let api = NomadApi::start(state.clone(), settings.audit.clone(), settings.access.clone());
        let running = Self {
            upkeep: LeaderUpkeep::new(state.clone(), &working),
            term: state.clone(),
            commands,
            states,
            working,
            due_ns: Some(0),
            is_refused: false,
        };
        Ok((Arc::new(LeadingTerm { state, api }), running))
    }

    /// Runs until this node no longer leads. If it ends because the leases from before a restore have run out, it returns the
    /// revision of that restore for the next term.
    async fn run(mut self) -> Option<Revision> {
        let (mut batch, mut waited_for) = (Vec::new(), None);
        let raft_term = self.term.raft_term.clone();
        let mut ended = std::pin::pin!(raft_term.ended());
        while self.term.is_current() {
            if self.term.restored.is_some() && self.term.began.elapsed() >= self.term.fence_silence() {
                waited_for = self.term.restored;
                break;
            }
            self.follow_feature_level();
            let now_ns = self.term.settings.now_ns();
            // First in the batch: they hold for the state as it is now.
            let own = self.upkeep.commands(&self.working, now_ns).into_iter();
            batch.splice(..0, own.map(|command| QueuedCommand { command, answer: None }));
            let is_due = self.due_ns.is_some_and(|due_ns| due_ns <= now_ns) || self.working.is_clock_set_back(now_ns);
            if (is_due || !batch.is_empty()) && !self.commit(&mut batch, now_ns).await {
                break;
            }
            if !batch.is_empty() {
                continue;
            }
            let until_due = self
                .due_ns
                .map(|due_ns| due_ns.saturating_sub(self.term.settings.now_ns()));
            let pause = until_due.map_or(LIVENESS_POLL_INTERVAL, |pause| {
                LIVENESS_POLL_INTERVAL.min(Duration::from_nanos(pause))
            });
            tokio::select! {
                _ = self.commands.recv_many(&mut batch, COMMANDS_PER_COMMIT_MAX) => {}
                () = self.upkeep.probed() => {}
                () = &mut ended => break,
                () = tokio::time::sleep(pause) => {}
            }
        }
        self.commands.close();
        while let Ok(queued) = self.commands.try_recv() {
            batch.push(queued);
        }
        for answer in batch.into_iter().filter_map(|queued| queued.answer) {
            drop(answer.send(Err(JobsUnavailable.into())));
        }
        waited_for
    }

    /// Shows a raised level to the scheduler and to readers.
    fn follow_feature_level(&mut self) {
        let was_upgrading = self.working.is_upgrading();
        let level = self.term.settings.consensus.feature_level();
        self.working.set_feature_level(level);
        if was_upgrading != self.working.is_upgrading() {
            self.states
                .send_modify(|state| Arc::make_mut(state).set_feature_level(level));
        }
    }

    /// Executes and commits a batch, and leaves in it what has no room. Returns false if the term has ended.
    async fn commit(&mut self, batch: &mut Vec<QueuedCommand>, now_ns: u64) -> bool {
        let (state, before, commands) = (
            self.working.clone(),
            self.states.borrow().clone(),
            std::mem::take(batch),
        );
        let mut network = self.term.network.borrow().clone();
        let executing = self.term.batches.execute(move || {
            let executed = ExecutedBatch::of(state, commands, now_ns, COMMIT_BYTES_MAX);
            let network = network.follow(&before, &executed.state).then_some(network);
            (executed.state.reassigned_since(&before), network, executed)
        });
        let (reassigned, network, executed) = executing.await;
        let ExecutedBatch {
            state,
            results,
            deferred,
            due_ns,
            changes,
        } = executed;
        *batch = deferred;
        let has_changes = !changes.is_empty();
        let committed = match has_changes {
            true => self.term.storage.commit(changes).await,
            // A refusal is a read.
            false if results.iter().any(|one| one.answer.is_some()) => Ok(self.term.confirm().await.is_ok()),
            false => Ok(true),
        };
        let failure = match committed {
            Ok(true) => None,
            Ok(false) | Err(KeyspaceError::Unavailable { .. }) => Some(JobsUnavailable.into()),
            Err(KeyspaceError::OutcomeUnknown { .. }) => Some(WorkFailure::OutcomeUnknown),
            Err(error) => Some(WorkFailure::NotStored(ErrorChain(&error).to_string())),
        };
        if failure.is_none() {
            if has_changes {
                if let Some(network) = network {
                    self.term.network.send_replace(network);
                }
                let before = self.states.send_replace(Arc::new(state.clone()));
                self.upkeep.follow(&before, &state);
                self.term.reassign(&reassigned);
            }
            (self.working, self.due_ns, self.is_refused) = (state, due_ns, false);
        }
        for ExecutedCommand { answer, result } in results {
            let result = failure.clone().map_or(result, Err);
            drop(answer.map(|answer| answer.send(result)));
        }
        let Some(WorkFailure::NotStored(why)) = &failure else {
            return failure.is_none();
        };
        if !std::mem::replace(&mut self.is_refused, true) {
            tracing::warn!(why, "the scheduler cannot commit its changes");
        }
        tokio::time::sleep(COMMIT_PAUSE).await;
        true
    }
}
