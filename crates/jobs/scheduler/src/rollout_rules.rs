//! The rules by which a new version of a Compose service fails, on which the translation, the agents and the commands agree.
//!
//! A job file states its own deadlines, and Nomad waits for them. A Compose file states none, and its deadline has to allow for
//! a slow pull. So its rollout fails earlier, as soon as a container shows that it does not work.

use revoada_core::go_syntax::SECOND_NS;

use crate::TaskGroup;

/// Time for which a new container has to work before it is healthy. It is the default of Swarm's `--update-monitor`.
pub const MONITOR_NS: u64 = 5 * SECOND_NS;
/// The part of a Compose service's `healthy_deadline` that is for pulling its image. The rest is for its health check.
pub const START_LIMIT_NS: u64 = 15 * 60 * SECOND_NS;
/// The default of `healthcheck.retries`.
pub const CHECK_RETRIES: u32 = 3;

/// The words in the description of a failed deployment before the version to which its job returns. They are Nomad's.
pub const ROLLING_BACK: &str = " - rolling back to job version ";
/// The words after that version, before the groups that do not return, which commas separate.
pub const EXCEPT: &str = ", except for the groups that have run on their volumes: ";

/// Returns the number of restarts that are a crash loop. A first start gets more, because many programs exit until their
/// database is ready.
pub const fn crashes_max(is_first_start: bool) -> u64 {
    if is_first_start { 5 } else { 3 }
}

/// Returns the time for which the health check of a Compose service may fail; none for a service without a deployment.
pub fn check_patience_ns(group: &TaskGroup) -> Option<u64> {
    let stated = group.update.as_ref()?.healthy_deadline.checked_sub(START_LIMIT_NS)?;
    // The deadlines that 0.7.0 wrote leave out the defaults of a check.
    let services = group.tasks.iter().flat_map(|task| &task.services);
    let intervals = services.flat_map(|service| &service.checks).map(|check| check.interval);
    Some(stated.max(intervals.max().unwrap_or(0).saturating_mul(CHECK_RETRIES.into())))
}
