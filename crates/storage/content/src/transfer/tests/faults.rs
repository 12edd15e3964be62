//! Seeded runs in which disks rot, and nodes lie, hang and die.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::network::{CHUNK, NodeConduct, TestSwarm, id, sample};
use crate::transfer::BlobSource;

const NODES: usize = 7;

struct FaultDice(blake3::OutputReader);

impl FaultDice {
    fn below(&mut self, bound: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % bound
    }

    fn pause(&mut self) -> Duration {
        Duration::from_millis(self.below(400) as u64)
    }
}

fn strike(swarm: &TestSwarm, source: &BlobSource, node: usize, dice: &mut FaultDice) {
    let extension = ["blob", "part", "tree"][dice.below(3)];
    match dice.below(8) {
        0 => swarm.set_conduct(node, NodeConduct::Lying),
        1 => swarm.set_conduct(node, NodeConduct::Hanging),
        2 => swarm.set_conduct(node, NodeConduct::Dead),
        3..6 => swarm.harm(node, source, extension, |bytes| {
            let offset = dice.below(bytes.len());
            bytes[offset] ^= 1 << dice.below(8);
        }),
        _ => swarm.harm(node, source, extension, |bytes| bytes.truncate(dice.below(bytes.len()))),
    }
}

/// Every read returns only right bytes, and ends. That of an honest node succeeds if one copy is spared.
async fn run(seed: u64) {
    let mut dice = FaultDice(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof());
    let swarm = TestSwarm::start(NODES, 200).await;
    for node in 0..NODES {
        swarm.with(node, |node| node.mbit_per_s = [5, 50, 200, 1000][dice.below(4)]);
    }
    let bytes = sample(1 + dice.below(30 * CHUNK));
    let mut source = swarm.add(&[0, 1, 2], &bytes).await;
    // The record may be out of date.
    source.holders = (0..2).map(|_| id(dice.below(4))).collect();
    let spared = Some(dice.below(4)).filter(|node| *node < 3);
    let pauses: Vec<Duration> = (0..NODES).map(|_| dice.pause()).collect();
    let faults = async {
        for _ in 0..12 {
            let node = dice.below(NODES);
            if Some(node) != spared && swarm.with(node, |node| node.conduct) == NodeConduct::Honest {
                strike(&swarm, &source, node, &mut dice);
            }
            sleep(dice.pause() / 4).await;
        }
    };
    let read = async |node: usize| {
        for _ in 0..2 {
            sleep(pauses[node]).await;
            let read = timeout(Duration::from_secs(600), swarm.read(node, &source, &bytes)).await;
            let read = read.unwrap_or_else(|_| panic!("seed {seed}: the read of node {node} hangs"));
            let is_sound = matches!(
                swarm.with(node, |node| node.conduct),
                NodeConduct::Honest | NodeConduct::Lying
            );
            if let Err(error) = read {
                assert!(spared.is_none() || !is_sound, "seed {seed}, node {node}: {error}");
            }
        }
    };
    tokio::join!(faults, join_all((0..NODES).map(read)));
}

fn run_all(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
            .block_on(run(seed));
    }
}

#[test]
fn no_fault_makes_a_node_serve_a_wrong_byte_and_one_honest_copy_is_enough() {
    run_all(0..20);
}

#[test]
#[ignore = "long: 1,000 seeds"]
fn no_fault_makes_a_node_serve_a_wrong_byte_with_many_seeds() {
    run_all(20..1020);
}
