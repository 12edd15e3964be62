//! The system calls of the engine, in the order that durability needs.
//!
//! `fallocate` reserves a segment's space, and `pwritev2(RWF_DSYNC)` appends its bytes: one system call that returns
//! when they are durable. Where a file system supports neither, a sparse file and `pwrite` + `fdatasync` do the same,
//! slower.
//!
//! Rejected: filling the next segment with zeros, so that no extent has to be converted by the journal. It was
//! measured to stall every node of a machine for 30 to 45 ms, for a gain within the noise.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::faults::{DiskStep, FaultHook, FaultVerdict, error_of};
use crate::files::{NodeFileSystem, OpenFile};

/// An open segment, with its path for errors.
#[derive(Debug)]
pub(super) struct SegmentFile {
    pub path: PathBuf,
    pub file: Box<dyn OpenFile>,
}

/// The folder of a log.
#[derive(Debug)]
pub(super) struct LogFolder {
    folder: PathBuf,
    files: Arc<dyn NodeFileSystem>,
    faults: Option<Arc<dyn FaultHook>>,
}

impl LogFolder {
    pub fn new(folder: &Path, files: Arc<dyn NodeFileSystem>, faults: Option<Arc<dyn FaultHook>>) -> Self {
        Self {
            folder: folder.to_owned(),
            files,
            faults,
        }
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    pub fn names(&self) -> io::Result<Vec<OsString>> {
        self.files.names(&self.folder)
    }

    pub fn segment_path(&self, number: u64) -> PathBuf {
        self.folder.join(format!("{number:016x}.log"))
    }

    /// Parses the number in a segment's name; returns `None` for other files, which the log leaves alone.
    pub fn segment_number(name: &std::ffi::OsStr) -> Option<u64> {
        let digits = name.to_str()?.strip_suffix(".log")?;
        (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
    }

    pub fn open_segment(&self, number: u64) -> io::Result<SegmentFile> {
        let path = self.segment_path(number);
        let file = self.files.open(&path, true)?;
        Ok(SegmentFile { path, file })
    }

    /// Creates a segment of zeros, with a durable name, and overwrites what an earlier attempt left.
    pub fn create_segment(&self, number: u64, bytes: u64) -> io::Result<SegmentFile> {
        let path = self.segment_path(number);
        let file = self.files.create(&path)?;
        if let Err(error) = self.allocate(&*file, bytes) {
            // The file system reserved all the space that it had before it failed: release it. If the file stays it
            // does no harm, because nothing was written to it.
            drop(self.files.remove(&path));
            return Err(error);
        }
        self.sync_folder()?;
        Ok(SegmentFile { path, file })
    }

    /// Makes the file at least this long and reserves its space, where the file system can do that.
    pub fn allocate(&self, file: &dyn OpenFile, bytes: u64) -> io::Result<()> {
        if let FaultVerdict::Fail(number) = self.verdict(DiskStep::Allocate { bytes }) {
            return Err(error_of(number));
        }
        file.allocate(bytes)?;
        file.sync()
    }

    pub fn sync_folder(&self) -> io::Result<()> {
        if let FaultVerdict::Fail(number) = self.verdict(DiskStep::SyncFolder) {
            return Err(error_of(number));
        }
        self.files.sync_folder(&self.folder)
    }

    pub fn remove_segment(&self, number: u64) -> io::Result<()> {
        self.files.remove(&self.segment_path(number))
    }

    /// Removes a segment while the log is in use; its space may be freed a little later.
    pub fn remove_segment_gradually(&self, number: u64) -> io::Result<()> {
        self.files.remove_gradually(&self.segment_path(number))
    }

    /// Writes all of `bytes` at `offset`, durably. After an error they may or may not be on the disk.
    pub fn append(&self, file: &dyn OpenFile, bytes: &[u8], offset: u64) -> io::Result<()> {
        let (mut limit, mut sync_fault) = (bytes.len(), None);
        match self.verdict(DiskStep::Append { bytes: bytes.len() }) {
            FaultVerdict::Proceed => {}
            FaultVerdict::Fail(number) => return Err(error_of(number)),
            FaultVerdict::FailSync(number) => sync_fault = Some(number),
            FaultVerdict::Short(bytes) => limit = bytes.max(1),
        }
        let mut written = 0;
        while written < bytes.len() {
            let end = bytes.len().min(written + limit);
            written += match file.write_durably(&bytes[written..end], offset + written as u64) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
                Err(error) => return Err(error),
            };
            limit = bytes.len();
        }
        sync_fault.map_or(Ok(()), |number| Err(error_of(number)))
    }

    fn verdict(&self, step: DiskStep) -> FaultVerdict {
        self.faults
            .as_ref()
            .map_or(FaultVerdict::Proceed, |faults| faults.before(step))
    }
}
