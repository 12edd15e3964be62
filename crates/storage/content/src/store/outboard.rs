//! Computes the outboard of a blob whose size is not known yet.
//!
//! In post-order a node follows its subtrees, so it can be appended as soon as they are full, and only the hashes on the right
//! edge of the tree stay in memory (the BLAKE3 paper, §5.1.2). Rejected: `bao_tree`'s own function, which needs the size first,
//! and so would read every upload a second time.

use blake3::hazmat::{ChainingValue, HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root};

use crate::ContentAddress;

/// The right edge of a growing tree.
#[derive(Default)]
pub(super) struct OutboardBuilder {
    /// The hashes of the full subtrees that have no parent yet, the largest first.
    subtrees: Vec<ChainingValue>,
    chunks: u64,
    offset: u64,
}

impl OutboardBuilder {
    /// Takes a full chunk that is not the last one, and appends the nodes that it completes to `nodes`.
    pub fn push(&mut self, chunk: &[u8], nodes: &mut Vec<u8>) {
        let mut right = self.hash(chunk);
        self.chunks += 1;
        self.offset += chunk.len() as u64;
        let kept = self.subtrees.len() - self.chunks.trailing_zeros() as usize;
        for left in self.subtrees.drain(kept..).rev() {
            nodes.extend_from_slice([left, right].as_flattened());
            right = merge_subtrees_non_root(&left, &right, Mode::Hash);
        }
        self.subtrees.push(right);
    }

    /// Takes the last chunk, appends the remaining nodes to `nodes`, and returns the root.
    pub fn finish(&self, chunk: &[u8], nodes: &mut Vec<u8>) -> ContentAddress {
        let Some((first, others)) = self.subtrees.split_first() else {
            return ContentAddress(blake3::hash(chunk).into());
        };
        let mut right = self.hash(chunk);
        for left in others.iter().rev() {
            nodes.extend_from_slice([*left, right].as_flattened());
            right = merge_subtrees_non_root(left, &right, Mode::Hash);
        }
        nodes.extend_from_slice([*first, right].as_flattened());
        ContentAddress(merge_subtrees_root(first, &right, Mode::Hash).into())
    }

    fn hash(&self, chunk: &[u8]) -> ChainingValue {
        let mut hasher = blake3::Hasher::new();
        hasher.set_input_offset(self.offset).update(chunk).finalize_non_root()
    }
}
