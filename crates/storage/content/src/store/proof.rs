//! Makes and verifies the bao encoding of one chunk where it lies.
//!
//! The encoding has a pair of hashes for each node from the root down, and then the chunk's bytes. Each has to hash to its half
//! of the pair before it. Rejected: `bao_tree`'s encoder and decoder. They pass each chunk through a zeroed buffer of their own,
//! which costs as much as hashing it, and megabytes for each thread.

use std::io;

use bao_tree::TreeNode;
use bao_tree::io::sync::{Outboard, ReadAt};
use bao_tree::iter::BaoChunk;
use blake3::Hash;
use blake3::hazmat::{HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root};
use bytes::BytesMut;

use super::files::BlobLayout;

/// The parts of an encoding that matches the address of its blob.
pub(super) struct ProvenChunk<'a> {
    /// The nodes above the chunk.
    pub parents: Vec<ProvenParent>,
    pub data: &'a [u8],
}

/// A node of the tree, with the hashes of its children.
pub(super) struct ProvenParent {
    pub node: TreeNode,
    pub left: Hash,
    pub right: Hash,
}

/// Reads the encoding of a chunk into an empty buffer, and verifies it.
///
/// # Errors
/// `InvalidData` if it does not match the blob's address, or the error of a read.
pub(super) fn encode(
    layout: &BlobLayout,
    chunk: u32,
    data: &impl ReadAt,
    outboard: &impl Outboard,
    encoded: &mut BytesMut,
) -> io::Result<()> {
    let mismatch = || io::Error::new(io::ErrorKind::InvalidData, "a chunk does not match its hashes");
    let ranges = layout.ranges_of(chunk);
    for step in layout.tree().ranges_pre_order_chunks_iter_ref(&ranges, 0) {
        if let BaoChunk::Parent { node, .. } = step {
            let (first, second) = outboard.load(node)?.ok_or_else(mismatch)?;
            encoded.extend_from_slice(first.as_bytes());
            encoded.extend_from_slice(second.as_bytes());
        }
    }
    let proof_bytes = encoded.len();
    encoded.resize(proof_bytes + layout.bytes_of(chunk), 0);
    data.read_exact_at(layout.offset_of(chunk), &mut encoded[proof_bytes..])?;
    verify(layout, chunk, encoded).map(drop).ok_or_else(mismatch)
}

/// Returns none unless `encoded` is exactly the encoding of this chunk.
pub(super) fn verify<'a>(layout: &BlobLayout, chunk: u32, mut encoded: &'a [u8]) -> Option<ProvenChunk<'a>> {
    (chunk < layout.chunks()).then_some(())?;
    let (ranges, mut parents) = (layout.ranges_of(chunk), Vec::new());
    let mut expected = Hash::from(layout.address.0);
    for step in layout.tree().ranges_pre_order_chunks_iter_ref(&ranges, 0) {
        match step {
            BaoChunk::Parent {
                node, is_root, left, ..
            } => {
                let (first, rest) = encoded.split_first_chunk()?;
                let (second, rest) = rest.split_first_chunk()?;
                let actual = match is_root {
                    true => merge_subtrees_root(first, second, Mode::Hash),
                    false => merge_subtrees_non_root(first, second, Mode::Hash).into(),
                };
                (actual == expected).then_some(())?;
                parents.push(ProvenParent {
                    node,
                    left: Hash::from(*first),
                    right: Hash::from(*second),
                });
                (expected, encoded) = (Hash::from(*if left { first } else { second }), rest);
            }
            BaoChunk::Leaf { is_root, .. } => {
                (encoded.len() == layout.bytes_of(chunk)).then_some(())?;
                let mut hasher = blake3::Hasher::new();
                hasher.set_input_offset(layout.offset_of(chunk)).update(encoded);
                let actual = match is_root {
                    true => hasher.finalize(),
                    false => hasher.finalize_non_root().into(),
                };
                return (actual == expected).then_some(ProvenChunk { parents, data: encoded });
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use bao_tree::BlockSize;
    use bao_tree::io::outboard::PostOrderMemOutboard;
    use bao_tree::io::sync::encode_ranges_validated;

    use super::*;
    use crate::ContentAddress;
    use crate::store::StoreTuning;
    use crate::store::files::BlobFolder;

    #[test]
    fn encodings_equal_those_of_bao_tree_and_no_other_bytes_pass() {
        let chunk = BlockSize::from_chunk_log(1);
        let tuning = StoreTuning {
            chunk,
            ..StoreTuning::default()
        };
        let folder = BlobFolder::new("unused".as_ref(), tuning);
        for size in [0, 1, 1024, 1025, 2048, 2049, 3 * 2048, 4 * 2048 + 1, 6 * 2048 + 1500] {
            let data: Vec<u8> = (0..size).map(|at: usize| (at % 251) as u8).collect();
            let outboard = PostOrderMemOutboard::create(&data, chunk);
            let layout = folder.layout(ContentAddress(outboard.root.into()), size as u64);
            for index in 0..layout.chunks() {
                let mut encoded = Vec::new();
                encode_ranges_validated(&data[..], &outboard, &layout.ranges_of(index), &mut encoded).unwrap();
                let own = data.chunks(2048).nth(index as usize).unwrap_or_default();
                assert_eq!(verify(&layout, index, &encoded).unwrap().data, own);
                let mut made = BytesMut::new();
                encode(&layout, index, &data, &outboard, &mut made).unwrap();
                assert_eq!(made, encoded, "{size} {index}");

                for other in (0..=layout.chunks()).filter(|other| *other != index) {
                    assert!(verify(&layout, other, &encoded).is_none(), "{size} {index} {other}");
                }
                assert!(verify(&layout, index, &[&encoded[..], &[0]].concat()).is_none());
                for at in (0..encoded.len()).step_by(31) {
                    assert!(verify(&layout, index, &encoded[..at]).is_none());
                    encoded[at] ^= 1;
                    assert!(verify(&layout, index, &encoded).is_none(), "{size} {index} {at}");
                    encoded[at] ^= 1;
                }
            }
        }
    }
}
