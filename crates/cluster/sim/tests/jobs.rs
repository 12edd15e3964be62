//! Jobs under faults: a fixed set of seeds, and faults that the seeds do not pin down.

use std::collections::BTreeMap;
use std::ops::Range;

use revoada_sim::plan::{FaultTarget, InjectedFault, PlannedFault, Scenario};
use revoada_sim::run::{SimulationOptions, run, run_plan};

/// Number of seeds in every test run, and in a long one.
const USUAL_SEEDS: u64 = 12;
const LONG_SEEDS: u64 = 200;

/// Runs seeds, and panics with the first violation, or if the oracles had little to check.
fn check(seeds: Range<u64>) {
    let options = SimulationOptions::of(Scenario::Jobs);
    let (count, mut sums) = (seeds.end - seeds.start, BTreeMap::<String, u64>::new());
    for seed in seeds {
        let outcome = run(seed, &options);
        let events = outcome.events.join("\n");
        let again = format!("cargo xtask sim --scenario jobs --from {seed}");
        assert_eq!(outcome.violation, None, "seed {seed}:\n{events}\nagain: {again}");
        for (kind, times) in outcome.operations {
            *sums.entry(kind).or_default() += times;
        }
    }
    for kind in ["start-exclusive", "start-with-data", "fence-allocation"] {
        assert!(sums.get(kind).is_some_and(|sum| *sum >= count), "{kind}: {sums:?}");
    }
}

#[test]
fn seeds_with_jobs() {
    check(1..1 + USUAL_SEEDS);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn more_seeds_with_jobs() {
    check(1 + USUAL_SEEDS..1 + LONG_SEEDS);
}

#[test]
fn a_seed_with_jobs_gives_one_trace() {
    let trace = || run(1, &SimulationOptions::of(Scenario::Jobs)).trace;
    assert_eq!(trace(), trace());
}

/// Its queue is full after a few probes, and then its machine answers nothing.
#[test]
fn a_frozen_node_is_not_down_while_its_supervisors_keep_its_tasks() {
    let options = SimulationOptions {
        faults_ms: 35_000,
        ..SimulationOptions::of(Scenario::Jobs)
    };
    let plan = [PlannedFault {
        number: 0,
        at_ms: 10_000,
        lasts_ms: 24_000,
        fault: InjectedFault::Pause(FaultTarget::At(4)),
    }];
    let outcome = run_plan(1, &options, &plan);
    let says = |text: &str| outcome.events.iter().any(|event| event.ends_with(text));
    assert_eq!(outcome.violation, None);
    assert!(
        says("node-4 is Disconnected") && !says("node-4 is Down"),
        "{:#?}",
        outcome.events
    );
}
