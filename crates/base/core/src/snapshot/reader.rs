//! Reads a snapshot item by item, and diagnoses damaged ones.

use std::collections::BTreeSet;
use std::io::{self, Read};

use bytes::Bytes;
use revoada_attest::Digest;

use super::{
    END, ETCD_DIGEST_BYTES, FORMAT, MAGIC, SnapshotEntry, SnapshotError, SnapshotHeader, SnapshotInspection,
    TRAILER_BYTES, format_of, tag,
};
use crate::limits::{
    DOCUMENT_BYTES_MAX, NAME_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX, SNAPSHOT_SECTION_BYTES_MAX, SNAPSHOT_TEXT_BYTES_MAX,
};
use crate::resource::ResourceRef;

const BUFFER_BYTES: usize = 256 * 1024;

/// An item of a snapshot: all resources come first, then the sections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotItem {
    /// A resource.
    Entry(SnapshotEntry),
    /// A section; readers skip those with unknown names.
    Section {
        /// Its name.
        name: String,
        /// Its content.
        content: Bytes,
    },
}

/// Reads and checks a whole snapshot, in little memory whatever its size.
///
/// After `Ok` every byte is intact, the resources are in order, and each is within its limits; the documents are not
/// parsed. Verify a file that can be read twice before you read it: then nothing has to be undone.
///
/// # Errors
/// Every variant of [`SnapshotError`]. Damage and truncation are reported rather than their consequences.
pub fn verify(from: impl Read) -> Result<SnapshotInspection, SnapshotError> {
    let mut reader = SnapshotReader::open(from)?;
    while reader.next_item()?.is_some() {}
    reader.finish()
}

/// Returns the properties of a snapshot; the same as [`verify`], because a damaged file has none to trust.
///
/// # Errors
/// As [`verify`].
pub fn inspect(from: impl Read) -> Result<SnapshotInspection, SnapshotError> {
    verify(from)
}

/// Reads a snapshot item by item.
///
/// The items are within their limits and in order, but may have been altered: only `Ok` from [`Self::finish`] proves
/// that they are intact. Act on nothing before, or call [`verify`] on the same file first. After any error the rest of
/// the file is read to find out whether it was truncated or altered, and that is then the error.
#[derive(Debug)]
pub struct SnapshotReader<R> {
    input: SnapshotInput<R>,
    header: SnapshotHeader,
    stage: SnapshotStage,
    last: Option<ResourceRef>,
    entries: u64,
    resources: Digest,
    sections: Vec<String>,
    section_names: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SnapshotStage {
    Resources,
    Sections,
    End,
}

impl<R: Read> SnapshotReader<R> {
    /// Reads the header. It has a buffer of its own: `from` needs none.
    ///
    /// # Errors
    /// As [`verify`].
    pub fn open(from: R) -> Result<Self, SnapshotError> {
        let mut input = SnapshotInput::new(from);
        let header = match input.header() {
            Ok(header) => header,
            Err(error) => return Err(input.diagnose(error)),
        };
        Ok(Self {
            input,
            header,
            stage: SnapshotStage::Resources,
            last: None,
            entries: 0,
            resources: Digest::default(),
            sections: Vec::new(),
            section_names: BTreeSet::new(),
        })
    }

    /// Returns the header.
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// Returns the next item, `None` after the last.
    ///
    /// # Errors
    /// As [`verify`]; then the reader cannot be used any more.
    pub fn next_item(&mut self) -> Result<Option<SnapshotItem>, SnapshotError> {
        self.item().map_err(|error| self.input.diagnose(error))
    }

    /// Skips the remaining items and checks the digest. After `Ok` every item that was returned is intact.
    ///
    /// # Errors
    /// As [`verify`].
    pub fn finish(mut self) -> Result<SnapshotInspection, SnapshotError> {
        while self.next_item()?.is_some() {}
        let digest = self.input.trailer()?;
        Ok(SnapshotInspection {
            format: FORMAT,
            revision: self.header.revision,
            digest,
            resources: self.resources,
            entries: self.entries,
            bytes: self.input.at + TRAILER_BYTES as u64,
            declaration: self.header.declaration,
            created_by: self.header.created_by,
            sections: self.sections,
        })
    }

    fn item(&mut self) -> Result<Option<SnapshotItem>, SnapshotError> {
        if self.stage == SnapshotStage::Resources {
            self.input.hash_resources = true;
            if let Some(entry) = self.entry()? {
                return Ok(Some(SnapshotItem::Entry(entry)));
            }
            self.stage = SnapshotStage::Sections;
        }
        if self.stage == SnapshotStage::Sections {
            if let Some((name, content)) = self.section()? {
                return Ok(Some(SnapshotItem::Section { name, content }));
            }
            self.stage = SnapshotStage::End;
        }
        Ok(None)
    }

    fn entry(&mut self) -> Result<Option<SnapshotEntry>, SnapshotError> {
        match self.input.byte()? {
            tag::RESOURCE => {}
            tag::RESOURCES_END => {
                self.end_resources()?;
                return Ok(None);
            }
            _ => return Err(self.input.malformed("neither a resource nor the end of the resources")),
        }
        let format = format_of(self.input.byte()?);
        let format = format.ok_or_else(|| self.input.malformed("a document in an unknown format"))?;
        let reference = ResourceRef {
            group: self.input.short("a group")?,
            kind: self.input.short("a kind")?,
            namespace: self.input.short("a namespace")?,
            name: self.input.short("a name")?,
        };
        if self.last.as_ref().is_some_and(|last| *last >= reference) {
            return Err(self.input.malformed("a resource that is out of order"));
        }
        let document = Bytes::from(self.input.sized("a document", DOCUMENT_BYTES_MAX)?);
        self.last = Some(reference.clone());
        self.entries += 1;
        Ok(Some(SnapshotEntry {
            reference,
            format,
            document,
        }))
    }

    fn end_resources(&mut self) -> Result<(), SnapshotError> {
        if self.input.u64()? != self.entries {
            return Err(self.input.malformed("a wrong number of resources"));
        }
        self.input.hash_resources = false;
        let actual = Digest::from_bytes(*self.input.resources.finalize().as_bytes());
        let expected = Digest::from_bytes(self.input.array()?);
        if actual != expected {
            return Err(SnapshotError::Damaged { expected, actual });
        }
        self.resources = actual;
        Ok(())
    }

    fn section(&mut self) -> Result<Option<(String, Bytes)>, SnapshotError> {
        match self.input.byte()? {
            tag::SECTION => {}
            tag::END => {
                return match self.input.available()? {
                    0 => Ok(None),
                    _ => Err(self.input.malformed("bytes between the last section and the trailer")),
                };
            }
            _ => return Err(self.input.malformed("neither a section nor the end")),
        }
        let name = self.input.short("the name of a section")?;
        if !self.section_names.insert(name.clone()) {
            return Err(self.input.malformed("a duplicate section"));
        }
        let mut content = Vec::new();
        loop {
            let chunk = self.input.sized("a chunk of a section", SNAPSHOT_CHUNK_BYTES_MAX)?;
            if chunk.is_empty() {
                break;
            }
            content.extend_from_slice(&chunk);
            self.input
                .bounded("a section", content.len(), SNAPSHOT_SECTION_BYTES_MAX)?;
        }
        self.sections.push(name.clone());
        Ok(Some((name, Bytes::from(content))))
    }
}

/// The file without its trailer: it withholds the last bytes until it knows that they are the last, and hashes the
/// bytes that it returns.
#[derive(Debug)]
struct SnapshotInput<R> {
    from: R,
    buffer: Box<[u8]>,
    /// `buffer[start..end]` was read from the file and not returned yet.
    start: usize,
    end: usize,
    /// `buffer[hashed..start]` was returned and is not hashed yet.
    hashed: usize,
    ended: bool,
    all: blake3::Hasher,
    resources: blake3::Hasher,
    hash_resources: bool,
    /// Number of bytes that were returned.
    at: u64,
}

impl<R: Read> SnapshotInput<R> {
    fn new(from: R) -> Self {
        Self {
            from,
            buffer: vec![0; BUFFER_BYTES].into_boxed_slice(),
            start: 0,
            end: 0,
            hashed: 0,
            ended: false,
            all: blake3::Hasher::new(),
            resources: blake3::Hasher::new(),
            hash_resources: false,
            at: 0,
        }
    }

    fn header(&mut self) -> Result<SnapshotHeader, SnapshotError> {
        // The magic is compared as far as it was read, so that a short file of another kind is not reported as a
        // truncated snapshot.
        self.available()?;
        let there = &self.buffer[..self.end.min(MAGIC.len())];
        if there.is_empty() || !MAGIC.starts_with(there) {
            return Err(SnapshotError::NotASnapshot);
        }
        self.array::<16>()?;
        let found = u32::from_le_bytes(self.array()?);
        if found != FORMAT {
            return Err(match found {
                0 => self.malformed("there is no format 0"),
                _ => SnapshotError::NewerFormat { found, known: FORMAT },
            });
        }
        Ok(SnapshotHeader {
            revision: self.u64()?,
            created_by: self.text("the name of the writer")?,
            declaration: self.text("the declaration")?,
        })
    }

    /// Returns the number of bytes that can be returned without another read; 0 only at the end.
    fn available(&mut self) -> Result<usize, SnapshotError> {
        while self.end - self.start <= TRAILER_BYTES + ETCD_DIGEST_BYTES && !self.ended {
            self.hash();
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            (self.start, self.hashed) = (0, 0);
            match self.from.read(&mut self.buffer[self.end..]) {
                Ok(0) => {
                    self.ended = true;
                    self.drop_etcd_digest();
                }
                Ok(read) => self.end += read,
                Err(source) if source.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(SnapshotError::Read { at: self.at, source }),
            }
        }
        // Until the end is known, what could be the appended digest of etcdctl is withheld too.
        let kept = TRAILER_BYTES + if self.ended { 0 } else { ETCD_DIGEST_BYTES };
        Ok((self.end - self.start).saturating_sub(kept))
    }

    /// Drops the digest that `etcdctl` appended, at the end of the file: the end mark then comes right before it.
    fn drop_etcd_digest(&mut self) {
        let there = &self.buffer[self.start..self.end];
        let without = there
            .len()
            .checked_sub(ETCD_DIGEST_BYTES)
            .map(|length| &there[..length]);
        if without.is_some_and(|without| without.ends_with(&END)) && !there.ends_with(&END) {
            self.end -= ETCD_DIGEST_BYTES;
        }
    }

    fn hash(&mut self) {
        self.all.update(&self.buffer[self.hashed..self.start]);
        self.hashed = self.start;
    }

    fn fill(&mut self, mut to: &mut [u8]) -> Result<(), SnapshotError> {
        while !to.is_empty() {
            let available = self.available()?.min(to.len());
            if available == 0 {
                return Err(SnapshotError::CutShort {
                    bytes: self.at + (self.end - self.start) as u64,
                });
            }
            let (now, later) = to.split_at_mut(available);
            now.copy_from_slice(&self.buffer[self.start..self.start + available]);
            if self.hash_resources {
                self.resources.update(now);
            }
            self.start += available;
            self.at += available as u64;
            to = later;
        }
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let mut array = [0; N];
        self.fill(&mut array)?;
        Ok(array)
    }

    fn byte(&mut self) -> Result<u8, SnapshotError> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn u64(&mut self) -> Result<u64, SnapshotError> {
        self.array().map(u64::from_le_bytes)
    }

    fn bounded(&self, what: &'static str, size: usize, max: usize) -> Result<(), SnapshotError> {
        if size > max {
            return Err(SnapshotError::OutOfBounds {
                what,
                at: self.at,
                size: size as u64,
                max: max as u64,
            });
        }
        Ok(())
    }

    fn exactly(&mut self, size: usize) -> Result<Vec<u8>, SnapshotError> {
        let mut bytes = vec![0; size];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads bytes that follow their length in 32 bits.
    fn sized(&mut self, what: &'static str, max: usize) -> Result<Vec<u8>, SnapshotError> {
        let size = u32::from_le_bytes(self.array()?) as usize;
        self.bounded(what, size, max)?;
        self.exactly(size)
    }

    /// Reads a string that follows its length in 16 bits.
    fn short(&mut self, what: &'static str) -> Result<String, SnapshotError> {
        let size = usize::from(u16::from_le_bytes(self.array()?));
        self.bounded(what, size, NAME_BYTES_MAX)?;
        let bytes = self.exactly(size)?;
        String::from_utf8(bytes).map_err(|_| self.malformed("a string that is not UTF-8"))
    }

    /// Reads a string that follows its length in 32 bits.
    fn text(&mut self, what: &'static str) -> Result<String, SnapshotError> {
        let bytes = self.sized(what, SNAPSHOT_TEXT_BYTES_MAX)?;
        String::from_utf8(bytes).map_err(|_| self.malformed("a string that is not UTF-8"))
    }

    fn malformed(&self, what: &'static str) -> SnapshotError {
        SnapshotError::Malformed { what, at: self.at }
    }

    /// Checks the trailer, after everything before it was returned.
    fn trailer(&mut self) -> Result<Digest, SnapshotError> {
        self.hash();
        let there = &self.buffer[self.start..self.end];
        let bytes = self.at + there.len() as u64;
        let Some((digest, mark)) = there.split_first_chunk::<{ Digest::BYTES }>() else {
            return Err(SnapshotError::CutShort { bytes });
        };
        let expected = Digest::from_bytes(*digest);
        let actual = Digest::from_bytes(*self.all.finalize().as_bytes());
        match (expected == actual, mark == END) {
            (true, true) => Ok(actual),
            (true, false) if mark.len() == END.len() => Err(SnapshotError::Malformed {
                what: "the end mark",
                at: bytes - END.len() as u64,
            }),
            (false, true) => Err(SnapshotError::Damaged { expected, actual }),
            _ => Err(SnapshotError::CutShort { bytes }),
        }
    }

    /// Finds the real cause of an error: reads to the end and reports a damaged or missing trailer, or the error itself
    /// if the trailer is intact.
    fn diagnose(&mut self, error: SnapshotError) -> SnapshotError {
        if matches!(error, SnapshotError::NotASnapshot | SnapshotError::Read { .. }) {
            return error;
        }
        self.hash_resources = false;
        loop {
            match self.available() {
                Ok(0) => break,
                Ok(available) => {
                    self.start += available;
                    self.at += available as u64;
                }
                Err(error) => return error,
            }
        }
        match self.trailer() {
            Ok(_) => error,
            Err(cause) => cause,
        }
    }
}
