//! Promises: a copy tells the writer that it will not open a later epoch for a while.
//!
//! **Invariant P: once a writer has opened an epoch, no user of an earlier epoch executes an instruction.**
//!
//! The next writer is always a member, and the users run only while every possible member has promised. The writer asks in
//! `writer/promises.rs`, and a copy answers in `replica.rs`.

use crate::header::CopyHeader;
use crate::planted::{Bug, is_planted};

/// The time until which the users of a volume may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UserDeadline {
    /// The open epoch. The users of any other one have to end.
    pub epoch: u64,
    /// Milliseconds of `CLOCK_BOOTTIME`. It never falls within an epoch. It is 0 before the first promises, and
    /// `u64::MAX` for a volume without promises, whose users hold the leader's lease instead.
    pub until_ms: u64,
}

/// The duration of a promise in milliseconds, with the times that derive from it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PromiseTerm(pub u64);

impl PromiseTerm {
    /// The pause between two questions.
    pub fn interval_ms(self) -> u64 {
        (self.0 / 6).max(1)
    }

    /// The age of its last answered question at which a copy counts as silent. The rest of the promise is for its drop.
    pub fn silence_ms(self) -> u64 {
        self.0 - self.0 / 3
    }

    /// The wait beyond the end of a promise. It covers two clocks that are each off by 1/12, and a guard that takes 2/15
    /// of a promise to act.
    pub fn margin_ms(self) -> u64 {
        if is_planted(Bug::IgnoresClockRates) {
            return self.0 * 2 / 15;
        }
        self.0.div_ceil(3)
    }

    /// The time from a promise until the copy may open an epoch.
    pub fn wait_ms(self) -> u64 {
        self.0.saturating_add(self.margin_ms())
    }
}

/// The promises that a copy has given.
#[derive(Debug, Default)]
pub(crate) struct GivenPromises {
    /// The copy proposes to open no epoch before this time.
    pub bound_until_ms: u64,
    /// It counts as hearing the writer until this time.
    pub hears_until_ms: u64,
    /// The last epoch whose writer has released it. A question that was still on its way must not bind it again.
    pub released_epoch: u64,
}

impl GivenPromises {
    /// The process before this one may have promised just now.
    pub fn at_start(header: &CopyHeader, now_ms: u64) -> Self {
        let mut promises = Self::default();
        if let Some(duration_ms) = header.promise_ms.filter(|_| !is_planted(Bug::ForgetsPromisesAtStart)) {
            promises.bind(now_ms.saturating_add(PromiseTerm(duration_ms).wait_ms()));
        }
        promises
    }

    pub fn bind(&mut self, until_ms: u64) {
        self.bound_until_ms = self.bound_until_ms.max(until_ms);
    }

    /// Notes that the users of an opened epoch have ended. Those of all earlier ones had stopped before it opened.
    pub fn release(&mut self, epoch: u64) {
        *self = Self {
            released_epoch: epoch,
            ..Self::default()
        };
    }
}
