//! Ids of groups and of their members, derived as etcd derives them: from the token and the peer URLs.

use revoada_attest::Digest;

/// Contexts for deriving the ids of members and groups (BLAKE3 §2.3).
const MEMBER_CONTEXT: &str = "revoada.dev 2026 number of a member of etcd v1";
const GROUP_CONTEXT: &str = "revoada.dev 2026 token and members of etcd v1";

/// The group that a member was started with: `--initial-cluster`, `--initial-cluster-token`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialCluster {
    /// The token.
    pub token: String,
    /// The members by name, each with its peer URLs, sorted.
    pub members: std::collections::BTreeMap<String, Vec<String>>,
}

impl InitialCluster {
    /// Digest of the token and all members. An initial member with another digest was started for another group.
    pub fn digest(&self) -> Digest {
        let mut hasher = blake3::Hasher::new_derive_key(GROUP_CONTEXT);
        put(&mut hasher, &self.token);
        for (name, urls) in &self.members {
            put(&mut hasher, name);
            hasher.update(&(urls.len() as u64).to_le_bytes());
            urls.iter().for_each(|url| put(&mut hasher, url));
        }
        Digest::from_bytes(*hasher.finalize().as_bytes())
    }

    /// Returns the id of the initial member with these peer URLs.
    pub fn number(&self, peer_urls: &[String]) -> u64 {
        number(&self.token, peer_urls, None)
    }
}

/// Derives the id of a member from its URLs and its group's token, as etcd does. The id of a member that was added
/// later also depends on the time.
pub fn number(token: &str, peer_urls: &[String], added_at_ms: Option<u64>) -> u64 {
    let mut peer_urls = peer_urls.to_vec();
    peer_urls.sort();
    let mut hasher = blake3::Hasher::new_derive_key(MEMBER_CONTEXT);
    put(&mut hasher, token);
    peer_urls.iter().for_each(|url| put(&mut hasher, url));
    if let Some(at_ms) = added_at_ms {
        hasher.update(&at_ms.to_le_bytes());
    }
    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_be_bytes(first).max(1)
}

fn put(hasher: &mut blake3::Hasher, text: &str) {
    hasher.update(&(text.len() as u64).to_le_bytes());
    hasher.update(text.as_bytes());
}
