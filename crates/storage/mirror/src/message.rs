//! The messages between a writer and another copy. Each connection is one ordered stream of one epoch.
//!
//! The copy answers in the order of the questions, so an answer needs no number. It reports every refusal and failure by
//! closing the connection. Promises have a second connection, on which a refusal is silence.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::header::StreamPosition;
use crate::ids::{CopyId, ImageId, VolumeId};
use crate::record::Members;

/// The most stamps, or runs of them, in one message.
pub const STAMPS_PER_MESSAGE_MAX: usize = 16_384;

/// The hash of a range of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// Stands for a range of zeros, which needs no hashing.
    pub const ZEROS: Self = Self([0; 32]);
    /// Answers a probe of a range that is not all a hole.
    pub const UNREAD: Self = Self([255; 32]);
}

/// A range of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    /// Its first byte.
    pub offset: u64,
    /// Its length in bytes.
    pub length: u64,
}

impl Extent {
    /// Returns the offset after its last byte.
    pub fn end(self) -> u64 {
        self.offset.saturating_add(self.length)
    }

    /// Returns the numbers of the chunks that it touches.
    pub fn chunks(self, chunk_bytes: u64) -> Range<u64> {
        self.offset / chunk_bytes..self.end().div_ceil(chunk_bytes)
    }

    /// Returns true if both have a byte in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.offset < other.end() && other.offset < self.end()
    }
}

/// Bytes for a place in an image, or zeros that are stored as a hole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageWrite {
    /// The place.
    pub offset: u64,
    /// The bytes; empty for a hole.
    pub data: Bytes,
    length: u64,
}

impl ImageWrite {
    /// Creates a write of bytes.
    pub fn of_data(offset: u64, data: Bytes) -> Self {
        let length = data.len() as u64;
        Self { offset, data, length }
    }

    /// Creates a discard, which only a thin volume has.
    pub fn of_hole(Extent { offset, length }: Extent) -> Self {
        let data = Bytes::new();
        Self { offset, data, length }
    }

    /// Returns true for a discard.
    pub fn is_hole(&self) -> bool {
        self.data.is_empty() && self.length > 0
    }

    /// Splits bytes into writes in which each run of whole units of zeros is a hole.
    pub(crate) fn sparse(offset: u64, data: &Bytes, unit_bytes: u64) -> Vec<Self> {
        let is_zero = |unit: &[u8]| unit.chunks(4096).all(|block| block == &[0; 4096][..block.len()]);
        let zeros: Vec<bool> = data.chunks(unit_bytes as usize).map(is_zero).collect();
        let (mut writes, mut start) = (Vec::new(), 0);
        for run in zeros.chunk_by(|a, b| a == b) {
            let end = data.len().min(start + run.len() * unit_bytes as usize);
            let write = Self::of_data(offset + start as u64, data.slice(start..end));
            writes.push(if run[0] { Self::of_hole(write.extent()) } else { write });
            start = end;
        }
        writes
    }

    /// Returns the range that it overwrites.
    pub fn extent(&self) -> Extent {
        Extent {
            offset: self.offset,
            length: self.length,
        }
    }
}

/// The first message of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The volume.
    pub volume: VolumeId,
    /// The sender. The transport has to check that it holds the key of this copy's node.
    pub writer: CopyId,
    /// The copy that it wants to reach.
    pub to: CopyId,
    /// The epoch of everything on this stream.
    pub epoch: u64,
    /// Every copy that may be in sync.
    pub members: Members,
    /// The duration of the promises in this epoch, if it has promises and stamps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promise_ms: Option<u64>,
    /// The space that the sender's image takes, if the volume is thin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<u64>,
}

/// The question for a promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PromiseRequest {
    /// The volume.
    pub volume: VolumeId,
    /// The sender. The transport has to check that it holds the key of this copy's node.
    pub writer: CopyId,
    /// The copy that it wants to reach.
    pub to: CopyId,
    /// The sender's epoch.
    pub epoch: u64,
    /// The duration of the promise.
    pub duration_ms: u64,
    /// The time on the sender's clock, from which the promise counts.
    pub sent_ms: u64,
}

/// Adjacent chunks with one stamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StampRun {
    /// The numbers of the chunks.
    pub chunks: Range<u64>,
    /// The stamp, which is not 0.
    pub stamp: u64,
}

/// The answer to [`Hello`], after the copy has synced its image and stored the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// Its image.
    pub image: ImageId,
    /// The space that it has reserved.
    pub size_bytes: u64,
    /// The state of the volume that its image equals; none if there is any doubt.
    pub position: Option<StreamPosition>,
}

/// A message on a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Opens the stream. The answer is [`Self::Welcome`].
    Hello(Hello),
    /// The copy stays a member, because it is identical at the start of the epoch.
    Keep,
    /// A resync begins. The copy is not in `in_sync`.
    Join {
        /// The size of the volume.
        size_bytes: u64,
    },
    /// A write of the file system.
    Write {
        /// Its number in this epoch, from 1.
        sequence: u64,
        /// Its place and bytes.
        write: ImageWrite,
    },
    /// The writer's bytes of a range that differs.
    Repair(ImageWrite),
    /// Asks for a [`Self::Digest`] of the range at this point of the stream.
    Hash(Extent),
    /// Asks for [`Digest::ZEROS`] if a range of any length is a hole, and otherwise for [`Digest::UNREAD`].
    Probe(Extent),
    /// The resync is complete. The answer is [`Self::Done`], once the image and the header are durable.
    Whole {
        /// The number of writes so far.
        sequence: u64,
    },
    /// Asks for [`Self::Done`] once all earlier writes are durable.
    Flush,
    /// Asks for [`Self::Done`] once all earlier writes are applied. This keeps the queues bounded.
    Ping,
    /// Asks for [`Self::Done`] once the header names these members.
    Members(Members),
    /// Asks the copy to grow. It answers [`Self::Reserved`] out of turn, or not at all if it has no room.
    Reserve {
        /// The new size.
        size_bytes: u64,
    },
    /// The writer stops cleanly. The answer is [`Self::Done`], once the image and its token are durable.
    Seal,
    /// The users of the epoch have ended, so the copy's promises end too.
    Release,
    /// Stamps chunks of a whole copy as they are at this point of the stream.
    Stamp(Vec<StampRun>),
    /// Asks for the [`Self::Stamps`] of these chunks.
    ListStamps(Range<u64>),
    /// Asks for a [`Self::Promise`], on the second connection.
    Ask(PromiseRequest),
    /// Answers [`Self::Hello`].
    Welcome(Welcome),
    /// Answers the oldest question.
    Done,
    /// Answers [`Self::Hash`] and [`Self::Probe`].
    Digest(Digest),
    /// Answers [`Self::Reserve`].
    Reserved {
        /// The space that the copy has reserved.
        size_bytes: u64,
    },
    /// Tells the writer of a thin volume, out of turn, by how much it may grow on this copy's disk.
    Room {
        /// The free space beyond the reserve.
        room_bytes: u64,
    },
    /// Answers [`Self::ListStamps`], with 0 for a chunk without a stamp.
    Stamps(Vec<u64>),
    /// Answers [`Self::Ask`]: the copy opens no later epoch for the duration.
    Promise {
        /// Its image.
        image: ImageId,
        /// The time in the question.
        sent_ms: u64,
    },
}

/// Identifies a connection within one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub u64);

/// Identifies a write or a flush of the file system. The caller chooses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);
