//! Bugs that are planted on purpose, one at a time, to test that the simulation finds them.
//!
//! They exist only in this crate's tests and with the feature `planted`. Otherwise [`is_planted`] is the constant `false`.

/// A bug that can be planted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// The writer acknowledges a flush before the drop of a copy is committed.
    AcknowledgesBeforeDrop,
    /// The writer adds a copy before it waits for that copy.
    AddsBeforeWaiting,
    /// A copy accepts the stream of a lower epoch.
    SkipsEpochCheck,
    /// A new writer keeps all members after an unclean stop.
    KeepsMembersAfterCrash,
    /// A copy answers a flush although its sync has failed.
    IgnoresFailedSync,
    /// The leader promotes a copy that is not in sync.
    PromotesJoining,
}

impl Bug {
    /// All bugs.
    pub const ALL: [Self; 6] = [
        Self::AcknowledgesBeforeDrop,
        Self::AddsBeforeWaiting,
        Self::SkipsEpochCheck,
        Self::KeepsMembersAfterCrash,
        Self::IgnoresFailedSync,
        Self::PromotesJoining,
    ];
}

#[cfg(any(test, feature = "planted"))]
std::thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Plants a bug on this thread, instead of the previous one.
#[cfg(any(test, feature = "planted"))]
pub fn plant(bug: Option<Bug>) {
    PLANTED.with(|planted| planted.set(bug));
}

/// Returns true if this bug is planted.
#[cfg(any(test, feature = "planted"))]
pub fn is_planted(bug: Bug) -> bool {
    PLANTED.with(|planted| planted.get() == Some(bug))
}

/// Always returns false: this build has no planted bugs.
#[cfg(not(any(test, feature = "planted")))]
pub const fn is_planted(_: Bug) -> bool {
    false
}
