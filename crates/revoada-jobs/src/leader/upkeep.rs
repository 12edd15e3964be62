//! The commands that the leader gives by itself: for silent nodes, periodic jobs, and changes of the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use revoada_core::FeatureLevel;
use revoada_core::resource::{ResourceRef, key};
use revoada_scheduler::{
    ClientStatus, JobRecord, JobResource, NamespacedName, VolumeCommand, WorkCommand, WorkId, WorkNode, WorkNodeStatus,
    WorkState,
};
use tokio::time::Instant;

use super::agents::secrets_of;
use super::liveness::{MachineAnswer, probe, verdict};
use super::term::TermState;
use crate::limits::{CLUSTER_POLL_INTERVAL, LIVENESS_POLL_INTERVAL};

/// The feature level from which volumes have records.
const VOLUME_RECORDS: FeatureLevel = FeatureLevel::up_to(7);

/// The result of a probe.
struct FinishedProbe {
    node: WorkId,
    began: Instant,
    answer: MachineAnswer,
}

pub struct LeaderUpkeep {
    term: Arc<TermState>,
    probes: FuturesUnordered<BoxFuture<'static, FinishedProbe>>,
    finished: Vec<FinishedProbe>,
    /// The end of the last probe of each silent node; none while one runs.
    probed: BTreeMap<WorkId, Option<Instant>>,
    /// The next launch of each periodic job.
    launches: BTreeMap<NamespacedName, u64>,
    /// The key of the resource of each job that runs one.
    resources: BTreeMap<NamespacedName, bytes::Bytes>,
    nodes_checked: Instant,
    cluster_checked: Instant,
}

fn key_of_resource(resource: &JobResource) -> bytes::Bytes {
    let group = resource.api_version.split_once('/').map_or("", |(group, _)| group);
    key(&ResourceRef {
        group: group.to_owned(),
        kind: resource.kind.clone(),
        namespace: resource.namespace.clone(),
        name: resource.name.clone(),
    })
}

fn next_launch(state: &WorkState, job: &NamespacedName, after_ns: u64) -> Option<u64> {
    let version = state.newest_version(job).filter(|version| !version.stop)?;
    let is_parameterized = version.job.parameterized_job.is_some() && !version.job.dispatched;
    revoada_jobspec::next_launch_ns(version.job.periodic.as_ref().filter(|_| !is_parameterized)?, after_ns)
}

impl LeaderUpkeep {
    pub fn new(term: Arc<TermState>, state: &WorkState) -> Self {
        let mut upkeep = Self {
            probes: FuturesUnordered::new(),
            finished: Vec::new(),
            probed: BTreeMap::new(),
            launches: BTreeMap::new(),
            resources: BTreeMap::new(),
            nodes_checked: term.began,
            cluster_checked: term.began,
            term,
        };
        upkeep.follow(&WorkState::default(), state);
        upkeep
    }

    /// Takes note of the jobs that a commit has changed.
    pub fn follow(&mut self, before: &WorkState, after: &WorkState) {
        for change in after.changes_since::<JobRecord>(before) {
            let unchanged = |job: &Arc<JobRecord>| {
                (
                    job.indexes.create,
                    job.version,
                    job.last_launch_ns,
                    job.resource.clone(),
                )
            };
            if change.before.map(unchanged) == change.after.map(unchanged) {
                continue;
            }
            if let Some(job) = change.before {
                self.launches.remove(&job.key);
                self.resources.remove(&job.key);
            }
            let Some(job) = change.after else { continue };
            let submitted_ns = after.newest_version(&job.key).map_or(0, |version| version.submit_ns);
            let next = next_launch(after, &job.key, job.last_launch_ns.max(submitted_ns));
            self.launches.extend(next.map(|next| (job.key.clone(), next)));
            self.resources.extend(
                job.resource
                    .as_ref()
                    .map(|resource| (job.key.clone(), key_of_resource(resource))),
            );
        }
    }

    /// Resolves when a probe has finished. Cancel-safe.
    pub async fn probed(&mut self) {
        match self.probes.next().await {
            Some(finished) => self.finished.push(finished),
            None => std::future::pending().await,
        }
    }

    /// Returns the commands that are due. They have to be executed on `state` before any other.
    pub fn commands(&mut self, state: &WorkState, now_ns: u64) -> Vec<WorkCommand> {
        let mut commands = Vec::new();
        if !state.records_volumes()
            && self.term.settings.consensus.read(|cluster| cluster.feature_level()) >= VOLUME_RECORDS
        {
            commands.push(WorkCommand::Volume(VolumeCommand::Enable));
        }
        self.judge(state, &mut commands);
        if self.nodes_checked.elapsed() >= LIVENESS_POLL_INTERVAL {
            self.nodes_checked = Instant::now();
            self.check_liveness(state, &mut commands);
            self.launch(state, now_ns, &mut commands);
        }
        if self.cluster_checked.elapsed() >= CLUSTER_POLL_INTERVAL {
            self.cluster_checked = Instant::now();
            self.follow_members(state, &mut commands);
            self.follow_resources(&mut commands);
        }
        commands
    }

    fn judge(&mut self, state: &WorkState, commands: &mut Vec<WorkCommand>) {
        for FinishedProbe { node, began, answer } in self.finished.drain(..) {
            self.probed.insert(node, Some(Instant::now()));
            let silent = self.term.silence_of(node);
            let Some(known) = state.get::<WorkNode>(&node).filter(|_| silent > began.elapsed()) else {
                continue;
            };
            if let Some(status) = verdict(answer, silent).filter(|status| *status > known.status) {
                let name = &known.name;
                let mut allocations = state.allocations_of_node(node);
                match status {
                    WorkNodeStatus::Down => tracing::warn!("{name} is down: its allocations are lost"),
                    _ if allocations.all(|one| one.state.status.is_terminal()) => {
                        tracing::info!("the process of {name} is not responding");
                    }
                    _ => {
                        tracing::warn!("the process of {name} is not responding: its tasks keep running for up to 30 s")
                    }
                }
                commands.push(WorkCommand::SetNodeStatus { node, status });
            }
        }
    }

    fn check_liveness(&mut self, state: &WorkState, commands: &mut Vec<WorkCommand>) {
        let timing = self.term.heartbeats();
        for node in state.all::<WorkNode>() {
            let (id, silent) = (node.id, self.term.silence_of(node.id));
            if node.status == WorkNodeStatus::Down {
                let mut allocations = state.allocations_of_node(id);
                if silent >= self.term.fence_silence()
                    && allocations.any(|one| one.exclusive && !one.fenced && one.state.status == ClientStatus::Lost)
                {
                    commands.push(WorkCommand::FenceNode(id));
                }
                continue;
            }
            let has_rested = |ended: &Option<Instant>| ended.is_some_and(|ended| ended.elapsed() >= timing.interval);
            if silent >= timing.silence && self.probed.get(&id).is_none_or(has_rested) {
                self.probed.insert(id, None);
                let address = self.term.key_of(id).and_then(|key| self.term.roster.address(&key));
                let began = Instant::now();
                self.probes.push(Box::pin(async move {
                    let answer = probe(address, timing.silence * 3 / 4).await;
                    FinishedProbe {
                        node: id,
                        began,
                        answer,
                    }
                }));
            }
        }
    }

    fn launch(&mut self, state: &WorkState, now_ns: u64, commands: &mut Vec<WorkCommand>) {
        self.launches.retain(|job, due_ns| {
            if *due_ns > now_ns {
                return true;
            }
            // Launches that were missed without a leader are made up for once.
            let has_missed = next_launch(state, job, *due_ns).is_some_and(|second| second <= now_ns);
            commands.push(WorkCommand::Launch {
                job: job.clone(),
                scheduled_ns: Some(if has_missed { now_ns } else { *due_ns }),
            });
            next_launch(state, job, now_ns).map(|next| *due_ns = next).is_some()
        });
    }

    /// Drains the nodes that are out of service, and forgets those that were removed.
    fn follow_members(&mut self, state: &WorkState, commands: &mut Vec<WorkCommand>) {
        let roster = &self.term.roster;
        let keys = roster
            .nodes()
            .into_iter()
            .map(|key| (WorkId::of_bytes(key.as_bytes()), key));
        let keys: BTreeMap<_, _> = keys.collect();
        for node in state.all::<WorkNode>() {
            // An initial member sends heartbeats before the log lists it.
            let key = keys.get(&node.id).copied().or_else(|| self.term.key_of(node.id));
            match key.and_then(|key| roster.standing(&key)) {
                Some(standing) if standing.cordoned == node.cordoned => {}
                Some(standing) => commands.push(WorkCommand::Cordon {
                    node: node.id,
                    cordoned: standing.cordoned,
                }),
                None => {
                    self.term.assignments.lock().remove(&node.id);
                    self.term.untrusted.forget(node.id);
                    if !node.purged || self.term.silence_of(node.id) > self.term.fence_silence() {
                        commands.push(WorkCommand::PurgeNode(node.id));
                    }
                }
            }
        }
    }

    /// Purges the jobs whose resources were deleted, by whatever means.
    fn follow_resources(&self, commands: &mut Vec<WorkCommand>) {
        if self.resources.is_empty() {
            return;
        }
        let view = self.term.settings.keyspace.view_at_hand();
        for (job, _) in self.resources.iter().filter(|(_, key)| view.get(key).is_none()) {
            commands.push(WorkCommand::Deregister {
                job: job.clone(),
                purge: true,
                no_shutdown_delay: false,
                author: String::new(),
            });
            commands.push(WorkCommand::DeleteVariable {
                key: secrets_of(job),
                check_index: None,
            });
        }
    }
}
