//! The simulation finds every planted bug, and every oracle finds at least one.
#![cfg(feature = "planted")]

use std::collections::BTreeSet;

use revoada_attest::planted::{Bug, plant};
use revoada_sim::oracles::NAMES;
use revoada_sim::plan::Scenario;
use revoada_sim::run::{SimulationOptions, run};
use revoada_sim::untrusted::hostile;

/// Returns the scenario that reveals each bug.
fn scenario(bug: Bug) -> Scenario {
    match bug {
        Bug::AcknowledgesBeforeSync | Bug::ForgetsTheVote | Bug::ForgetsTruncation | Bug::CheckpointWithoutTail => {
            Scenario::Disks
        }
        Bug::AdmitsForgetful | Bug::TrustsOldProgress => Scenario::Amnesia,
        Bug::CountsOtherDisks => Scenario::Members,
        Bug::ReusesPermits => Scenario::Joins,
        Bug::DeclaresBlindly | Bug::IgnoresRefusals => Scenario::Declarations,
        Bug::DeclaresEarly => Scenario::Upgrades,
        Bug::FencesAtOnce | Bug::RenewsAlone => Scenario::Fences,
        Bug::VotesForAnybody
        | Bug::CountsOldTerms
        | Bug::PromotesLaggards
        | Bug::ReadsStale
        | Bug::ReadsBeforeApplied
        | Bug::RetriesUnknown
        | Bug::RefusesTheUnknown
        | Bug::SendsEmptyEntries
        | Bug::ActsWhenDeposed => Scenario::Network,
        Bug::TrustsEveryNode => unreachable!("only a hostile node reveals it"),
        Bug::SkipsDamping => Scenario::Everything,
        Bug::ChangesMembersAtOnce => Scenario::Processes,
        Bug::ParentIsUnchecked | Bug::DemotesWithoutABlock => Scenario::Processes,
        Bug::RestoreLosesTheLast
        | Bug::WatchLosesEvents
        | Bug::WatchRepeatsEvents
        | Bug::WatchTearsRevisions
        | Bug::WatchBookmarksEarly
        | Bug::WatchFallsSilent
        | Bug::RevisionIsReused
        | Bug::WitnessesAnotherBlock
        | Bug::AnswersInAnotherOrder
        | Bug::GathersWithoutLimit => Scenario::Calm,
    }
}

const SEEDS_MAX: u64 = 300;

/// Returns true if only openraft's own assertions reveal the bug, which a release build does not have.
fn needs_assertions(bug: Bug) -> bool {
    bug == Bug::TrustsOldProgress
}

#[test]
fn every_planted_bug_is_found() {
    let mut missed = Vec::new();
    let mut never: BTreeSet<&str> = NAMES.into_iter().collect();
    println!("| bug | scenario | seeds | at drawn paces | found by | and then by |");
    let only = std::env::var("REVOADA_SIM_PLANTED").ok();
    let wanted = |name: &str| only.as_deref().is_none_or(|only| only == name);
    let asserts = cfg!(debug_assertions);
    for (name, bug) in Bug::ALL
        .into_iter()
        .filter(|(name, bug)| wanted(name) && *bug != Bug::TrustsEveryNode)
    {
        if needs_assertions(bug) && !asserts {
            println!("{name}: looked for where assertions are on, which they are not in this build");
            continue;
        }
        let options = SimulationOptions {
            scenario: scenario(bug),
            ..SimulationOptions::default()
        };
        let with_bug = |seed, options: &SimulationOptions| {
            plant(Some(bug));
            let outcome = run(seed, options);
            plant(None);
            outcome
        };
        let find = |options: &SimulationOptions| {
            (1..=SEEDS_MAX).find_map(|seed| {
                let outcome = with_bug(seed, options);
                outcome.violation.map(|violation| (seed, violation.oracle))
            })
        };
        let found = find(&options);
        let (scenario, _) = Scenario::ALL
            .into_iter()
            .find(|(_, known)| *known == options.scenario)
            .unwrap();
        let Some((seed, oracle)) = found else {
            missed.push(name);
            continue;
        };
        // The result of a long run of many seeds, most of which are slow clusters.
        let drawn = find(&SimulationOptions {
            cadences_vary: true,
            ..options.clone()
        });
        let drawn = drawn.map_or_else(|| format!("not in {SEEDS_MAX}"), |(seed, _)| seed.to_string());
        // Once more, beyond the first violation, so that other oracles can report theirs.
        let whole = with_bug(
            seed,
            &SimulationOptions {
                to_the_end: true,
                ..options
            },
        );
        let also: Vec<_> = whole.also.iter().map(|violation| violation.oracle).collect();
        never.retain(|name| *name != oracle && !also.contains(name));
        println!(
            "| {name} | {scenario} | {seed} | {drawn} | {oracle} | {} |",
            also.join(", ")
        );
    }
    assert_eq!(missed, Vec::<&str>::new(), "not found within {SEEDS_MAX} seeds");
    if only.is_none() && asserts {
        assert_eq!(never, BTreeSet::new(), "oracles that found nothing");
    }
}

#[test]
fn a_hostile_untrusted_node_that_may_connect_does_each_kind_of_harm() {
    plant(Some(Bug::TrustsEveryNode));
    let mut missed = BTreeSet::from(["reads", "writes", "promotions", "refusals"]);
    for seed in 1..=SEEDS_MAX {
        let harm = hostile::run(seed).unwrap();
        println!("seed {seed}: {harm:?}");
        let found = [
            ("reads", harm.reads),
            ("writes", harm.writes),
            ("promotions", harm.promotions),
            ("refusals", harm.refusals),
        ];
        missed.retain(|kind| found.contains(&(kind, 0)));
        if missed.is_empty() {
            break;
        }
    }
    plant(None);
    assert_eq!(missed, BTreeSet::new());
}
