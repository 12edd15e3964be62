//! The folder in which a node and its guard leave each other the lease and the report.
//!
//! It is in `/run`, which is in memory: nothing there waits for a disk. Rejected: a socket, which both sides would have to
//! connect again after each restart.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada_core::fencing::{BootTime, FenceFileError, FenceLease, GuardReport};
use revoada_system::durable_file::{DurableFile, FileReaders};
use revoada_system::process_stat::boot_id;
use rustix::time::{ClockId, clock_gettime};

/// The node writes it, the guard reads it.
const LEASE: &str = "lease";
/// The guard writes it, the node reads it.
const REPORT: &str = "guard";
/// The node writes it when the guard is not needed any more.
const RELEASE: &str = "released";

/// Returns the current time of this machine's `CLOCK_BOOTTIME`.
pub fn boot_time() -> BootTime {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = Duration::from_secs(now.tv_sec.try_into().unwrap_or_default());
    BootTime::since_boot(seconds + Duration::from_nanos(now.tv_nsec.try_into().unwrap_or_default()))
}

/// The folder of one node and its guard.
#[derive(Debug, Clone)]
pub struct GuardFolder {
    path: PathBuf,
    /// Identifies the boot of this machine.
    boot: String,
}

impl GuardFolder {
    /// Opens the folder, which must exist.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            boot: boot_id()?,
        })
    }

    /// Identifies the present boot of the machine.
    pub fn boot(&self) -> &str {
        &self.boot
    }

    /// Tells the guard to exit without killing anything.
    pub fn release(&self) -> io::Result<()> {
        self.replace(RELEASE, "")
    }

    /// Returns true if the guard has to exit.
    pub fn is_released(&self) -> bool {
        self.path.join(RELEASE).exists()
    }

    /// Withdraws that, for a new guard.
    pub fn withdraw_release(&self) {
        // One that is missing is as good.
        let _ = fs::remove_file(self.path.join(RELEASE));
    }

    /// Deletes all files.
    pub fn clear(&self) {
        for name in [LEASE, REPORT, RELEASE] {
            // One that is missing is as good.
            let _ = fs::remove_file(self.path.join(name));
        }
    }

    /// Writes the lease, which the guard reads at its next check.
    pub fn grant(&self, lease: &FenceLease) -> io::Result<()> {
        self.replace(LEASE, &lease.to_json(&self.boot))
    }

    /// Reads the newest lease, if there is one since the machine's boot.
    pub fn lease(&self) -> io::Result<Option<FenceLease>> {
        self.read(LEASE, FenceLease::parse)
    }

    /// Writes the guard's report.
    pub fn publish(&self, report: &GuardReport) -> io::Result<()> {
        self.replace(REPORT, &report.to_json(&self.boot))
    }

    /// Reads the last report of a guard, if there is one since the machine's boot. The guard may be gone by now: see
    /// [`GuardReport::looked`].
    pub fn report(&self) -> io::Result<Option<GuardReport>> {
        self.read(REPORT, GuardReport::parse)
    }

    fn read<T>(&self, name: &str, parse: fn(&str, &str) -> Result<Option<T>, FenceFileError>) -> io::Result<Option<T>> {
        match fs::read_to_string(self.path.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
            Ok(json) => parse(&json, &self.boot).map_err(|error| io::Error::new(ErrorKind::InvalidData, error)),
        }
    }

    fn replace(&self, name: &str, json: &str) -> io::Result<()> {
        let mut file = DurableFile::create(&self.path.join(name), FileReaders::Owner)?;
        file.write_all(json.as_bytes())?;
        file.commit_without_sync()
    }
}
