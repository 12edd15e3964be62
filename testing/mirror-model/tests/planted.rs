//! The simulation finds every bug that is planted in the protocol of mirrored volumes.
#![cfg(feature = "planted")]

use revoada_mirror::planted::{Bug, plant};

const SEEDS_MAX: u64 = 5_000;

/// Only a violation of the bug's own invariant counts, not a volume that is stuck.
fn find(bugs: &[Bug], violation: &str) {
    let is_missed = |bug: &&Bug| {
        plant(Some(**bug));
        let violates = |seed| {
            Some((
                seed,
                mirror_model::run(seed).err().filter(|what| what.contains(violation))?,
            ))
        };
        let found = (0..SEEDS_MAX).find_map(violates);
        plant(None);
        if let Some((seed, what)) = &found {
            assert_eq!(mirror_model::run(*seed).err(), None, "seed {seed} without {bug:?}");
            println!("{bug:?}: seed {seed} {}", what.lines().next().unwrap_or_default());
        }
        found.is_none()
    };
    let missed: Vec<&Bug> = bugs.iter().filter(is_missed).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn every_planted_bug_of_mirrored_volumes_is_found() {
    find(&Bug::OF_DURABILITY, ": the member");
    find(&Bug::OF_STAMPS, ": the stamp");
    find(&Bug::OF_PROMISES, ": the user");
}
