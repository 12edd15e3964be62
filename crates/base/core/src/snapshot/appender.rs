//! Adds a section to a snapshot while another component writes it.

use std::io::{self, Write};

use super::{END, TRAILER_BYTES, tag};
use crate::limits::SNAPSHOT_CHUNK_BYTES_MAX;

/// Size of the end of the sections and the trailer.
const TAIL_BYTES: usize = 1 + TRAILER_BYTES;

/// Forwards a snapshot except for its end, which [`Self::finish`] writes behind one more section.
pub struct SnapshotAppender<'a> {
    to: &'a mut (dyn Write + Send),
    /// The last bytes so far, at most [`TAIL_BYTES`].
    withheld: Vec<u8>,
    forwarded: blake3::Hasher,
}

impl<'a> SnapshotAppender<'a> {
    /// Starts to forward a snapshot to `to`.
    pub fn new(to: &'a mut (dyn Write + Send)) -> Self {
        Self {
            to,
            withheld: Vec::new(),
            forwarded: blake3::Hasher::new(),
        }
    }

    /// Completes the snapshot with a section that it does not have yet. The name and the content must be within the limits
    /// of [`SnapshotWriter::section`](super::SnapshotWriter::section).
    ///
    /// # Errors
    /// The destination fails, or the bytes so far are no intact snapshot: a new digest must not cover damage.
    pub fn finish(mut self, name: &str, content: &[u8]) -> io::Result<()> {
        let digest = self.forwarded.clone().update(&[tag::END]).finalize();
        if self.withheld != [&[tag::END][..], digest.as_bytes(), &END].concat() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot is incomplete"));
        }
        self.forward(&[tag::SECTION])?;
        self.forward(&(name.len() as u16).to_le_bytes())?;
        self.forward(name.as_bytes())?;
        for chunk in content.chunks(SNAPSHOT_CHUNK_BYTES_MAX).chain([&[][..]]) {
            self.forward(&(chunk.len() as u32).to_le_bytes())?;
            self.forward(chunk)?;
        }
        self.forward(&[tag::END])?;
        self.to.write_all(self.forwarded.finalize().as_bytes())?;
        self.to.write_all(&END)?;
        self.to.flush()
    }

    fn forward(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.forwarded.update(bytes);
        self.to.write_all(bytes)
    }
}

impl Write for SnapshotAppender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut pending = std::mem::take(&mut self.withheld);
        pending.extend_from_slice(bytes);
        let ready = pending.len().saturating_sub(TAIL_BYTES);
        self.forward(&pending[..ready])?;
        pending.drain(..ready);
        self.withheld = pending;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
