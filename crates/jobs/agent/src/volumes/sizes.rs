//! The space that volumes take.
//!
//! A container controls what is in its volume, so each folder is opened relative to its parent, and no link is followed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use revoada_scheduler::VolumeSizes;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

/// Time for which a request waits for a measurement, which then goes on for the next request.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Time limit of the measurement of one volume.
const MEASURE_TIME_MAX: Duration = Duration::from_secs(60);
/// The deepest folder that is measured.
const DEPTH_MAX: usize = 128;
/// The most files with several names that are remembered, so that each counts once.
const LINKED_FILES_MAX: usize = 1 << 18;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Measures volumes, one at a time, and remembers the results.
#[derive(Default)]
pub(super) struct VolumeMeter {
    known: Mutex<VolumeSizes>,
    running: Arc<tokio::sync::Mutex<()>>,
}

impl VolumeMeter {
    /// Returns the sizes of these folders; for those that take longer, the results of the last measurement.
    pub async fn measure(self: &Arc<Self>, folders: BTreeMap<String, PathBuf>) -> VolumeSizes {
        self.known.lock().retain(|name, _| folders.contains_key(name));
        if let Ok(running) = Arc::clone(&self.running).try_lock_owned() {
            // Callers rely on the size 0, and the volume may have got files since.
            self.known.lock().retain(|_, bytes| *bytes > 0);
            let meter = Arc::clone(self);
            // A runtime would wait for a blocking task when the node exits.
            drop(std::thread::Builder::new().spawn(move || {
                for (name, folder) in folders {
                    match size_of(&folder) {
                        Ok(bytes) => meter.known.lock().insert(name, bytes),
                        Err(_) => meter.known.lock().remove(&name),
                    };
                }
                drop(running);
            }));
        }
        drop(tokio::time::timeout(WAIT_MAX, self.running.lock()).await);
        self.known.lock().clone()
    }
}

/// Returns the space of everything in a folder, as `du` does. An empty file counts as one byte, so that only an empty
/// volume has the size 0. It blocks.
fn size_of(folder: &Path) -> io::Result<u64> {
    let root = rustix::fs::open(folder, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    size_below(root, 0, Instant::now() + MEASURE_TIME_MAX, &mut BTreeSet::new())
}

fn size_below(folder: OwnedFd, depth: usize, deadline: Instant, linked: &mut BTreeSet<u64>) -> io::Result<u64> {
    let (mut entries, mut bytes) = (Dir::new(folder)?, 0_u64);
    while let Some(entry) = entries.read() {
        let entry = entry?;
        let name = entry.file_name();
        if depth > DEPTH_MAX || Instant::now() > deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let stat = match rustix::fs::statat(entries.fd()?, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) if name == c"." || name == c".." => continue,
            Err(Errno::NOENT) => continue,
            stat => stat?,
        };
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            match rustix::fs::openat(entries.fd()?, name, flags, Mode::empty()) {
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => continue,
                below => bytes = bytes.saturating_add(size_below(below?, depth + 1, deadline, linked)?),
            }
        } else if stat.st_nlink > 1 && linked.len() < LINKED_FILES_MAX && !linked.insert(entry.ino()) {
            continue;
        }
        let blocks = u64::try_from(stat.st_blocks).unwrap_or(0);
        bytes = bytes.saturating_add(blocks.saturating_mul(BLOCK_BYTES).max(1));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_each_file_once_and_neither_holes_nor_the_targets_of_links() {
        let (volume, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let at = |name: &str| volume.path().join(name);
        let megabyte: Vec<u8> = (0..1_u32 << 15)
            .flat_map(|at| *blake3::hash(&at.to_le_bytes()).as_bytes())
            .collect();
        std::fs::create_dir(at("below")).unwrap();
        std::fs::write(at("below/file"), &megabyte).unwrap();
        std::fs::hard_link(at("below/file"), at("again")).unwrap();
        std::fs::File::create(at("sparse")).unwrap().set_len(1 << 30).unwrap();
        std::fs::write(outside.path().join("other"), &megabyte).unwrap();
        std::os::unix::fs::symlink(outside.path(), at("link")).unwrap();
        let bytes = size_of(volume.path()).unwrap();
        assert!((1 << 20..3 << 19).contains(&bytes), "{bytes}");
    }

    #[test]
    fn only_a_volume_without_files_has_the_size_0() {
        let volume = tempfile::tempdir().unwrap();
        assert_eq!(size_of(volume.path()).unwrap(), 0);
        std::fs::write(volume.path().join("empty"), "").unwrap();
        assert!(size_of(volume.path()).unwrap() > 0);
    }
}
