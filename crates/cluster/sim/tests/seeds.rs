//! A fixed set of seeds, and the determinism of a seed.
//!
//! A panic "invalid state" comes from openraft's validation, which `cargo xtask sim` lacks. Repeat it with
//! `cargo xtask test --long --only simulation`.

mod old_disk;

use std::process::Command;

use revoada_sim::plan::Scenario;
use revoada_sim::run::{SimulationOptions, plan, run};

/// Number of seeds of each scenario in every test run, and in a long one.
const USUAL_SEEDS: u64 = 12;
const LONG_SEEDS: u64 = 40;

fn options(scenario: Scenario) -> SimulationOptions {
    SimulationOptions {
        scenario,
        ..SimulationOptions::default()
    }
}

/// Runs seeds, and panics with the first violation.
fn check(scenario: &str, seeds: std::ops::Range<u64>) {
    let options = SimulationOptions {
        faults_ms: 8_000,
        // All other scenarios have the prescribed cadences.
        cadences_vary: scenario == "everything",
        ..options(Scenario::named(scenario).unwrap())
    };
    for seed in seeds {
        let outcome = run(seed, &options);
        if let Some(violation) = outcome.violation {
            let faults: Vec<_> = plan(seed, &options).iter().map(ToString::to_string).collect();
            panic!(
                "seed {seed}: {}: {}\n{}\n{}\nagain: cargo xtask sim --seeds 1 --from {seed} --scenario {scenario} \
                 --faults-ms 8000 --cadences {}",
                violation.oracle,
                violation.what,
                faults.join("\n"),
                outcome.events.join("\n"),
                if options.cadences_vary { "drawn" } else { "prescribed" },
            );
        }
        let operations: u64 = outcome.operations.values().sum();
        // Clients of a slow cluster send fewer requests by the same factor.
        assert!(
            operations * u64::from(outcome.slower) > 100,
            "seed {seed} did next to nothing: {:?}",
            outcome.operations
        );
    }
}

#[test]
fn seeds_with_faults_of_processes() {
    check("processes", 0..USUAL_SEEDS);
}

#[test]
fn seeds_with_faults_of_the_network() {
    check("network", 0..USUAL_SEEDS);
}

#[test]
fn seeds_with_faults_of_disks() {
    check("disks", 0..USUAL_SEEDS);
}

#[test]
fn seeds_with_a_disk_that_forgets() {
    check("amnesia", 0..USUAL_SEEDS);
}

#[test]
fn seeds_with_faults_of_clocks() {
    check("clocks", 0..USUAL_SEEDS);
}

#[test]
fn seeds_with_faults_while_the_cluster_is_born() {
    check("births", 0..USUAL_SEEDS);
}

#[test]
fn seeds_with_upgrades() {
    check("upgrades", 0..USUAL_SEEDS);
}

#[test]
fn seeds_with_changes_of_the_declaration() {
    check("declarations", 0..USUAL_SEEDS);
}

#[test]
fn seeds_with_work_that_must_not_run_twice() {
    check_fences(1..1 + USUAL_SEEDS);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn more_seeds_of_each_scenario() {
    let scenarios = "processes network disks amnesia clocks births upgrades declarations everything";
    for scenario in scenarios.split(' ') {
        check(scenario, USUAL_SEEDS..LONG_SEEDS);
    }
    check_fences(1 + USUAL_SEEDS..1 + LONG_SEEDS);
}

#[test]
#[ignore = "measures: cargo test --release -p revoada-sim --test seeds ten_thousand -- --ignored --nocapture"]
fn ten_thousand_seeds_with_work_that_must_not_run_twice() {
    std::thread::scope(|scope| {
        for half in [1_000..6_000, 6_000..11_000] {
            scope.spawn(|| check_fences(half));
        }
    });
}

/// Runs seeds, and panics with the first violation, or if hardly any work has moved.
fn check_fences(seeds: std::ops::Range<u64>) {
    let options = options(Scenario::Fences);
    let (count, mut starts) = (seeds.clone().count() as u64, 0);
    for seed in seeds {
        let outcome = run(seed, &options);
        assert_eq!(
            outcome.violation, None,
            "seed {seed}: cargo xtask sim --scenario fences --from {seed}"
        );
        starts += outcome.operations["start-work"];
    }
    println!("work has started {starts} times in {count} seeds");
    // Each of the three pieces starts once without faults.
    assert!(starts > 6 * count, "it has started {starts} times in {count} seeds");
}

#[test]
fn seeds_with_faults_of_all_kinds() {
    check("everything", 0..USUAL_SEEDS);
}

/// Two may fail at once, the membership changes among five nodes, and no other node can take a place.
#[test]
fn seeds_in_which_all_five_vote() {
    let options = SimulationOptions {
        topology: Some("mesh-all-peers".to_owned()),
        faults_ms: 8_000,
        cadences_vary: true,
        ..SimulationOptions::default()
    };
    for seed in 0..USUAL_SEEDS {
        assert_eq!(run(seed, &options).violation, None, "seed {seed}");
    }
    // In these a client's watch continued to open connections in the name of a killed process, and its successor was
    // refused.
    let longer = SimulationOptions {
        faults_ms: 30_000,
        ..options
    };
    for seed in [1_179, 3_821] {
        assert_eq!(run(seed, &longer).violation, None, "seed {seed}");
    }
}

/// A single node, a pair, as many voters as nodes, and more nodes that neither vote nor replicate.
#[test]
fn seeds_of_clusters_of_other_sizes() {
    for nodes in [1, 2, 3, 4, 7, 12] {
        let options = SimulationOptions {
            nodes,
            faults_ms: 8_000,
            ..options(Scenario::Everything)
        };
        for seed in 0..4 {
            assert_eq!(run(seed, &options).violation, None, "{nodes} nodes, seed {seed}");
        }
    }
}

/// Most of these nodes neither vote nor replicate.
#[test]
fn a_seed_of_as_many_nodes_as_there_may_be() {
    let options = SimulationOptions {
        nodes: 50,
        faults_ms: 4_000,
        ..options(Scenario::Everything)
    };
    let outcome = run(1, &options);
    assert_eq!(outcome.violation, None);
    let operations: u64 = outcome.operations.values().sum();
    assert!(operations > 100, "{:?}", outcome.operations);
}

/// An old disk waits until the others have recorded its last position, which must not delay it past the end of the
/// schedule.
#[test]
fn nothing_is_broken_any_more_when_faults_are_over() {
    let amnesia = SimulationOptions {
        faults_ms: 2_000,
        ..options(Scenario::Amnesia)
    };
    for seed in [24, 33, 34, 49, 63, 64, 72, 87] {
        let until = plan(seed, &amnesia).iter().map(|planned| planned.at_ms).max();
        assert!(until.is_none_or(|until| until < 3_500), "seed {seed}: {until:?}");
        assert_eq!(run(seed, &amnesia).violation, None, "seed {seed}");
    }
}

/// The leader must not assume that the standby still has its earlier entries.
#[test]
fn a_standby_with_an_empty_disk_gets_the_log_again() {
    let options = options(Scenario::Amnesia);
    for seed in [9, 100, 101, 102, 103] {
        assert_eq!(run(seed, &options).violation, None, "seed {seed}");
    }
}

#[test]
fn a_voter_with_an_old_disk_elects_no_node_that_lacks_committed_entries() {
    let options = options(Scenario::Amnesia);
    for seed in 1..=4 {
        assert_eq!(old_disk::run(seed, &options).violation, None, "seed {seed}");
    }
}

/// If nodes accepted a voter whatever its disk and whatever they remember of its log, a copy of a key that runs while
/// its original is down would vote a second time in each of these.
#[test]
fn a_copied_key_votes_for_nobody() {
    let options = options(Scenario::Members);
    for seed in [6, 24, 25, 34, 41, 44] {
        assert_eq!(run(seed, &options).violation, None, "seed {seed}");
    }
}

/// A worker gets a new disk while it is promoted, and the others still have the old position of its log. It cannot vote,
/// so the leader has to replace it. In the last case a flipped bit increases the generation of a node, and the others
/// must still accept its starts on a new disk.
#[test]
fn a_disk_that_is_exchanged_while_its_node_is_promoted_costs_nothing() {
    for (seed, nodes, scenario) in [
        (62412, 5, Scenario::Amnesia),
        (62457, 5, Scenario::Amnesia),
        (80624, 5, Scenario::Everything),
        (50124, 3, Scenario::Amnesia),
    ] {
        let options = SimulationOptions {
            nodes,
            cadences_vary: true,
            ..options(scenario)
        };
        assert_eq!(run(seed, &options).violation, None, "seed {seed}");
    }
}

/// In the first case the leader removes an initial member that others have not recorded yet. In the second, the logs of
/// two of three initial members fail before they record that they are trusted: these nodes have to stop.
#[test]
fn an_initial_member_whose_disk_fails_reports_it_and_costs_no_other_its_vote() {
    for (seed, nodes) in [(190, 5), (546, 3)] {
        let options = SimulationOptions {
            nodes,
            cadences_vary: true,
            ..options(Scenario::Births)
        };
        assert_eq!(run(seed, &options).violation, None, "seed {seed}");
    }
}

/// Compares the traces of a seed, each from a process of its own.
#[test]
fn one_seed_twice_in_two_processes_gives_one_trace() {
    const ASKED: &str = "REVOADA_SIM_TRACE_OF";
    if let Ok(seed) = std::env::var(ASKED) {
        let options = SimulationOptions {
            cadences_vary: true,
            ..options(Scenario::Everything)
        };
        let outcome = run(seed.parse().unwrap(), &options);
        println!(
            "trace {} of {} events, {:?}",
            outcome.trace.hash, outcome.trace.events, outcome.operations
        );
        return;
    }
    let traced = |seed: u64| {
        let output = Command::new(std::env::current_exe().unwrap())
            .args([
                "one_seed_twice_in_two_processes_gives_one_trace",
                "--exact",
                "--nocapture",
            ])
            .env(ASKED, seed.to_string())
            .output()
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        // With a single test thread, the runner prints the name of a test without a line feed before it runs.
        let trace = text.lines().find_map(|line| line.find("trace ").map(|at| &line[at..]));
        trace
            .unwrap_or_else(|| panic!("seed {seed} has no trace: {text}"))
            .to_owned()
    };
    for seed in [3, 11] {
        assert_eq!(traced(seed), traced(seed), "seed {seed}");
    }
    assert_ne!(traced(3), traced(11));
}
