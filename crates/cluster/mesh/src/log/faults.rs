//! Fault injection: a test, or a node started with a fault script, makes the disk fail.
//!
//! The engine calls a [`FaultHook`] before each step on the disk. The hook can let the step pass, fail or shorten it,
//! or block until it is released. [`ScriptedFaults`] reads its faults from a line of text, for a separate process.
//!
//! Rejected: a whole file system behind a trait. The tests are about the engine's reaction to the kernel's results, and
//! would test the second file system instead.

use std::fmt::Debug;
use std::io;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex};

/// A step on the disk that the engine is about to take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskStep {
    /// One write that has to be durable when it returns.
    Append {
        /// Number of bytes to write.
        bytes: usize,
    },
    /// Creates the next segment and reserves its space. Runs on the engine's second thread.
    Allocate {
        /// Size of the segment, in bytes.
        bytes: u64,
    },
    /// Makes created or removed names durable. Runs on the engine's second thread, except for the first segment.
    SyncFolder,
}

/// The outcome that a [`FaultHook`] chooses for a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultVerdict {
    /// The step is done.
    Proceed,
    /// The step is not done and fails with this system error number.
    Fail(i32),
    /// The step is done, but its sync fails with this system error number. Only appends have a sync.
    FailSync(i32),
    /// The first system call writes only this many bytes, as the kernel may do; another one has to write the rest.
    Short(usize),
}

/// Decides about each step on the disk. Runs on the thread of the step and may block it.
pub trait FaultHook: Send + Sync + Debug {
    /// Decides the outcome of a step.
    fn before(&self, step: DiskStep) -> FaultVerdict;
}

/// Faults read from a line of text: `what=N` items separated by commas, N counted from 1.
///
/// - `fail-sync=N`: the N-th append and all later ones fail in their sync, with the bytes written;
/// - `hang-sync=N`: the N-th append does not return until [`ScriptedFaults::release`];
/// - `full-disk=N`: from the N-th append on there is no space;
/// - `full-allocate=N`: there is no space for the N-th prepared segment, nor for later ones;
/// - `short-write=N`: the N-th append is written in two system calls.
#[derive(Debug, Default)]
pub struct ScriptedFaults {
    fail_sync: Option<u64>,
    hang_sync: Option<u64>,
    full_disk: Option<u64>,
    full_allocate: Option<u64>,
    short_write: Option<u64>,
    appends: AtomicU64,
    allocations: AtomicU64,
    gate: Mutex<HangingStepGate>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct HangingStepGate {
    hanging: bool,
    released: bool,
}

/// A fault script cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown fault `{item}`: use fail-sync=N, hang-sync=N, full-disk=N, full-allocate=N or short-write=N")]
pub struct FaultScriptError {
    /// The item that was not understood.
    pub item: String,
}

impl FaultScriptError {
    /// Returns the kind for callers that branch.
    pub const fn kind(&self) -> revoada_core::error::ErrorKind {
        revoada_core::error::ErrorKind::Invalid
    }
}

impl FromStr for ScriptedFaults {
    type Err = FaultScriptError;

    fn from_str(script: &str) -> Result<Self, Self::Err> {
        let mut faults = Self::default();
        for item in script.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let unknown = || FaultScriptError { item: item.to_owned() };
            let (what, count) = item.split_once('=').ok_or_else(unknown)?;
            let count = count
                .parse::<u64>()
                .ok()
                .filter(|count| *count > 0)
                .ok_or_else(unknown)?;
            let place = match what {
                "fail-sync" => &mut faults.fail_sync,
                "hang-sync" => &mut faults.hang_sync,
                "full-disk" => &mut faults.full_disk,
                "full-allocate" => &mut faults.full_allocate,
                "short-write" => &mut faults.short_write,
                _ => return Err(unknown()),
            };
            *place = Some(count);
        }
        Ok(faults)
    }
}

impl ScriptedFaults {
    /// Releases hanging steps, now and later.
    pub fn release(&self) {
        self.gate.lock().released = true;
        self.changed.notify_all();
    }

    /// Blocks until a step hangs or was released.
    pub fn wait_until_hanging(&self) {
        let mut gate = self.gate.lock();
        while !gate.hanging && !gate.released {
            self.changed.wait(&mut gate);
        }
    }

    /// Returns the number of appends so far.
    pub fn appends(&self) -> u64 {
        self.appends.load(Ordering::SeqCst)
    }
}

impl FaultHook for ScriptedFaults {
    fn before(&self, step: DiskStep) -> FaultVerdict {
        let reached = |limit: Option<u64>, count: u64| limit.is_some_and(|limit| count >= limit);
        match step {
            DiskStep::Append { bytes } => {
                let count = self.appends.fetch_add(1, Ordering::SeqCst) + 1;
                if self.hang_sync == Some(count) {
                    let mut gate = self.gate.lock();
                    gate.hanging = true;
                    self.changed.notify_all();
                    while !gate.released {
                        self.changed.wait(&mut gate);
                    }
                }
                if reached(self.full_disk, count) {
                    FaultVerdict::Fail(rustix::io::Errno::NOSPC.raw_os_error())
                } else if reached(self.fail_sync, count) {
                    FaultVerdict::FailSync(rustix::io::Errno::IO.raw_os_error())
                } else if self.short_write == Some(count) {
                    FaultVerdict::Short(bytes / 2)
                } else {
                    FaultVerdict::Proceed
                }
            }
            DiskStep::Allocate { .. } => {
                let count = self.allocations.fetch_add(1, Ordering::SeqCst) + 1;
                if reached(self.full_allocate, count) {
                    FaultVerdict::Fail(rustix::io::Errno::NOSPC.raw_os_error())
                } else {
                    FaultVerdict::Proceed
                }
            }
            DiskStep::SyncFolder => FaultVerdict::Proceed,
        }
    }
}

/// Makes the `io::Error` for a system error number.
pub(super) fn error_of(number: i32) -> io::Error {
    io::Error::from_raw_os_error(number)
}
