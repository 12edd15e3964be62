//! The protocol of mirrored volumes on the real Raft.
//!
//! The machines of `mirror_model` are also the three voters of a simulated cluster, and lose their power together. The
//! record is a key that changes by compare-and-set. Each copy learns it from its own node, however far behind that is.
//! Meanwhile the cluster suffers the faults of one of its own scenarios.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use mirror_model::{MACHINES, Request, World};
use openraft_rt::AsyncRuntime as _;
use revoada_attest::{NodeKey, verdicts};
use revoada_core::FeatureLevel;
use revoada_core::cluster_file::{ClusterFile, InitialMember};
use revoada_core::declaration::{ClusterDeclaration, prescribed_for};
use revoada_core::keyspace::{Compare, CompareRelation, CompareTarget, KeyRange, Txn, TxnOp};
use revoada_mesh::runtime::Runtime as _;
use revoada_mirror::MirrorRecord;
use revoada_sim::cluster::{SimCluster, SimMachineState, SimNode, name_of};
use revoada_sim::executor::SimRuntime;
use revoada_sim::faults;
use revoada_sim::pace::ClusterPace;
use revoada_sim::plan::Scenario;
use revoada_sim::runtime::{SimNodeRuntime, SimProcess};
use revoada_sim::workload::Clients;
use revoada_store::Keyspace as _;

const KEY: &[u8] = b"/mirror";
const FAULTS_MS: Range<u64> = 1_500..15_000;
/// The time after the faults in which the volume has to heal.
const HEALS_MS_MAX: u64 = 60_000;
/// The interval at which both simulations exchange requests and records.
const STEP_MS: u64 = 5;
/// The interval at which the faults of the cluster are ended, once their time is over.
const HEAL_INTERVAL_MS: u64 = 250;
const PACE: ClusterPace = ClusterPace::PRESCRIBED;

type Counts = BTreeMap<&'static str, u64>;

fn cluster(seed: u64) -> Arc<SimCluster> {
    let keys: Vec<NodeKey> = (1..=MACHINES as u8)
        .map(|number| NodeKey::from_seed([number; 32]))
        .collect();
    let declaration = ClusterDeclaration::validate(prescribed_for("quorum-3m", MACHINES).unwrap()).unwrap();
    let members = keys
        .iter()
        .enumerate()
        .map(|(place, key)| (key.id(), InitialMember::named(name_of(place))));
    let file = ClusterFile::validate(declaration, members, None).unwrap();
    SimCluster::new(seed, PACE, Arc::new(file.at_level(FeatureLevel::NEWEST)), keys, 0)
}

/// The record that a node has applied, with its bytes.
struct AppliedRecord {
    record: MirrorRecord,
    bytes: Option<bytes::Bytes>,
}

impl AppliedRecord {
    fn refresh(&mut self, node: &SimNode) {
        let bytes = node
            .consensus()
            .read(|state| state.keyspace().get(KEY).map(|key| key.value.clone()));
        if let Some(bytes) = bytes.filter(|bytes| self.bytes.as_ref() != Some(bytes)) {
            self.record = serde_json::from_slice(&bytes).unwrap();
            self.bytes = Some(bytes);
        }
    }

    /// Returns the compare-and-set that carries out a request on this record.
    fn transaction(&self, request: &Request) -> Option<Txn> {
        let next = serde_json::to_vec(&request.applied_to(&self.record)?).unwrap();
        let unchanged = Compare {
            range: KeyRange::One(KEY.into()),
            target: self
                .bytes
                .clone()
                .map_or(CompareTarget::Exists(false), CompareTarget::Value),
            relation: CompareRelation::Equal,
        };
        Some(Txn {
            compares: vec![unchanged],
            ..Txn::always(vec![TxnOp::put(KEY, next)])
        })
    }
}

async fn live(cluster: &Arc<SimCluster>) -> Result<Counts, String> {
    let mut world = World::new(cluster.seed, FAULTS_MS.end);
    let mut applied: [AppliedRecord; MACHINES] = std::array::from_fn(|_| AppliedRecord {
        record: world.record().clone(),
        bytes: None,
    });
    let mut had_power = [false; MACHINES];
    for now_ms in (0..FAULTS_MS.end + HEALS_MS_MAX).step_by(STEP_MS as usize) {
        if world.run_until(now_ms)? {
            return Ok(world.counts().clone());
        }
        for (place, applied) in applied.iter_mut().enumerate() {
            let has_power = world.has_power(place);
            match (std::mem::replace(&mut had_power[place], has_power), has_power) {
                (true, false) => cluster.kill(place, true),
                (false, true)
                    if !matches!(cluster.standing(place), SimMachineState::Up | SimMachineState::Starting) =>
                {
                    cluster.start(place);
                }
                _ => {}
            }
            let Some(node) = cluster.running(place) else { continue };
            applied.refresh(&node);
            if applied.record.version > world.record().version {
                world.commit(applied.record.clone());
            }
            world.deliver(place, &applied.record);
        }
        while let Some((place, request)) = world.next_request() {
            let node = cluster.running(place).zip(cluster.process(place));
            if let Some(((node, process), txn)) = node.zip(applied[place].transaction(&request)) {
                process.enter(|| SimNodeRuntime::detach(async move { drop(node.keyspace.txn(txn).await) }));
            }
        }
        if now_ms >= FAULTS_MS.end && now_ms.is_multiple_of(HEAL_INTERVAL_MS) {
            faults::heal(cluster);
        }
        SimRuntime::sleep(Duration::from_millis(STEP_MS)).await;
    }
    Err(world.describe("the volume does not heal"))
}

fn run(seed: u64) -> Result<Counts, String> {
    // Every node verifies every block; the cache verifies each signature once.
    verdicts::remember(true);
    let scenario = if seed.is_multiple_of(2) {
        Scenario::Network
    } else {
        Scenario::Processes
    };
    let (cluster, plan) = (cluster(seed), scenario.plan(seed, MACHINES, FAULTS_MS, PACE));
    SimRuntime::with_resolution(seed, PACE.resolution()).block_on(async move {
        let harness = SimProcess::new(cluster.panics.clone());
        let clients = Clients {
            cluster: cluster.clone(),
            history: Arc::default(),
            stop: Arc::default(),
            waiting: Arc::default(),
            hands_off: Arc::default(),
        };
        harness.enter(|| faults::carry_out(&clients, &plan, &faults::FaultCounts::default()));
        let result = live(&cluster).await;
        harness.kill();
        cluster.end_all();
        let panic = cluster.panics.lock().first().cloned();
        panic.map_or(result, Err)
    })
}

/// Runs seeds, and panics with the first violation, or if the oracle had little to check.
fn check(seeds: Range<u64>) {
    let (count, mut sums) = (seeds.end - seeds.start, Counts::new());
    for seed in seeds {
        for (kind, times) in run(seed).unwrap_or_else(|violation| panic!("seed {seed} {violation}")) {
            *sums.entry(kind).or_default() += times;
        }
    }
    println!("{sums:?}");
    for (kind, least) in [("flush", 20), ("commit", 10), ("resync", 3)] {
        assert!(
            sums.get(kind).is_some_and(|sum| *sum >= least * count),
            "{kind}: {sums:?}"
        );
    }
}

#[test]
fn seeds_with_a_mirrored_volume_on_raft() {
    check(0..12);
}

/// `REVOADA_SIM_SEEDS` sets another number of seeds.
#[test]
#[ignore = "long: cargo xtask test --long"]
fn more_seeds_with_a_mirrored_volume_on_raft() {
    check(12..std::env::var("REVOADA_SIM_SEEDS").map_or(300, |seeds| seeds.parse().unwrap()));
}
