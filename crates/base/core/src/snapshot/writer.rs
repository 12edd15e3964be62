//! Writes a snapshot, resource by resource.

use std::collections::BTreeSet;
use std::io::{self, Write};

use revoada_attest::Digest;

use super::{END, FORMAT, MAGIC, SnapshotHeader, SnapshotInspection, format_number, section, tag};
use crate::error::ErrorKind;
use crate::limits::{
    DOCUMENT_BYTES_MAX, NAME_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX, SNAPSHOT_SECTION_BYTES_MAX, SNAPSHOT_TEXT_BYTES_MAX,
};
use crate::resource::{ResourceFormat, ResourceRef};

/// Bytes that are buffered before they are hashed and written.
const BUFFER_BYTES: usize = 256 * 1024;

/// A failure to write a snapshot. The output so far is not a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum WriteSnapshotError {
    /// The resources must come in the order of their references, each once.
    #[error("{reference} is out of order: write the resources sorted by their references")]
    OutOfOrder {
        /// The resource that came too late, or a second time.
        reference: ResourceRef,
    },
    /// An element is too large.
    #[error("{what} has {size} bytes, and the maximum is {max}")]
    TooLarge {
        /// The element.
        what: &'static str,
        /// Its size.
        size: usize,
        /// The largest.
        max: usize,
    },
    /// The resources come before all sections.
    #[error("a resource was added after a section: write all resources first")]
    ResourceBehindSection,
    /// Each section may occur only once.
    #[error("the section {name:?} already exists")]
    SectionTwice {
        /// Its name.
        name: String,
    },
    /// The destination failed.
    #[error("writing the snapshot failed")]
    Write {
        /// The I/O error.
        #[source]
        source: io::Error,
    },
}

impl WriteSnapshotError {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::OutOfOrder { .. }
            | Self::TooLarge { .. }
            | Self::ResourceBehindSection
            | Self::SectionTwice { .. } => ErrorKind::Invalid,
            Self::Write { .. } => ErrorKind::Unavailable,
        }
    }
}

/// Writes a snapshot: resources in the order of their references, then sections, then [`Self::finish`], without which
/// the file is truncated. After an error the file is useless. It has a buffer of its own: `to` needs none.
#[derive(Debug)]
pub struct SnapshotWriter<W: Write> {
    to: W,
    header: SnapshotHeader,
    buffer: Vec<u8>,
    /// Index in the buffer from which on `resources` has not hashed the resource section.
    unhashed: usize,
    written: u64,
    all: blake3::Hasher,
    resources: blake3::Hasher,
    resources_digest: Option<Digest>,
    entries: u64,
    last: Option<ResourceRef>,
    sections: BTreeSet<String>,
    section_order: Vec<String>,
}

/// The result of [`SnapshotWriter::finish`].
#[derive(Debug)]
pub struct FinishedSnapshot<W> {
    /// The destination, flushed but not synced.
    pub sink: W,
    /// The summary of the written snapshot.
    pub inspection: SnapshotInspection,
}

impl<W: Write> SnapshotWriter<W> {
    /// Starts a snapshot.
    ///
    /// # Errors
    /// A string of the header is too long, or the destination fails.
    pub fn new(to: W, header: SnapshotHeader) -> Result<Self, WriteSnapshotError> {
        let mut writer = Self {
            to,
            header: header.clone(),
            buffer: Vec::with_capacity(BUFFER_BYTES + 4096),
            unhashed: 0,
            written: 0,
            all: blake3::Hasher::new(),
            resources: blake3::Hasher::new(),
            resources_digest: None,
            entries: 0,
            last: None,
            sections: BTreeSet::new(),
            section_order: Vec::new(),
        };
        let (created_by, declaration) = (header.created_by.as_bytes(), header.declaration.as_bytes());
        within("the name of the writer", created_by, SNAPSHOT_TEXT_BYTES_MAX)?;
        within("the declaration", declaration, SNAPSHOT_TEXT_BYTES_MAX)?;
        writer.put(&MAGIC);
        writer.put(&FORMAT.to_le_bytes());
        writer.put(&header.revision.to_le_bytes());
        writer.sized(created_by);
        writer.sized(declaration);
        writer.unhashed = writer.buffer.len();
        Ok(writer)
    }

    /// Adds a resource.
    ///
    /// # Errors
    /// It is out of order or too large, a section was written already, or the destination fails.
    pub fn entry(
        &mut self,
        reference: &ResourceRef,
        format: ResourceFormat,
        document: &[u8],
    ) -> Result<(), WriteSnapshotError> {
        if self.resources_digest.is_some() {
            return Err(WriteSnapshotError::ResourceBehindSection);
        }
        if self.last.as_ref().is_some_and(|last| last >= reference) {
            return Err(WriteSnapshotError::OutOfOrder {
                reference: reference.clone(),
            });
        }
        within("a document", document, DOCUMENT_BYTES_MAX)?;
        let ResourceRef {
            group,
            kind,
            namespace,
            name,
        } = reference;
        let parts = [
            ("a group", group),
            ("a kind", kind),
            ("a namespace", namespace),
            ("a name", name),
        ];
        for (what, part) in parts {
            within(what, part.as_bytes(), NAME_BYTES_MAX)?;
        }
        self.put(&[tag::RESOURCE, format_number(format)]);
        for (_, part) in parts {
            self.short(part);
        }
        self.sized(document);
        self.entries += 1;
        self.last = Some(reference.clone());
        self.flush_if_large()
    }

    /// Adds a section that other backends skip. All resources must have been added.
    ///
    /// # Errors
    /// The name was used already, something is too large, or the destination fails.
    pub fn section(&mut self, name: &str, content: &[u8]) -> Result<(), WriteSnapshotError> {
        within("the name of a section", name.as_bytes(), NAME_BYTES_MAX)?;
        within("a section", content, SNAPSHOT_SECTION_BYTES_MAX)?;
        if !self.sections.insert(name.to_owned()) {
            return Err(WriteSnapshotError::SectionTwice { name: name.to_owned() });
        }
        self.section_order.push(name.to_owned());
        self.end_resources();
        self.put(&[tag::SECTION]);
        self.short(name);
        for chunk in content.chunks(SNAPSHOT_CHUNK_BYTES_MAX) {
            self.sized(chunk);
            self.flush_if_large()?;
        }
        self.sized(&[]);
        self.flush_if_large()
    }

    /// Adds zeros so that the length of the whole file is a multiple of `multiple`, which is at most
    /// [`SNAPSHOT_CHUNK_BYTES_MAX`]. Nothing may be added after them.
    ///
    /// # Errors
    /// As [`Self::section`].
    pub fn pad(&mut self, multiple: usize) -> Result<(), WriteSnapshotError> {
        self.end_resources();
        // A tag, the name, the only chunk's length, the end of the section; the end of the file.
        let frame = 1 + 2 + section::PADDING.len() + 4 + 4 + 1 + super::TRAILER_BYTES;
        let length = (self.written as usize % multiple + self.buffer.len() + frame) % multiple;
        self.section(section::PADDING, &vec![0; multiple - length])
    }

    /// Completes the snapshot.
    ///
    /// # Errors
    /// The destination fails.
    pub fn finish(mut self) -> Result<FinishedSnapshot<W>, WriteSnapshotError> {
        let resources = self.end_resources();
        self.put(&[tag::END]);
        self.flush()?;
        let digest = Digest::from_bytes(*self.all.finalize().as_bytes());
        let failed = |source| WriteSnapshotError::Write { source };
        self.to.write_all(digest.as_bytes()).map_err(failed)?;
        self.to.write_all(&END).map_err(failed)?;
        self.to.flush().map_err(failed)?;
        let inspection = SnapshotInspection {
            format: FORMAT,
            revision: self.header.revision,
            digest,
            resources,
            entries: self.entries,
            bytes: self.written + super::TRAILER_BYTES as u64,
            declaration: self.header.declaration,
            created_by: self.header.created_by,
            sections: self.section_order,
        };
        Ok(FinishedSnapshot {
            sink: self.to,
            inspection,
        })
    }

    fn end_resources(&mut self) -> Digest {
        if let Some(digest) = self.resources_digest {
            return digest;
        }
        self.put(&[tag::RESOURCES_END]);
        self.put(&self.entries.to_le_bytes());
        self.resources.update(&self.buffer[self.unhashed..]);
        let digest = Digest::from_bytes(*self.resources.finalize().as_bytes());
        self.put(digest.as_bytes());
        self.resources_digest = Some(digest);
        digest
    }

    fn flush_if_large(&mut self) -> Result<(), WriteSnapshotError> {
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> Result<(), WriteSnapshotError> {
        if self.resources_digest.is_none() {
            self.resources.update(&self.buffer[self.unhashed..]);
        }
        self.all.update(&self.buffer);
        self.to
            .write_all(&self.buffer)
            .map_err(|source| WriteSnapshotError::Write { source })?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        self.unhashed = 0;
        Ok(())
    }

    fn put(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Writes bytes after their length in 32 bits, which their limit guarantees to suffice.
    fn sized(&mut self, bytes: &[u8]) {
        self.put(&(bytes.len() as u32).to_le_bytes());
        self.put(bytes);
    }

    /// Writes a string after its length in 16 bits, which its limit guarantees to suffice.
    fn short(&mut self, text: &str) {
        self.put(&(text.len() as u16).to_le_bytes());
        self.put(text.as_bytes());
    }
}

fn within(what: &'static str, bytes: &[u8], max: usize) -> Result<(), WriteSnapshotError> {
    let size = bytes.len();
    if size > max {
        Err(WriteSnapshotError::TooLarge { what, size, max })
    } else {
        Ok(())
    }
}
