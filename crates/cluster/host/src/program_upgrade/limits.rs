//! The bounds of rollouts, by name.

use std::time::Duration;

/// The shortest trial.
pub const TRIAL_MIN: Duration = Duration::from_secs(1);
/// The longest trial.
pub const TRIAL_MAX: Duration = Duration::from_secs(3600);
/// The greatest size of a signature file.
pub const SIGNATURE_BYTES_MAX: usize = 10 * 1024;

/// The time for which a node other than the first one serves before the next ones switch, unless the trial is shorter.
pub(super) const SETTLE_MS: u64 = 5000;
/// The time in which the components of a switched node have to be ready again.
pub(super) const COMPONENTS_WAIT_MAX: Duration = Duration::from_secs(180);
/// The untrusted nodes switch in this many batches. So do the workers, unless those would be too large.
pub(super) const BATCHES: usize = 10;
/// The greatest number of workers that switch at once.
pub(super) const BATCH_NODES_MAX: usize = 50;
/// The greatest length of a node's reason or version, in characters.
pub(super) const TEXT_CHARS_MAX: usize = 600;

/// The shortest pause between two reports of a node during a rollout.
pub(super) const REPORT_PAUSE_MIN: Duration = Duration::from_millis(250);
/// The longest one, also after failures.
pub(super) const REPORT_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The part of that pause for each node of the cluster: the leader gets 200 reports a second.
pub(super) const REPORT_PAUSE_PER_NODE: Duration = Duration::from_millis(5);
/// A trusted node at rest reports after so many of those pauses: one that was cut off or paused has missed the leader's call.
pub(super) const TRUSTED_REST_PAUSES: u32 = 240;
/// The time limit of a request to another node.
pub(super) const REQUEST_WAIT_MAX: Duration = Duration::from_secs(5);
/// The time for which the leader waits for the nodes that it wakes.
pub(super) const WAKE_WAIT_MAX: Duration = Duration::from_millis(500);
/// The number of nodes that the leader wakes at once.
pub(super) const WAKES_AT_ONCE: usize = 64;
/// The longest pause of the leader after it has failed to decide.
pub(super) const DECISION_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The number of attempts to fetch a program.
pub(super) const FETCH_ATTEMPTS: u32 = 6;
/// The longest wait for the next bytes of a program.
pub(super) const FETCH_STALL_MAX: Duration = Duration::from_secs(60);
/// The time limit for a new program to describe itself.
pub(super) const PROBE_WAIT_MAX: Duration = Duration::from_secs(30);
/// The number of bytes that are read of each of its outputs.
pub(super) const PROBE_BYTES_MAX: u64 = 16 * 1024;

/// Returns the time for which a program on trial may not serve, its start included, before its node goes back.
pub fn silence_max(trial: Duration) -> Duration {
    trial.max(Duration::from_secs(60))
}

/// Returns the time after which a program that has not passed its trial is given up, whatever it reports.
pub fn trial_time_max(trial: Duration) -> Duration {
    3 * silence_max(trial) + COMPONENTS_WAIT_MAX
}

/// Returns the time for which the leader waits for a report. A node that goes back by itself is quicker, and has the reason.
pub(super) fn report_wait_max(trial: Duration) -> Duration {
    silence_max(trial) + Duration::from_secs(60)
}
