//! The tokens that `revoada login` gives to podman and docker, and the proof that a port is the registry of this cluster.
//!
//! Such a token names the credential with which its user has logged in, and is signed with a key that the nodes share. It is
//! valid only at the registry, and ends with that credential. Rejected: a stored token for each login. Most users may not create
//! tokens, they would pile up, and the engines' files would open the whole API.

use std::sync::{Arc, OnceLock};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use revoada_content::{ContentError, ContentService};
use revoada_core::Digest;
use revoada_core::access::OPERATOR;
use revoada_core::error::ErrorKind;
use revoada_store::access::{AccessControl, AuthenticatedCaller, CallerApi, Credential};
use serde::{Deserialize, Serialize};

/// The beginning of a token, by which scanners for secrets find it.
pub(crate) const ENGINE_TOKEN_PREFIX: &str = "rve_";
/// The record with the key.
const KEY_RECORD: &str = "engine-login-key";
/// The lifetime of a token.
const TOKEN_LIFE_MS: u64 = 90 * 86_400_000;
/// The same after a login by a certificate, whose own expiry the token cannot follow.
const CERTIFICATE_TOKEN_LIFE_MS: u64 = 86_400_000;

type LoginKey = [u8; blake3::KEY_LEN];

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum LoginOrigin {
    Token(Digest),
    SshKey(Arc<str>),
    Certificate(Arc<str>),
}

/// The signed part of a token.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct EngineTokenClaims {
    user: Arc<str>,
    origin: LoginOrigin,
    expires_ms: u64,
}

impl EngineTokenClaims {
    fn sign(&self, key: &LoginKey) -> String {
        let claims = BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default());
        let signed = format!("{ENGINE_TOKEN_PREFIX}{claims}");
        format!("{signed}.{}", blake3::keyed_hash(key, signed.as_bytes()))
    }

    fn verify(token: &str, key: &LoginKey) -> Option<Self> {
        let (signed, tag) = token.rsplit_once('.')?;
        let claims = signed.strip_prefix(ENGINE_TOKEN_PREFIX)?;
        // blake3's comparison takes the same time whatever differs.
        let is_signed = blake3::Hash::from_hex(tag).ok()? == blake3::keyed_hash(key, signed.as_bytes());
        let claims = BASE64_URL_SAFE_NO_PAD.decode(claims).ok().filter(|_| is_signed)?;
        serde_json::from_slice(&claims).ok()
    }
}

/// A new token. Its user sends `challenge` to the registry's port first, and hands the token on only if `proof` comes back.
#[derive(Serialize)]
pub struct IssuedEngineToken {
    user: Arc<str>,
    token: String,
    expires_ms: u64,
    challenge: String,
    proof: String,
}

/// Issues and verifies the tokens. Cloning it is cheap.
#[derive(Clone)]
pub struct EngineLogins {
    content: ContentService,
    access: AccessControl,
    key: Arc<OnceLock<LoginKey>>,
}

impl EngineLogins {
    pub(crate) fn new(content: ContentService, access: AccessControl) -> Self {
        let key = Arc::default();
        Self { content, access, key }
    }

    /// Returns the key, which never changes; none before the first login.
    async fn key(&self) -> Result<Option<&LoginKey>, ContentError> {
        if self.key.get().is_none()
            && let Some(record) = self.content.record(KEY_RECORD).await?
            && let Ok(key) = LoginKey::try_from(&record.value[..])
        {
            self.key.get_or_init(|| key);
        }
        Ok(self.key.get())
    }

    fn random(&self) -> Result<LoginKey, ContentError> {
        let mut random = LoginKey::default();
        let drawn = self.access.node().draw(&mut random);
        let failed =
            |error| ContentError::new(ErrorKind::Unavailable, format!("cannot generate random bytes: {error}"));
        drawn.map(|()| random).map_err(failed)
    }

    /// Makes a token for a caller. Root on a node, who has no credential, gets one of `operator`.
    ///
    /// # Errors
    /// The cluster has no quorum, or the token of `operator` is needed and was revoked.
    pub async fn issue(&self, caller: &AuthenticatedCaller, port: u16) -> Result<IssuedEngineToken, ContentError> {
        if self.key().await?.is_none() {
            let key = Bytes::copy_from_slice(&self.random()?);
            self.content.replace_record(KEY_RECORD, 0, Some(key)).await?;
        }
        let damaged = || ContentError::new(ErrorKind::Unavailable, "the registry login key is damaged");
        let key = self.key().await?.ok_or_else(damaged)?;
        let (mut user, mut life_ms) = (caller.user().clone(), TOKEN_LIFE_MS);
        let origin = match caller.credential().cloned() {
            Some(Credential::Token(digest)) => LoginOrigin::Token(digest),
            Some(Credential::SshKey(key)) => LoginOrigin::SshKey(key),
            Some(Credential::Certificate(name)) => {
                life_ms = CERTIFICATE_TOKEN_LIFE_MS;
                LoginOrigin::Certificate(name)
            }
            None => {
                user = OPERATOR.into();
                let digest = self.access.operator_token(&*self.access.newest().await?);
                let refused = |why| format!("{why}; log in as a user with `revoada login URL`");
                LoginOrigin::Token(digest.map_err(|why| ContentError::new(ErrorKind::Denied, refused(why)))?)
            }
        };
        let expires_ms = self.access.node().now_ms().saturating_add(life_ms);
        let claims = EngineTokenClaims {
            user,
            origin,
            expires_ms,
        };
        let challenge = Digest::from_bytes(self.random()?).to_string();
        Ok(IssuedEngineToken {
            token: claims.sign(key),
            user: claims.user,
            expires_ms,
            proof: proof(key, port, &challenge),
            challenge,
        })
    }

    /// Returns the answer of the registry at `port` to a challenge; none if the cluster has issued none.
    ///
    /// # Errors
    /// The cluster has no quorum.
    pub async fn prove(&self, port: u16, challenge: &str) -> Result<Option<String>, ContentError> {
        Ok(self.key().await?.map(|key| proof(key, port, challenge)))
    }

    /// Returns the user of a token.
    pub(crate) async fn authenticate(
        &self,
        token: &str,
        address: Arc<str>,
    ) -> Result<AuthenticatedCaller, ContentError> {
        let refused =
            |why: &str| ContentError::new(ErrorKind::Unauthenticated, format!("{why}: run `revoada login` again"));
        let claims = self.key().await?.and_then(|key| EngineTokenClaims::verify(token, key));
        let claims = claims.ok_or_else(|| refused("this login does not belong to this cluster"))?;
        if claims.expires_ms <= self.access.node().now_ms() {
            return Err(refused("this login has expired"));
        }
        let credential = match claims.origin {
            LoginOrigin::Token(digest) => Credential::Token(digest),
            LoginOrigin::SshKey(key) => Credential::SshKey(key),
            LoginOrigin::Certificate(name) => Credential::Certificate(name),
        };
        let caller = self
            .access
            .authenticate(credential, address, CallerApi::Registry)
            .await?;
        match *caller.user() == claims.user {
            true => Ok(caller),
            false => Err(refused("the key of this login now belongs to another user")),
        }
    }
}

/// The text begins otherwise than that of a token, so no proof is a signature.
fn proof(key: &LoginKey, port: u16, challenge: &str) -> String {
    blake3::keyed_hash(key, format!("proof {port} {challenge}").as_bytes()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_has_a_fixed_form_and_is_valid_only_unchanged_and_for_its_key() {
        let claims = EngineTokenClaims {
            user: "ada".into(),
            origin: LoginOrigin::SshKey("AAAA".into()),
            expires_ms: 7,
        };
        let token = claims.sign(&[1; 32]);
        assert_eq!(
            token,
            "rve_eyJ1c2VyIjoiYWRhIiwib3JpZ2luIjp7InNzaC1rZXkiOiJBQUFBIn0sImV4cGlyZXNfbXMiOjd9.23e22e7d44691eb0c0276a8d0ba2ead6a9af38704f046b07ba773d7d2ec196b1"
        );
        assert_eq!(EngineTokenClaims::verify(&token, &[1; 32]), Some(claims));
        assert_eq!(EngineTokenClaims::verify(&token, &[2; 32]), None);
        for changed in [&token.replacen("YWRh", "Ym9i", 1), &token[..token.len() - 1], "rve_."] {
            assert_eq!(EngineTokenClaims::verify(changed, &[1; 32]), None, "{changed}");
        }
    }
}
