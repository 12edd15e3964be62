//! A heartbeat, and the leader's answer to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use revoada_core::fencing::FenceTiming;
use revoada_core::timestamp::milliseconds;
use revoada_scheduler::{
    AllocationState, MirrorCommand, MirrorReport, MountEpochs, NodeFingerprint, TroubledMirrors, VolumeCommand,
    VolumeReport, WorkCommand, WorkId, WorkNode, WorkNodeStatus, WorkState,
};
use serde::{Deserialize, Serialize};

/// A sign of life, with everything that has changed since the last one that this leader answered.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Heartbeat {
    /// The description of the machine.
    pub fingerprint: Option<NodeFingerprint>,
    /// The states of allocations.
    pub states: BTreeMap<WorkId, Arc<AllocationState>>,
    /// The volumes of the node's engine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<Arc<VolumeReport>>,
    /// The copies of mirrored volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirrors: Option<Arc<MirrorReport>>,
}

/// The answer to a heartbeat, after its contents were committed.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HeartbeatAnswer {
    /// Changes whenever the leader has loaded its state again. The agent then sends everything.
    pub epoch: u64,
    /// The leader does not know this node's machine.
    pub needs_fingerprint: bool,
    /// The log did not take the contents, so the agent sends them again with its next heartbeat.
    pub is_unstored: bool,
    /// Time until the next heartbeat.
    pub interval_ms: u64,
    /// The exclusive allocations that may run for `hold_ms` from the sending of the heartbeat.
    pub leased: Vec<WorkId>,
    /// The duration of their leases.
    pub hold_ms: u64,
    /// The leader has taken the reports about volumes. Agents of version 0.8.0 send none until it is true, and a leader of that
    /// version drops them until it has migrated its records.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub takes_volumes: bool,
    /// The epochs in which the node's copies are the writers. Their users may run for a minute from the sending of the
    /// heartbeat, as far as promises allow.
    #[serde(skip_serializing_if = "MountEpochs::is_empty")]
    pub open_epochs: MountEpochs,
    /// The problems of the cluster's mirrored volumes. An untrusted node gets none.
    #[serde(flatten)]
    pub troubled_mirrors: TroubledMirrors,
}

/// The node that has sent a heartbeat, as the cluster knows it.
#[derive(Debug, Clone)]
pub struct HeartbeatSender {
    /// Its id.
    pub node: WorkId,
    /// Its name.
    pub name: String,
    /// It may hold the cluster's data.
    pub trusted: bool,
}

/// The terms on which a leader answers heartbeats.
#[derive(Debug, Clone, Copy)]
pub struct LeaseOffer {
    /// The [epoch](HeartbeatAnswer::epoch) of its term.
    pub epoch: u64,
    /// The interval between two heartbeats that the size of the cluster allows.
    pub interval: Duration,
    /// The deadlines of its leases.
    pub timing: FenceTiming,
    /// Leases from before a restore may still be valid, so it grants none.
    pub is_after_restore: bool,
}

/// One term of a leader, as a heartbeat needs it.
pub trait HeartbeatLeader: Sync {
    /// The reason why a heartbeat gets no answer, such as the end of the term.
    type Error;

    /// Returns the terms of its answers.
    fn offer(&self) -> LeaseOffer;

    /// Returns the last committed state.
    fn state(&self) -> Arc<WorkState>;

    /// Executes and commits a command. Returns false if the log did not take it: a full keyspace must not end leases.
    ///
    /// To ensure correctness, the command has to take effect after every command that the
    /// [`NodeMonitor`](crate::NodeMonitor) has ordered before the call.
    fn store(&self, command: WorkCommand) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Confirms with a majority that the term had not ended at the time of the call.
    fn confirm_term(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Cuts the states that a node reports, before they are stored.
    fn bound_states(&self, _sender: &HeartbeatSender, _states: &mut BTreeMap<WorkId, AllocationState>) {}
}

/// Commits the contents of a heartbeat, and then renews the node's leases.
///
/// To ensure correctness, call [`NodeMonitor::heard`](crate::NodeMonitor::heard) before this.
pub async fn answer_heartbeat<L: HeartbeatLeader>(
    leader: &L,
    sender: HeartbeatSender,
    heartbeat: Heartbeat,
) -> Result<HeartbeatAnswer, L::Error> {
    let Heartbeat {
        fingerprint,
        states,
        volumes,
        mirrors,
    } = heartbeat;
    let (node, offer) = (sender.node, leader.offer());
    let known = leader.state().get::<WorkNode>(&node).cloned();
    let is_registered = known.as_ref().is_some_and(|known| {
        known.status == WorkNodeStatus::Ready
            && (&known.name, known.trusted) == (&sender.name, sender.trusted)
            && fingerprint
                .as_ref()
                .is_none_or(|fingerprint| *fingerprint == known.fingerprint)
    });
    let mut answer = HeartbeatAnswer {
        epoch: offer.epoch,
        needs_fingerprint: known.is_none() && fingerprint.is_none(),
        is_unstored: false,
        interval_ms: milliseconds(offer.interval.min(offer.timing.renew)),
        leased: Vec::new(),
        hold_ms: offer.timing.hold_ms(),
        takes_volumes: true,
        open_epochs: MountEpochs::new(),
        troubled_mirrors: TroubledMirrors::default(),
    };
    if !is_registered && let Some(fingerprint) = fingerprint.or_else(|| Some(known?.fingerprint.clone())) {
        let command = WorkCommand::RegisterNode {
            node,
            name: sender.name.clone(),
            trusted: sender.trusted,
            fingerprint,
        };
        answer.is_unstored |= !leader.store(command).await?;
    }
    // Before the rest, because the writes of a service may wait for a proposal in it.
    if let Some(report) = mirrors.filter(|_| !answer.needs_fingerprint && sender.trusted) {
        let command = VolumeCommand::Mirror(MirrorCommand::Report { node, report });
        answer.is_unstored |= !leader.store(WorkCommand::Volume(command)).await?;
    }
    if let Some(report) = volumes.filter(|_| !answer.needs_fingerprint) {
        let report = Arc::unwrap_or_clone(report);
        let command = WorkCommand::Volume(VolumeCommand::Report { node, report });
        answer.is_unstored |= !leader.store(command).await?;
    }
    if !states.is_empty() && !answer.needs_fingerprint {
        let states = states.into_iter().map(|(id, state)| (id, Arc::unwrap_or_clone(state)));
        let mut states = states.collect();
        leader.bound_states(&sender, &mut states);
        answer.is_unstored |= !leader.store(WorkCommand::Report { node, states }).await?;
    }
    let grants = |state: Arc<WorkState>| (leasable(&state, node), state.open_epochs_on(node));
    if !offer.is_after_restore && grants(leader.state()) != Default::default() {
        leader.confirm_term().await?;
        (answer.leased, answer.open_epochs) = grants(leader.state());
    }
    if sender.trusted {
        answer.troubled_mirrors = leader.state().troubled_mirrors();
    }
    Ok(answer)
}

/// Returns the exclusive allocations of a node that may run. One that is being stopped keeps its lease for that.
fn leasable(state: &WorkState, node: WorkId) -> Vec<WorkId> {
    let allocations = state.allocations_of_node(node);
    let may_run = allocations.filter(|one| one.exclusive && !one.fenced && !one.state.status.is_terminal());
    may_run.map(|one| one.id).collect()
}
