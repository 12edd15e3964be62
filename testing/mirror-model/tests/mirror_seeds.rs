//! The protocol of mirrored volumes under faults, with a model of the log.

use std::collections::BTreeMap;
use std::ops::Range;

const SHOWN_FAILURES_MAX: usize = 8;

/// Runs seeds, and panics with their violations, or if the oracles had little to check.
fn check(seeds: Range<u64>) {
    let (count, mut sums) = (seeds.end - seeds.start, BTreeMap::<&str, u64>::new());
    let mut failures = Vec::new();
    for seed in seeds {
        match mirror_model::run(seed) {
            Ok(counts) => counts
                .into_iter()
                .for_each(|(kind, times)| *sums.entry(kind).or_default() += times),
            Err(violation) => failures.push(format!("seed {seed} {violation}")),
        }
    }
    let shown = &failures[..failures.len().min(SHOWN_FAILURES_MAX)];
    assert!(
        failures.is_empty(),
        "{} seeds failed\n{}",
        failures.len(),
        shown.join("\n\n")
    );
    println!("{sums:#?}");
    let often = [("flush", 50), ("stamping", 20), ("resync", 5), ("disk-error", 1)];
    let rare = [
        ("freeze", count / 2),
        ("recovery", count / 10),
        ("undo", count / 200),
        ("kill-without-leader", count / 200),
    ];
    for (kind, least) in often.map(|(kind, times)| (kind, times * count)).into_iter().chain(rare) {
        assert!(sums.get(kind).is_some_and(|sum| *sum >= least), "{kind}: {sums:?}");
    }
}

#[test]
fn seeds_with_mirrored_volumes() {
    check(0..300);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn ten_thousand_seeds_with_mirrored_volumes() {
    check(0..10_000);
}

#[test]
fn a_seed_with_a_mirrored_volume_gives_one_result() {
    assert_eq!(mirror_model::run(2), mirror_model::run(2));
}
