//! An archive on its way from a node, followed by its summary or by the reason why it is incomplete.
//!
//! A frame is its kind in one byte, its length in four bytes in little-endian order, and its bytes. A bare archive could not say
//! why it stops, and GNU tar accepts one that stops between two files.

use std::io::{self, Read, Write};

use crate::entry::ArchiveSummary;
use crate::error::{ArchiveError, ArchiveFailure, unreadable};

/// A part of the archive.
const DATA: u8 = b'd';
/// The result, in JSON.
const END: u8 = b'e';
const END_BYTES_MAX: u64 = 16 << 10;

/// Makes a frame of each write.
pub(crate) struct FrameWriter<'a>(&'a mut dyn Write);

impl<'a> FrameWriter<'a> {
    /// Writes an empty frame. The receiver waits only a minute for the first one, and a look at all files may take longer.
    pub fn begin(output: &'a mut dyn Write) -> io::Result<Self> {
        let mut writer = Self(output);
        writer.frame(DATA, b"")?;
        Ok(writer)
    }

    fn frame(&mut self, kind: u8, bytes: &[u8]) -> io::Result<()> {
        let [a, b, c, d] = u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes();
        self.0.write_all(&[kind, a, b, c, d])?;
        self.0.write_all(bytes)
    }

    pub fn finish(mut self, result: &Result<ArchiveSummary, ArchiveFailure>) -> io::Result<()> {
        self.frame(END, &serde_json::to_vec(result)?)?;
        self.0.flush()
    }
}

impl Write for FrameWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.frame(DATA, bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Reads the archive in the stream that [`send`](crate::send) writes. It reaches the end only if the archive is complete.
pub struct FrameReader<'a> {
    input: &'a mut dyn Read,
    unread_bytes: u64,
    summary: Option<ArchiveSummary>,
}

impl<'a> FrameReader<'a> {
    /// Reads from `input`.
    pub fn new(input: &'a mut dyn Read) -> Self {
        Self {
            input,
            unread_bytes: 0,
            summary: None,
        }
    }

    /// Reads the next part of the archive, and returns its length; 0 at the end.
    ///
    /// # Errors
    /// The sender has failed, or the stream is broken.
    pub fn next_part(&mut self, into: &mut [u8]) -> Result<usize, ArchiveError> {
        self.read(into).map_err(unreadable)
    }

    /// Skips the rest of the archive, and returns the sender's summary.
    ///
    /// # Errors
    /// As for [`Self::next_part`].
    pub fn finish(mut self) -> Result<ArchiveSummary, ArchiveError> {
        io::copy(&mut self, &mut io::sink()).map_err(unreadable)?;
        self.summary.ok_or(ArchiveError::Truncated)
    }
}

impl Read for FrameReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.unread_bytes == 0 && self.summary.is_none() {
            let mut head = [0; 5];
            self.input.read_exact(&mut head)?;
            let [kind, length @ ..] = head;
            match (kind, u64::from(u32::from_le_bytes(length))) {
                (DATA, length) => self.unread_bytes = length,
                (END, length @ ..=END_BYTES_MAX) => {
                    let result: Result<_, ArchiveFailure> = serde_json::from_reader(self.input.take(length))?;
                    self.summary = Some(result.map_err(io::Error::other)?);
                }
                _ => return Err(io::Error::other("the stream has an invalid frame")),
            }
        }
        if self.summary.is_some() || into.is_empty() {
            return Ok(0);
        }
        let count = self.input.take(self.unread_bytes).read(into)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.unread_bytes -= count as u64;
        Ok(count)
    }
}
