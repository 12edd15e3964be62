//! The messages of the protocol `revoada-content/1`.
//!
//! A frame is the number of a call (8 bytes, little-endian) and a message in CBOR. Replies come in any order. The frame after
//! [`BlobReply::Chunk`] is the chunk's bao encoding and nothing else. Rejected: the chunk inside the message, which copies every
//! byte once more on both sides.

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{ContentAddress, ContentError};

/// The answers that a request for a chunk accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ChunkRequestMode {
    /// The node may name another that has asked for the chunk before, and may name the caller to the next one.
    Shared,
    /// The node sends the chunk if it has it.
    Direct,
    /// The node was named by a holder, and waits for the chunk if it is still fetching it.
    Relayed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum BlobRequest {
    /// Asks for a chunk.
    Chunk {
        address: ContentAddress,
        size_bytes: u64,
        chunk: u32,
        mode: ChunkRequestMode,
    },
    /// Asks whether the node has any part of a blob.
    Probe { address: ContentAddress },
    /// Makes the node fetch a blob.
    Copy {
        address: ContentAddress,
        size_bytes: u64,
        holders: Vec<NodeId>,
    },
    /// Asks which of these blobs the node has completely.
    Holds { addresses: Vec<ContentAddress> },
    /// Withdraws the call with the same number.
    Cancel,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum BlobReply {
    /// The chunk is the next frame.
    Chunk,
    /// The node is still fetching what was asked for. Another reply follows.
    Waiting,
    /// This other node has the chunk, or is about to get it.
    Redirect { node: NodeId },
    /// The node does not have the chunk, or no part of the blob.
    Lacking,
    /// The node has a part of the blob, or all of it.
    Offering,
    /// The node has all of the blob durably.
    Copied,
    /// One answer for each address.
    Holds { complete: Vec<bool> },
    /// The request failed.
    Failed { kind: ErrorKind, message: String },
}

impl From<ContentError> for BlobReply {
    fn from(ContentError { kind, message }: ContentError) -> Self {
        Self::Failed { kind, message }
    }
}

/// A frame that was received.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CallFrame<T> {
    pub call: u64,
    /// None if this version does not know it.
    pub message: Option<T>,
}

pub(super) fn encode(call: u64, message: &impl Serialize) -> Bytes {
    let frame = cbor4ii::serde::to_vec(call.to_le_bytes().to_vec(), message);
    frame.expect("messages have no maps, and memory never fails").into()
}

pub(super) fn decode<T: DeserializeOwned>(frame: &[u8]) -> std::io::Result<CallFrame<T>> {
    let (call, message) = frame.split_first_chunk().ok_or(std::io::ErrorKind::InvalidData)?;
    Ok(CallFrame {
        call: u64::from_le_bytes(*call),
        message: cbor4ii::serde::from_slice(message).ok(),
    })
}
