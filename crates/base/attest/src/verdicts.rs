//! A cache of signature verifications for simulations, where many nodes verify the same block on one thread. A verdict
//! is a function of the key, the message and the signature, and a signature that the thread itself made is valid (RFC
//! 8032 §5.1.7).
//!
//! The cache needs the feature `verdicts` and is off until a thread turns it on; production verifies every signature.
//! Rejected: keys that sign nothing in a simulation. It would verify another chain than production does.

use crate::{NodeId, Signature};

#[cfg(feature = "verdicts")]
std::thread_local! {
    static REACHED: std::cell::RefCell<Option<std::collections::BTreeMap<[u8; 32], bool>>> =
        const { std::cell::RefCell::new(None) };
}

/// Turns the cache of this thread on or off, and empties it.
#[cfg(feature = "verdicts")]
pub fn remember(on: bool) {
    REACHED.with(|reached| *reached.borrow_mut() = on.then(Default::default));
}

/// Returns the cache key of a verdict; `None` if this thread has no cache.
#[cfg(feature = "verdicts")]
fn name(id: &NodeId, message: &[u8], signature: &Signature) -> Option<[u8; 32]> {
    if REACHED.with(|reached| reached.borrow().is_none()) {
        return None;
    }
    let mut hasher = blake3::Hasher::new();
    // Two parts have a fixed length, so no other three parts give the same bytes.
    hasher
        .update(id.as_bytes())
        .update(signature.as_bytes())
        .update(message);
    Some(*hasher.finalize().as_bytes())
}

/// Records a signature that this thread made.
#[cfg(feature = "verdicts")]
pub(crate) fn signed(id: &NodeId, message: &[u8], signature: &Signature) {
    if let Some(key) = name(id, message, signature) {
        REACHED.with(|reached| reached.borrow_mut().as_mut().map(|known| known.insert(key, true)));
    }
}

/// Does nothing: this build has no cache.
#[cfg(not(feature = "verdicts"))]
pub(crate) fn signed(_: &NodeId, _: &[u8], _: &Signature) {}

/// Returns the cached verdict, or runs `check` and caches its result.
#[cfg(feature = "verdicts")]
pub(crate) fn reached(id: &NodeId, message: &[u8], signature: &Signature, check: impl FnOnce() -> bool) -> bool {
    let Some(key) = name(id, message, signature) else {
        return check();
    };
    let before = REACHED.with(|reached| reached.borrow().as_ref().and_then(|known| known.get(&key).copied()));
    before.unwrap_or_else(|| {
        let verdict = check();
        REACHED.with(|reached| {
            if let Some(known) = reached.borrow_mut().as_mut() {
                known.insert(key, verdict);
            }
        });
        verdict
    })
}

/// Runs `check`: this build has no cache.
#[cfg(not(feature = "verdicts"))]
pub(crate) fn reached(_: &NodeId, _: &[u8], _: &Signature, check: impl FnOnce() -> bool) -> bool {
    check()
}

#[cfg(test)]
#[cfg(feature = "verdicts")]
mod tests {
    use super::*;
    use crate::NodeKey;

    #[test]
    fn a_cached_verdict_applies_only_to_the_same_key_message_and_signature() {
        remember(true);
        let (key, other) = (NodeKey::from_seed([1; 32]), NodeKey::from_seed([2; 32]));
        let signature = key.sign(b"yes");
        for _ in 0..2 {
            assert!(key.id().verify(b"yes", &signature));
            assert!(!key.id().verify(b"no", &signature));
            assert!(!other.id().verify(b"yes", &signature));
            assert!(!key.id().verify(b"yes", &other.sign(b"yes")));
        }
        remember(false);
    }
}
