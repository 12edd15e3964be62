//! Runs one simulation from its seed to its outcome, and shrinks its schedule.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::executor::{SimInstant, SimRuntime};
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_rt::{AsyncRuntime, Instant as _};
use parking_lot::Mutex;
use revoada_attest::{NodeKey, verdicts};
use revoada_core::FeatureLevel;
use revoada_core::cluster_file::{ClusterFile, InitialMember};
use revoada_core::declaration::{ClusterDeclaration, prescribed_for};
use revoada_core::timestamp::milliseconds;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::runtime::Runtime;

use crate::cluster::{SimCluster, name_of};
use crate::faults;
use crate::fencing::SimFences;
use crate::history::SharedClientRecords;
use crate::jobs::{SimJobs, operator};
use crate::ledger::Ledger;
use crate::oracles::caught_up::ObservedLeader;
use crate::oracles::{
    self, Violation, caught_up, damping, declared, durable, election_safety, exactly_once, exclusive, jobs, joined,
    leader_completeness, levels, linearizable, log_matching, monotonic, one_chain, panics, queues, refused, restored,
    roles, shape, trusted, watches,
};
use crate::pace::ClusterPace;
use crate::plan::{PlannedFault, Scenario, newcomers};
use crate::runtime::{SimNodeRuntime, SimProcess};
use crate::trace::TraceDigest;
use crate::wire::MachineIndex;
use crate::workload::Clients;

/// Settings of a simulation.
#[derive(Debug, Clone)]
pub struct SimulationOptions {
    /// The kinds of faults.
    pub scenario: Scenario,
    /// Number of machines.
    pub nodes: usize,
    /// The topology, one that passes [`check`]; none takes the usual one for so many nodes.
    pub topology: Option<String>,
    /// Length of the time with faults, in milliseconds.
    pub faults_ms: u64,
    /// The seed draws the pace of the cluster. If false, it is the prescribed one.
    pub cadences_vary: bool,
    /// The simulation continues after the first violation, so that the other oracles are asked, too.
    pub to_the_end: bool,
}

impl Default for SimulationOptions {
    fn default() -> Self {
        Self {
            scenario: Scenario::Everything,
            nodes: 5,
            topology: None,
            faults_ms: Scenario::Everything.faults_ms(),
            cadences_vary: false,
            to_the_end: false,
        }
    }
}

impl SimulationOptions {
    /// Returns the settings with which `cargo xtask sim` runs a scenario.
    pub fn of(scenario: Scenario) -> Self {
        Self {
            scenario,
            faults_ms: scenario.faults_ms(),
            cadences_vary: true,
            ..Self::default()
        }
    }
}

/// Result of a simulation.
#[derive(Debug, Clone)]
pub struct SimulationOutcome {
    /// Its seed.
    pub seed: u64,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The first violation of each other oracle; few of them are asked if the simulation ended with the first
    /// violation.
    pub also: Vec<Violation>,
    /// The last events.
    pub events: Vec<String>,
    /// A digest of all events, and their number.
    pub trace: TraceDigest,
    /// Faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Operations by kind.
    pub operations: BTreeMap<String, u64>,
    /// Number of checks by each oracle.
    pub oracles: BTreeMap<&'static str, u64>,
    /// Time until the cluster had its declared topology again, in virtual milliseconds.
    pub healed_ms: u64,
    /// Length of the simulation, in virtual milliseconds.
    pub virtual_ms: u64,
    /// Factor by which its cadences were slower than prescribed.
    pub slower: u32,
}

/// Start of the faults: the cluster is bootstrapped by then, or is about to be.
const FAULTS_FROM_MS: u64 = 1_500;
/// Interval between two observations of a node; its maximum in a slow cluster; the interval during a flood.
const LOOK: Duration = Duration::from_millis(20);
const LOOK_SLOW: Duration = Duration::from_millis(400);
const LOOK_FLOODED: Duration = Duration::from_millis(1);
/// The longest time until the declared topology is back: one role change a minute, and some room.
const HEALS_MS_MAX: u64 = 150_000;

/// Returns the schedule of a seed.
pub fn plan(seed: u64, options: &SimulationOptions) -> Vec<PlannedFault> {
    let to = FAULTS_FROM_MS + options.faults_ms;
    options
        .scenario
        .plan(seed, options.nodes, FAULTS_FROM_MS..to, pace(seed, options))
}

/// Runs a seed with its own schedule.
pub fn run(seed: u64, options: &SimulationOptions) -> SimulationOutcome {
    run_plan(seed, options, &plan(seed, options))
}

/// Returns the usual topology for so many nodes.
fn topology_of(nodes: usize) -> &'static str {
    match nodes {
        1 => "solo",
        2 => "pair",
        3 | 4 => "quorum-3m",
        _ => "cluster-3m-nw",
    }
}

fn pace(seed: u64, options: &SimulationOptions) -> ClusterPace {
    match options.scenario {
        _ if !options.cadences_vary => ClusterPace::PRESCRIBED,
        Scenario::Fences => ClusterPace::PRESCRIBED,
        Scenario::Jobs => ClusterPace::OF_JOBS,
        _ => ClusterPace::of(seed),
    }
}

/// Checks that so many nodes can have the requested topology and tolerate the faults: with three nodes or more one may
/// lose its disk, so there have to be three voters.
///
/// # Errors
/// The error is the reason.
pub fn check(options: &SimulationOptions) -> Result<(), String> {
    let Some(name) = &options.topology else {
        return Ok(());
    };
    let draft = prescribed_for(name, options.nodes).map_err(|error| error.to_string())?;
    match draft.topology.voters(options.nodes) {
        voters if voters < 3 && options.nodes >= 3 => Err(format!(
            "{name} has {voters} voter and tolerates no lost disk: simulate it with fewer than 3 nodes"
        )),
        _ => Ok(()),
    }
}

/// The cluster file of a simulation, with the keys of its members.
pub(crate) struct SimBootstrap {
    pub cluster_file: Arc<ClusterFile>,
    /// The keys, by place.
    pub keys: Vec<NodeKey>,
}

/// Returns the cluster file and the keys of its members.
pub(crate) fn cluster_file(options: &SimulationOptions, pace: ClusterPace) -> SimBootstrap {
    let nodes = options.nodes;
    let keys: Vec<_> = (0..nodes)
        .map(|place| {
            let mut seed = [7; 32];
            seed[..8].copy_from_slice(&(place as u64 + 1).to_le_bytes());
            NodeKey::from_seed(seed)
        })
        .collect();
    let topology = options.topology.as_deref().unwrap_or_else(|| topology_of(nodes));
    let mut draft = prescribed_for(topology, nodes).expect("a shape that `check` lets through, or the usual one");
    let (consensus, membership) = (&mut draft.strategy.consensus, &mut draft.strategy.membership);
    for cadence in [
        &mut consensus.election_timeout,
        &mut consensus.heartbeat,
        &mut membership.gossip_cadence,
        &mut membership.failsafe_timeout,
        &mut draft.strategy.reconciliation,
    ] {
        *cadence = pace.stretched(*cadence);
    }
    let declaration = ClusterDeclaration::validate(draft).expect("a prescribed declaration is valid");
    let initial_members = keys
        .iter()
        .enumerate()
        .map(|(place, key)| (key.id(), InitialMember::named(name_of(place))));
    let cluster_file =
        ClusterFile::validate(declaration, initial_members, None).expect("the initial members have names of their own");
    let level = match options.scenario {
        // The first leader raises it to the oldest served level, from which the operators upgrade.
        Scenario::Upgrades => FeatureLevel::FIRST,
        _ => FeatureLevel::NEWEST,
    };
    SimBootstrap {
        cluster_file: Arc::new(cluster_file.at_level(level)),
        keys,
    }
}

/// Runs a seed with any schedule, such as a part of its own.
pub fn run_plan(seed: u64, options: &SimulationOptions, plan: &[PlannedFault]) -> SimulationOutcome {
    // Every node verifies every block; the cache verifies each signature once.
    verdicts::remember(true);
    let pace = pace(seed, options);
    let SimBootstrap { cluster_file, keys } = cluster_file(options, pace);
    let cluster = SimCluster::new(seed, pace, cluster_file, keys, newcomers(plan));
    if options.scenario == Scenario::Fences {
        let election_timeout = cluster.cluster_file.declaration().strategy().consensus.election_timeout;
        let fences = SimFences::new(seed, cluster.places().len(), election_timeout);
        drop(cluster.fences.set(fences));
    }
    if options.scenario == Scenario::Jobs {
        drop(cluster.jobs.set(SimJobs::new(&cluster)));
    }
    let judge = Arc::new(OracleRunner {
        cluster: cluster.clone(),
        ledger: Ledger::default(),
        violations: Mutex::default(),
        to_the_end: options.to_the_end,
        asked: Mutex::default(),
    });
    let counts = faults::FaultCounts::default();
    let history = Arc::new(SharedClientRecords::default());
    let mut runtime = SimRuntime::with_resolution(seed, pace.resolution());
    let (healed_ms, virtual_ms) = runtime.block_on(whole(
        judge.clone(),
        history.clone(),
        counts.clone(),
        options.clone(),
        plan.to_vec(),
    ));
    drop(runtime);
    verdicts::remember(false);
    if let Some(fences) = cluster.fences.get() {
        history.add(|records| records.counts.extend([("start-work".to_owned(), fences.starts())]));
    }
    if let Some(jobs) = cluster.jobs.get() {
        let counts = jobs.tasks.counts().into_iter();
        history.add(|records| {
            records
                .counts
                .extend(counts.map(|(kind, count)| (kind.to_owned(), count)))
        });
    }
    let records = history.take();
    let mut violations = judge.violations.lock().clone().into_iter();
    let violation = violations.next();
    if let Some(violation) = &violation {
        cluster
            .trace
            .say(format_args!("{}: {}", violation.oracle, violation.what));
    }
    let (faults, oracles) = (counts.lock().clone(), judge.asked.lock().clone());
    SimulationOutcome {
        seed,
        violation,
        also: violations.collect(),
        events: cluster.trace.last(60),
        trace: cluster.trace.digest(),
        faults,
        operations: records.counts,
        oracles,
        healed_ms,
        virtual_ms,
        slower: pace.slower(),
    }
}

/// Runs the oracles, and keeps the first violation of each, in the order in which they occurred.
struct OracleRunner {
    cluster: Arc<SimCluster>,
    ledger: Ledger,
    violations: Mutex<Vec<Violation>>,
    to_the_end: bool,
    asked: Mutex<BTreeMap<&'static str, u64>>,
}

impl OracleRunner {
    fn ask<T: Default>(&self, oracle: &'static str, answer: Result<T, Violation>) -> T {
        *self.asked.lock().entry(oracle).or_default() += 1;
        answer.unwrap_or_else(|violation| {
            let mut known = self.violations.lock();
            if known.iter().all(|known| known.oracle != violation.oracle) {
                known.push(violation);
            }
            T::default()
        })
    }

    /// Asks the oracles that may find a violation at any time.
    fn ask_continuous(&self) {
        self.ask("panics", panics::none(&self.cluster.panics.lock()));
        if let Some(fences) = self.cluster.fences.get() {
            self.ask("once", fences.check());
        }
        if let Some(simulated) = self.cluster.jobs.get() {
            for oracle in jobs::AT_STARTS {
                self.ask(oracle, simulated.tasks.check(oracle));
            }
        }
    }

    /// Returns true if the simulation can stop, because it has its violation.
    fn is_done(&self) -> bool {
        !self.to_the_end && !self.violations.lock().is_empty()
    }

    /// Observes one place for as long as the simulation runs.
    async fn observe(self: Arc<Self>, place: MachineIndex) {
        let mut seen: (u64, u64) = (0, 1);
        let mut logged = 0;
        let mut applied_before = 0;
        let mut led: Option<ObservedLeader> = None;
        let mut looks = 0_u64;
        let mut changes = None;
        let usual = self.cluster.pace.stretched(LOOK).min(LOOK_SLOW);
        loop {
            let flooded = self.cluster.floods.load(Ordering::Relaxed) > 0;
            SimRuntime::sleep(if flooded { LOOK_FLOODED } else { usual }).await;
            let Some(running) = self.cluster.running(place) else {
                led = None;
                changes = None;
                continue;
            };
            let starts = self.cluster.starts(place);
            if seen.0 != starts {
                // Another process: it rebuilds its state from the log, and may be behind its predecessor.
                seen = (starts, 1);
                logged = 0;
                applied_before = 0;
                changes = None;
            }
            let consensus = running.consensus();
            let supports = self.cluster.supports(place);
            self.ask("levels", consensus.read(|state| levels::check(place, supports, state)));
            if flooded || looks.is_multiple_of(5) {
                self.ask("queues", queues::within(place, &consensus.queues()));
            }
            let applied = consensus.read_at(|index, state| {
                if index == applied_before {
                    return index;
                }
                let known = self.ledger.applied(place, state, index, seen.1);
                seen.1 = self
                    .ask("state-machine-safety", known.map(|newest| newest.max(1)))
                    .max(seen.1);
                index
            });
            applied_before = applied;
            let has_changed = changes
                .as_mut()
                .is_none_or(|changes: &mut BoxFuture<'static, ()>| changes.now_or_never().is_some());
            if has_changed {
                // Created before the observation, so that no change falls between the two.
                changes = Some(consensus.changes().boxed());
                self.observe_leader(place, consensus, &mut led).await;
            }
            looks += 1;
            if looks.is_multiple_of(10)
                && let Ok(entries) = consensus.log_digests(logged).await
            {
                let matched = self
                    .ledger
                    .add(|truth| log_matching::log(truth, place, applied, &entries));
                self.ask("log-matching", matched);
                // Uncommitted entries may be truncated and overwritten.
                logged = applied.saturating_sub(1);
            }
        }
    }

    /// Observes a node's leadership after each change.
    async fn observe_leader(
        &self,
        place: MachineIndex,
        consensus: &Consensus<SimNodeRuntime>,
        led: &mut Option<ObservedLeader>,
    ) {
        let view = consensus.view();
        if !view.leads {
            *led = None;
            return;
        }
        let new = self.ledger.add(|truth| election_safety::leads(truth, place, view.term));
        let new = self.ask("election-safety", new);
        if new {
            self.cluster
                .trace
                .say(format_args!("node-{place} leads in term {}", view.term));
            if let Ok(entries) = consensus.log_digests(0).await {
                let first = entries.first().map_or(0, |entry| entry.index);
                let whole = self
                    .ledger
                    .look(|truth| leader_completeness::leads(truth, place, view.term, first, &entries));
                self.ask("leader-completeness", whole);
            }
        }
        let before = led.take().filter(|before| before.is_of(view.term));
        if let Some(before) = &before
            && !before.votes_alike(&view)
        {
            self.cluster.trace.say(format_args!(
                "{:?} vote",
                view.voters
                    .iter()
                    .filter_map(|id| self.cluster.place_of(id))
                    .collect::<Vec<_>>()
            ));
            self.ask("caught-up", caught_up::promoted(before, &view));
        }
        *led = Some(ObservedLeader::then(before.as_ref(), &view));
    }
}

async fn whole(
    judge: Arc<OracleRunner>,
    history: Arc<SharedClientRecords>,
    counts: faults::FaultCounts,
    options: SimulationOptions,
    plan: Vec<PlannedFault>,
) -> (u64, u64) {
    let began = SimInstant::now();
    let cluster = judge.cluster.clone();
    // Panics of the harness are reported like those of nodes.
    let harness = SimProcess::new(cluster.panics.clone());
    for place in 0..cluster.size() {
        cluster.start(place);
    }
    for place in cluster.places() {
        harness.enter(|| SimNodeRuntime::detach(judge.clone().observe(place)));
    }
    let clients = Clients {
        cluster: cluster.clone(),
        history: history.clone(),
        stop: Arc::new(AtomicBool::new(false)),
        waiting: Arc::default(),
        hands_off: Arc::new(AtomicBool::new(false)),
    };
    harness.enter(|| {
        // Other clients would only make the runs with work slower. The other scenarios have them.
        if let Some(fences) = cluster.fences.get() {
            SimNodeRuntime::detach(fences.clone().assign(cluster.clone()));
        } else if let Some(jobs) = cluster.jobs.get() {
            let hands_off = clients.hands_off.clone();
            SimNodeRuntime::detach(operator::operate(jobs.clone(), cluster.clone(), hands_off));
        } else {
            clients.start();
        }
        faults::carry_out(&clients, &plan, &counts);
    });
    let mut left = FAULTS_FROM_MS + options.faults_ms;
    while left > 0 && !judge.is_done() {
        SimRuntime::sleep(Duration::from_millis(100)).await;
        judge.ask_continuous();
        left = left.saturating_sub(100);
    }
    clients.hands_off.store(true, Ordering::Relaxed);
    let healed_ms = liveness(&judge, &clients).await;
    clients.stop.store(true, Ordering::Relaxed);
    if !judge.is_done() {
        // Requests under way are answered, or time out.
        loop {
            SimRuntime::sleep(Duration::from_millis(400)).await;
            if clients.waiting.load(Ordering::Relaxed) == 0 {
                break;
            }
        }
        // The observers see the last changes, and role changes under way are finished or undone.
        let mut waited = healed_ms;
        loop {
            SimRuntime::sleep(LOOK_SLOW).await;
            waited += milliseconds(LOOK_SLOW);
            if waited >= HEALS_MS_MAX || shape::lacks(&cluster, &cluster.lost()).is_none() {
                break;
            }
        }
        at_the_end(&judge, &history);
    }
    cluster.trace.say(format_args!("{} messages", cluster.net.messages()));
    harness.kill();
    cluster.end_all();
    (healed_ms, milliseconds(SimInstant::now() - began))
}

/// Waits until the cluster has its declared topology again, which has to happen within a bound once there are no
/// faults.
async fn liveness(judge: &OracleRunner, clients: &Clients) -> u64 {
    let cluster = &judge.cluster;
    cluster.trace.say(format_args!("no more faults"));
    let (mut waited, step) = (0, 250);
    while !judge.is_done() {
        faults::heal(cluster);
        clients.restore_all().await;
        clients.finish_changes().await;
        SimRuntime::sleep(Duration::from_millis(step)).await;
        waited += step;
        judge.ask_continuous();
        let lacks_work = || cluster.fences.get()?.lacks();
        let of_shape = shape::lacks(cluster, &cluster.lost()).or_else(lacks_work);
        let of_jobs = cluster.jobs.get().and_then(|simulated| jobs::lacks(simulated, cluster));
        let of_jobs = of_jobs.map(|what| Violation::of("jobs-declared", what));
        match of_shape.map(|what| Violation::of("shape", what)).or(of_jobs) {
            None if waited >= 1_000 => {
                if cluster.jobs.get().is_some() {
                    judge.ask("jobs-declared", Ok(()));
                }
                return waited;
            }
            Some(violation) if waited >= HEALS_MS_MAX => {
                cluster.tell_views();
                judge.ask(violation.oracle, Err::<(), _>(violation));
                return waited;
            }
            _ => {}
        }
    }
    waited
}

fn at_the_end(judge: &OracleRunner, history: &Arc<SharedClientRecords>) {
    let cluster = &judge.cluster;
    judge.ask("shape", shape::check(cluster, &cluster.lost()));
    let Some(leader) = cluster
        .leader()
        .and_then(|leader| Some((leader, cluster.running(leader)?)))
    else {
        return;
    };
    let (place, running) = leader;
    let view = running.consensus().view();
    let (newest, in_force) = running.consensus().read(|state| {
        judge.ask("roles", roles::check(state, &view));
        judge.ask("one-chain", one_chain::verifies(&cluster.cluster_file, place, state));
        judge.ask("damping", damping::check(state));
        judge.ask("trusted", trusted::check(state, &cluster.forgetful()));
        let exclusive = judge
            .ledger
            .look(|truth| exclusive::check(truth, state, |place| cluster.key_at(place)));
        judge.ask("exclusive", exclusive);
        let joined = judge.ledger.look(|truth| joined::check(truth, cluster, state, &view));
        judge.ask("joined", joined);
        (state.keyspace().revision(), state.declaration_digest())
    });
    history.add(|records| {
        judge.ledger.look(|truth| {
            judge.ask("linearizable", linearizable::check(records, truth));
            judge.ask("durable", durable::check(records, truth, newest));
            judge.ask("restored", restored::check(records, truth));
            judge.ask("declared", declared::check(&records.declarations, in_force));
            judge.ask("declared", declared::spread(&cluster.refusals.tried()));
            judge.ask("exactly-once", exactly_once::check(truth));
            judge.ask("refused", refused::check(records, truth));
            judge.ask("watches", watches::check(records, truth));
            judge.ask("revision-never-goes-back", monotonic::glances(records));
        });
    });
    debug_assert!(judge.asked.lock().keys().all(|name| oracles::NAMES.contains(name)));
}

/// Removes every fault from a schedule that is not needed for the same violation.
pub fn shrink(seed: u64, options: &SimulationOptions, oracle: &str, plan: &[PlannedFault]) -> Vec<PlannedFault> {
    let fails = |plan: &[PlannedFault]| {
        let outcome = run_plan(seed, options, plan);
        outcome.violation.is_some_and(|violation| violation.oracle == oracle)
    };
    let mut plan = plan.to_vec();
    let mut size = plan.len().div_ceil(2);
    while size > 0 {
        let mut at = 0;
        while at < plan.len() {
            let mut fewer = plan.clone();
            fewer.drain(at..(at + size).min(plan.len()));
            if fails(&fewer) {
                plan = fewer;
            } else {
                at += size;
            }
        }
        if size == 1 {
            break;
        }
        size = size.div_ceil(2);
    }
    plan
}
