//! Writes a large file without delaying other traffic.
//!
//! A checkpoint that is written at full speed takes a processor from the clients' writes, and its one sync at the end
//! fills the disk's queue before them: this dominates the tail latency of the writes. So it is written in
//! pieces: each goes to the disk at once, and then the thread pauses for a multiple of the time that the piece took. On
//! an idle machine the pieces are fast and the pauses short; under load both grow. Rejected: a fixed rate in bytes per
//! second, which fits only one machine; and a sync after each piece, which commits the file system's journal and delays
//! the log's appends.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use revoada_core::limits::{CHECKPOINT_PIECE_BYTES, CHECKPOINT_RESTS_PER_WORK};

use crate::files::OpenFile;

/// A file that is written sequentially, in pieces with pauses. The owner syncs it.
pub(super) struct PacedFileWriter {
    file: Box<dyn OpenFile>,
    written: u64,
    handed_over: u64,
    began: Instant,
}

impl PacedFileWriter {
    /// Writes to `file`, which is empty.
    pub fn new(file: Box<dyn OpenFile>) -> Self {
        Self {
            file,
            written: 0,
            handed_over: 0,
            began: Instant::now(),
        }
    }

    /// The file.
    pub fn file(&self) -> &dyn OpenFile {
        &*self.file
    }

    fn rest(&mut self) {
        let worked = self.began.elapsed();
        let pause = (worked * CHECKPOINT_RESTS_PER_WORK).min(Duration::from_secs(1));
        self.file.rest(self.handed_over..self.written, pause);
        self.handed_over = self.written;
        self.began = Instant::now();
    }
}

impl Write for PacedFileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.written)?;
        self.written += bytes.len() as u64;
        if self.written - self.handed_over >= CHECKPOINT_PIECE_BYTES {
            self.rest();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
