//! The invariants of a simulated cluster, whatever fails.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use revoada_attest::Role;
use revoada_core::declaration::{ClusterDeclaration, prescribed_for};
use revoada_core::policy::voters_declared;

use super::faults::{Failing, Happening, Rolling, Wearing};
use super::run::Fleet;
use super::*;

const MINUTE: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 86_400_000;
const TOPOLOGIES: [&str; 5] = ["solo", "quorum-3m", "cluster-3m-nw", "mesh-all-peers", "phalanx"];

fn declared(topology: &str, nodes: usize) -> ClusterDeclaration {
    let draft = prescribed_for(topology, nodes).expect("it is prescribed");
    ClusterDeclaration::validate(draft).expect("it is valid")
}

fn options(nodes: usize, faults: Faults) -> Options {
    Options {
        nodes: Some(nodes),
        faults,
        ..Options::default()
    }
}

/// Returns rates that no real machine has: everything fails several times an hour.
fn absurd() -> Faults {
    Faults {
        name: "absurd".to_owned(),
        crashes: Some(Failing {
            mtbf: 40 * MINUTE,
            mttr: 3 * MINUTE,
        }),
        machines: None,
        disks: Some(Wearing {
            afr: 2_000.0,
            mttr: 8 * MINUTE,
        }),
        reboots: Some(Rolling {
            every: 120 * MINUTE,
            downtime: 2 * MINUTE,
        }),
        isolations: Some(Happening {
            per_year: 6_000.0,
            duration: 2 * MINUTE,
        }),
        splits: Some(Happening {
            per_year: 4_000.0,
            duration: 3 * MINUTE,
        }),
        zones: Some(Happening {
            per_year: 2_000.0,
            duration: 4 * MINUTE,
        }),
    }
}

fn json(report: &Report) -> String {
    serde_json::to_string(report).expect("a report is JSON")
}

/// Simulates `days` days with faults, and a quarter of that without. Checks the cluster after each event, and at the
/// end.
fn live(topology: &str, days: u64, options: &Options) -> (Report, Duration) {
    let nodes = options.nodes.expect("the tests say how many");
    let declaration = declared(topology, nodes);
    let cluster_file = cluster_file_of(&declaration, nodes, options.zones).expect("they make a cluster");
    let end_ms = days * DAY_MS * 5 / 4;
    let mut fleet = Fleet::new(&cluster_file, options, end_ms);
    fleet.calm_from_ms = days * DAY_MS;
    let wanted = voters_declared(&*declaration.topology(), nodes);
    let mut last = String::new();
    let began = Instant::now();
    let ran = fleet.run(&mut |_| {}, &mut |fleet| {
        let voters = &fleet.observed.voters;
        assert!(!voters.is_empty(), "a cluster has a voter");
        assert!(fleet.leader.is_none() || fleet.has_quorum(), "who leads has a quorum");
        if fleet.has_quorum() && fleet.leader.is_some() {
            let votes = |role| matches!(role, Role::ControlPlane | Role::Bootstrap);
            assert!(fleet.observed.roles.members().any(|record| votes(record.role)));
        }
        let votes = fleet.machines.iter().filter(|machine| voters.contains(&machine.id));
        let there = votes.filter(|machine| machine.present).count();
        // The state after the last event is that of the end.
        last = format!(
            "{} vote, {there} of them are there, {wanted} were declared",
            voters.len()
        );
    });
    let report = ran.unwrap();
    assert_eq!(
        report.promoted_while_lost, 0,
        "{topology}: a lost node is never promoted"
    );
    let whole = format!("{wanted} vote, {wanted} of them are there, {wanted} were declared");
    assert_eq!(last, whole, "{topology}, seed {}: the shape is back", options.seed);
    (report, began.elapsed())
}

#[test]
fn one_seed_gives_one_report_byte_for_byte() {
    for replacement in [true, false] {
        let options = Options {
            years: 3.0,
            replacement,
            zones: 3,
            ..options(5, Faults::harsh())
        };
        let run = |seed| {
            let options = Options {
                seed,
                ..options.clone()
            };
            let report = simulate(&declared("cluster-3m-nw", 5), &options).expect("it is simulated");
            (json(&report), timeline("title", &[("name".to_owned(), &report)]))
        };
        assert_eq!(run(4), run(4));
        assert_ne!(run(4), run(5));
    }
}

#[test]
fn clusters_under_one_seed_suffer_the_same() {
    let failures = |topology, replacement| {
        let options = Options {
            years: 5.0,
            replacement,
            ..options(5, Faults::harsh())
        };
        let report = simulate(&declared(topology, 5), &options).expect("it is simulated");
        report.failures
    };
    let first = failures("cluster-3m-nw", true);
    assert!(first.values().all(|count| *count > 0), "{first:?}");
    for topology in TOPOLOGIES {
        assert_eq!(failures(topology, true), first, "{topology}");
        assert_eq!(failures(topology, false), first, "{topology}");
    }
}

#[test]
fn where_nothing_fails_nothing_happens() {
    for topology in TOPOLOGIES {
        let report = simulate(&declared(topology, 5), &options(5, Faults::none())).expect("it is simulated");
        assert_eq!((report.availability, report.nines), (1.0, None), "{topology}");
        assert_eq!(report.transitions, BTreeMap::from([("admit", 5)]), "{topology}");
        assert_eq!(
            (report.reduced_redundancy.count, report.quorum_losses.span.count),
            (0, 0)
        );
    }
}

#[test]
fn the_shape_is_back_once_faults_stop_whatever_failed() {
    for topology in TOPOLOGIES {
        for seed in 1..=4 {
            for (zones, faults) in [(0, absurd()), (3, absurd()), (3, Faults::harsh())] {
                let days = if faults.name == "absurd" { 2 } else { 100 };
                let options = Options {
                    seed,
                    zones,
                    ..options(5 + seed as usize % 3, faults)
                };
                live(topology, days, &options);
            }
        }
    }
}

#[test]
#[ignore = "long: five simulated days of 1,000 nodes"]
fn a_thousand_nodes_keep_their_shape() {
    for (topology, days) in [("cluster-3m-nw", 2), ("mesh-all-peers", 2)] {
        let options = Options {
            zones: 20,
            ..options(1_000, Faults::harsh())
        };
        let (report, took) = live(topology, days, &options);
        let each = took / report.plans.max(1) as u32;
        let failed: u64 = report.failures.values().sum();
        println!(
            "{topology}: {days} days, {failed} failures, {} plans, {took:.1?}, {each:.0?} each",
            report.plans
        );
        // Measured: some milliseconds. The bound holds on a loaded machine, too.
        assert!(each < Duration::from_millis(500), "{topology}: {each:?} for each plan");
    }
}

#[test]
fn four_hundred_voters_of_a_thousand_nodes_keep_their_shape() {
    let options = Options {
        zones: 20,
        ..options(1_000, Faults::harsh())
    };
    let cluster_file = cluster_file_of(&declared("phalanx", 1_000), 1_000, 20).expect("they make a cluster");
    let mut fleet = Fleet::new(&cluster_file, &options, DAY_MS / 12);
    fleet.calm_from_ms = DAY_MS / 24;
    let began = Instant::now();
    let mut there = 0;
    let ran = fleet.run(&mut |_| {}, &mut |fleet| {
        let voters = &fleet.observed.voters;
        there = fleet
            .machines
            .iter()
            .filter(|machine| machine.present && voters.contains(&machine.id))
            .count();
    });
    let report = ran.unwrap();
    let each = began.elapsed() / report.plans.max(1) as u32;
    println!("phalanx: {} plans, {each:.0?} each", report.plans);
    assert_eq!((report.voters_declared, there), (401, 401));
    assert_eq!(report.promoted_while_lost, 0);
}

/// A plain panic would not name its seed.
#[test]
fn what_cannot_be_ends_the_simulation_with_its_time() {
    let options = options(5, absurd());
    let cluster_file = cluster_file_of(&declared("cluster-3m-nw", 5), 5, 0).expect("they make a cluster");
    let mut fleet = Fleet::new(&cluster_file, &options, DAY_MS);
    let stranger = revoada_attest::Transition {
        node: super::key_of(99).id(),
        name: "node-99".to_owned(),
        kind: revoada_attest::TransitionKind::Promote,
        from: Some(Role::Worker),
        to: Some(Role::ControlPlane),
        reason: "nobody knows it".to_owned(),
    };
    assert!(!fleet.commit(&stranger));
    let stuck = fleet.run(&mut |_| {}, &mut |_| {}).unwrap_err();
    assert!(stuck.planned.contains("promote of node-99"), "{}", stuck.planned);
}

#[test]
fn a_plan_at_each_tick_would_find_nothing_more_to_do() {
    for (topology, seed) in [("cluster-3m-nw", 1), ("phalanx", 2), ("mesh-all-peers", 3)] {
        let options = Options {
            seed,
            ..options(6, absurd())
        };
        let cluster_file = cluster_file_of(&declared(topology, 6), 6, 0).expect("they make a cluster");
        let run = |ticks_always| {
            let mut fleet = Fleet::new(&cluster_file, &options, DAY_MS / 4);
            fleet.ticks_always = ticks_always;
            let report = fleet.run(&mut |_| {}, &mut |_| {}).unwrap();
            let (plans, report) = (
                report.plans,
                Report {
                    plans: 0,
                    events: 0,
                    ..report
                },
            );
            (plans, json(&report))
        };
        let ((few, lazy), (many, eager)) = (run(false), run(true));
        assert!(few * 10 < many, "{topology}: {few} and {many} plans");
        assert_eq!(lazy, eager, "{topology}");
    }
}

#[test]
fn disks_that_are_gone_are_an_operators_work_or_the_end() {
    let mut faults = Faults::none();
    faults.disks = Some(Wearing {
        afr: 30.0,
        mttr: 5 * 24 * 60 * MINUTE,
    });
    let run = |topology, nodes, replacement| {
        let options = Options {
            years: 20.0,
            replacement,
            ..options(nodes, faults.clone())
        };
        simulate(&declared(topology, nodes), &options).expect("it is simulated")
    };
    assert!(run("solo", 1, true).everything_lost > 0, "the only disk");
    for replacement in [true, false] {
        let three = run("quorum-3m", 3, replacement);
        assert!(three.recoveries > 0, "two disks of three");
        assert!(three.availability < 1.0);
    }
    let seven = run("cluster-3m-nw", 7, true);
    assert!(seven.recoveries + seven.everything_lost < run("quorum-3m", 3, true).recoveries);
}

#[test]
fn replacement_is_worth_something() {
    let run = |replacement| {
        let options = Options {
            replacement,
            ..options(5, Faults::homelab())
        };
        simulate(&declared("cluster-3m-nw", 5), &options).expect("it is simulated")
    };
    let (with, without) = (run(true), run(false));
    assert!(with.quorum_losses.span.total_ms * 10 < without.quorum_losses.span.total_ms);
    assert!(with.reduced_redundancy.total_ms * 100 < without.reduced_redundancy.total_ms);
    assert_eq!(without.transitions, BTreeMap::from([("admit", 5)]));
}

#[test]
fn what_cannot_be_simulated_is_refused_and_named() {
    let refused = |change: &dyn Fn(&mut Options)| {
        let mut options = options(5, Faults::homelab());
        change(&mut options);
        simulate(&declared("cluster-3m-nw", 5), &options)
            .expect_err("it is refused")
            .to_string()
    };
    for years in [0.0, -1.0, f64::NAN, f64::INFINITY, 1e9] {
        assert!(refused(&|options| options.years = years).contains("years"), "{years}");
    }
    assert!(refused(&|options| options.nodes = Some(3)).contains("from 4 to"));
    assert!(refused(&|options| options.nodes = Some(1_001)).contains("to 1000"));
    assert!(refused(&|options| options.zones = 6).contains("6 zones"));
    let never = |options: &mut Options| {
        options.faults.splits = Some(Happening {
            per_year: f64::NAN,
            duration: MINUTE,
        });
    };
    assert!(refused(&never).contains("homelab"));
}
