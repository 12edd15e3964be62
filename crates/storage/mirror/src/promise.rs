//! Promises: a copy tells the writer that it will not open a later epoch for a while.

/// The time until which the users of a volume may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UserDeadline {
    /// The open epoch. The users of any other one have to end.
    pub epoch: u64,
    /// Milliseconds of `CLOCK_BOOTTIME`. It never falls within an epoch. It is 0 before the first promises, and
    /// `u64::MAX` for a volume without promises, whose users hold the leader's lease instead.
    pub until_ms: u64,
}
