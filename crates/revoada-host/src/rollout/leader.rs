//! The leader's part in a rollout: it collects the reports, and writes the record that the plan returns.
//!
//! Reports are kept in memory only, since a new leader gets them again within a second. Rejected: a command that drives the
//! rollout. It would stop halfway when its terminal closes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_content::{ContentError, ContentService};
use revoada_core::FeatureLevel;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::keyspace::Revision;
use revoada_core::machine::ReplicatedState;
use revoada_core::roles::MemberLiveness;
use revoada_core::timestamp::milliseconds;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::keyspace::WallClock;
use revoada_store::ClusterAdmin;
use revoada_store::admin::NodeStatus;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::limits::{
    REPORT_PAUSE_MAX, REPORT_PAUSE_MIN, REPORT_PAUSE_PER_NODE, SIGNATURE_BYTES_MAX, TERM_POLL_INTERVAL, TRIAL_MAX,
    TRIAL_MIN, WAKE_WAIT_MAX, WAKES_AT_ONCE,
};
use super::model::{
    RECORD, RolloutCall, RolloutFailure, RolloutNodeState, RolloutNodeStatus, RolloutOrder, RolloutPhase,
    RolloutRecord, RolloutReport, RolloutRequest, RolloutStatus, RolloutStep, SignedRelease,
};
use super::plan::{self, RestartRank, RolloutClusterView, RolloutNodeView};
use super::service::{catch_up, send};

/// The record, with the revision at which it was read.
pub(super) struct StoredRollout {
    pub record: RolloutRecord,
    revision: Revision,
}

/// The last report of a node.
struct ReportingNode {
    state: RolloutNodeState,
    /// The time of that report, or the later one from which the leader expects the next.
    since: Instant,
}

/// The reports of one term, about one rollout in one direction.
#[derive(Default)]
struct TermReports {
    term: u64,
    rollout: u64,
    is_backward: bool,
    /// The time of the first report of an untrusted node after the end.
    ended: Option<Instant>,
    nodes: BTreeMap<NodeId, ReportingNode>,
}

/// See the module.
pub(super) struct RolloutLeader {
    pub me: NodeId,
    pub consensus: Consensus,
    pub content: ContentService,
    /// Wakes this node's own follower.
    pub woken: Notify,
    admin: Arc<dyn ClusterAdmin>,
    clock_ms: WallClock,
    reports: Mutex<TermReports>,
    /// There may be something to decide.
    due: Notify,
}

impl RolloutLeader {
    pub fn new(
        me: NodeId,
        consensus: Consensus,
        content: ContentService,
        admin: Arc<dyn ClusterAdmin>,
        clock_ms: WallClock,
    ) -> Self {
        Self {
            me,
            consensus,
            content,
            woken: Notify::new(),
            admin,
            clock_ms,
            reports: Mutex::default(),
            due: Notify::new(),
        }
    }

    pub fn leads(&self) -> bool {
        self.consensus.leader() == Some(self.me)
    }

    /// Decides whenever this node leads a rollout, until it is dropped.
    pub async fn run(&self) {
        let mut decided_term = 0;
        loop {
            let is_due = timeout(TERM_POLL_INTERVAL, self.due.notified()).await.is_ok();
            while self.leads() && (is_due || self.consensus.term() != decided_term) {
                let term = self.consensus.term();
                let decided = self.decide().await;
                sleep(self.pause()).await;
                match decided {
                    Ok(false) => {}
                    Ok(true) => {
                        decided_term = term;
                        break;
                    }
                    Err(error) => {
                        tracing::debug!(%error, "cannot continue a rollout");
                        decided_term = 0;
                        break;
                    }
                }
            }
        }
    }

    /// Advances the record. Returns true if nothing is left to do.
    async fn decide(&self) -> Result<bool, ContentError> {
        let Some(StoredRollout { record, revision }) = self.read().await? else {
            return Ok(true);
        };
        let cluster = self.observe(&record).await?;
        let next = plan::advance(&record, &cluster);
        if next != record {
            tracing::info!(phase = ?next.phase, turns = next.turns.len(), failure = ?next.failure, refused = ?next.refused, "the rollout continues");
            self.write(&next, revision).await?;
        } else if !record.phase.has_ended() {
            self.wake_unknown(&cluster).await;
        }
        Ok(next.phase.has_ended() && next.turns.is_empty())
    }

    pub async fn read(&self) -> Result<Option<StoredRollout>, ContentError> {
        let is_too_early = || self.feature_level() < FeatureLevel::CONTENT.number();
        if is_too_early() {
            // A node that has just started may not have applied the level yet.
            catch_up(self.consensus.clone()).await?;
        }
        if is_too_early() {
            return Ok(None);
        }
        let Some(stored) = self.content.record(RECORD).await? else {
            return Ok(None);
        };
        let record = serde_json::from_slice(&stored.value).map_err(|error| {
            let message = format!("this version cannot read the rollout record: {error}");
            ContentError::new(ErrorKind::Unsupported, message)
        })?;
        let revision = stored.revision;
        Ok(Some(StoredRollout { record, revision }))
    }

    async fn write(&self, record: &RolloutRecord, revision: Revision) -> Result<(), ContentError> {
        let value = serde_json::to_vec(record).expect("a record has string keys only");
        let is_written = self
            .content
            .replace_record(RECORD, revision, Some(value.into()))
            .await?;
        self.due.notify_one();
        let raced = || ContentError::new(ErrorKind::Unavailable, "the rollout has just changed: try again");
        is_written.then_some(()).ok_or_else(raced)
    }

    pub fn feature_level(&self) -> u32 {
        self.consensus.read(|state| state.feature_level().number())
    }

    fn pause(&self) -> Duration {
        let count = |state: &ReplicatedState| state.roles().members().count() + state.untrusted().nodes().count();
        let nodes = u32::try_from(self.consensus.read(count)).unwrap_or(u32::MAX);
        (REPORT_PAUSE_PER_NODE * nodes).clamp(REPORT_PAUSE_MIN, REPORT_PAUSE_MAX)
    }

    /// Calls `look` with the reports that count. One from before a rollout was stopped may hide a switch.
    fn with_reports<T>(&self, record: &RolloutRecord, look: impl FnOnce(&mut TermReports) -> T) -> T {
        let (term, rollout, is_backward) = (self.consensus.term(), record.release.id, record.phase.is_backward());
        let mut reports = self.reports.lock();
        if (reports.term, reports.rollout, reports.is_backward) != (term, rollout, is_backward) {
            *reports = TermReports {
                term,
                rollout,
                is_backward,
                ended: None,
                nodes: BTreeMap::new(),
            };
        }
        look(&mut reports)
    }

    async fn observe(&self, record: &RolloutRecord) -> Result<RolloutClusterView, ContentError> {
        let status = self.admin.status().await;
        let status = status.map_err(|error| ContentError::new(error.kind(), ErrorChain(&error).to_string()))?;
        let view = |id, name: &str, rank, is_alive| RolloutNodeView {
            id,
            name: name.to_owned(),
            rank,
            is_alive,
            state: RolloutNodeState::Unknown,
            silence: Duration::ZERO,
        };
        let trusted = status.nodes.iter().map(|node| {
            let is_alive = node.membership != MemberLiveness::Dead;
            view(node.id, &node.name, rank_of(node), is_alive)
        });
        let untrusted = status.untrusted.iter().map(|node| {
            let is_alive = node.membership == MemberLiveness::Alive;
            view(node.id, &node.name, RestartRank::Untrusted, is_alive)
        });
        let mut nodes: Vec<RolloutNodeView> = trusted.chain(untrusted).collect();
        self.with_reports(record, |reports| {
            // Nodes that have left the cluster are dropped.
            let mut before = std::mem::take(&mut reports.nodes);
            for node in &mut nodes {
                let mut last = before.remove(&node.id).unwrap_or_else(|| ReportingNode {
                    state: RolloutNodeState::Unknown,
                    since: Instant::now(),
                });
                node.state = last.state.clone();
                if !plan::is_awaited(record, node) {
                    last.since = Instant::now();
                }
                node.silence = last.since.elapsed();
                reports.nodes.insert(node.id, last);
            }
        });
        let redundancy = &status.cluster.redundancy;
        Ok(RolloutClusterView {
            nodes,
            are_voters_caught_up: redundancy.voters_caught_up >= redundancy.voters,
            feature_level: self.feature_level(),
        })
    }

    /// Asks the trusted nodes without a report for one. Returns false if there are none.
    async fn wake_unknown(&self, cluster: &RolloutClusterView) -> bool {
        let is_idle = |node: &&RolloutNodeView| {
            node.is_alive && node.rank != RestartRank::Untrusted && node.state == RolloutNodeState::Unknown
        };
        let idle: Vec<NodeId> = cluster.nodes.iter().filter(is_idle).map(|node| node.id).collect();
        let is_any = !idle.is_empty();
        let wakes = futures::stream::iter(idle).for_each_concurrent(WAKES_AT_ONCE, |node| self.wake(node));
        // The next check wakes the rest.
        drop(timeout(self.consensus.allow_for_distance(WAKE_WAIT_MAX, 1), wakes).await);
        is_any
    }

    async fn wake(&self, node: NodeId) {
        if node == self.me {
            self.woken.notify_one();
        } else if let Err(error) = send(&self.consensus, node, &RolloutCall::Wake).await {
            tracing::debug!(%error, "cannot wake a node for a rollout");
        }
    }

    /// Returns true if a node may restart now.
    fn has_turn(&self, record: &RolloutRecord, node: NodeId) -> bool {
        let untrusted = self.consensus.read(|state| state.untrusted().clone());
        let Some(position) = untrusted.nodes().position(|one| one.id == node) else {
            return record.turns.contains(&node);
        };
        let delay = plan::untrusted_delay(record, position, untrusted.nodes().count());
        let is_due = |reports: &mut TermReports| reports.ended.get_or_insert_with(Instant::now).elapsed() >= delay;
        record.phase.has_ended() && self.with_reports(record, is_due)
    }

    /// Notes a node's report, and returns its next step.
    pub async fn answer(&self, node: NodeId, report: RolloutReport) -> Result<RolloutOrder, ContentError> {
        let pause_ms = milliseconds(self.pause());
        let Some(StoredRollout { record, .. }) = self.read().await? else {
            let step = RolloutStep::Rest;
            return Ok(RolloutOrder { step, pause_ms });
        };
        let state = record.state_of(report);
        let step = plan::step(&record, self.has_turn(&record, node), &state, self.feature_level());
        if step != RolloutStep::Rest || !record.phase.has_ended() {
            self.due.notify_one();
        }
        let since = Instant::now();
        self.with_reports(&record, |reports| {
            reports.nodes.insert(node, ReportingNode { state, since })
        });
        Ok(RolloutOrder { step, pause_ms })
    }

    pub async fn status(&self) -> Result<Option<RolloutStatus>, ContentError> {
        let Some(StoredRollout { record, .. }) = self.read().await? else {
            return Ok(None);
        };
        let mut cluster = self.observe(&record).await?;
        // After its end, a new leader has no reports.
        if record.phase.has_ended() && self.wake_unknown(&cluster).await {
            sleep(REPORT_PAUSE_MIN).await;
            cluster = self.observe(&record).await?;
        }
        let is_between_turns = !record.phase.has_ended() && record.turns.is_empty();
        let held_up = cluster.held_up().filter(|_| is_between_turns);
        let nodes = cluster.nodes.into_iter().map(|node| RolloutNodeStatus {
            has_turn: record.turns.contains(&node.id),
            name: node.name,
            alive: node.is_alive,
            untrusted: node.rank == RestartRank::Untrusted,
            state: node.state,
        });
        let mut status = RolloutStatus {
            nodes: nodes.collect(),
            held_up,
            id: record.release.id,
            address: record.release.program.address,
            version: record.version,
            phase: record.phase,
            trial_ms: record.release.trial_ms,
            failure: record.failure,
        };
        if let Some(refused) = record.refused {
            refused.show_in(&mut status);
        }
        Ok(Some(status))
    }

    /// Begins a rollout. Repeating the request while that runs changes nothing.
    pub async fn start(&self, request: RolloutRequest) -> Result<(), ContentError> {
        self.content.require_level().await?;
        if !(TRIAL_MIN..=TRIAL_MAX).contains(&Duration::from_millis(request.trial_ms)) {
            let message = "the trial must last between one second and one hour";
            return Err(ContentError::new(ErrorKind::Invalid, message));
        }
        if request.signature.len() > SIGNATURE_BYTES_MAX {
            let message =
                format!("the signature has more than {SIGNATURE_BYTES_MAX} bytes: create it with `minisign -S`");
            return Err(ContentError::new(ErrorKind::Invalid, message));
        }
        let before = self.read().await?;
        if let Some(StoredRollout { record, .. }) = before.as_ref().filter(|one| !one.record.phase.has_ended()) {
            let is_same = record.release.program.address == request.address && !record.phase.is_backward();
            let message = "another rollout is in progress: `revoada upgrade status` shows it";
            let refusal = || ContentError::new(ErrorKind::Conflict, message);
            return is_same.then_some(()).ok_or_else(refusal);
        }
        let missing = || ContentError::new(ErrorKind::NotFound, format!("there is no file {}", request.address));
        let program = self.content.file(request.address).await?.ok_or_else(missing)?;
        let id_min = before.as_ref().map_or(1, |before| before.record.last_id() + 1);
        let mut record = RolloutRecord {
            keeps: vec![program.address],
            release: SignedRelease {
                id: (self.clock_ms)().max(id_min),
                program,
                signature: request.signature,
                trial_ms: request.trial_ms,
                allow_older: request.allow_older,
            },
            continues: None,
            phase: RolloutPhase::Preparing,
            feature_level: self.feature_level(),
            version: String::new(),
            turns: Vec::new(),
            failure: None,
            suspended: None,
            refused: None,
        };
        let revision = before.as_ref().map_or(0, |before| before.revision);
        if let Some(before) = before {
            record.follow_on(before.record);
        }
        self.write(&record, revision).await
    }

    /// Sends all nodes back to the programs that they ran before the last rollout.
    pub async fn revert(&self) -> Result<(), ContentError> {
        let Some(StoredRollout { mut record, revision }) = self.read().await? else {
            let message = "there is nothing to roll back: `revoada upgrade --to` has never run in this cluster";
            return Err(ContentError::new(ErrorKind::NotFound, message));
        };
        // A script that rolls back after a refusal, or a repeated request, does not mean the rollout before.
        if record.phase.is_backward() || record.refused.is_some() {
            return Ok(());
        }
        if self.feature_level() > record.feature_level {
            let message = "the upgrade is finished: the previous binary cannot read the cluster's data any more";
            return Err(ContentError::new(ErrorKind::Conflict, message));
        }
        let why = "an operator has rolled it back".to_owned();
        record.revert(RolloutFailure { node: None, why });
        self.write(&record, revision).await
    }
}

const fn rank_of(node: &NodeStatus) -> RestartRank {
    match (node.leader, node.voter, node.learner) {
        (true, ..) => RestartRank::Leader,
        (_, true, _) => RestartRank::Voter,
        (.., true) => RestartRank::Standby,
        _ => RestartRank::Worker,
    }
}
