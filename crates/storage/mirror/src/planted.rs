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
    /// A new writer opens before its own promises have ended.
    OpensWithoutWaiting,
    /// A restarted engine forgets that it may have promised.
    ForgetsPromisesAtStart,
    /// The writer needs no promise from a copy that it has only proposed.
    NeedsNoPromiseOfProposed,
    /// One promise suffices instead of all.
    NeedsOnePromise,
    /// The writer stops needing a promise before the drop is committed.
    NeedsNoPromiseDuringDrop,
    /// A copy promises to the writer of a lower epoch.
    PromisesToLowerEpoch,
    /// A promise counts from its arrival.
    CountsPromiseFromArrival,
    /// The wait of a new writer has no margin for the rates of clocks.
    IgnoresClockRates,
    /// The writer adds a copy whose promise ends before the guard's deadline.
    AddsWithShortPromise,
    /// The guard thaws a user of which only one volume is renewed.
    ThawsByOneVolume,
    /// A writer without partners goes on without a leader, while an operator accepts a loss.
    RunsWithoutLeader,
    /// A copy writes before the cleared stamp is durable.
    WritesBeforeClearing,
    /// A copy stores a stamp before its image is synced.
    StampsBeforeSync,
    /// A joining copy takes stamps.
    JoiningCopyTakesStamps,
    /// A restarted engine trusts a cleared stamp that is not synced.
    TrustsUnsyncedClear,
    /// After a disk error, a copy takes stamps for cleared that it only meant to clear.
    KeepsStampsAfterError,
    /// A discard clears no stamp.
    DiscardKeepsStamps,
}

impl Bug {
    /// The bugs that lose flushed writes.
    pub const OF_DURABILITY: [Self; 6] = [
        Self::AcknowledgesBeforeDrop,
        Self::AddsBeforeWaiting,
        Self::SkipsEpochCheck,
        Self::KeepsMembersAfterCrash,
        Self::IgnoresFailedSync,
        Self::PromotesJoining,
    ];
    /// The bugs that let a user of an earlier epoch run.
    pub const OF_PROMISES: [Self; 11] = [
        Self::OpensWithoutWaiting,
        Self::ForgetsPromisesAtStart,
        Self::NeedsNoPromiseOfProposed,
        Self::NeedsOnePromise,
        Self::NeedsNoPromiseDuringDrop,
        Self::PromisesToLowerEpoch,
        Self::CountsPromiseFromArrival,
        Self::IgnoresClockRates,
        Self::AddsWithShortPromise,
        Self::ThawsByOneVolume,
        Self::RunsWithoutLeader,
    ];
    /// The bugs that leave different chunks with one stamp.
    pub const OF_STAMPS: [Self; 6] = [
        Self::WritesBeforeClearing,
        Self::StampsBeforeSync,
        Self::JoiningCopyTakesStamps,
        Self::TrustsUnsyncedClear,
        Self::KeepsStampsAfterError,
        Self::DiscardKeepsStamps,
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
