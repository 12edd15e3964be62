//! Shows that the files which were read one after the other are those of one instant.
//!
//! Every write renews the change time of its file, and every new, renamed or deleted name that of its folder. If all change times
//! are the same before and after the reading, nothing has changed in between. Rejected: to compare them with the time of the
//! start, which fails for ever after the clock was set back.

use std::path::Path;
use std::time::Duration;

use rustix::fs::{self, FileType, Stat};

use crate::error::{ArchiveError, failed};
use crate::survey::{open_root, walk};

/// More than a tick of the clock of file times. A second write in the same tick leaves the change time as it is.
const TICK: Duration = Duration::from_millis(20);

/// The sum of one hash for the size and the change time of each file and folder, which needs no memory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ChangeTimes(u128);

impl ChangeTimes {
    /// Reads the times, and makes sure that any later write renews one.
    pub fn before_reading(root: &Path) -> Result<Self, ArchiveError> {
        let times = Self::of(root)?;
        std::thread::sleep(TICK);
        // Only the first write to a clean page of a mapped file renews its time.
        fs::syncfs(open_root(root)?).map_err(failed("sync", b""))?;
        Ok(times)
    }

    /// Fails if anything has changed since the times were read.
    pub fn confirm(&self, root: &Path) -> Result<(), ArchiveError> {
        (*self == Self::of(root)?).then_some(()).ok_or(ArchiveError::NoInstant)
    }

    fn of(root: &Path) -> Result<Self, ArchiveError> {
        let root = open_root(root)?;
        let mut sum = hash(&fs::fstat(&root).map_err(failed("open", b""))?);
        walk(root, b".", 0, &[], &mut |_, _, stat| {
            // The users of a named pipe, a socket or a device change no data.
            let kind = FileType::from_raw_mode(stat.st_mode);
            if matches!(kind, FileType::RegularFile | FileType::Directory | FileType::Symlink) {
                sum = sum.wrapping_add(hash(stat));
            }
            Ok(())
        })?;
        Ok(Self(sum))
    }
}

fn hash(stat: &Stat) -> u128 {
    let mut hasher = blake3::Hasher::new();
    for number in [
        i128::from(stat.st_size),
        i128::from(stat.st_ctime),
        i128::from(stat.st_ctime_nsec),
    ] {
        hasher.update(&number.to_le_bytes());
    }
    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    u128::from_le_bytes(bytes)
}
