//! One Raft group: the log, the state machine, writes, reads and membership changes. Only it uses openraft's Raft.
//!
//! A node starts consensus from its folder alone: the voters are stored in the log and the checkpoint, never in the
//! configuration. Only the first membership is passed in, once, to [`Consensus::bootstrap`].
//!
//! These defaults of openraft are changed:
//!
//! - Pre-vote is on, and our network implements it, because the trait's default grants every pre-vote.
//! - A leader is not restored: the state machine is rebuilt from the log at start, so it has to be elected again.
//! - The append streams are our own, because the default waits for each answer before it sends the next request.
//! - A term has one leader, so that the term of a block names its proposer.
//! - The back-off is short, because the default of 200 ms is longer than an election.
//! - Checkpoints are built from a clone, because building them under the state machine's lock stops applying.

mod appending;
mod bootstrap;
mod checkpoint;
mod checkpoint_schedule;
mod epochs;
mod forward;
mod log_store;
mod machine;
mod membership;
mod network;
mod oldest_level;
mod paced_writer;
pub mod peers;
mod propose;
mod queues;
mod read;
mod receipts;
mod recover;
mod renewals;
mod retry;
mod seats;
#[cfg(test)]
mod suite;
#[cfg(test)]
mod tests;
mod time;
mod timers;
mod transfer;
mod types;
mod view;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Config, Instant as _, SnapshotPolicy, StorageHelper};
use revoada_attest::NodeId;
use revoada_attest::planted::{Bug, is_planted};
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::RaftPosition;
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_core::machine::{ClusterCommand, CommandReply, ReplicatedState};
use revoada_core::timestamp::milliseconds;
use revoada_store::TrafficBytes;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::disk_id::{DiskId, PresentedDisk};
use crate::files::NodeFileSystem;
use crate::log::{LogEngine, LogOpenError, OpenedRaftLog, RaftLogOptions, RecoveredLog};
use crate::runtime::{InstantOf, Runtime, Tokio, WatchedValue, elapsed, wait_until};
use crate::transport::ConnectionHandler;
use crate::transport::link::LinkCallError;
use appending::AppendBytesInFlight;
use checkpoint::{CheckpointFolder, OpenedCheckpoints};
use checkpoint_schedule::CheckpointKeeper;
use epochs::EpochGuard;
use log_store::LogStore;
use machine::{ClusterStateMachine, SharedAppliedState};
use network::RaftPeerNetwork;
use peers::{LinkLane, PeerLinks};
use propose::Proposer;
use read::LinearizableReads;
use renewals::UncommittedRenewals;
use seats::VoterSeats;
use time::Uptime;
use timers::{LeaderContact, SharedLeaderContact};
use types::{Raft, RaftMember};

pub use bootstrap::BootstrapResult;
pub use checkpoint::CheckpointFileError;
pub use checkpoint_schedule::CheckpointRule;
pub use forward::{EXTRA_VERBS, ExtraRequestHandler};
pub use log_store::LogEntryDigest;
pub use machine::AppliedProgress;
pub use propose::ProposeError;
pub use queues::QueueLength;
pub use read::LinearizableReadError;
pub use renewals::ExpiredLeases;
pub use seats::VoterSeat;
pub use view::{ChainVersion, ConsensusSummary, RaftView};

/// The longest time that a node waits for its leader before it stands for election, and a leader's lease, in
/// milliseconds: a tenth more than the declared timeout.
pub const fn election_ms_max(timeout_ms: u64) -> u64 {
    timeout_ms + timeout_ms / 10 + 1
}

/// Returns what openraft takes for the interval of heartbeats. It also limits the time of a heartbeat, which may have to
/// open its link, so the declared interval would exclude distant nodes whatever the election timeout is. [`timers`]
/// triggers the heartbeats at the declared interval.
fn heartbeat_limit_ms(config: &ConsensusConfig) -> u64 {
    let farthest = u64::from(limits::CALL_ROUND_TRIPS) * limits::ROUND_TRIP_MS_MAX;
    milliseconds(config.heartbeat).max(farthest.min(milliseconds(config.election_timeout) / 3))
}

/// Returns the time after an answered append during which a node is sent no heartbeat, because that would carry nothing
/// new. It is at most one heartbeat interval, and short enough that a heartbeat still arrives before the election
/// timeout.
fn heartbeat_spared_ms(config: &ConsensusConfig) -> u64 {
    let heartbeat = milliseconds(config.heartbeat);
    let timeout = milliseconds(config.election_timeout);
    // openraft's tick, which delays heartbeats, is a fifth of the heartbeat interval.
    heartbeat.min(timeout.saturating_sub(heartbeat + heartbeat / 4 + 2))
}

/// The configuration of consensus on one node.
pub struct ConsensusConfig {
    /// This node.
    pub id: NodeId,
    /// Its folder, which gets the subfolders `log` and `checkpoints`.
    pub folder: PathBuf,
    /// The cluster.
    pub cluster_file: Arc<ClusterFile>,
    /// The shortest time without a leader after which a node stands for election.
    pub election_timeout: Duration,
    /// The time between two heartbeats.
    pub heartbeat: Duration,
    /// Number of entries after which a checkpoint is due, unless the log is still small compared to the state.
    pub snapshot_interval: u64,
    /// The other conditions for a checkpoint.
    pub checkpoints: CheckpointRule,
    /// Options of the log.
    pub log: RaftLogOptions,
    /// A random id for its disk, used only if the disk has none yet.
    pub new_disk: DiskId,
}

/// Consensus cannot start on this node's folder.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusOpenError {
    /// The log.
    #[error("the log in {} cannot be opened", path.display())]
    Log {
        /// Its folder.
        path: PathBuf,
        /// The log's error.
        #[source]
        source: LogOpenError,
    },
    /// The checkpoint.
    #[error("the state machine cannot be loaded")]
    Checkpoint(#[source] CheckpointFileError),
    /// The vote cannot be read, or openraft refused the stored state.
    #[error("consensus cannot start: {what}")]
    Start {
        /// Description of the cause.
        what: String,
    },
    /// The folder.
    #[error("cannot create the folder {}", path.display())]
    Folder {
        /// Which.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
}

/// Counters of the log, for metrics and tests.
pub use crate::log::LogStats;

/// Consensus on one node. Clones share everything.
pub struct Consensus<R: Runtime = Tokio>(Arc<SharedConsensus<R>>);

/// The parts that the clones of a [`Consensus`] share.
pub struct SharedConsensus<R: Runtime> {
    /// Stops the background tasks when the last clone is dropped.
    _guards: (DropGuard, SeatListenerGuard),
    /// Raft's task has panicked, and so cannot report its end itself.
    gone: Arc<AtomicBool>,
    epochs: Arc<EpochGuard<R>>,
    leader_contact: SharedLeaderContact<R>,
    heartbeat: Duration,
    me: NodeId,
    raft: Raft<R>,
    shared: Arc<SharedAppliedState<R>>,
    log: LogStore<R>,
    checkpoints: Arc<CheckpointFolder>,
    proposer: Proposer,
    reads: LinearizableReads<R>,
    peers: PeerLinks<R>,
    bytes_in_flight: AppendBytesInFlight,
    renewals: Arc<UncommittedRenewals>,
    names: Arc<BTreeMap<NodeId, String>>,
    declaration: Arc<str>,
    /// Connections on which forwarded writes are answered.
    answering: forward::ForwardedAnswers,
}

impl<R: Runtime> Clone for Consensus<R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<R: Runtime> std::ops::Deref for Consensus<R> {
    type Target = SharedConsensus<R>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// The log and the checkpoint of a node's folder before Raft starts: enough for the first hello.
pub struct OpenedConsensus<R: Runtime = Tokio> {
    config: ConsensusConfig,
    log: LogStore<R>,
    checkpoints: Arc<CheckpointFolder>,
    machine: ClusterStateMachine<R>,
    /// The result of the log's recovery.
    pub recovered: RecoveredLog,
}

impl<R: Runtime> OpenedConsensus<R> {
    /// Reads the log and the checkpoint. Blocks, and contacts no other node.
    pub fn open(config: ConsensusConfig) -> Result<Self, ConsensusOpenError> {
        let log_folder = config.folder.join("log");
        let files = config.log.files.clone();
        make_folder(&*files, &log_folder)?;
        make_folder(&*files, &config.folder.join("checkpoints"))?;
        let OpenedRaftLog { engine, recovered } =
            LogEngine::open(&log_folder, config.log.clone()).map_err(|source| ConsensusOpenError::Log {
                path: log_folder.clone(),
                source,
            })?;
        let log = LogStore::new(engine, config.id).map_err(|error| ConsensusOpenError::Start {
            what: error.to_string(),
        })?;
        if log.seats().own() == PresentedDisk::default() && log.position() != RaftPosition::default() {
            return Err(ConsensusOpenError::Start {
                what: "an early version of revoada without disk ids wrote this log, and this version cannot read it"
                    .to_owned(),
            });
        }
        let OpenedCheckpoints { checkpoints, loaded } =
            CheckpointFolder::open(files, &config.folder.join("checkpoints"), config.cluster_file.clone())
                .map_err(ConsensusOpenError::Checkpoint)?;
        let checkpoints = Arc::new(checkpoints);
        let machine = ClusterStateMachine::new(&config.cluster_file, checkpoints.clone(), loaded, log.seats().clone());
        Ok(Self {
            config,
            log,
            checkpoints,
            machine,
            recovered,
        })
    }

    /// Returns the term of the durable vote, and the last index of the log and the checkpoint.
    pub fn position(&self) -> RaftPosition {
        let RaftPosition { term, index } = self.log.position();
        let index = index.max(self.machine.shared().applied().borrow_watched().index);
        RaftPosition { term, index }
    }

    /// Starts Raft.
    pub async fn start(mut self, peers: PeerLinks<R>) -> Result<Consensus<R>, ConsensusOpenError> {
        let refused = |what: String| ConsensusOpenError::Start { what };
        let named = self.log.name_disk(self.config.new_disk).await;
        named.map_err(|error| refused(ErrorChain(&error).to_string()))?;
        let seats = self.log.seats().clone();
        let found = StorageHelper::new(&mut self.log, &mut self.machine)
            .get_membership()
            .await
            .map_err(|error| refused(ErrorChain(&error).to_string()))?;
        for membership in [found.committed(), found.effective()] {
            if let Some(at) = membership.log_id() {
                seats.append(at.index, membership.membership().clone());
                seats.note_membership_term(at.committed_leader_id().term);
            }
        }
        let first_term = self.log.position().term;
        seats.note_term(first_term);
        let config = self.config;
        let timeout = milliseconds(config.election_timeout);
        let raft_config = Config {
            cluster_name: config.cluster_file.digest().short(),
            heartbeat_interval: heartbeat_limit_ms(&config),
            heartbeat_min_interval: Some(heartbeat_spared_ms(&config)),
            election_timeout_min: timeout,
            // After a leader fails, an election starts after the lease (this maximum) and the random timeout. A narrow
            // range keeps that short, and pre-vote makes a split vote cheap.
            election_timeout_max: election_ms_max(timeout),
            max_payload_entries: limits::APPEND_ENTRIES_MAX,
            replication_lag_threshold: config.snapshot_interval.saturating_mul(4),
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: config.checkpoints.entries_kept,
            purge_batch_size: 256,
            install_snapshot_timeout: limits::SNAPSHOT_INSTALL_MS_MAX,
            enable_pre_vote: Some(true),
            // The state machine is rebuilt from the log at start, so a restarted leader must be elected again.
            enable_leader_restore: Some(false),
            // A learner may come back with an older log, or none (the gate refuses a voter that does), and its
            // replication restarts. Without this a leader would rely on its old progress for ever.
            allow_log_reversion: Some(!is_planted(Bug::TrustsOldProgress)),
            backoff: limits::RAFT_BACKOFF.to_owned(),
            // Set below, and whenever a membership is written, because only some nodes may stand for election.
            enable_elect: false,
            ..Config::default()
        };
        let raft_config = Arc::new(
            raft_config
                .validate()
                .map_err(|error| refused(ErrorChain(&error).to_string()))?,
        );
        let bytes_in_flight = AppendBytesInFlight::default();
        let network = RaftPeerNetwork::new(config.id, peers.clone(), bytes_in_flight.clone(), seats.clone());
        let shared = self.machine.shared().clone();
        let raft = Raft::<R>::new(config.id, raft_config, network, self.log.clone(), self.machine)
            .await
            .map_err(|error| refused(ErrorChain(&error).to_string()))?;
        let standing = raft.clone();
        seats.listen(config.id, move |may_stand| standing.runtime_config().elect(may_stand));
        let (stop, uptime) = (CancellationToken::new(), Uptime::begin());
        let leader_contact = Arc::new(parking_lot::Mutex::new(LeaderContact::nobody()));
        let consensus = SharedConsensus {
            me: config.id,
            gone: Arc::default(),
            epochs: Arc::new(EpochGuard::new(raft.clone(), shared.clone(), seats.clone(), first_term)),
            _guards: (stop.clone().drop_guard(), SeatListenerGuard(seats)),
            proposer: Proposer::start(
                raft.clone(),
                peers.clone(),
                config.id,
                leader_contact.clone(),
                uptime,
                shared.clone(),
            ),
            leader_contact,
            heartbeat: config.heartbeat,
            reads: LinearizableReads::start(raft.clone(), peers.clone(), config.id, shared.clone(), uptime),
            peers,
            bytes_in_flight,
            renewals: Arc::default(),
            answering: forward::ForwardedAnswers::default(),
            declaration: config.cluster_file.first_declaration().canonical_json().into(),
            raft,
            shared,
            log: self.log,
            checkpoints: self.checkpoints,
            names: Arc::new(
                config
                    .cluster_file
                    .initial_members()
                    .iter()
                    .map(|(id, initial_member)| (*id, initial_member.name.clone()))
                    .collect(),
            ),
        };
        let keeper = CheckpointKeeper {
            raft: consensus.raft.clone(),
            shared: consensus.shared.clone(),
            log: consensus.log.clone(),
            checkpoints: consensus.checkpoints.clone(),
        };
        let timers = timers::run(
            consensus.raft.clone(),
            config.id,
            consensus.leader_contact.clone(),
            config.heartbeat,
            config.election_timeout,
        );
        R::detach(stop.clone().run_until_cancelled_owned(timers));
        let renewals = renewals::commit(
            consensus.renewals.clone(),
            consensus.raft.clone(),
            consensus.proposer.clone(),
        );
        R::detach(stop.clone().run_until_cancelled_owned(renewals));
        R::detach(stop.run_until_cancelled_owned(keeper.run(config.snapshot_interval, config.checkpoints)));
        Ok(Consensus(Arc::new(consensus)))
    }
}

/// Removes the listener of [`VoterSeats`] when the last clone of a [`Consensus`] is dropped. The listener holds a handle of
/// Raft, which owns the seats, and would keep Raft alive.
struct SeatListenerGuard(Arc<VoterSeats>);

impl Drop for SeatListenerGuard {
    fn drop(&mut self) {
        self.0.remove_listener();
    }
}

/// Creates a subfolder of the node's folder, durably.
fn make_folder(files: &dyn NodeFileSystem, path: &Path) -> Result<(), ConsensusOpenError> {
    let failed = |source| ConsensusOpenError::Folder {
        path: path.to_owned(),
        source,
    };
    files.make_folder(path).map_err(failed)?;
    match path.parent() {
        Some(above) => files.sync_folder(above).map_err(failed),
        None => Ok(()),
    }
}

impl<R: Runtime> Consensus<R> {
    /// The disk that this node presents to others.
    pub fn shown(&self) -> PresentedDisk {
        self.log.seats().own()
    }

    /// Returns the seat of a node in the newest membership of this node's log; none if it is not a member.
    pub fn seat(&self, node: &NodeId) -> Option<VoterSeat> {
        self.log.seats().seat(node)
    }

    /// Records, durably, that a majority of the other initial members knows this disk as the first of its node. From
    /// then on it may vote in the first membership. An error stops consensus on this node.
    pub async fn confirm_disk(&self) -> io::Result<()> {
        let noted = self.log.confirm_disk().await;
        if noted.is_err() {
            // The log accepts no more writes. Raft would notice that at its next write, but there is none before the
            // cluster is bootstrapped, which may wait for this very node.
            drop(self.raft.shutdown().await);
        }
        noted
    }

    fn member(&self, id: &NodeId, seat: VoterSeat) -> RaftMember {
        RaftMember {
            name: self.name_of(id),
            seat,
        }
    }

    /// Returns a node's name for display, or its short id if the name is unknown.
    pub fn name_of(&self, id: &NodeId) -> String {
        let name = self.names.get(id).cloned().or_else(|| {
            self.shared
                .read(|state| state.roles().get(id).map(|record| record.name.clone()))
        });
        name.unwrap_or_else(|| id.short())
    }

    /// The addresses of the other members.
    pub fn book(&self) -> &crate::addresses::AddressBook {
        self.peers.book()
    }

    /// Returns the declaration in force, in its canonical form.
    pub fn declaration(&self) -> String {
        let changed = self.shared.read(|state| state.declared().cloned());
        changed.map_or_else(|| self.declaration.to_string(), |declared| declared.change.text.clone())
    }

    /// Proposes one command, on this node or through the leader.
    pub async fn propose(&self, command: ClusterCommand) -> Result<CommandReply, ProposeError> {
        self.proposer.propose(command).await
    }

    /// Waits until this node's state includes every write that any node acknowledged before the call.
    pub async fn newest(&self) -> Result<(), LinearizableReadError> {
        self.reads.newest().await
    }

    /// Returns the clock by which leases expire while this node leads, in milliseconds.
    pub fn own_time_ms(&self) -> u64 {
        self.reads.uptime().ms()
    }

    /// Returns that clock of the present leader, as of the last linearizable read here plus the time since.
    pub fn leaders_time_ms(&self) -> u64 {
        self.reads.leaders_time_ms()
    }

    /// True if this node receives no log entries any more although the others continue: it is neither a voter nor a
    /// standby. Silence alone does not prove that, because without a quorum there are no entries.
    pub async fn is_left_out(&self) -> bool {
        let silent = self.leader_silence() > Duration::from_millis(limits::QUORUM_SILENCE_MS_MAX);
        silent && !self.view().leads && self.reads.is_left_out().await
    }

    /// Calls `look` with the applied state of this node. It must be short; clone the root to read more.
    pub fn read<T>(&self, look: impl FnOnce(&ReplicatedState) -> T) -> T {
        self.shared.read(look)
    }

    /// As [`Consensus::read`], with the index of the last applied entry.
    pub fn read_at<T>(&self, look: impl FnOnce(u64, &ReplicatedState) -> T) -> T {
        self.shared.read_at(look)
    }

    /// Returns the index, the term and a digest of each log entry from `first` on, to compare logs. Reads entries that
    /// are not in memory from the disk.
    pub async fn log_digests(&self, first: u64) -> io::Result<Vec<LogEntryDigest>> {
        self.log.digests(first).await
    }

    /// Returns a receiver of the state machine's progress, whose present value counts as seen.
    pub fn applied(&self) -> WatchedValue<R, AppliedProgress> {
        self.shared.applied()
    }

    /// Waits until this node has applied the entry `index`, or has stopped.
    pub async fn has_applied(&self, index: u64) {
        wait_until::<R, _>(&mut self.applied(), |applied| applied.index >= index).await;
    }

    /// Returns the bytes of appends in flight to each other node; nodes that owe no answer are omitted.
    pub fn bytes_in_flight(&self) -> BTreeMap<NodeId, usize> {
        self.bytes_in_flight.bytes()
    }

    /// Returns the current term; cheaper than [`Consensus::view`].
    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// True if a node is a voter of the committed membership.
    pub fn votes(&self, node: &NodeId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut voters = metrics.committed_membership_config.membership().voter_ids();
        voters.any(|voter| voter == *node)
    }

    /// Resolves when the leader or the membership may have changed. Cancel-safe.
    pub fn changes(&self) -> impl Future<Output = ()> + Send + use<R> {
        let mut metrics = self.raft.server_metrics();
        metrics.borrow_and_update();
        let gone = self.gone.clone();
        async move {
            // The channel closes only when Raft has ended. Report it in the view, even if Raft itself could not.
            if metrics.changed().await.is_err() {
                gone.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns the listener's handler for connections of Raft.
    pub fn raft_handler(&self) -> ConnectionHandler<R> {
        let served = network::RaftRequestServer {
            raft: self.raft.clone(),
            checkpoints: self.checkpoints.clone(),
            leader_contact: self.leader_contact.clone(),
            id: self.me,
            seats: self.log.seats().clone(),
            epochs: self.epochs.clone(),
        };
        Arc::new(move |connection| Box::pin(network::serve(connection, served.clone())))
    }

    /// Returns the listener's handler for forwarded requests. Requests with a verb from [`EXTRA_VERBS`] on go to
    /// `extra`.
    pub fn forward_handler(&self, extra: ExtraRequestHandler) -> ConnectionHandler<R> {
        let (raft, reads, renewals) = (self.raft.clone(), self.reads.clone(), self.renewals.clone());
        let (receipts, answering) = (receipts::WriteReceipts::default(), self.answering.clone());
        Arc::new(move |connection| {
            Box::pin(forward::serve(
                connection,
                raft.clone(),
                reads.clone(),
                renewals.clone(),
                receipts.clone(),
                extra.clone(),
                answering.clone(),
            ))
        })
    }

    /// Answers the writes that other nodes have forwarded, once their connections have ended.
    pub async fn answer_forwarded(&self) {
        self.answering.complete::<R>().await;
    }

    /// Returns the leader that this node knows, even if this node is in no membership.
    pub fn leader(&self) -> Option<NodeId> {
        propose::leader(&self.raft, self.me, self.peers.book(), &self.leader_contact)
    }

    /// Sends the leader a request that does not belong to consensus; `verb` is at least [`EXTRA_VERBS`].
    pub async fn ask_leader(
        &self,
        verb: u8,
        body: bytes::Bytes,
        limit: Duration,
    ) -> Result<bytes::Bytes, ProposeError> {
        let leader = self.leader().ok_or_else(|| {
            ProposeError::Unavailable("there is no leader: a majority of the voters may be unreachable".to_owned())
        })?;
        self.ask(leader, verb, body, limit).await
    }

    /// Sends such a request to any other node.
    pub async fn ask(
        &self,
        node: NodeId,
        verb: u8,
        body: bytes::Bytes,
        limit: Duration,
    ) -> Result<bytes::Bytes, ProposeError> {
        let connect = Duration::from_millis(limits::CONNECT_MS_MAX);
        let link = self
            .peers
            .link(node, LinkLane::Forward, connect)
            .await
            .map_err(|error| ProposeError::Unavailable(ErrorChain(&error).to_string()))?;
        link.call(verb, body, limit).await.map_err(|error| match error {
            LinkCallError::NotSent | LinkCallError::Full => ProposeError::Unavailable(error.to_string()),
            LinkCallError::Broken | LinkCallError::Late => ProposeError::OutcomeUnknown(error.to_string()),
        })
    }

    /// Sends another node an empty request, and returns the time until its answer. Opening the connection does not
    /// count.
    pub async fn round_trip(&self, node: NodeId, limit: Duration) -> Result<Duration, ProposeError> {
        let unavailable = |why: String| ProposeError::Unavailable(why);
        let link = self.peers.link(node, LinkLane::Forward, limit).await;
        let link = link.map_err(|error| unavailable(ErrorChain(&error).to_string()))?;
        let sent = InstantOf::<R>::now();
        let answer = link.call(forward::verb::PROBE, bytes::Bytes::new(), limit).await;
        answer.map_err(|error| unavailable(error.to_string()))?;
        Ok(elapsed::<R>(sent))
    }

    /// Returns the bytes that this node and another one have sent each other since the start.
    pub fn traffic(&self, node: &NodeId) -> TrafficBytes {
        self.peers.transport().traffic(node)
    }

    /// Returns the time since this node last heard from a leader or, if it never did, since it started.
    pub fn leader_silence(&self) -> Duration {
        elapsed::<R>(self.leader_contact.lock().at)
    }

    /// Extends a limit of silence between the leader and a node, so that an idle cluster with rare heartbeats stays within
    /// it. A heartbeat that follows an append is skipped, so a healthy node may be silent for two intervals, and an answer
    /// counts from the time of its request.
    pub fn allow_for_heartbeats(&self, limit: Duration) -> Duration {
        self.allow_for_distance(limit.max(self.heartbeat * limits::SILENT_HEARTBEATS_MIN), 1)
    }

    /// Extends a timeout that suits one data center by the time that `calls` calls to the farthest node may take.
    pub fn allow_for_distance(&self, limit: Duration, calls: u32) -> Duration {
        limit + self.peers.transport().longest_round_trip() * limits::CALL_ROUND_TRIPS * calls
    }

    /// Returns the time without a message from a leader, or from a quorum, after which this node reports that there is none.
    pub fn quorum_silence_max(&self) -> Duration {
        self.allow_for_heartbeats(Duration::from_millis(limits::QUORUM_SILENCE_MS_MAX))
    }

    /// Returns the counters of the log.
    pub fn log_stats(&self) -> LogStats {
        self.log.engine().stats()
    }

    /// Returns the size of the log on disk, in bytes.
    pub fn log_bytes(&self) -> io::Result<u64> {
        self.log.engine().size_bytes()
    }

    /// Returns the term of the durable vote, and the last index of the log and the state.
    pub fn position(&self) -> RaftPosition {
        let RaftPosition { term, index } = self.log.position();
        let index = index.max(self.shared.applied().borrow_watched().index);
        RaftPosition { term, index }
    }

    /// Returns the term of the durable vote, and the last index that is both committed and durable here: this node
    /// still has it after a kill at any time. Excluded are entries that a leader applied before its own disk had them,
    /// and durable entries of a follower that were never committed.
    pub fn kept(&self) -> RaftPosition {
        RaftPosition {
            term: self.log.position().term,
            index: self.log.durable().min(self.shared.applied().borrow_watched().index),
        }
    }

    /// Stops Raft and closes the log. All accepted entries are on disk afterwards.
    pub async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "consensus did not stop cleanly");
        }
        if let Err(error) = self.log.engine().close() {
            tracing::warn!(error = %ErrorChain(&error), "the log did not close cleanly");
        }
    }
}
