//! The limits of jobs.

use std::time::Duration;

/// The longest job, as JSON; also the longest job file.
pub const JOB_BYTES_MAX: usize = 1 << 20;
/// The most allocations that one job may ask for, over all its groups.
pub const JOB_ALLOCATIONS_MAX: u32 = 10_000;
/// The most versions of a job that are kept, beside those that allocations still run.
pub const JOB_VERSIONS_KEPT: usize = 6;
/// The largest payload of a dispatched job.
pub const DISPATCH_PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The largest variable, as the sum of its keys and values.
pub const VARIABLE_BYTES_MAX: usize = 64 << 10;
/// The most events of a task that are kept.
pub const TASK_EVENTS_KEPT: usize = 10;
/// The longest message of an event, and the longest output of a check.
pub const TASK_MESSAGE_BYTES_MAX: usize = 1_024;
/// The ports from which dynamic ones are drawn.
pub const DYNAMIC_PORTS: std::ops::RangeInclusive<u16> = 20_000..=32_000;
/// The longest time for which tasks outlive the process of their node.
pub const TASKS_OUTLIVE_NODE: Duration = Duration::from_secs(30);
