//! The leader's loop: it executes commands, runs the scheduler, and commits the changes through Raft.
//!
//! Every decision in it is production's, from `revoada_scheduler` and `revoada_failover`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::{mpsc, oneshot};
use openraft_rt::{AsyncRuntime, Instant as _};
use parking_lot::Mutex;
use revoada_core::fencing::FenceTiming;
use revoada_failover::limits::{LIVENESS_POLL_INTERVAL, SILENCE_MIN};
use revoada_failover::{
    Heartbeat, HeartbeatAnswer, HeartbeatLeader, HeartbeatSender, LeaseOffer, LoadedWork, MachineAnswer, NodeMonitor,
    TakenWorkStorage, WorkStorage, answer_heartbeat,
};
use revoada_mesh::runtime::{Runtime, elapsed};
use revoada_scheduler::{NetworkCommand, NodeAssignment, VolumeCommand, WorkCommand, WorkId, WorkState};

use super::{JobsNode, place_of, work_id};
use crate::cluster::name_of;
use crate::entropy::SeededRng;
use crate::runtime::{ProcessInstant, SimNodeRuntime};
use crate::wire::MachineIndex;

/// The term has ended, and a command may or may not be committed.
#[derive(Debug, Clone, Copy)]
pub struct TermEnded;

/// An input of the leader's loop.
enum TermInput {
    /// A command, and the caller who waits for its commit.
    Command(Box<WorkCommand>, oneshot::Sender<()>),
    /// The result of a probe.
    Probed(WorkId, MachineAnswer),
}

/// One term of a leader, as agents and operators reach it.
pub struct SimTerm {
    node: JobsNode,
    raft_term: u64,
    began: ProcessInstant,
    timing: FenceTiming,
    is_after_restore: bool,
    storage: WorkStorage,
    monitor: Mutex<NodeMonitor>,
    committed: Mutex<Arc<WorkState>>,
    inputs: mpsc::UnboundedSender<TermInput>,
    /// The stream of each node's assignment.
    streams: Mutex<BTreeMap<WorkId, mpsc::UnboundedSender<NodeAssignment>>>,
}

impl JobsNode {
    fn leads_in(&self) -> Option<u64> {
        let summary = self.consensus.summary();
        summary.leads.then_some(summary.term)
    }
}

/// Leads whenever a node leads the Raft group, until its process ends.
pub(super) async fn lead(node: JobsNode, election_timeout: Duration) {
    let mut chance = node.chance("leader of jobs");
    loop {
        let changes = node.consensus.changes();
        if let Some(raft_term) = node.leads_in() {
            if let Some((term, inputs)) = SimTerm::start(&node, raft_term, election_timeout, &mut chance).await {
                *node.machine().term.lock() = Arc::downgrade(&term);
                term.run(inputs).await;
                term.streams.lock().clear();
            }
        } else {
            // Both a change and the time lead to the next look.
            let _ = SimNodeRuntime::timeout(SILENCE_MIN, changes).await;
        }
        SimNodeRuntime::sleep(LIVENESS_POLL_INTERVAL).await;
    }
}

impl SimTerm {
    async fn start(
        node: &JobsNode,
        raft_term: u64,
        election_timeout: Duration,
        chance: &mut SeededRng,
    ) -> Option<(Arc<Self>, mpsc::UnboundedReceiver<TermInput>)> {
        let timing = FenceTiming::of(election_timeout);
        let taken = WorkStorage::take(node.keyspace.clone(), timing.hold, None).await;
        let TakenWorkStorage { storage, view } = taken.ok()?;
        let mut seed = [0; 32];
        chance.fill(&mut seed);
        let loaded = storage.take_over(&view, seed, node.now_ns(), Vec::new());
        let LoadedWork { state, changes } = loaded.expect("the records can be read");
        if !changes.is_empty() && !storage.commit(changes).await.ok()? {
            return None;
        }
        let (place, (sender, inputs)) = (node.place, mpsc::unbounded());
        node.cluster.trace.say(format_args!("node-{place} takes over the jobs"));
        node.jobs.tasks.committed(&node.cluster, &WorkState::default(), &state);
        let term = Self {
            node: node.clone(),
            raft_term,
            began: ProcessInstant::now(),
            timing,
            is_after_restore: storage.restored(&view).is_some(),
            monitor: Mutex::new(NodeMonitor::new(election_timeout, storage.hold())),
            storage,
            committed: Mutex::new(Arc::new(state)),
            inputs: sender,
            streams: Mutex::default(),
        };
        Some((Arc::new(term), inputs))
    }

    /// Returns true until its node knows that the term has ended.
    pub fn is_current(&self) -> bool {
        !self.inputs.is_closed() && self.storage.is_current() && self.node.leads_in() == Some(self.raft_term)
    }

    fn now(&self) -> Duration {
        elapsed::<SimNodeRuntime>(self.began)
    }

    /// Answers the heartbeat of the node at a place; none if the term has ended.
    pub(super) async fn heartbeat(&self, from: MachineIndex, heartbeat: Heartbeat) -> Option<HeartbeatAnswer> {
        let sender = HeartbeatSender {
            node: work_id(&self.node.cluster, from),
            name: name_of(from),
            trusted: true,
        };
        self.monitor.lock().heard(sender.node, self.now());
        answer_heartbeat(self, sender, heartbeat).await.ok()
    }

    /// Opens the stream of a node's assignment, which replaces its former one; none if the term has ended.
    pub(super) async fn assignments(&self, of: MachineIndex) -> Option<mpsc::UnboundedReceiver<NodeAssignment>> {
        self.confirm_term().await.ok()?;
        let (node, (sender, stream)) = (work_id(&self.node.cluster, of), mpsc::unbounded());
        sender.unbounded_send(self.state().assignment(node)).ok()?;
        self.streams.lock().insert(node, sender);
        Some(stream)
    }

    /// Runs until this node no longer leads, or a commit fails.
    async fn run(&self, mut inputs: mpsc::UnboundedReceiver<TermInput>) {
        let (mut due_ns, mut received) = (Some(0), None);
        while self.is_current() {
            let (before, now_ns) = (self.state(), self.node.now_ns());
            // The leader's own commands come first: they hold for the state as it is now.
            let (mut commands, mut requested, mut callers) = (self.own_commands(&before), Vec::new(), Vec::new());
            let waiting = std::iter::from_fn(|| inputs.try_recv().ok());
            for input in received.take().into_iter().chain(waiting) {
                match input {
                    TermInput::Probed(node, answer) => commands.extend(self.judge(&before, node, answer)),
                    TermInput::Command(command, caller) => {
                        requested.push(*command);
                        callers.push(caller);
                    }
                }
            }
            commands.append(&mut requested);
            let is_due = due_ns.is_some_and(|due_ns| due_ns <= now_ns) || before.is_clock_set_back(now_ns);
            if is_due || !commands.is_empty() {
                let mut state = WorkState::clone(&before);
                for command in commands {
                    // A refused command changes nothing.
                    drop(state.execute(command, now_ns));
                }
                due_ns = state.settle(now_ns);
                if self.commit(state, !callers.is_empty()).await.is_err() {
                    return;
                }
                for caller in callers {
                    // The caller may have given up.
                    let _ = caller.send(());
                }
            }
            let next = SimNodeRuntime::timeout(LIVENESS_POLL_INTERVAL, inputs.next()).await;
            received = next.ok().flatten();
        }
    }

    /// Starts the probes that are due, and returns the commands that are. The migrations come first.
    fn own_commands(&self, state: &WorkState) -> Vec<WorkCommand> {
        let mut monitor = self.monitor.lock();
        let (orders, limit) = (monitor.check(state, self.now()), monitor.timing(state).probe_limit());
        for target in orders.probes {
            let (node, inputs) = (self.node.clone(), self.inputs.clone());
            let place = place_of(&node.cluster, target).expect("only machines of the cluster register");
            SimNodeRuntime::detach(async move {
                let answer = node.probe(place, limit).await;
                drop(inputs.unbounded_send(TermInput::Probed(target, answer)));
            });
        }
        let mut commands = Vec::new();
        if !state.records_volumes() {
            commands.push(WorkCommand::Volume(VolumeCommand::Enable));
        }
        if state.network_range().is_none() {
            commands.push(WorkCommand::Network(NetworkCommand::Enable));
        }
        commands.extend(orders.commands);
        commands
    }

    fn judge(&self, state: &WorkState, node: WorkId, answer: MachineAnswer) -> Option<WorkCommand> {
        let status = self.monitor.lock().judge(state, node, answer, self.now())?;
        Some(WorkCommand::SetNodeStatus { node, status })
    }

    /// Commits the changes of a state, and publishes it. An answer without a change is a read, and needs a confirmation.
    async fn commit(&self, mut state: WorkState, has_callers: bool) -> Result<(), TermEnded> {
        if state.has_changes() {
            let committed = self.storage.commit(state.take_changes()).await;
            committed.unwrap_or(false).then_some(()).ok_or(TermEnded)?;
        } else if has_callers {
            self.confirm_term().await?;
        }
        let state = Arc::new(state);
        let before = std::mem::replace(&mut *self.committed.lock(), state.clone());
        self.node.jobs.tasks.committed(&self.node.cluster, &before, &state);
        let streams = self.streams.lock();
        for node in state.reassigned_since(&before) {
            if let Some(stream) = streams.get(&node) {
                // An agent that has closed its stream opens another one.
                drop(stream.unbounded_send(state.assignment(node)));
            }
        }
        Ok(())
    }
}

impl HeartbeatLeader for SimTerm {
    type Error = TermEnded;

    fn offer(&self) -> LeaseOffer {
        LeaseOffer {
            epoch: self.storage.epoch,
            interval: self.monitor.lock().timing(&self.state()).interval,
            timing: self.timing,
            is_after_restore: self.is_after_restore,
        }
    }

    fn state(&self) -> Arc<WorkState> {
        self.committed.lock().clone()
    }

    async fn store(&self, command: WorkCommand) -> Result<bool, TermEnded> {
        let (caller, committed) = oneshot::channel();
        let input = TermInput::Command(Box::new(command), caller);
        self.inputs.unbounded_send(input).map_err(|_| TermEnded)?;
        committed.await.map(|()| true).map_err(|_| TermEnded)
    }

    async fn confirm_term(&self) -> Result<(), TermEnded> {
        let is_own = self.storage.confirm().await && self.is_current();
        is_own.then_some(()).ok_or(TermEnded)
    }
}
