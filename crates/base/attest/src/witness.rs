//! A witness: the signature of another voter that confirms a committed block.
//!
//! A leader alone could show one history to one auditor and another to the next. A witness co-signs the digest of a
//! block that it has applied, so two histories need two dishonest nodes. Witnesses arrive after the block, which is why
//! its digest does not cover them. The chain alone cannot know if a witness was a voter; the caller that accepts one
//! has to check it.
//!
//! Rejected: witnesses inside the next block. An idle cluster would leave its newest block without any for days.

use serde::{Deserialize, Serialize};

use crate::{Digest, NodeId, NodeKey, Signature};

/// Domain of a witness' signature: the prefix of the digest in the signed message.
const SIGNATURE_DOMAIN: &[u8] = b"revoada attest witness signature v1\0";

/// One co-signature under a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    /// The node that co-signs.
    pub node: NodeId,
    /// Its signature over the block's digest, in the domain of witnesses.
    pub signature: Signature,
}

impl Witness {
    /// Co-signs the block with this digest.
    pub fn sign(block: &Digest, key: &NodeKey) -> Self {
        Self {
            node: key.id(),
            signature: key.sign(&signed_message(block)),
        }
    }

    /// Verifies the node's signature of the block with this digest.
    pub fn is_signed(&self, block: &Digest) -> bool {
        self.node.verify(&signed_message(block), &self.signature)
    }
}

fn signed_message(block: &Digest) -> Vec<u8> {
    [SIGNATURE_DOMAIN, block.as_bytes()].concat()
}
