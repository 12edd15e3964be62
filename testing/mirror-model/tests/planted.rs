//! The simulation finds every bug that is planted in the protocol of mirrored volumes.
#![cfg(feature = "planted")]

use revoada_mirror::planted::{Bug, plant};

const SEEDS_MAX: u64 = 5_000;

#[test]
fn every_planted_bug_of_mirrored_volumes_is_found() {
    for bug in Bug::ALL {
        plant(Some(bug));
        // Only lost data counts, not a volume that is stuck.
        let loses_data = |seed| {
            Some((
                seed,
                mirror_model::run(seed)
                    .err()
                    .filter(|what| what.contains(": the member"))?,
            ))
        };
        let (seed, violation) = (0..SEEDS_MAX)
            .find_map(loses_data)
            .unwrap_or_else(|| panic!("{bug:?} was not found"));
        plant(None);
        assert_eq!(mirror_model::run(seed).err(), None, "seed {seed} without {bug:?}");
        println!("{bug:?}: seed {seed} {}", violation.lines().next().unwrap_or_default());
    }
}
