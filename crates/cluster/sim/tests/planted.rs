//! The simulation finds every planted bug, and every oracle finds at least one.
#![cfg(feature = "planted")]

mod old_disk;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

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
        Bug::WritesBelowOldestLevel => Scenario::Upgrades,
        Bug::FencesAtOnce | Bug::RenewsAlone => Scenario::Fences,
        Bug::FencesJobsEarly | Bug::DropsUnansweredReports | Bug::ForgetsDataOfLostWork => Scenario::Jobs,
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

/// Returns the oracles that report the bug in the first seed that reveals it; none if no seed does.
fn search(name: &str, bug: Bug) -> Vec<&'static str> {
    let mut options = match scenario(bug) {
        Scenario::Jobs => SimulationOptions::of(Scenario::Jobs),
        scenario => SimulationOptions {
            scenario,
            ..SimulationOptions::default()
        },
    };
    let run = match bug {
        Bug::AdmitsForgetful => old_disk::run,
        _ => run,
    };
    plant(Some(bug));
    let Some((seed, first)) = (1..=SEEDS_MAX).find_map(|seed| Some((seed, run(seed, &options).violation?))) else {
        return Vec::new();
    };
    // Once more, beyond the first violation, so that other oracles can report theirs.
    options.to_the_end = true;
    let violations = [first].into_iter().chain(run(seed, &options).also);
    let oracles: Vec<_> = violations.map(|violation| violation.oracle).collect();
    plant(None);
    assert_eq!(run(seed, &options).violation, None, "seed {seed} without {name}");
    println!("{name}: seed {seed}, found by {}", oracles.join(", "));
    oracles
}

/// `REVOADA_SIM_PLANTED` names a single bug to search for.
#[test]
fn every_planted_bug_is_found() {
    let only = std::env::var("REVOADA_SIM_PLANTED").ok();
    let asserts = cfg!(debug_assertions);
    if !asserts {
        println!("this build has no assertions, and leaves out the bugs that only they reveal");
    }
    let is_wanted = |(name, bug): &(&str, Bug)| {
        let can_be_found = *bug != Bug::TrustsEveryNode && (asserts || !needs_assertions(*bug));
        can_be_found && only.as_deref().is_none_or(|only| only == *name)
    };
    let bugs: Vec<_> = Bug::ALL.into_iter().filter(is_wanted).collect();
    assert!(!bugs.is_empty(), "this build cannot search for {only:?}");

    let next = AtomicUsize::new(0);
    let search_the_rest = || -> Vec<_> {
        let rest = std::iter::from_fn(|| bugs.get(next.fetch_add(1, Ordering::Relaxed)));
        rest.map(|&(name, bug)| (name, search(name, bug))).collect()
    };
    let found: Vec<_> = thread::scope(|scope| {
        let count = thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..count).map(|_| scope.spawn(search_the_rest)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });

    let missed = found.iter().filter(|(_, oracles)| oracles.is_empty());
    let missed: Vec<_> = missed.map(|(name, _)| name).collect();
    assert!(missed.is_empty(), "not found within {SEEDS_MAX} seeds: {missed:?}");
    if only.is_none() && asserts {
        let is_idle = |oracle: &&str| !found.iter().any(|(_, oracles)| oracles.contains(oracle));
        let idle: Vec<_> = NAMES.into_iter().filter(is_idle).collect();
        assert!(idle.is_empty(), "oracles that found nothing: {idle:?}");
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
