//! Work that must not run twice: a guard and a kubelet on each simulated machine, and a few pieces of work.
//!
//! The protocol is production's (`revoada_node::fencing`). This module replaces the two ends of it: the guard's process with
//! its clock and what it kills, and the API that places work. Guard, kubelet and work outlive their node's process, and end
//! when their machine loses power. The keyspace has a key for each piece of work with the name of its node, and one for each
//! node, whose revision is the version of a Node object.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant as _};
use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_core::fencing::{BootTime, FenceGuard, FenceLease, FenceTiming, GuardReport, GuardState, LEASE_VERSION};
use revoada_core::keyspace::{
    Compare, CompareRelation, CompareTarget, KeyRange, KeyspaceOperation, KeyspaceView, Revision, Txn, TxnOp,
};
use revoada_mesh::files::NodeFileSystem;
use revoada_mesh::keyspace::{RaftKeyspace, WallClock};
use revoada_mesh::runtime::Runtime;
use revoada_node::fencing::{
    FencedState, FencedWork, Fencing, FencingOptions, FencingSubsystem, MachineGuard, MarkedNode,
};
use revoada_node::member::ClusterMember;
use revoada_node::subsystem::{Subsystem, SubsystemList};
use revoada_store::{Consistency, Keyspace as _};

use crate::cluster::{SimCluster, name_of};
use crate::entropy::SeededRng;
use crate::executor::{SimInstant, SimRuntime};
use crate::oracles::Violation;
use crate::runtime::{RIGHT, SimNodeRuntime, SimProcess};
use crate::wire::MachineIndex;

/// Number of pieces of work.
const WORKS: u64 = 3;
/// The largest deviation of a clock, in parts per million: chrony slews by up to 1/12.
pub(crate) const RATE_DEVIATION: u64 = 83_000;
/// Duration of a lease in election timeouts. It is shorter than in production, so that a run has many of them.
const HOLD_ELECTIONS: u32 = 8;
/// The longest time that the API needs for a change, in milliseconds.
const API_MS_MAX: u64 = 3_000;

/// All machines with their work.
pub struct SimFences {
    seed: u64,
    /// The deadlines of all leases.
    pub timing: FenceTiming,
    machines: Vec<Mutex<FencedMachine>>,
    /// The machine on which each piece of work runs.
    running: Mutex<BTreeMap<u64, MachineIndex>>,
    /// Number of times that work has started.
    starts: AtomicU64,
    violation: Mutex<Option<Violation>>,
}

/// The processes and files of a machine besides its node.
struct FencedMachine {
    /// Rate of its clock, in parts per million.
    rate: u64,
    boots: u64,
    /// Guard and kubelet. None while the machine is off.
    processes: Option<Arc<SimProcess>>,
    /// Number of the running guard, and of the running kubelet.
    guard: Option<u64>,
    kubelet: Option<u64>,
    started: u64,
    /// The node gets no report from its guard.
    is_guard_missing: bool,
    /// The files in `/run`.
    lease: Option<FenceLease>,
    report: Option<GuardReport>,
}

impl SimFences {
    /// Creates the machines of a cluster with this election timeout.
    pub fn new(seed: u64, machines: usize, election_timeout: Duration) -> Arc<Self> {
        let mut chance = SeededRng::of(seed, "clock rates");
        let machine = |_| {
            Mutex::new(FencedMachine {
                rate: chance.between(RIGHT - RATE_DEVIATION, RIGHT + RATE_DEVIATION),
                boots: 0,
                processes: None,
                guard: None,
                kubelet: None,
                started: 0,
                is_guard_missing: false,
                lease: None,
                report: None,
            })
        };
        Arc::new(Self {
            seed,
            timing: FenceTiming::with_hold(election_timeout * HOLD_ELECTIONS),
            machines: (0..machines).map(machine).collect(),
            running: Mutex::default(),
            starts: AtomicU64::new(0),
            violation: Mutex::default(),
        })
    }

    /// Returns the rate of a machine's clock, in parts per million.
    pub fn rate(&self, place: MachineIndex) -> u64 {
        self.machines[place].lock().rate
    }

    /// Boots a machine, unless it is on.
    pub fn power_on(&self, place: MachineIndex, panics: &Arc<Mutex<Vec<String>>>) {
        let mut machine = self.machines[place].lock();
        if machine.processes.is_none() {
            machine.boots += 1;
            machine.processes = Some(SimProcess::new(panics.clone()));
        }
    }

    /// Ends everything on a machine.
    pub fn power_off(&self, place: MachineIndex) {
        let mut machine = self.machines[place].lock();
        if let Some(processes) = machine.processes.take() {
            processes.kill();
        }
        (machine.guard, machine.kubelet, machine.lease, machine.report) = (None, None, None, None);
        self.running.lock().retain(|_, at| *at != place);
    }

    /// Hides the guard of a machine from its node, or shows it again.
    pub fn set_guard_missing(&self, place: MachineIndex, is_missing: bool) {
        self.machines[place].lock().is_guard_missing = is_missing;
    }

    /// Ends the guard of a machine, which keeps its lease.
    pub fn crash_guard(&self, place: MachineIndex) {
        let mut machine = self.machines[place].lock();
        (machine.guard, machine.report) = (None, None);
    }

    /// Returns true if a guard runs on a machine.
    pub fn has_guard(&self, place: MachineIndex) -> bool {
        self.machines[place].lock().guard.is_some()
    }

    /// Returns the first violation.
    pub fn check(&self) -> Result<(), Violation> {
        self.violation.lock().clone().map_or(Ok(()), Err)
    }

    /// Returns the number of times that work has started.
    pub fn starts(&self) -> u64 {
        self.starts.load(Ordering::Relaxed)
    }

    /// Returns a piece of work that runs nowhere.
    pub fn lacks(&self) -> Option<String> {
        let running = self.running.lock();
        let missing = (0..WORKS).find(|work| !running.contains_key(work))?;
        Some(format!("work {missing} runs nowhere"))
    }

    fn start_work(&self, cluster: &SimCluster, work: u64, place: MachineIndex) {
        cluster.trace.say(format_args!("work {work} starts on node-{place}"));
        self.starts.fetch_add(1, Ordering::Relaxed);
        if let Some(other) = self.running.lock().insert(work, place) {
            let what = format!("work {work} runs on node-{other} and on node-{place}");
            self.violation.lock().get_or_insert(Violation::of("once", what));
        }
    }

    fn runs_at(&self, place: MachineIndex) -> Vec<u64> {
        let running = self.running.lock();
        let here = running.iter().filter(|(_, at)| **at == place);
        here.map(|(work, _)| *work).collect()
    }

    fn boot_time(&self, place: MachineIndex) -> BootTime {
        let nanos =
            SimInstant::now().elapsed_since_start().as_nanos() * u128::from(self.rate(place)) / u128::from(RIGHT);
        BootTime::since_boot(Duration::from_nanos(nanos as u64))
    }

    /// Assigns all work to nodes for the first time.
    pub async fn assign(self: Arc<Self>, cluster: Arc<SimCluster>) {
        for work in 0..WORKS {
            let name = name_of(work as usize % cluster.size());
            loop {
                SimNodeRuntime::sleep(Duration::from_millis(100)).await;
                let put = Txn::always(vec![TxnOp::put(work_key(work), name.clone())]);
                let Some(leader) = cluster.leader().and_then(|leader| cluster.running(leader)) else {
                    continue;
                };
                if leader.keyspace.execute(KeyspaceOperation::Txn(put)).await.is_ok() {
                    break;
                }
            }
        }
    }

    /// Starts the kubelet of a machine, unless it runs.
    fn start_kubelet(self: &Arc<Self>, cluster: &Arc<SimCluster>, place: MachineIndex) {
        let mut machine = self.machines[place].lock();
        let Some(processes) = machine.processes.clone().filter(|_| machine.kubelet.is_none()) else {
            return;
        };
        machine.started += 1;
        let number = machine.started;
        machine.kubelet = Some(number);
        drop(machine);
        let (fences, cluster) = (self.clone(), cluster.clone());
        processes.enter(|| SimNodeRuntime::detach(fences.run_kubelet(cluster, place, number)));
    }

    async fn run_kubelet(self: Arc<Self>, cluster: Arc<SimCluster>, place: MachineIndex, number: u64) {
        let mut chance = SeededRng::of(self.seed, &format!("kubelet {place} {number}"));
        let name = name_of(place);
        loop {
            SimNodeRuntime::sleep(chance.ms(20, 200)).await;
            // Without its node's process it has no API, and leaves everything as it is.
            let Some(node) = cluster.running(place) else { continue };
            let view = node.keyspace.view(Consistency::Linearizable);
            let Ok(Ok(view)) = SimRuntime::timeout(self.timing.stop, view).await else {
                continue;
            };
            if self.machines[place].lock().kubelet != Some(number) {
                return;
            }
            let here = self.runs_at(place);
            for work in 0..WORKS {
                let is_mine = assigned(&view, work).as_deref() == Some(name.as_str());
                match (is_mine, here.contains(&work)) {
                    (true, false) => {
                        let Some(fencing) = &node.fencing else { continue };
                        if fencing.state() == FencedState::Fenced {
                            self.start_work(&cluster, work, place);
                        } else {
                            let fencing = fencing.clone();
                            SimNodeRuntime::detach(async move { drop(fencing.fence().await) });
                        }
                    }
                    (false, true) => drop(self.running.lock().remove(&work)),
                    _ => {}
                }
            }
        }
    }

    async fn run_guard(self: Arc<Self>, cluster: Arc<SimCluster>, place: MachineIndex, number: u64) {
        let mut chance = SeededRng::of(self.seed, &format!("guard {place} {number}"));
        let ended = self.machines[place].lock().report.as_ref().and_then(GuardReport::ended);
        let (mut guard, mut left) = (FenceGuard::new(ended), None);
        let mut dead_at = None;
        loop {
            SimNodeRuntime::sleep(self.timing.look * 4).await;
            let looked = self.boot_time(place);
            let mut machine = self.machines[place].lock();
            if machine.guard != Some(number) {
                return;
            }
            let order = guard.look(looked, machine.lease.as_ref(), left);
            if order.state != GuardState::Open {
                machine.kubelet = None;
            }
            left = order.state.is_over().then(|| {
                // Some processes take long to die, and the watchdog resets the machine before the end of the lease.
                let latest = (self.timing.hold - self.timing.kill) * 4 / 5;
                let now = SimInstant::now();
                let dead_at = *dead_at.get_or_insert_with(|| now + latest * chance.below(1_000) as u32 / 1_000);
                let here = self.runs_at(place);
                if now >= dead_at {
                    self.running.lock().retain(|_, at| *at != place);
                    return 0;
                }
                here.len()
            });
            if !order.state.is_over() {
                dead_at = None;
            }
            let report = GuardReport {
                lease_version: LEASE_VERSION,
                looked,
                state: order.state,
                session: guard.session(),
                left,
                problem: None,
                unprotected: Vec::new(),
            };
            let before = machine.report.replace(report);
            drop(machine);
            if before.is_none_or(|before| before.state != order.state) {
                let state = order.state.name();
                cluster.trace.say(format_args!("the guard of node-{place} is {state}"));
            }
        }
    }
}

/// Returns the key with the name of the node of a piece of work.
pub fn work_key(work: u64) -> Bytes {
    Bytes::from(format!("work/{work}"))
}

/// Returns the key with the mark of a node.
pub fn node_key(name: &str) -> Bytes {
    Bytes::from(format!("fenced/{name}"))
}

/// Returns the name of the node that a piece of work is assigned to.
fn assigned(view: &KeyspaceView, work: u64) -> Option<String> {
    let version = view.get(&work_key(work))?;
    String::from_utf8(version.value.to_vec()).ok()
}

fn revision_of(view: &KeyspaceView, key: &[u8]) -> Revision {
    view.get(key).map_or(0, |version| version.mod_revision)
}

/// Opens the fencing of a node, if the cluster has work that must not run twice.
pub(crate) fn open(
    cluster: &SimCluster,
    member: &ClusterMember<SimNodeRuntime>,
    files: Arc<dyn NodeFileSystem>,
    folder: &Path,
    clock_ms: &WallClock,
) -> Result<Option<Arc<Fencing<SimNodeRuntime>>>, String> {
    let Some(fences) = cluster.fences.get() else {
        return Ok(None);
    };
    let options = FencingOptions {
        me: member.key().id(),
        consensus: member.consensus().clone(),
        files,
        note: folder.join("fence.json"),
        timing: fences.timing,
        clock_ms: clock_ms.clone(),
    };
    let fencing = Fencing::open(options);
    fencing.map(Some).map_err(|error| ErrorChain(&error).to_string())
}

/// Returns the subsystems of a node.
pub(crate) fn subsystems(fencing: &Option<Arc<Fencing<SimNodeRuntime>>>) -> SubsystemList {
    let subsystem =
        |fencing: &Arc<Fencing<SimNodeRuntime>>| Arc::new(FencingSubsystem(fencing.clone())) as Arc<dyn Subsystem>;
    fencing.iter().map(subsystem).collect()
}

/// Fences a node that has just started, and lets its kubelet run as production does.
pub(crate) fn start(
    fences: &Arc<SimFences>,
    cluster: &Arc<SimCluster>,
    place: MachineIndex,
    fencing: Arc<Fencing<SimNodeRuntime>>,
    keyspace: Arc<RaftKeyspace<SimNodeRuntime>>,
) {
    let boots = fences.machines[place].lock().boots;
    let guard = SimGuard {
        fences: fences.clone(),
        cluster: cluster.clone(),
        place,
        boot: format!("boot {boots}"),
    };
    let starts = cluster.starts(place);
    let work = SimPlacement {
        cluster: cluster.clone(),
        keyspace,
        name: name_of(place),
        chance: Mutex::new(SeededRng::of(fences.seed, &format!("placement {place} {starts}"))),
    };
    SimNodeRuntime::detach(fencing.clone().run(Arc::new(guard), Arc::new(work)));
    let (fences, cluster) = (fences.clone(), cluster.clone());
    SimNodeRuntime::detach(async move {
        loop {
            if fencing.check_may_start().is_ok() {
                fences.start_kubelet(&cluster, place);
            }
            SimNodeRuntime::sleep(fences.timing.renew).await;
        }
    });
}

/// The guard of a machine, as the node's process sees it.
struct SimGuard {
    fences: Arc<SimFences>,
    cluster: Arc<SimCluster>,
    place: MachineIndex,
    boot: String,
}

#[async_trait]
impl MachineGuard for SimGuard {
    fn now(&self) -> BootTime {
        self.fences.boot_time(self.place)
    }

    fn boot(&self) -> &str {
        &self.boot
    }

    async fn report(&self) -> Result<GuardReport, String> {
        let mut machine = self.fences.machines[self.place].lock();
        let Some(processes) = machine.processes.clone() else {
            return Err("the machine is off".to_owned());
        };
        if machine.is_guard_missing {
            return Err("the guard does not report".to_owned());
        }
        if machine.guard.is_none() {
            machine.started += 1;
            let number = machine.started;
            machine.guard = Some(number);
            let running = self.fences.clone().run_guard(self.cluster.clone(), self.place, number);
            drop(machine);
            processes.enter(|| SimNodeRuntime::detach(running));
            return Err("the guard is starting".to_owned());
        }
        machine.report.clone().ok_or_else(|| "the guard is starting".to_owned())
    }

    fn grant(&self, lease: &FenceLease) -> io::Result<()> {
        self.fences.machines[self.place].lock().lease = Some(*lease);
        Ok(())
    }

    async fn stop(&self) {
        let mut machine = self.fences.machines[self.place].lock();
        (machine.guard, machine.lease, machine.report) = (None, None, None);
    }
}

/// The API that places work, as one node uses it.
struct SimPlacement {
    cluster: Arc<SimCluster>,
    keyspace: Arc<RaftKeyspace<SimNodeRuntime>>,
    name: String,
    chance: Mutex<SeededRng>,
}

impl SimPlacement {
    async fn view(&self) -> Result<KeyspaceView, String> {
        let view = self.keyspace.view(Consistency::Linearizable).await;
        view.map_err(|error| error.to_string())
    }

    /// Any request may be slow, so its answer may be outdated when it is used.
    async fn wait(&self) {
        let (is_slow, pause) = {
            let mut chance = self.chance.lock();
            (chance.permille(200), chance.ms(0, API_MS_MAX))
        };
        SimNodeRuntime::sleep(if is_slow { pause } else { Duration::from_millis(1) }).await;
    }

    async fn change(&self, compares: Vec<Compare>, then: Vec<TxnOp>) -> Result<(), String> {
        let txn = Txn {
            compares,
            then,
            otherwise: Vec::new(),
        };
        let done = self.keyspace.execute(KeyspaceOperation::Txn(txn)).await;
        match done.map_err(|error| error.to_string())?.changed {
            true => Ok(()),
            false => Err("it was changed meanwhile".to_owned()),
        }
    }
}

fn unchanged(key: Bytes, revision: Revision) -> Compare {
    Compare {
        range: KeyRange::One(key),
        target: CompareTarget::Mod(revision),
        relation: CompareRelation::Equal,
    }
}

#[async_trait]
impl FencedWork for SimPlacement {
    async fn is_wanted(&self) -> Result<bool, String> {
        let view = self.view().await?;
        Ok((0..WORKS).any(|work| assigned(&view, work).as_ref() == Some(&self.name)))
    }

    async fn version_of(&self, node: &str) -> Result<Option<String>, String> {
        let view = self.view().await?;
        self.wait().await;
        Ok(Some(revision_of(&view, &node_key(node)).to_string()))
    }

    async fn start_elsewhere(&self, node: &str, session: u64, version: &str) -> Result<(), String> {
        self.wait().await;
        let view = self.view().await?;
        if mark_of(&view, node) > 0 {
            return Ok(());
        }
        let revision = version.parse().map_err(|_| "no revision".to_owned())?;
        let mut compares = vec![unchanged(node_key(node), revision)];
        let mut then = vec![TxnOp::put(node_key(node), session.to_string())];
        for work in (0..WORKS).filter(|work| assigned(&view, *work).as_deref() == Some(node)) {
            let others: Vec<_> = (0..self.cluster.size())
                .map(name_of)
                .filter(|name| name != node)
                .collect();
            let next = self.chance.lock().pick(&others).clone();
            compares.push(unchanged(work_key(work), revision_of(&view, &work_key(work))));
            then.push(TxnOp::put(work_key(work), next));
        }
        self.change(compares, then).await
    }

    async fn marked(&self) -> Result<Vec<MarkedNode>, String> {
        let view = self.view().await?;
        let marks = (0..self.cluster.size()).map(name_of).map(|name| MarkedNode {
            session: mark_of(&view, &name),
            name,
        });
        Ok(marks.filter(|mark| mark.session > 0).collect())
    }

    async fn readmit(&self, node: &str, session: u64) -> Result<(), String> {
        self.wait().await;
        let view = self.view().await?;
        let mark = Some(mark_of(&view, node))
            .filter(|mark| *mark >= session)
            .unwrap_or_default();
        let compares = vec![unchanged(node_key(node), revision_of(&view, &node_key(node)))];
        self.change(compares, vec![TxnOp::put(node_key(node), mark.to_string())])
            .await
    }
}

/// Returns the session with which a node is marked as out of service, or 0.
pub fn mark_of(view: &KeyspaceView, node: &str) -> u64 {
    let version = view.get(&node_key(node));
    let mark = version.and_then(|version| std::str::from_utf8(&version.value).ok()?.parse().ok());
    mark.unwrap_or_default()
}
