//! Points at which a test can kill this process, as by SIGKILL: before and after everything that consensus persists,
//! applies or changes. Two files beside it have none: the progress of the other nodes, which is never synced, and the
//! counter of starts.
//!
//! They are calls in production code. Only tests of real processes enable the feature `failpoints`; without it each
//! call is an empty function. The process reads again and again from a file which points are armed, so a test can arm a
//! process while it runs, and its start too. Rejected: an environment variable alone. A point that only a leader
//! reaches would then kill one leader after the other.

macro_rules! points {
    ($($(#[$about:meta])* $variant:ident = $name:literal,)*) => {
        /// A point at which the process can be killed.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Failpoint {
            $($(#[$about])* $variant,)*
        }

        impl Failpoint {
            /// All points.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The name by which a test arms the point.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

points! {
    /// Before entries are appended; none of them exists anywhere yet.
    BeforeAppend = "before-append",
    /// The entries are queued for the log's writer and can be read.
    AfterAppend = "after-append",
    /// Before a batch is written and synced.
    BeforeSync = "before-sync",
    /// The batch is durable; no callback has run yet.
    AfterSync = "after-sync",
    /// All callbacks of the batch have run.
    AfterDurable = "after-durable",
    /// Before the log switches to the next segment.
    BeforeSegment = "before-segment",
    /// The log has switched; the segment's header is written with its first records.
    AfterSegment = "after-segment",
    /// Before an unneeded segment is removed.
    BeforeRemove = "before-remove",
    /// The segment is removed; the folder is not synced yet.
    AfterRemove = "after-remove",
    /// Before a vote is persisted.
    BeforeVote = "before-vote",
    /// The vote is durable; Raft does not know it yet.
    AfterVote = "after-vote",
    /// Before the first disks of other initial members are persisted.
    BeforeFirstDisks = "before-first-disks",
    /// They are durable; no other node knows it yet.
    AfterFirstDisks = "after-first-disks",
    /// Before entries that another leader does not have are truncated.
    BeforeTruncate = "before-truncate",
    /// They are truncated.
    AfterTruncate = "after-truncate",
    /// Before entries that a checkpoint covers are purged.
    BeforePurge = "before-purge",
    /// The log has accepted the purge.
    AfterPurge = "after-purge",
    /// Before a committed entry is applied.
    BeforeApply = "before-apply",
    /// It is applied; its caller has no answer yet.
    AfterApply = "after-apply",
    /// Before a checkpoint is written.
    BeforeCheckpoint = "before-checkpoint",
    /// It is written and not synced.
    BeforeCheckpointSync = "before-checkpoint-sync",
    /// It is complete and synced, and not renamed into place yet.
    BeforeCheckpointName = "before-checkpoint-name",
    /// It is renamed into place; the folder is not synced yet.
    AfterCheckpointName = "after-checkpoint-name",
    /// It is the current checkpoint.
    AfterCheckpoint = "after-checkpoint",
    /// Before a checkpoint from another node is installed.
    BeforeInstall = "before-install",
    /// It is installed on disk, but not in memory.
    AfterInstall = "after-install",
    /// Before a transition is committed.
    BeforeTransition = "before-transition",
    /// It is committed; nothing has followed from it yet.
    AfterTransition = "after-transition",
    /// Before one step of a membership change is proposed.
    BeforeMembership = "before-membership",
    /// That step is committed; the next one is not.
    AfterMembership = "after-membership",
}

#[cfg(feature = "failpoints")]
mod armed {
    use std::path::PathBuf;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use super::Failpoint;

    static FOLLOWS: AtomicBool = AtomicBool::new(false);
    const POLL_INTERVAL: Duration = Duration::from_millis(10);

    /// This build has failpoints.
    pub const ENABLED: bool = true;

    /// Arms the points listed in `file`, now and whenever the file changes, until the process exits.
    ///
    /// It is text in the language of the crate `fail`: `NAME=return` kills at the next time, `NAME=5*off->return` at
    /// the sixth, `NAME=1%return` at one in a hundred; several are divided by `;`. A missing file is the same as an
    /// empty one.
    pub fn follow(file: PathBuf) {
        FOLLOWS.store(true, Ordering::SeqCst);
        let mut armed = String::new();
        reload(&file, &mut armed);
        let watch = move || {
            loop {
                std::thread::sleep(POLL_INTERVAL);
                reload(&file, &mut armed);
            }
        };
        let started = std::thread::Builder::new()
            .name("revoada-failpoints".to_owned())
            .spawn(watch);
        if let Err(error) = started {
            tracing::error!(%error, "cannot watch the failpoints file");
        }
    }

    fn reload(file: &std::path::Path, armed: &mut String) {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        if text == *armed {
            return;
        }
        for point in Failpoint::ALL {
            fail::remove(point.name());
        }
        for one in text.split(';').map(str::trim).filter(|one| !one.is_empty()) {
            let (name, action) = one.split_once('=').unwrap_or((one, "return"));
            assert!(
                Failpoint::ALL.iter().any(|point| point.name() == name),
                "there is no failpoint {name}"
            );
            if let Err(error) = fail::cfg(name, action) {
                panic!("{one} arms no failpoint: {error}");
            }
        }
        // The test waits for this file before it relies on the points.
        if let Err(error) = std::fs::write(file.with_extension("armed"), &text) {
            tracing::error!(%error, "cannot report the armed failpoints");
        }
        *armed = text;
    }

    /// Kills the process if this point is armed.
    pub fn hit(point: Failpoint) {
        if FOLLOWS.load(Ordering::Relaxed) {
            fail::fail_point!(point.name(), |_| die(point));
        }
    }

    fn die(point: Failpoint) {
        // Shown in the log of the killed process.
        eprintln!("killed at the failpoint {}", point.name());
        let killed = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
        unreachable!("a process that kills itself goes on: {killed:?}");
    }
}

#[cfg(not(feature = "failpoints"))]
mod armed {
    use super::Failpoint;

    /// This build has no failpoints.
    pub const ENABLED: bool = false;

    /// Arms nothing: this build has no failpoints.
    pub fn follow(_: std::path::PathBuf) {}

    /// Does nothing in this build.
    #[inline(always)]
    pub fn hit(_: Failpoint) {}
}

pub use armed::{ENABLED, follow, hit};
