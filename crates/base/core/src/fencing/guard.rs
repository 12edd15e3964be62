//! The decision of a machine's guard: whether the work of the current lease may run, must stop, or is killed.
//!
//! The guard checks the lease several times a second, and each check receives all its inputs. Before the deadline `kill`, a
//! renewal lets the work continue. After it the session has ended, because some of its work is dead. A new session starts
//! only when none of that work is left. Rejected: a timer for each deadline, which a suspended machine misses.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{BootTime, FenceLease, FenceTiming};

/// A guard's state, in the order in which a lease that is not renewed passes through it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuardState {
    /// The work may run.
    Open,
    /// The kubelet is killed, and the work is asked to stop. A renewal opens the guard again.
    Stopping,
    /// The session is over, and its work is killed until nothing is left.
    Killing,
    /// The session is over, and no process is left. Any new process is killed.
    Closed,
}

impl GuardState {
    /// Returns the name in files and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Stopping => "stopping",
            Self::Killing => "killing",
            Self::Closed => "closed",
        }
    }

    /// Returns true if the session is over.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Killing | Self::Closed)
    }
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuardOrder {
    /// The state until the next check.
    pub state: GuardState,
    /// The watchdog is fed. If it is not, it resets the machine.
    pub feeds_watchdog: bool,
}

/// The memory of a machine's guard. Without a lease it is open: there was no session whose work could run elsewhere.
#[derive(Debug)]
pub struct FenceGuard {
    lease: Option<FenceLease>,
    /// The last session that is over.
    ended: Option<u64>,
    state: GuardState,
}

impl FenceGuard {
    /// Creates a guard. `ended` is the session that an earlier guard has ended since the machine's boot, if any: then this
    /// one first kills what is left of it.
    pub fn new(ended: Option<u64>) -> Self {
        Self {
            lease: None,
            ended,
            state: ended.map_or(GuardState::Open, |_| GuardState::Killing),
        }
    }

    /// Returns the newest session that the guard has seen.
    pub fn session(&self) -> Option<u64> {
        self.lease.map(|lease| lease.session).max(self.ended)
    }

    /// Decides what to do until the next check.
    ///
    /// `lease` is the newest one that the node has written, and `left` the number of processes that remain after
    /// the last kill; none if the last check ordered no kill.
    pub fn look(&mut self, now: BootTime, lease: Option<&FenceLease>, left: Option<usize>) -> GuardOrder {
        if let Some(lease) = lease.filter(|lease| self.accepts(lease, now)) {
            self.lease = Some(*lease);
        }
        if self.is_due(now, |timing| timing.kill) {
            self.ended = self.session();
        }
        let is_over = self.ended.is_some() && self.ended == self.session();
        self.state = match left {
            Some(0) if is_over => GuardState::Closed,
            _ if is_over => GuardState::Killing,
            _ if self.is_due(now, |timing| timing.stop) => GuardState::Stopping,
            _ => GuardState::Open,
        };
        GuardOrder {
            state: self.state,
            feeds_watchdog: self.state == GuardState::Closed || !self.is_due(now, |timing| timing.starve),
        }
    }

    /// Returns true if a deadline of the lease has passed. Those of a session that an earlier guard has ended have.
    fn is_due(&self, now: BootTime, deadline: fn(&FenceTiming) -> Duration) -> bool {
        self.lease.map_or(self.ended.is_some(), |lease| {
            now.since(lease.sent) >= deadline(&lease.timing)
        })
    }

    /// Returns true if `lease` replaces the current one. One that was sent in the future is by another clock, and might
    /// never expire.
    fn accepts(&self, lease: &FenceLease, now: BootTime) -> bool {
        let is_newer = self
            .lease
            .is_none_or(|held| (lease.session, lease.sent) > (held.session, held.sent));
        let is_admitted = match self.state {
            GuardState::Open | GuardState::Stopping => true,
            GuardState::Killing => false,
            GuardState::Closed => Some(lease.session) > self.ended,
        };
        lease.sent <= now && is_newer && is_admitted
    }
}
