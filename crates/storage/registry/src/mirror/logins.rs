//! The record of who may pull from a mirrored repository while upstream is down.
//!
//! Credentials are stored as slow hashes with one salt for each repository, so a request costs one hash however many are
//! stored. Rejected: a key of the cluster and a fast hash. A backup has that key too.

use std::num::NonZeroU32;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use revoada_content::{ContentError, ImageDigest};
use revoada_core::error::ErrorKind;
use ring::pbkdf2;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore};

use super::limits::{HASH_ROUNDS, HASHES_WAITING_MAX, LOGINS_MAX, PUBLIC_DIGESTS_MAX};
use super::recent::{CallerKey, RecentValues};
use super::{UpstreamCredentials, random_bytes};

/// Upstream's last decisions about a repository. The default allows nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RepositoryAccess {
    /// Upstream has served the last request without credentials.
    is_public: bool,
    /// The parameters of `logins`. The repository has them since its first pull with credentials, and may have private parts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hashing: Option<LoginHashing>,
    /// The hashes of the accepted credentials, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<String>,
    /// The parts that upstream has served without credentials, if there may be others; the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    public_digests: Vec<ImageDigest>,
}

/// The parameters of PBKDF2-HMAC-SHA256.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LoginHashing {
    salt: String,
    rounds: u32,
}

impl LoginHashing {
    pub fn generate() -> Result<Self, ContentError> {
        Ok(Self {
            salt: STANDARD_NO_PAD.encode(random_bytes()?),
            rounds: HASH_ROUNDS,
        })
    }

    fn hash(&self, pair: &str) -> String {
        let (mut hash, rounds) = ([0; 32], NonZeroU32::new(self.rounds).unwrap_or(NonZeroU32::MIN));
        let (salt, pair) = (self.salt.as_bytes(), pair.as_bytes());
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, salt, pair, &mut hash);
        STANDARD_NO_PAD.encode(hash)
    }
}

impl RepositoryAccess {
    /// Returns true if everybody may have a part of the repository.
    pub fn is_open(&self, digest: ImageDigest) -> bool {
        self.is_public && (self.hashing.is_none() || self.public_digests.contains(&digest))
    }

    /// Notes that upstream has served a part without credentials.
    pub fn open(&mut self, digest: ImageDigest) {
        self.is_public = true;
        if !self.is_open(digest) {
            push_bounded(&mut self.public_digests, digest, PUBLIC_DIGESTS_MAX);
        }
    }

    /// Notes that upstream has refused a request without credentials.
    pub fn close(&mut self) {
        self.is_public = false;
        self.public_digests.clear();
    }

    /// Notes that upstream has served a request only with the credentials of this hash.
    pub fn accept(&mut self, login: String) {
        self.close();
        if !self.logins.contains(&login) {
            push_bounded(&mut self.logins, login, LOGINS_MAX);
        }
    }
}

fn push_bounded<T>(values: &mut Vec<T>, value: T, count_max: usize) {
    values.push(value);
    values.drain(..values.len().saturating_sub(count_max));
}

/// Hashes credentials on a blocking thread, one at a time.
pub(super) struct LoginHasher {
    hashes: RecentValues<String>,
    places: Semaphore,
    turn: Arc<Mutex<()>>,
}

impl Default for LoginHasher {
    fn default() -> Self {
        Self {
            hashes: RecentValues::default(),
            places: Semaphore::new(HASHES_WAITING_MAX),
            turn: Arc::default(),
        }
    }
}

impl LoginHasher {
    pub async fn hash(
        &self,
        hashing: &LoginHashing,
        credentials: &UpstreamCredentials,
    ) -> Result<String, ContentError> {
        let key = CallerKey::of(&hashing.salt, Some(credentials));
        if let Some(hash) = self.hashes.get(key) {
            return Ok(hash);
        }
        let busy = || {
            ContentError::new(
                ErrorKind::Unavailable,
                "too many credentials are being checked; try again",
            )
        };
        let _place = self.places.try_acquire().map_err(|_| busy())?;
        let turn = self.turn.clone().lock_owned().await;
        if let Some(hash) = self.hashes.get(key) {
            return Ok(hash);
        }
        let (hashing, pair) = (hashing.clone(), credentials.pair());
        // The thread keeps the turn, because it continues when a client leaves.
        let hashed = tokio::task::spawn_blocking(move || (hashing.hash(&pair), turn)).await;
        let (hash, _turn) = hashed.map_err(|_| busy())?;
        self.hashes.put(key, hash.clone());
        Ok(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_the_record_is_pinned() {
        let hashing = LoginHashing {
            salt: "salt".to_owned(),
            rounds: 2,
        };
        let mut access = RepositoryAccess::default();
        access.accept(hashing.hash("ana:secret"));
        access.hashing = Some(hashing);
        access.open(ImageDigest([0x11; 32]));
        let pinned = concat!(
            r#"{"is_public":true,"hashing":{"salt":"salt","rounds":2},"logins":["5oOI1jI58JzAvdVuR1kCmOoGreEEyPG7qOlZrHgVb5A"],"#,
            r#""public_digests":["sha256:1111111111111111111111111111111111111111111111111111111111111111"]}"#
        );
        assert_eq!(serde_json::to_string(&access).unwrap(), pinned);
        assert_eq!(serde_json::from_str::<RepositoryAccess>(pinned).unwrap(), access);
    }

    #[test]
    fn the_oldest_login_is_forgotten_first() {
        let mut access = RepositoryAccess::default();
        (0..=LOGINS_MAX).for_each(|number| access.accept(number.to_string()));
        assert_eq!((access.logins.len(), access.logins[0].as_str()), (LOGINS_MAX, "1"));
    }
}
