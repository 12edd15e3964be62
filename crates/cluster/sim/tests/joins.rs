//! Machines that join a simulated cluster: a thousand at once, killed at every step, and as untrusted nodes.

use std::time::{Duration, Instant};

use revoada_sim::crowd::{JoinVictim, interrupt_joins, join_at_once};
use revoada_sim::plan::Scenario;
use revoada_sim::run::{SimulationOptions, run};
use revoada_sim::untrusted::hostile::{self, HostileHarm};
use revoada_sim::untrusted::live_a_rack;

/// The longest virtual time in which all machines join.
const ALL_JOINED: Duration = Duration::from_secs(30);

/// Number of joins with a kill, and the time between the steps at which it happens. A join takes less than their product.
const JOINS: usize = 40;
const STEP: Duration = Duration::from_micros(500);

fn check_crowd(newcomers: usize) {
    let began = Instant::now();
    let took = join_at_once(1, 5, newcomers).unwrap();
    println!(
        "{newcomers} machines joined in {took:?} of virtual time, in {:?}",
        began.elapsed()
    );
    assert!(took <= ALL_JOINED, "{took:?}");
}

#[test]
fn thirty_machines_join_at_once() {
    check_crowd(30);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn a_thousand_machines_join_within_thirty_seconds() {
    check_crowd(1_000);
}

#[test]
fn a_machine_that_dies_at_any_step_of_its_join_becomes_one_member() {
    interrupt_joins(1, JoinVictim::Machine, JOINS, STEP).unwrap();
}

#[test]
fn a_machine_becomes_one_member_if_the_leader_dies_at_any_step_of_its_join() {
    interrupt_joins(2, JoinVictim::Leader, JOINS, STEP).unwrap();
}

#[test]
fn seeds_with_joins_removals_and_replacements() {
    let options = SimulationOptions {
        scenario: Scenario::Joins,
        faults_ms: 8_000,
        ..SimulationOptions::default()
    };
    for seed in 0..20 {
        let outcome = run(seed, &options);
        assert_eq!(outcome.violation, None, "seed {seed}:\n{}", outcome.events.join("\n"));
    }
}

#[test]
fn untrusted_nodes_join_leave_and_are_trusted_and_removed() {
    for seed in 1..=3 {
        assert_eq!(live_a_rack(seed), Ok(()), "seed {seed}");
    }
}

fn check_hostile(seeds: u64) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for first in 1..=threads as u64 {
            scope.spawn(move || {
                for seed in (first..=seeds).step_by(threads) {
                    assert_eq!(hostile::run(seed), Ok(HostileHarm::default()), "seed {seed}");
                }
            });
        }
    });
}

#[test]
fn a_hostile_untrusted_node_does_no_harm() {
    check_hostile(10);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn a_hostile_untrusted_node_does_no_harm_in_ten_thousand_seeds() {
    check_hostile(10_000);
}
