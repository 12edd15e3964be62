//! A simulated cluster: machines with a disk and a clock each, and production's node on each of them.
//!
//! This module only starts, kills and observes nodes. A node is `revoada_node::member` on the simulated runtime.

mod boot;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use revoada_attest::{NodeId, NodeKey};
use revoada_core::FeatureLevel;
use revoada_core::cluster_file::ClusterFile;
use revoada_mesh::consensus::{CheckpointRule, Consensus};
use revoada_mesh::keyspace::RaftKeyspace;
use revoada_mesh::membership::NodeFacts;
use revoada_mesh::runtime::Runtime;
use revoada_node::fencing::Fencing;
use revoada_node::member::ClusterMember;
use revoada_node::roster::RosterAccess;
use revoada_node::subsystem::SubsystemList;
use revoada_store::{ClusterAdmin, StoreBackend};
use tokio::sync::{Notify, watch};

use crate::disk::SimDisk;
use crate::entropy::SeededRng;
use crate::fencing::SimFences;
use crate::gossip::FactsBoard;
use crate::jobs::SimJobs;
use crate::joining::{self, Invitation};
use crate::pace::ClusterPace;
use crate::refusals::StartRefusals;
use crate::runtime::{SimNodeRuntime, SimProcess};
use crate::trace::Trace;
use crate::wire::{MachineIndex, SimNetwork};

/// Start of the simulated clocks: 1 January 2026, in milliseconds since 1970.
pub const BEGINNING_MS: u64 = 1_767_225_600_000;

/// A node that serves.
#[derive(Clone)]
pub struct SimNode {
    /// Production's node.
    pub member: Arc<ClusterMember<SimNodeRuntime>>,
    /// Its API for operators.
    pub admin: Arc<dyn ClusterAdmin>,
    /// The facts that it reports about itself.
    pub facts: watch::Receiver<NodeFacts>,
    /// Its keyspace, for clients.
    pub keyspace: Arc<RaftKeyspace<SimNodeRuntime>>,
    /// Its store of resources, for the APIs.
    pub store: Arc<dyn StoreBackend>,
    /// Its member list, in a topology that has one.
    pub roster: Arc<RosterAccess<SimNodeRuntime>>,
    /// Its fencing, in a cluster with work that must not run twice.
    pub fencing: Option<Arc<Fencing<SimNodeRuntime>>>,
    /// Its subsystems, which live as long as this value.
    pub subsystems: SubsystemList,
}

impl SimNode {
    /// Its consensus.
    pub fn consensus(&self) -> &Consensus<SimNodeRuntime> {
        self.member.consensus()
    }
}

/// State of a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SimMachineState {
    /// The machine is off.
    Off,
    /// Its node is starting.
    Starting,
    /// Its node serves.
    Up,
    /// Its node could not start, or stopped by itself, for this reason.
    Failed(String),
}

struct SimMachine {
    /// The place of the node whose key it holds.
    whose: MachineIndex,
    /// Its way into the cluster, for a machine that is no initial member.
    invitation: Option<Invitation>,
    /// It has stored the answer that it joined.
    has_joined: bool,
    /// Its node was removed from the cluster, or replaced, and does not start again.
    is_removed: bool,
    /// Its disk and its key are lost, and it does not start again.
    is_lost: bool,
    /// Declaration of this node alone, instead of the cluster's.
    declares: Option<Arc<ClusterFile>>,
    /// A second process has run with the key of its node.
    is_copied: bool,
    /// The highest feature level that the installed version supports.
    supports: FeatureLevel,
    disk: SimDisk,
    clock_ms: Arc<AtomicI64>,
    starts: u64,
    /// Its node has stopped to start again with a changed declaration.
    is_redeclared: bool,
    standing: SimMachineState,
    process: Option<Arc<SimProcess>>,
    running: Option<SimNode>,
}

/// The cluster.
pub struct SimCluster {
    /// The seed of everything.
    pub seed: u64,
    /// Factor by which the cluster is slower than prescribed.
    pub pace: ClusterPace,
    /// The cluster file, with the initial members.
    pub cluster_file: Arc<ClusterFile>,
    /// Number of initial members.
    initial_members: usize,
    /// The ids of the machines' keys, by place.
    pub ids: Arc<Vec<NodeId>>,
    /// Its network.
    pub net: Arc<SimNetwork>,
    /// The events so far.
    pub trace: Trace,
    /// Messages of the panics in the nodes' tasks.
    pub panics: Arc<Mutex<Vec<String>>>,
    /// The facts that its nodes gossip.
    pub board: Arc<FactsBoard>,
    keys: Vec<NodeKey>,
    machines: Vec<Mutex<SimMachine>>,
    /// Something is about to break.
    pub omen: Notify,
    /// Number of floods under way.
    pub floods: AtomicUsize,
    checkpoints: (u64, CheckpointRule),
    /// Work that must not run twice, if the cluster has any. Set before the first start.
    pub fences: OnceLock<Arc<SimFences>>,
    /// Its jobs, if it has any. Set before the first start.
    pub jobs: OnceLock<Arc<SimJobs>>,
    /// The seeds of the initial members; all of them by default. Set before the first start.
    pub seeds: OnceLock<Vec<MachineIndex>>,
    /// The declarations with which no node can start.
    pub refusals: StartRefusals,
    /// One operator upgrades at a time.
    pub upgrading: tokio::sync::Mutex<()>,
}

impl SimCluster {
    /// Creates machines that are off: one for each initial member in `cluster_file`, whose keys are `keys` in the order
    /// of their places; a spare one behind them, for a copy of another node's key; and `newcomers` that can join.
    pub fn new(
        seed: u64,
        pace: ClusterPace,
        cluster_file: Arc<ClusterFile>,
        mut keys: Vec<NodeKey>,
        newcomers: usize,
    ) -> Arc<Self> {
        let initial_members = keys.len();
        // The spare machine has no key of its own, and this one is never used.
        keys.extend((0..=newcomers).map(|number| joining::key_of(seed, &format!("newcomer {number}"))));
        let machines = (0..keys.len())
            .map(|place| {
                Mutex::new(SimMachine {
                    whose: place,
                    invitation: None,
                    has_joined: false,
                    is_removed: false,
                    is_lost: false,
                    declares: None,
                    is_copied: false,
                    supports: cluster_file.feature_level().max(FeatureLevel::OLDEST_SERVED),
                    disk: SimDisk::new(SeededRng::of(seed, &format!("disk {place}"))),
                    clock_ms: Arc::default(),
                    starts: 0,
                    is_redeclared: false,
                    standing: SimMachineState::Off,
                    process: None,
                    running: None,
                })
            })
            .collect();
        let mut chance = SeededRng::of(seed, "cluster");
        // Few entries and bytes, so that a short run writes checkpoints, and a node that was down needs one.
        let rule = CheckpointRule {
            log_bytes_min: chance.between(1, 8) * 4_096,
            log_bytes_max: 256 << 10,
            entries_kept: chance.between(5, 60),
        };
        Arc::new(Self {
            seed,
            pace,
            cluster_file,
            initial_members,
            ids: Arc::new(keys.iter().map(NodeKey::id).collect()),
            net: SimNetwork::new(keys.len(), SeededRng::of(seed, "net")),
            trace: Trace::default(),
            panics: Arc::default(),
            board: Arc::default(),
            keys,
            machines,
            omen: Notify::new(),
            floods: AtomicUsize::default(),
            checkpoints: (chance.between(20, 200), rule),
            fences: OnceLock::new(),
            jobs: OnceLock::new(),
            seeds: OnceLock::new(),
            refusals: StartRefusals::default(),
            upgrading: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the number of initial members, which have the first places.
    pub fn size(&self) -> usize {
        self.initial_members
    }

    /// Returns the places of all members: the initial ones, and those that joined, without the removed ones.
    pub fn members(&self) -> Vec<MachineIndex> {
        let is_member = |place: &MachineIndex| {
            let machine = self.machines[*place].lock();
            (*place < self.initial_members || machine.has_joined) && !machine.is_removed
        };
        self.places().filter(is_member).collect()
    }

    /// Returns the place of a machine that can join, by its number.
    pub fn newcomer(&self, number: usize) -> MachineIndex {
        self.initial_members + 1 + number
    }

    /// Returns the machines that were invited and have not joined yet. Of several with one token, or in the place of one
    /// lost machine, one can join.
    pub fn joining(&self) -> Vec<MachineIndex> {
        let machines = self.places().filter_map(|place| {
            let machine = self.machines[place].lock();
            let invitation = machine.invitation.as_ref()?;
            let token = invitation.token.as_ref().map(|token| token.key.id());
            Some((place, (token, invitation.replaces), machine.has_joined))
        });
        let (joined, waiting): (Vec<_>, Vec<_>) = machines.partition(|(.., has_joined)| *has_joined);
        let is_used = |(token, replaces): &(Option<NodeId>, Option<MachineIndex>)| {
            let mut used = joined.iter().map(|(_, used, _)| used);
            used.any(|used| token.is_some() && used.0 == *token || replaces.is_some() && used.1 == *replaces)
        };
        let waiting = waiting.iter().filter(|(_, way, _)| !is_used(way));
        waiting.map(|(place, ..)| *place).collect()
    }

    /// Gives a machine its way into the cluster, with which it joins at its next start.
    pub fn invite(&self, place: MachineIndex, invitation: Invitation) {
        self.machines[place].lock().invitation = Some(invitation);
    }

    /// Returns the name of a member, as the leader knows it.
    pub fn node_name(&self, place: MachineIndex) -> Option<String> {
        let leader = self.running(self.leader()?)?;
        let record = leader
            .consensus()
            .read(|state| state.roles().get(&self.ids[place]).cloned())?;
        record.is_member().then_some(record.name)
    }

    /// Returns the way into the cluster of a machine that was invited.
    pub fn invitation(&self, place: MachineIndex) -> Option<Invitation> {
        self.machines[place].lock().invitation.clone()
    }

    /// Returns the key of a machine.
    pub(crate) fn key(&self, place: MachineIndex) -> NodeKey {
        self.keys[place].clone()
    }

    /// Returns true if a machine has stored the answer that it joined.
    pub fn has_joined(&self, place: MachineIndex) -> bool {
        self.machines[place].lock().has_joined
    }

    /// Returns true if the node of a machine has stopped because it was removed from the cluster.
    pub fn is_removed(&self, place: MachineIndex) -> bool {
        self.machines[place].lock().is_removed
    }

    /// Destroys a machine, with its disk and its key.
    pub fn destroy(&self, place: MachineIndex) {
        self.kill(place, true);
        let mut machine = self.machines[place].lock();
        machine.is_lost = true;
        machine.disk.wipe();
    }

    /// Returns all places, including that of the spare machine.
    pub fn places(&self) -> std::ops::Range<MachineIndex> {
        0..self.machines.len()
    }

    /// The place of the spare machine.
    pub fn spare(&self) -> MachineIndex {
        self.initial_members
    }

    /// Returns the id of the key that the machine at a place holds.
    pub fn key_at(&self, place: MachineIndex) -> NodeId {
        self.ids[self.machines[place].lock().whose]
    }

    /// The place of a node.
    pub fn place_of(&self, id: &NodeId) -> Option<MachineIndex> {
        self.ids.iter().position(|known| known == id)
    }

    /// Returns the state of a machine.
    pub fn standing(&self, place: MachineIndex) -> SimMachineState {
        self.machines[place].lock().standing.clone()
    }

    /// The node at a place, if it serves.
    pub fn running(&self, place: MachineIndex) -> Option<SimNode> {
        self.machines[place].lock().running.clone()
    }

    /// All nodes that serve.
    pub fn all_running(&self) -> BTreeMap<MachineIndex, SimNode> {
        self.places()
            .filter_map(|place| Some((place, self.running(place)?)))
            .collect()
    }

    /// Returns the number of starts of the node at a place.
    pub fn starts(&self, place: MachineIndex) -> u64 {
        self.machines[place].lock().starts
    }

    /// The disk of a machine.
    pub fn disk(&self, place: MachineIndex) -> SimDisk {
        self.machines[place].lock().disk.clone()
    }

    /// The process at a place, if there is one.
    pub fn process(&self, place: MachineIndex) -> Option<Arc<SimProcess>> {
        self.machines[place].lock().process.clone()
    }

    /// Moves a machine's clock forward, or back.
    pub fn shift_clock(&self, place: MachineIndex, by_ms: i64) {
        self.machines[place].lock().clock_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Returns the leader: of the nodes that take themselves for it, the one with the highest term.
    pub fn leader(&self) -> Option<MachineIndex> {
        let leaders = self.all_running().into_iter().filter_map(|(place, running)| {
            let raft = running.consensus().summary();
            raft.leads.then_some((raft.term, place))
        });
        leaders.max().map(|(_, place)| place)
    }

    /// Returns the members that can never start again, because a bit of their disk has flipped, or the disk is lost.
    pub fn lost(&self) -> BTreeSet<NodeId> {
        let is_lost = |place: &MachineIndex| {
            let is_rotten =
                matches!(self.standing(*place), SimMachineState::Failed(_)) && self.disk(*place).is_rotten();
            is_rotten || self.machines[*place].lock().is_lost
        };
        let members = self.members().into_iter();
        members.filter(is_lost).map(|place| self.ids[place]).collect()
    }

    /// Returns the nodes that may have lost acknowledged data, or seem to have: their disk was changed, or their key
    /// copied.
    pub fn forgetful(&self) -> BTreeSet<NodeId> {
        self.places()
            .filter(|place| {
                let machine = self.machines[*place].lock();
                machine.is_copied || machine.disk.is_changed()
            })
            .map(|place| self.ids[place])
            .collect()
    }

    /// Records each node's view of the cluster in the trace.
    pub fn tell_views(&self) {
        for (place, running) in self.all_running() {
            let view = running.consensus().view();
            let places = |ids: &BTreeSet<NodeId>| -> Vec<_> { ids.iter().filter_map(|id| self.place_of(id)).collect() };
            self.trace.say(format_args!(
                "node-{place} is in term {}, follows {:?}, has {} entries and {} committed; {:?} vote{}, {:?} learn",
                view.term,
                view.leader.and_then(|leader| self.place_of(&leader)),
                view.last_index,
                view.committed,
                places(&view.voters),
                if view.changing { ", which is changing" } else { "" },
                places(&view.learners),
            ));
        }
    }

    /// Starts a second process with the key of the node at a place, on the spare machine and with an empty disk.
    /// Returns false if that machine is on already.
    pub fn start_copy(self: &Arc<Self>, of: MachineIndex) -> bool {
        if self.standing(self.spare()) != SimMachineState::Off {
            return false;
        }
        {
            let mut machine = self.machines[self.spare()].lock();
            machine.whose = of;
            machine.disk.wipe();
        }
        self.machines[of].lock().is_copied = true;
        self.start(self.spare());
        true
    }

    /// Returns true if a node has the newest feature level, so that none can go back.
    pub fn is_upgraded(&self) -> bool {
        let has_newest = |node: &SimNode| node.consensus().read(|state| state.feature_level()) == FeatureLevel::NEWEST;
        self.all_running().values().any(has_newest)
    }

    /// Returns the highest feature level that the version on a machine supports.
    pub fn supports(&self, place: MachineIndex) -> FeatureLevel {
        self.machines[place].lock().supports
    }

    /// Installs another version, for the next start.
    pub fn install(&self, place: MachineIndex, supports: FeatureLevel) {
        self.machines[place].lock().supports = supports;
    }

    /// Sets the declaration of the node at a place from its next start on; `None` restores the cluster's.
    pub fn declare(&self, place: MachineIndex, declares: Option<Arc<ClusterFile>>) {
        self.machines[place].lock().declares = declares;
    }

    /// Turns a machine on, if it is off, and starts its node.
    pub fn start(self: &Arc<Self>, place: MachineIndex) {
        let process = SimProcess::new(self.panics.clone());
        let starts = {
            let mut machine = self.machines[place].lock();
            let is_on = matches!(machine.standing, SimMachineState::Up | SimMachineState::Starting);
            let is_outside = place > self.spare() && machine.invitation.is_none();
            if is_on || is_outside || machine.is_removed || machine.is_lost {
                return;
            }
            machine.starts += 1;
            machine.standing = SimMachineState::Starting;
            machine.process = Some(process.clone());
            machine.starts
        };
        self.net.power(place, true);
        if let Some(fences) = self.fences.get() {
            fences.power_on(place, &self.panics);
            process.set_rate(fences.rate(place));
        }
        if let Some(machine) = self.jobs.get().map(|jobs| jobs.machine(place)) {
            machine.power_on(&self.panics);
            process.set_rate(machine.rate);
        }
        self.trace.say(format_args!("node-{place} starts"));
        let cluster = self.clone();
        process.enter(|| {
            SimNodeRuntime::detach(async move {
                match cluster.boot(place, starts).await {
                    Ok(running) => cluster.is_up(place, starts, running),
                    Err(why) => cluster.has_failed(place, starts, why),
                }
            });
        });
    }

    fn is_up(&self, place: MachineIndex, starts: u64, running: SimNode) {
        let mut machine = self.machines[place].lock();
        if machine.starts == starts && machine.standing == SimMachineState::Starting {
            machine.standing = SimMachineState::Up;
            machine.running = Some(running);
            drop(machine);
            self.trace.say(format_args!("node-{place} is up"));
        }
    }

    /// Like production's node, one that has failed stays away from its cluster.
    fn has_failed(&self, place: MachineIndex, starts: u64, why: String) {
        if self.machines[place].lock().starts != starts {
            return;
        }
        self.trace.say(format_args!("node-{place} has failed: {why}"));
        self.end(place, SimMachineState::Failed(why), false);
    }

    /// Records that a machine has stored the answer that it joined.
    pub(crate) fn note_join(&self, place: MachineIndex, name: &str) {
        let replaced = {
            let mut machine = self.machines[place].lock();
            machine.has_joined = true;
            machine.invitation.as_ref().and_then(|invitation| invitation.replaces)
        };
        if let Some(replaced) = replaced {
            self.machines[replaced].lock().is_removed = true;
        }
        self.trace.say(format_args!("node-{place} has joined as {name}"));
    }

    /// Like production's node, one whose declaration has changed starts its services again.
    fn restart(self: &Arc<Self>, place: MachineIndex, starts: u64) {
        if self.machines[place].lock().starts == starts {
            self.trace.say(format_args!("node-{place} restarts by itself"));
            self.end(place, SimMachineState::Off, false);
            self.machines[place].lock().is_redeclared = true;
            self.start(place);
        }
    }

    /// Like production's node, one that was removed from the cluster stops for good.
    fn was_removed(&self, place: MachineIndex, starts: u64) {
        {
            let mut machine = self.machines[place].lock();
            if machine.starts != starts || place == self.spare() {
                return;
            }
            machine.is_removed = true;
        }
        self.trace.say(format_args!("node-{place} was removed, and stops"));
        self.end(place, SimMachineState::Off, false);
    }

    /// Kills the process of the node at a place, or cuts the power of its machine.
    pub fn kill(&self, place: MachineIndex, with_power: bool) {
        if self.standing(place) == SimMachineState::Off {
            return;
        }
        let how = if with_power { "loses its power" } else { "is killed" };
        self.trace.say(format_args!("node-{place} {how}"));
        self.end(place, SimMachineState::Off, with_power);
    }

    fn end(&self, place: MachineIndex, standing: SimMachineState, with_power: bool) {
        let (process, running, disk) = {
            let mut machine = self.machines[place].lock();
            machine.standing = standing;
            (machine.process.take(), machine.running.take(), machine.disk.clone())
        };
        if with_power {
            self.net.power(place, false);
            if let Some(fences) = self.fences.get() {
                fences.power_off(place);
            }
            if let Some(jobs) = self.jobs.get() {
                jobs.machine(place).power_off();
            }
        }
        if let Some(process) = &process {
            process.kill();
        }
        self.net.deafen(place);
        if with_power {
            disk.lose_power();
        } else {
            disk.detach();
        }
        if let Some(running) = running {
            running.member.let_go();
        }
    }

    /// Ends everything, so that no task keeps another one alive.
    pub fn end_all(&self) {
        for place in self.places() {
            self.end(place, SimMachineState::Off, false);
        }
    }
}

/// The name of the node at a place.
pub fn name_of(place: MachineIndex) -> String {
    format!("node-{place}")
}
