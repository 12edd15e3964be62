//! The snapshot file: the resources of a cluster, as every backend writes and reads them.
//!
//! ```text
//! magic (16) | format u32 | header | resource section | named sections | digest (32) | end (8)
//! header:    revision u64 | created-by u32+text | declaration u32+text
//! resources: { 1 | format u8 | group kind namespace name, each u16+text | document u32+bytes }* in the order of
//!            the references | 0 | entries u64 | BLAKE3 of the section up to here (32)
//! sections:  { 2 | name u16+text | { u32 > 0 + bytes }* | u32 0 }* | 255
//! ```
//!
//! Numbers are little-endian. The resource section holds nothing that differs between backends (no revisions of
//! entries, no times), so one data set gives the same bytes and the same [`SnapshotInspection::resources`] digest from each of
//! them. Named sections hold what else a cluster needs to start again; other backends skip them. The file contains no
//! time of its creation.
//!
//! The last 40 bytes are the digest of everything before them and a fixed end mark. They keep this place in every
//! future format. So [`verify`] distinguishes a truncated file (no mark) from an altered one (another digest), and both
//! from one that a newer version wrote, whatever failed to parse first.
//!
//! `etcdctl snapshot save` appends the SHA-256 of the file: 32 bytes that are skipped, because the digest above covers
//! the same.
//!
//! Rejected: an archive format (tar, zip), whose headers hold times and owners, and whose readers accept different
//! things.

mod appender;
#[cfg(test)]
mod pinned;
mod reader;
mod writer;

use bytes::Bytes;
use revoada_attest::Digest;
use serde::{Deserialize, Serialize};

use crate::error::ErrorKind;
use crate::keyspace::{Revision, space};
use crate::resource::{RESOURCE_PREFIX, ResourceFormat, ResourceRef};

pub use appender::SnapshotAppender;
pub use reader::{SnapshotItem, SnapshotReader, inspect, verify};
pub use writer::{FinishedSnapshot, SnapshotWriter, WriteSnapshotError};

/// The format that this version writes, and the newest that it reads.
pub const FORMAT: u32 = 1;

/// The names of the sections that a running cluster adds.
pub mod section {
    /// The committed roles of the nodes.
    pub const ROLES: &str = "roles";
    /// The attestation chain.
    pub const CHAIN: &str = "chain";
    /// The leases.
    pub const LEASES: &str = "leases";
    /// The prefixes of the keys in the snapshot that are not resources.
    pub const SPACES: &str = "spaces";
    /// Prefix of the sections with those keys; the number of the part follows, from 0.
    pub const KEYS: &str = "keys-";
    /// Prefix of the sections with the revisions that those keys keep, in the same order: only in a snapshot from which
    /// a new cluster starts.
    pub const NUMBERS: &str = "numbers-";
    /// The parts that a restore of the snapshot replaces, as a list of [`SnapshotContent`](super::Content) in CBOR. A file
    /// without this section holds resources, and the keys of `spaces`.
    pub const CONTENTS: &str = "contents";
    /// The users, roles, bindings and tokens of a cluster that has some. A restore skips it unless asked for them.
    pub const USERS: &str = "users";
    /// Zeros that extend the file to a required length.
    pub const PADDING: &str = "padding";
}

/// A part of a cluster's data that a snapshot can hold, and that a restore of it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotContent {
    /// Resources of the native API.
    Resources,
    /// Keys of etcd's clients, with their leases.
    EtcdKeys,
    /// Users, roles and alarms of the etcd API.
    EtcdUsers,
    /// Jobs, with their allocations and variables. Versions before 0.6.0 refuse a file with them.
    Jobs,
}

impl SnapshotContent {
    /// The parts that every cluster has.
    pub const ALL: [Self; 3] = [Self::Resources, Self::EtcdKeys, Self::EtcdUsers];

    /// The prefix of its keys in the keyspace.
    pub const fn prefix(self) -> &'static [u8] {
        match self {
            Self::Resources => RESOURCE_PREFIX,
            Self::EtcdKeys => space::ETCD,
            Self::EtcdUsers => space::ETCD_RECORDS,
            Self::Jobs => space::JOBS,
        }
    }

    /// Its name in messages.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Resources => "resources",
            Self::EtcdKeys => "keys of etcd clients",
            Self::EtcdUsers => "etcd users and roles",
            Self::Jobs => "jobs",
        }
    }
}

const MAGIC: [u8; 16] = *b"revoada-snapshot";
const END: [u8; 8] = *b"snap-end";
/// Size of the digest and the end mark.
const TRAILER_BYTES: usize = Digest::BYTES + END.len();
/// Size of the digest that `etcdctl snapshot save` appends to a snapshot.
const ETCD_DIGEST_BYTES: usize = 32;

/// Tags that introduce the next element of the file.
mod tag {
    pub(super) const RESOURCES_END: u8 = 0;
    pub(super) const RESOURCE: u8 = 1;
    pub(super) const SECTION: u8 = 2;
    pub(super) const END: u8 = 255;
}

/// The header of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The revision of the state; a restore continues above it.
    pub revision: Revision,
    /// The declaration of the cluster, in the format in which it was given; empty if there is none.
    pub declaration: String,
    /// The version and backend that wrote it, for display: `revoada 0.1.0, raft`.
    pub created_by: String,
}

/// One resource: its address and its document as it was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotEntry {
    /// The address.
    pub reference: ResourceRef,
    /// The format of the document.
    pub format: ResourceFormat,
    /// The document, at most [`DOCUMENT_BYTES_MAX`](crate::limits::DOCUMENT_BYTES_MAX) bytes.
    pub document: Bytes,
}

/// The properties of a complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotInspection {
    /// The format of the file.
    pub format: u32,
    /// The revision of the state.
    pub revision: Revision,
    /// The digest in the trailer, which covers everything before it.
    pub digest: Digest,
    /// The digest of the resource section alone: equal if and only if the resources are, whichever backend wrote them.
    pub resources: Digest,
    /// Number of resources.
    pub entries: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The declaration, as text; empty if there is none.
    pub declaration: String,
    /// The version and backend that wrote it.
    pub created_by: String,
    /// The names of the further sections, in their order.
    pub sections: Vec<String>,
}

/// A failure to read a snapshot. Positions are bytes from the start of the file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file does not begin as a snapshot does.
    #[error("this is not a revoada snapshot")]
    NotASnapshot,
    /// A newer version of revoada wrote it.
    #[error("the snapshot has format {found}, and this version of revoada reads up to {known}: use a newer one")]
    NewerFormat {
        /// The format found.
        found: u32,
        /// The newest that this version reads.
        known: u32,
    },
    /// It ends too early: the trailer is missing.
    #[error("the snapshot is truncated after {bytes} bytes: copy the whole file")]
    CutShort {
        /// Number of bytes that are present.
        bytes: u64,
    },
    /// The content was altered: at least one bit differs.
    #[error("the snapshot is damaged: its digest is {actual}, expected {expected}")]
    Damaged {
        /// The digest in the trailer, or the one behind the resource section.
        expected: Digest,
        /// The digest of the actual content.
        actual: Digest,
    },
    /// A size exceeds its limit in an otherwise intact file, which no version of revoada writes.
    #[error("{what} at byte {at} has {size} bytes, and the maximum is {max}")]
    OutOfBounds {
        /// The element that is too large.
        what: &'static str,
        /// Its position.
        at: u64,
        /// Its size.
        size: u64,
        /// The largest.
        max: u64,
    },
    /// The structure is invalid in an otherwise intact file, which no version of revoada writes.
    #[error("the snapshot is malformed at byte {at}: {what}")]
    Malformed {
        /// The invalid element.
        what: &'static str,
        /// Its position.
        at: u64,
    },
    /// Reading failed.
    #[error("reading the snapshot failed at byte {at}")]
    Read {
        /// The position.
        at: u64,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
}

impl SnapshotError {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NotASnapshot
            | Self::CutShort { .. }
            | Self::Damaged { .. }
            | Self::OutOfBounds { .. }
            | Self::Malformed { .. } => ErrorKind::Invalid,
            Self::NewerFormat { .. } => ErrorKind::Unsupported,
            Self::Read { .. } => ErrorKind::Unavailable,
        }
    }
}

/// Returns the number of a document format in the file; it is never reused for another.
const fn format_number(format: ResourceFormat) -> u8 {
    match format {
        ResourceFormat::Native => 0,
        ResourceFormat::Yaml => 1,
        ResourceFormat::Json => 2,
        ResourceFormat::Hcl => 3,
    }
}

/// Returns the document format with this number.
const fn format_of(number: u8) -> Option<ResourceFormat> {
    match number {
        0 => Some(ResourceFormat::Native),
        1 => Some(ResourceFormat::Yaml),
        2 => Some(ResourceFormat::Json),
        3 => Some(ResourceFormat::Hcl),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
