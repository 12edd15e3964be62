//! Frees the space of large removed files in pieces, on a thread of its own.
//!
//! A file system that is mounted with `discard` can occupy the disk for tens of milliseconds when it frees a segment or a
//! checkpoint at once, and the log's appends wait behind that. So the file loses its name at once but stays open, and
//! the thread truncates it step by step. Closing it frees the rest, which is also the answer to every error here.
//!
//! Rejected: reusing old segments, which does not help checkpoints and keeps their space.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use revoada_system::durable_file;

/// Bytes that one step frees.
const PIECE_BYTES: u64 = 4 << 20;
/// Length of the pause after a step, as a multiple of the step's duration.
const PAUSES_PER_WORK: u32 = 3;
/// The longest pause, so that a slow disk gets its space back too.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Maximum number of files that wait. Further ones are freed at once.
const WAITING_MAX: usize = 64;

/// The handle of the thread, which starts with the first large file and ends after the handle is dropped.
#[derive(Debug, Default)]
pub(super) struct SpaceReclaimer {
    waiting: OnceLock<SyncSender<RemovedFile>>,
}

/// Keeps the content of `file` while it is open, even after its removal.
pub(super) fn protect(file: &File) {
    // A file system without locks also refuses the exclusive one, so nothing truncates its files.
    drop(file.try_lock_shared());
}

impl SpaceReclaimer {
    /// Removes a file, and frees its space in the background.
    pub fn remove(&self, path: &Path) -> io::Result<()> {
        if let Some(removed) = RemovedFile::remove(path)? {
            drop(self.waiting.get_or_init(start).try_send(removed));
        }
        Ok(())
    }
}

fn start() -> SyncSender<RemovedFile> {
    let (waiting, files) = sync_channel::<RemovedFile>(WAITING_MAX);
    let thread = std::thread::Builder::new().name("revoada-reclaim".to_owned());
    // Without the thread, sending fails and closes the file.
    drop(thread.spawn(move || {
        for removed in files {
            if let Err(error) = removed.shrink(std::thread::sleep) {
                tracing::debug!(%error, "freeing a removed file at once");
            }
        }
    }));
    waiting
}

/// A file that has lost its name and still has its space.
struct RemovedFile {
    file: File,
    folder: PathBuf,
}

impl RemovedFile {
    /// Removes a file, and returns it if it is larger than one piece.
    fn remove(path: &Path) -> io::Result<Option<Self>> {
        // The removal frees a file that cannot be opened at once, or returns the error.
        let file = OpenOptions::new().write(true).open(path).ok();
        std::fs::remove_file(path)?;
        let large = file.filter(|file| file.metadata().is_ok_and(|metadata| metadata.len() > PIECE_BYTES));
        let folder = path.parent().map(Path::to_owned);
        Ok(large.zip(folder).map(|(file, folder)| Self { file, folder }))
    }

    /// Truncates the file in steps, unless a reader has called [`protect`], or it has another name such as a hard link in
    /// a user's backup. A program that copies the folder of a running node may get a truncated file.
    fn shrink(self, mut pause: impl FnMut(Duration)) -> io::Result<()> {
        let metadata = self.file.metadata()?;
        if metadata.nlink() > 0 || self.file.try_lock().is_err() {
            return Ok(());
        }
        // Otherwise a crash could bring the name back with a truncated file, which recovery takes for damage.
        durable_file::sync_folder(&self.folder)?;
        for pieces in (0..metadata.len().div_ceil(PIECE_BYTES)).rev() {
            let began = Instant::now();
            self.file.set_len(pieces * PIECE_BYTES)?;
            pause((began.elapsed() * PAUSES_PER_WORK).min(PAUSE_MAX));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::{NodeFileSystem as _, SystemFiles};

    const BYTES: u64 = 2 * PIECE_BYTES + 1;

    /// A large file, with a handle that does not protect it.
    struct LargeFile {
        folder: tempfile::TempDir,
        path: PathBuf,
        observer: File,
    }

    impl LargeFile {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("large");
            let observer = File::create(&path).unwrap();
            observer.set_len(BYTES).unwrap();
            Self { folder, path, observer }
        }

        fn bytes(&self) -> u64 {
            self.observer.metadata().unwrap().len()
        }

        fn remove(&self) -> RemovedFile {
            RemovedFile::remove(&self.path).unwrap().unwrap()
        }
    }

    #[test]
    fn a_removed_file_shrinks_by_one_piece_between_pauses() {
        let large = LargeFile::new();
        let mut lengths = Vec::new();
        large.remove().shrink(|_| lengths.push(large.bytes())).unwrap();
        assert_eq!(lengths, [2 * PIECE_BYTES, PIECE_BYTES, 0]);
    }

    #[test]
    fn a_file_is_unlinked_at_once_and_its_space_is_freed_in_the_background() {
        let large = LargeFile::new();
        SystemFiles::default().remove_gradually(&large.path).unwrap();
        assert!(!large.path.exists());
        let began = Instant::now();
        while large.bytes() > 0 {
            assert!(began.elapsed() < Duration::from_secs(30), "the file keeps its space");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_reader_keeps_the_content() {
        let large = LargeFile::new();
        let reader = SystemFiles::default().open(&large.path, false).unwrap();
        large.remove().shrink(|_| {}).unwrap();
        assert_eq!(reader.len().unwrap(), BYTES);
    }

    #[test]
    fn a_hard_link_keeps_the_content() {
        let large = LargeFile::new();
        std::fs::hard_link(&large.path, large.folder.path().join("backup")).unwrap();
        large.remove().shrink(|_| {}).unwrap();
        assert_eq!(large.bytes(), BYTES);
    }

    #[test]
    fn a_file_stays_whole_until_its_removal_is_durable() {
        let large = LargeFile::new();
        let removed = large.remove();
        std::fs::remove_dir(large.folder.path()).unwrap();
        removed.shrink(|_| {}).unwrap_err();
        assert_eq!(large.bytes(), BYTES);
    }
}
