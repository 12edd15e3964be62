//! The agent's two clocks: the wall clock for what users read, and `CLOCK_BOOTTIME` for deadlines.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use revoada_failover::since_boot_ms;

/// Returns the time on `CLOCK_BOOTTIME`.
pub(crate) fn boot_time_ms() -> u64 {
    since_boot_ms(revoada_supervise::guard::boot_time())
}

/// Returns the time since 1970.
pub(crate) fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the nanoseconds since 1970.
pub(crate) fn unix_time_ns() -> u64 {
    since_epoch().as_nanos().try_into().unwrap_or(u64::MAX)
}
