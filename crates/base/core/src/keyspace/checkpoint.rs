//! The encoding of the whole keyspace, which a node writes in the background and starts from after a restart.
//!
//! The layout is flat and little-endian: header, leases, entries in key order, events in order. Each version is written
//! once, as an entry or as the previous version of an event: the version that an event wrote is the previous one of the
//! key's next event, or the entry. So a checkpoint is about as large as the memory that it describes, and reading it
//! shares versions between the map and the history as they were shared before.
//!
//! Rejected: CBOR by serde, as for operations. It is no shorter for records of fixed shape, three times slower, and
//! leaves the check of each length against its bound to a library.
//!
//! The container protects the integrity (it checksums the file). Decoding bounds every length before it allocates and
//! checks the invariants of the keyspace, so that any bytes at all result in a keyspace or an error.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::mem;
use std::sync::Arc;

use bytes::Bytes;

use super::entry::{KeyVersion, NO_LEASE, Revision};
use super::history::KeyspaceChange;
use super::map::MapKey;
use super::{FIRST_REVISION, KeyspaceView, REVISION_MAX};
use crate::error::ErrorKind;
use crate::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

const MAGIC: [u8; 8] = *b"rvdstate";
const FORMAT: u32 = 1;
/// Bytes that are buffered before each write.
const BUFFER_BYTES: usize = 64 * 1024;
/// Flags of an event: it writes a version, and it supersedes one.
const WRITES: u8 = 1;
const ENDS: u8 = 2;

/// A failure to read a checkpoint of the keyspace.
#[derive(Debug, thiserror::Error)]
pub enum KeyspaceCheckpointError {
    /// The file does not begin as a checkpoint does.
    #[error("this is not a keyspace checkpoint")]
    NotACheckpoint,
    /// A newer version of revoada wrote it.
    #[error("the checkpoint has format {found}, and this version of revoada reads up to {known}: use a newer one")]
    NewerFormat {
        /// The format found.
        found: u32,
        /// The newest that this version reads.
        known: u32,
    },
    /// The data ends too early.
    #[error("the checkpoint is truncated")]
    CutShort,
    /// The data is inconsistent.
    #[error("the checkpoint is damaged: {what}")]
    Malformed {
        /// The inconsistency.
        what: &'static str,
    },
    /// Reading failed.
    #[error("reading the checkpoint failed")]
    Read {
        /// The I/O error.
        #[source]
        source: io::Error,
    },
}

impl KeyspaceCheckpointError {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NotACheckpoint | Self::CutShort | Self::Malformed { .. } => ErrorKind::Invalid,
            Self::NewerFormat { .. } => ErrorKind::Unsupported,
            Self::Read { .. } => ErrorKind::Unavailable,
        }
    }
}

impl KeyspaceView {
    /// Writes the complete state: entries, history, leases. The same state gives the same bytes, on every node.
    /// It writes in large pieces, so `to` needs no buffer; it does not flush.
    ///
    /// It consumes the state and frees each event once it is written. A slow writer of a clone, while the original goes
    /// on and is compacted, would otherwise keep the whole history in memory a second time. Compaction and this
    /// function both start at the oldest event, so the clone alone holds only what this function has not written yet.
    ///
    /// # Errors
    /// Errors of writing to `to`; the output so far is then useless.
    pub fn write_checkpoint(mut self, to: &mut impl Write) -> io::Result<()> {
        let mut out = CheckpointOutput {
            to,
            buffer: Vec::with_capacity(BUFFER_BYTES + 4096),
        };
        out.bytes(&MAGIC)?;
        out.u32(FORMAT)?;
        out.u64(self.revision)?;
        out.u64(self.compacted)?;
        out.u64(self.history.complete_from())?;
        out.u64(self.leases.len() as u64)?;
        out.u64(self.current.len() as u64)?;
        out.u64(self.history.len() as u64)?;
        for (id, lease) in self.leases.iter() {
            out.u64(id)?;
            out.u64(lease.ttl_ms)?;
            out.u64(lease.expires_at_ms)?;
        }
        for (key, version) in self.current.iter() {
            out.key(key)?;
            out.version(version)?;
        }
        while let Some(change) = self.history.take_oldest() {
            let writes = if change.version.is_some() { WRITES } else { 0 };
            let ends = if change.previous.is_some() { ENDS } else { 0 };
            out.bytes(&[writes | ends])?;
            out.u64(change.revision)?;
            out.key(&change.key)?;
            if let Some(previous) = &change.previous {
                out.version(previous)?;
            }
        }
        out.finish()
    }

    /// Reads what [`Self::write_checkpoint`] wrote, and not a byte more: give it a buffered reader.
    ///
    /// # Errors
    /// Every variant of [`KeyspaceCheckpointError`]. Altered bytes may still decode: the caller has to checksum what it stores.
    pub fn read_checkpoint(from: impl Read) -> Result<Self, KeyspaceCheckpointError> {
        let mut input = CheckpointInput { from };
        if input.array::<8>()? != MAGIC {
            return Err(KeyspaceCheckpointError::NotACheckpoint);
        }
        match input.u32()? {
            FORMAT => {}
            0 => return Err(malformed("there is no format 0")),
            found => return Err(KeyspaceCheckpointError::NewerFormat { found, known: FORMAT }),
        }
        let mut keyspace = Self::new();
        keyspace.revision = input.u64()?;
        keyspace.compacted = input.u64()?;
        let complete_from = input.u64()?;
        let newest = keyspace.revision;
        let consistent = (FIRST_REVISION..=REVISION_MAX).contains(&newest)
            && keyspace.compacted <= newest
            && (keyspace.oldest_readable()..=newest + 1).contains(&complete_from);
        if !consistent {
            return Err(malformed("the revisions of the header are inconsistent"));
        }
        keyspace.history.cut(complete_from);
        let (leases, entries, events) = (input.u64()?, input.u64()?, input.u64()?);
        keyspace.read_leases(&mut input, leases)?;
        keyspace.read_entries(&mut input, entries)?;
        keyspace.read_events(&mut input, events)?;
        Ok(keyspace)
    }

    fn read_leases(
        &mut self,
        input: &mut CheckpointInput<impl Read>,
        count: u64,
    ) -> Result<(), KeyspaceCheckpointError> {
        let mut last = NO_LEASE;
        for _ in 0..count {
            let (id, ttl_ms, expires_at_ms) = (input.u64()?, input.u64()?, input.u64()?);
            if id <= last {
                return Err(malformed("the leases are not in order"));
            }
            self.leases.insert(id, ttl_ms, expires_at_ms);
            last = id;
        }
        Ok(())
    }

    fn read_entries(
        &mut self,
        input: &mut CheckpointInput<impl Read>,
        count: u64,
    ) -> Result<(), KeyspaceCheckpointError> {
        let mut last = MapKey::new();
        for _ in 0..count {
            let key = input.key()?;
            let version = input.version(self.revision)?;
            if key <= last {
                return Err(malformed("the keys are not in order"));
            }
            if version.lease != NO_LEASE {
                if !self.leases.contains(version.lease) {
                    return Err(malformed("a key is attached to a lease that does not exist"));
                }
                self.leases.attach(version.lease, key.clone());
            }
            self.data_bytes += (key.len() + version.value.len()) as u64;
            last = key.clone();
            self.current.insert(key, Arc::new(version));
        }
        Ok(())
    }

    fn read_events(
        &mut self,
        input: &mut CheckpointInput<impl Read>,
        count: u64,
    ) -> Result<(), KeyspaceCheckpointError> {
        let mut changes: Vec<KeyspaceChange> = Vec::new();
        // The index of each key's newest event so far; the version that this event wrote is not known yet.
        let mut newest: BTreeMap<MapKey, usize> = BTreeMap::new();
        let mut writes: Vec<bool> = Vec::new();
        for _ in 0..count {
            let flags = input.array::<1>()?[0];
            if flags == 0 || flags > (WRITES | ENDS) {
                return Err(malformed("an event neither writes nor deletes"));
            }
            let revision = input.u64()?;
            let mut key = input.key()?;
            let previous = if flags & ENDS == 0 {
                None
            } else {
                Some(Arc::new(input.version(revision)?))
            };
            let after = changes
                .last()
                .map_or(self.history.complete_from(), |last| last.revision);
            if revision < after || revision > self.revision {
                return Err(malformed("the events are not in order"));
            }
            match newest.get_mut(&key) {
                Some(newest) => {
                    let before = mem::replace(newest, changes.len());
                    let expected = writes[before].then_some(changes[before].revision);
                    if previous.as_ref().map(|previous| previous.mod_revision) != expected {
                        return Err(malformed(
                            "an event does not replace the version of the event before it",
                        ));
                    }
                    changes[before].version = previous.clone();
                    key = changes[before].key.clone();
                }
                None => {
                    if let Some((shared, _)) = self.current.get_key_value(key.as_ref()) {
                        key = shared.clone();
                    }
                    newest.insert(key.clone(), changes.len());
                }
            }
            let sub = match changes.last() {
                Some(last) if last.revision == revision => last.sub + 1,
                _ => 0,
            };
            writes.push(flags & WRITES != 0);
            changes.push(KeyspaceChange {
                revision,
                sub,
                key,
                version: None,
                previous,
            });
        }
        for (key, index) in newest {
            let current = self.current.get(key.as_ref());
            let expected = writes[index].then_some(changes[index].revision);
            if current.map(|version| version.mod_revision) != expected {
                return Err(malformed("the last event of a key did not write its current version"));
            }
            changes[index].version = current.cloned();
        }
        for change in changes {
            self.history.record(change);
        }
        Ok(())
    }
}

fn malformed(what: &'static str) -> KeyspaceCheckpointError {
    KeyspaceCheckpointError::Malformed { what }
}

/// Buffers small fields for large writes.
struct CheckpointOutput<'a, W: Write> {
    to: &'a mut W,
    buffer: Vec<u8>,
}

impl<W: Write> CheckpointOutput<'_, W> {
    fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES {
            self.to.write_all(&self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }

    fn u32(&mut self, number: u32) -> io::Result<()> {
        self.bytes(&number.to_le_bytes())
    }

    fn u64(&mut self, number: u64) -> io::Result<()> {
        self.bytes(&number.to_le_bytes())
    }

    fn length(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        self.u32(length)
    }

    fn key(&mut self, key: &[u8]) -> io::Result<()> {
        self.length(key)?;
        self.bytes(key)
    }

    fn version(&mut self, version: &KeyVersion) -> io::Result<()> {
        self.u64(version.create_revision)?;
        self.u64(version.mod_revision)?;
        self.u64(version.version)?;
        self.u64(version.lease)?;
        self.length(&version.value)?;
        self.bytes(&version.value)
    }

    fn finish(self) -> io::Result<()> {
        self.to.write_all(&self.buffer)
    }
}

/// Reads fields and checks each length against its bound.
struct CheckpointInput<R> {
    from: R,
}

impl<R: Read> CheckpointInput<R> {
    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), KeyspaceCheckpointError> {
        self.from.read_exact(buffer).map_err(|source| match source.kind() {
            io::ErrorKind::UnexpectedEof => KeyspaceCheckpointError::CutShort,
            _ => KeyspaceCheckpointError::Read { source },
        })
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], KeyspaceCheckpointError> {
        let mut array = [0; N];
        self.fill(&mut array)?;
        Ok(array)
    }

    fn u32(&mut self) -> Result<u32, KeyspaceCheckpointError> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, KeyspaceCheckpointError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads bytes that follow their length; `max` bounds the allocation.
    fn sized(&mut self, max: usize, what: &'static str) -> Result<Vec<u8>, KeyspaceCheckpointError> {
        let length = self.u32()? as usize;
        if length > max {
            return Err(malformed(what));
        }
        let mut bytes = vec![0; length];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn key(&mut self) -> Result<MapKey, KeyspaceCheckpointError> {
        let key = self.sized(KEY_BYTES_MAX, "a key is too long")?;
        if key.is_empty() {
            Err(malformed("a key is empty"))
        } else {
            Ok(MapKey::from(key))
        }
    }

    /// Reads a version that was written at `newest` or before.
    fn version(&mut self, newest: Revision) -> Result<KeyVersion, KeyspaceCheckpointError> {
        let [create_revision, mod_revision, version, lease] = [self.u64()?, self.u64()?, self.u64()?, self.u64()?];
        let in_order = create_revision > 0 && create_revision <= mod_revision && mod_revision <= newest;
        if !in_order || !(1..=REVISION_MAX).contains(&version) {
            return Err(malformed("the revisions of a version are inconsistent"));
        }
        let value = self.sized(VALUE_BYTES_MAX, "a value is too long")?;
        Ok(KeyVersion {
            create_revision,
            mod_revision,
            version,
            lease,
            value: Bytes::from(value),
        })
    }
}
