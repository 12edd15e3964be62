//! A schedule in which a voter with an old disk could elect a node that lacks committed entries.
//!
//! The scenario `Amnesia` draws such a sequence too rarely.

use revoada_sim::pace::ClusterPace;
use revoada_sim::plan::{FaultTarget, InjectedFault, PlannedFault, old_disk_off_ms};
use revoada_sim::run::{SimulationOptions, SimulationOutcome, run_plan};

/// Runs three voters. The second and third cannot reach each other, so if one of them leads, the other misses what it
/// commits with the first. Then the first loses these entries, and the leader dies just before it is back.
pub fn run(seed: u64, options: &SimulationOptions) -> SimulationOutcome {
    let (copied_ms, lost_ms) = (3_000, 2_000);
    let cut_ms = lost_ms + old_disk_off_ms(ClusterPace::PRESCRIBED);
    let faults = [
        (copied_ms, lost_ms, InjectedFault::OldDisk(FaultTarget::At(0))),
        (copied_ms, cut_ms, InjectedFault::CutPair(1, 2)),
        (
            copied_ms + cut_ms - 100,
            3_000,
            InjectedFault::Kill(FaultTarget::Leader),
        ),
    ];
    let numbered = |(number, (at_ms, lasts_ms, fault))| PlannedFault {
        number,
        at_ms,
        lasts_ms,
        fault,
    };
    let plan: Vec<_> = faults.into_iter().enumerate().map(numbered).collect();
    let options = SimulationOptions {
        nodes: 3,
        faults_ms: 10_000,
        ..options.clone()
    };
    run_plan(seed, &options, &plan)
}
