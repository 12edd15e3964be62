//! Bugs that are planted on purpose, one at a time, to test that the simulation finds them: a checker that never failed
//! proves nothing.
//!
//! They are in production's own code, where such a bug would be, and exist only with the feature `planted`, which only
//! the simulation's tests enable; without it, [`is_planted`] is the constant `false`. The module is in this crate
//! because every other crate of the workspace depends on it.

/// A bug that can be planted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// An append is acknowledged before it is on the disk (Raft §5.3).
    AcknowledgesBeforeSync,
    /// A vote is not written to the disk (Raft §5.2).
    ForgetsTheVote,
    /// A vote is given without a check of the candidate's log (Raft §5.4.1).
    VotesForAnybody,
    /// A role change may follow another at once.
    SkipsDamping,
    /// A linearizable read is served without a confirmation by other nodes (Raft thesis §6.4).
    ReadsStale,
    /// A linearizable read does not wait until its node has applied the confirmed index (Raft thesis §6.4).
    ReadsBeforeApplied,
    /// A watch that resumes on another node skips a revision.
    WatchLosesEvents,
    /// A watch that resumes on another node starts one revision too early.
    WatchRepeatsEvents,
    /// A watch receives the changes of one revision in two parts.
    WatchTearsRevisions,
    /// A watch receives a bookmark before the events that it covers.
    WatchBookmarksEarly,
    /// A watch misses the next revision, and receives it only together with a later one.
    WatchFallsSilent,
    /// A write with an unknown outcome is reported as refused.
    RefusesTheUnknown,
    /// A block is appended whatever its parent is, and its proposer does not check it either.
    ParentIsUnchecked,
    /// A checkpoint claims to hold one entry more than it does.
    CheckpointWithoutTail,
    /// A restore reuses a revision that clients may have seen already (etcd#16028).
    RevisionIsReused,
    /// A restore leaves out the last resource of the snapshot.
    RestoreLosesTheLast,
    /// An acknowledgement of an entry of an older term counts as one of the leader's own (Raft §5.4.2).
    CountsOldTerms,
    /// A node is promoted even if it has not caught up.
    PromotesLaggards,
    /// A write with an unknown outcome is retried.
    RetriesUnknown,
    /// A voter that lost a part of its log may connect again.
    AdmitsForgetful,
    /// A leader trusts the earlier progress of a node, even if it came back with another disk.
    TrustsOldProgress,
    /// A voter may connect whatever disk it has and whatever the others remember of its log, and it stands for election
    /// as well.
    CountsOtherDisks,
    /// A truncation of the log is not written to the disk.
    ForgetsTruncation,
    /// A node has more entries in flight than the limit allows.
    GathersWithoutLimit,
    /// A former leader continues with its earlier plan.
    ActsWhenDeposed,
    /// Some followers receive an entry without its content.
    SendsEmptyEntries,
    /// A demotion is not written to the chain.
    DemotesWithoutABlock,
    /// A witness signs another digest than the block's, and nobody verifies the signature.
    WitnessesAnotherBlock,
    /// The answers of a batch go to the wrong callers.
    AnswersInAnotherOrder,
    /// A membership change counts as committed as soon as it was sent, so that the next one starts too early (Raft
    /// thesis §4.1).
    ChangesMembersAtOnce,
    /// A permit admits a second machine.
    ReusesPermits,
    /// A declaration replaces another one than its operator has seen.
    DeclaresBlindly,
    /// A new leader counts the silence of fenced nodes from before it took office.
    FencesAtOnce,
    /// A leader renews the leases of fenced nodes without a confirmation by other nodes.
    RenewsAlone,
    /// The leader of an old cluster writes before it has raised the feature level.
    WritesBelowOldestLevel,
    /// The leader lets one node after the other try a declaration with which none can start.
    IgnoresRefusals,
    /// An untrusted node may connect as if it were a member.
    TrustsEveryNode,
    /// The leader replaces exclusive allocations as soon as their supervisors should have sent SIGKILL.
    FencesJobsEarly,
    /// An agent does not repeat the states of a heartbeat that got no answer.
    DropsUnansweredReports,
    /// The scheduler forgets where an instance has its data when that node is down.
    ForgetsDataOfLostWork,
}

impl Bug {
    /// All of them, by their names on the command line.
    pub const ALL: [(&'static str, Self); 40] = [
        ("acknowledges-before-sync", Self::AcknowledgesBeforeSync),
        ("forgets-the-vote", Self::ForgetsTheVote),
        ("votes-for-anybody", Self::VotesForAnybody),
        ("skips-damping", Self::SkipsDamping),
        ("reads-stale", Self::ReadsStale),
        ("reads-before-applied", Self::ReadsBeforeApplied),
        ("watch-loses-events", Self::WatchLosesEvents),
        ("watch-repeats-events", Self::WatchRepeatsEvents),
        ("watch-tears-revisions", Self::WatchTearsRevisions),
        ("watch-bookmarks-early", Self::WatchBookmarksEarly),
        ("watch-falls-silent", Self::WatchFallsSilent),
        ("refuses-the-unknown", Self::RefusesTheUnknown),
        ("parent-is-unchecked", Self::ParentIsUnchecked),
        ("checkpoint-without-tail", Self::CheckpointWithoutTail),
        ("revision-is-reused", Self::RevisionIsReused),
        ("restore-loses-the-last", Self::RestoreLosesTheLast),
        ("counts-old-terms", Self::CountsOldTerms),
        ("promotes-laggards", Self::PromotesLaggards),
        ("retries-unknown", Self::RetriesUnknown),
        ("admits-forgetful", Self::AdmitsForgetful),
        ("trusts-old-progress", Self::TrustsOldProgress),
        ("counts-other-disks", Self::CountsOtherDisks),
        ("forgets-truncation", Self::ForgetsTruncation),
        ("gathers-without-limit", Self::GathersWithoutLimit),
        ("acts-when-deposed", Self::ActsWhenDeposed),
        ("sends-empty-entries", Self::SendsEmptyEntries),
        ("demotes-without-a-block", Self::DemotesWithoutABlock),
        ("witnesses-another-block", Self::WitnessesAnotherBlock),
        ("answers-in-another-order", Self::AnswersInAnotherOrder),
        ("changes-members-at-once", Self::ChangesMembersAtOnce),
        ("reuses-permits", Self::ReusesPermits),
        ("declares-blindly", Self::DeclaresBlindly),
        ("fences-at-once", Self::FencesAtOnce),
        ("renews-alone", Self::RenewsAlone),
        ("writes-below-oldest-level", Self::WritesBelowOldestLevel),
        ("ignores-refusals", Self::IgnoresRefusals),
        ("trusts-every-node", Self::TrustsEveryNode),
        ("fences-jobs-early", Self::FencesJobsEarly),
        ("drops-unanswered-reports", Self::DropsUnansweredReports),
        ("forgets-data-of-lost-work", Self::ForgetsDataOfLostWork),
    ];
}

#[cfg(feature = "planted")]
std::thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Plants a bug on this thread, instead of the previous one.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.with(|planted| planted.set(bug));
}

/// Returns true if this bug is planted.
#[cfg(feature = "planted")]
pub fn is_planted(bug: Bug) -> bool {
    PLANTED.with(|planted| planted.get() == Some(bug))
}

/// Always returns false: this build has no planted bugs.
#[cfg(not(feature = "planted"))]
pub const fn is_planted(_: Bug) -> bool {
    false
}
