//! The back-off between a failed allocation and its replacement.
//!
//! Each allocation carries the replacements that led to it, so the delay needs no other record.

use crate::{Allocation, RescheduleEvent, ReschedulePolicy, limits};

/// The replacements that an allocation remembers at least: their nodes are avoided, and `fibonacci` needs two.
const EVENTS_KEPT_MIN: u32 = 5;

/// Returns true if an allocation has an attempt left. Its last change is its failure.
pub(crate) fn has_attempt_left(policy: &ReschedulePolicy, failed: &Allocation) -> bool {
    // An attempt seems to be later than the failure if the clock was ahead then.
    let is_recent = |event: &&RescheduleEvent| failed.modify_ns.abs_diff(event.time_ns) < policy.interval;
    let attempts = policy.attempts.min(limits::RESCHEDULE_ATTEMPTS_MAX) as usize;
    policy.unlimited || failed.reschedules.iter().filter(is_recent).count() < attempts
}

/// Returns the time between an allocation's failure and its replacement.
pub(crate) fn delay_ns(policy: &ReschedulePolicy, failed: &Allocation) -> u64 {
    let delay_ns = match (policy.delay_function.as_str(), failed.reschedules.as_slice()) {
        ("exponential", [.., last]) => last.delay_ns.saturating_mul(2),
        ("fibonacci", [.., before, last]) if before.delay_ns <= last.delay_ns => {
            before.delay_ns.saturating_add(last.delay_ns)
        }
        _ => return policy.delay,
    };
    if policy.max_delay == 0 || delay_ns <= policy.max_delay {
        return delay_ns.max(policy.delay);
    }
    // One that has run for longer than the longest delay begins the series again.
    let has_run_long = failed.modify_ns.abs_diff(failed.create_ns) > policy.max_delay;
    if has_run_long { policy.delay } else { policy.max_delay }
}

/// Returns the history of a failed allocation's replacement.
pub(crate) fn history_after(
    policy: Option<&ReschedulePolicy>,
    failed: &Allocation,
    now_ns: u64,
) -> Vec<RescheduleEvent> {
    let attempts = policy.map_or(0, |policy| policy.attempts);
    let kept = attempts.clamp(EVENTS_KEPT_MIN, limits::RESCHEDULE_ATTEMPTS_MAX) as usize;
    let mut events = failed.reschedules[failed.reschedules.len().saturating_sub(kept - 1)..].to_vec();
    events.push(RescheduleEvent {
        time_ns: now_ns,
        previous: failed.id,
        previous_node: failed.node,
        delay_ns: policy.map_or(0, |policy| delay_ns(policy, failed)),
    });
    events
}
