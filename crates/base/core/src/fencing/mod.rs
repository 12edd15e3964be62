//! Leases for work that must never run on two machines at once.
//!
//! A machine may run such work for as long as a leader has answered its renewals. A process of its own, the guard, counts
//! the time since the last one was sent ([`FenceGuard`]), and kills the work before `hold` is over. The leader counts the
//! time since the last one arrived ([`FenceContacts`]), which is later, and waits longer. So when it marks the machine as
//! out of service in the cluster's log ([`FenceRecords`]), nothing runs there any more, and others may start the work.
//!
//! Neither side needs the other's clock, only one that runs at about the same rate. Rejected: to ask the failure detectors.
//! A machine that they call dead may be cut off, and run everything.

mod contacts;
mod files;
mod guard;
mod records;

#[cfg(test)]
mod tests;

use std::time::Duration;

pub use contacts::{FenceContacts, SilentNode};
pub use files::{FenceFileError, GuardReport, LEASE_VERSION};
pub use guard::{FenceGuard, GuardOrder, GuardState};
pub use records::{FenceChange, FenceRecord, FenceRecords, FenceRefused};

use crate::limits;
use crate::timestamp::milliseconds;

/// Number of election timeouts in `hold`: an election, and renewals before and after it, fit into the time until `stop`.
const ELECTIONS: u32 = 20;

/// The deadlines of a lease, all counted from the time when its last answered renewal was sent.
///
/// `renew < stop < kill < starve < hold`, in fixed proportions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FenceTiming {
    /// Nothing runs any more: it is dead, or the machine was reset.
    pub hold: Duration,
    /// The node sends the next renewal.
    pub renew: Duration,
    /// The kubelet is killed, and the work is asked to stop.
    pub stop: Duration,
    /// The work is killed, and the lease cannot be renewed any more.
    pub kill: Duration,
    /// The watchdog is no longer fed if anything is left. It resets the machine before `hold`.
    pub starve: Duration,
    /// The interval at which the guard checks the lease.
    pub look: Duration,
}

impl FenceTiming {
    /// Returns the deadlines for a cluster with this election timeout.
    pub fn of(election_timeout: Duration) -> Self {
        Self::with_hold(limits::FENCE_HOLD_MIN.max(election_timeout * ELECTIONS))
    }

    /// Returns the deadlines of a lease that lasts this long.
    pub fn with_hold(hold: Duration) -> Self {
        Self {
            hold,
            renew: hold / 20,
            stop: hold * 9 / 20,
            kill: hold * 14 / 20,
            starve: hold * 15 / 20,
            look: hold / 200,
        }
    }

    /// Returns `hold` in milliseconds, as records and files have it.
    pub fn hold_ms(&self) -> u64 {
        milliseconds(self.hold)
    }

    /// Returns the silence after which a leader marks a node as out of service.
    ///
    /// Its clock may be slewed by 1/12 one way and the node's by 1/12 the other way (the default of chrony.conf), which is
    /// a factor of 1.18.
    pub fn silence(&self) -> Duration {
        self.hold * 6 / 5
    }
}

/// A time on a machine's `CLOCK_BOOTTIME`, which also counts while the machine is suspended. It means nothing on another
/// machine, or after the next boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(Duration);

impl BootTime {
    /// Wraps the time since the boot.
    pub const fn since_boot(time: Duration) -> Self {
        Self(time)
    }

    /// Returns the time since `earlier`, or zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// The permission to run the work of one session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FenceLease {
    /// The session, from [`FenceRecord`]. A node's next session has a higher number.
    pub session: u64,
    /// Time at which the node sent the renewal that a leader answered; taken before it was sent.
    pub sent: BootTime,
    /// The deadlines after `sent`. All leases of a session have the same.
    pub timing: FenceTiming,
}
