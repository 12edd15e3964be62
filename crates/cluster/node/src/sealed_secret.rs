//! Secrets that the log carries and only certain nodes can read.
//!
//! A node decrypts its copy with its own node key: ed25519 for signatures and X25519 for encryption use the same curve,
//! and one key may serve both (<https://eprint.iacr.org/2021/509>). The encryption is NaCl's sealed box. Rejected:
//! HPKE, the newer standard; its crate changes the features of crates that TLS is built on.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto_box::aead::OsRng;
use crypto_box::{PublicKey, SecretKey};
use ed25519_dalek::{SigningKey, VerifyingKey};
use revoada_attest::{NodeId, NodeKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A secret could not be sealed or opened.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// Nothing can be sealed to the key of this node.
    #[error("cannot encrypt a secret for {}", node.short())]
    Unsealable {
        /// The node.
        node: NodeId,
    },
    /// It is sealed to other nodes only.
    #[error("the secret is not encrypted for this node")]
    NotForMe,
    /// It is sealed to this node, and cannot be decrypted.
    #[error("the encrypted secret is damaged")]
    Damaged,
}

/// A secret in the replicated state: an encrypted copy for each node that may have to read it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSecret {
    boxes: BTreeMap<NodeId, String>,
}

impl SealedSecret {
    /// Seals a secret to all of these nodes.
    pub fn seal(secret: &impl Serialize, holders: &BTreeSet<NodeId>) -> Result<Self, SealError> {
        Self::seal_each(holders.iter().map(|node| (*node, secret)))
    }

    /// Seals a secret of its own to each node.
    pub fn seal_each<T: Serialize>(each: impl IntoIterator<Item = (NodeId, T)>) -> Result<Self, SealError> {
        let seal = |(node, secret): (NodeId, T)| {
            let text = serde_json::to_vec(&secret).map_err(|_| SealError::Damaged)?;
            let unsealable = || SealError::Unsealable { node };
            let public = Some(node).filter(NodeId::is_valid_key).ok_or_else(unsealable)?;
            let public = VerifyingKey::from_bytes(public.as_bytes()).map_err(|_| unsealable())?;
            let public = PublicKey::from_bytes(public.to_montgomery().to_bytes());
            let sealed = public.seal(&mut OsRng, &text).map_err(|_| unsealable())?;
            Ok((node, STANDARD.encode(sealed)))
        };
        let boxes = each.into_iter().map(seal).collect::<Result<_, SealError>>()?;
        Ok(Self { boxes })
    }

    /// Seals the secret to those of these nodes that have no copy, with the key of a node that has one.
    pub fn share(&mut self, holder: &NodeKey, nodes: &BTreeSet<NodeId>) -> Result<(), SealError> {
        let secret: serde_json::Value = self.open(holder)?;
        let new = nodes.iter().filter(|node| !self.boxes.contains_key(node));
        let new = Self::seal_each(new.map(|node| (*node, &secret)))?;
        self.boxes.extend(new.boxes);
        Ok(())
    }

    /// Adds the copies that `other` has for these nodes.
    pub fn take_over(&mut self, other: &Self, nodes: &BTreeSet<NodeId>) {
        let copies = other.boxes.iter().filter(|(node, _)| nodes.contains(node));
        self.boxes.extend(copies.map(|(node, sealed)| (*node, sealed.clone())));
    }

    /// Decrypts the copy of the node that has this key.
    pub fn open<T: DeserializeOwned>(&self, key: &NodeKey) -> Result<T, SealError> {
        let sealed = self.boxes.get(&key.id()).ok_or(SealError::NotForMe)?;
        let sealed = STANDARD.decode(sealed).map_err(|_| SealError::Damaged)?;
        let secret = SecretKey::from_bytes(SigningKey::from_bytes(key.seed()).to_scalar_bytes());
        let text = secret.unseal(&sealed).map_err(|_| SealError::Damaged)?;
        serde_json::from_slice(&text).map_err(|_| SealError::Damaged)
    }

    /// Returns only the copy of this node.
    #[must_use]
    pub fn for_node(&self, node: NodeId) -> Self {
        let copy = self.boxes.get(&node).map(|sealed| (node, sealed.clone()));
        let boxes = copy.into_iter().collect();
        Self { boxes }
    }

    /// Returns the nodes that can open it.
    pub fn holders(&self) -> BTreeSet<NodeId> {
        self.boxes.keys().copied().collect()
    }

    /// Returns true if exactly these nodes can open it.
    pub fn is_for(&self, holders: &BTreeSet<NodeId>) -> bool {
        self.boxes.keys().eq(holders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeKey {
        NodeKey::from_seed([number; 32])
    }

    #[test]
    fn only_the_nodes_that_a_secret_is_sealed_to_can_open_it() {
        let holders = BTreeSet::from([node(1).id(), node(2).id()]);
        let sealed = SealedSecret::seal(&"PRIVATE KEY", &holders).unwrap();
        assert!(sealed.is_for(&holders) && !sealed.is_for(&BTreeSet::from([node(1).id()])));
        let text = serde_json::to_string(&sealed).unwrap();
        assert!(!text.contains("PRIVATE"), "{text}");
        let sealed: SealedSecret = serde_json::from_str(&text).unwrap();
        for number in [1, 2] {
            assert_eq!(sealed.open::<String>(&node(number)).unwrap(), "PRIVATE KEY");
        }
        assert!(matches!(sealed.open::<String>(&node(3)), Err(SealError::NotForMe)));
        // A copy that is moved to another node cannot be opened there.
        let mut moved = sealed.clone();
        moved.boxes.insert(node(3).id(), sealed.boxes[&node(1).id()].clone());
        assert!(matches!(moved.open::<String>(&node(3)), Err(SealError::Damaged)));
    }

    #[test]
    fn sharing_encrypts_only_for_the_nodes_without_a_copy() {
        let before = SealedSecret::seal(&"PRIVATE KEY", &BTreeSet::from([node(1).id(), node(2).id()])).unwrap();
        let (mut shared, all) = (
            before.clone(),
            BTreeSet::from([1, 2, 3].map(|number| node(number).id())),
        );
        assert!(matches!(shared.share(&node(3), &all), Err(SealError::NotForMe)));
        shared.share(&node(1), &all).unwrap();
        assert_eq!(shared.open::<String>(&node(3)).unwrap(), "PRIVATE KEY");
        // Each encryption gives other bytes.
        shared.boxes.remove(&node(3).id());
        assert_eq!(shared, before);
    }
}
