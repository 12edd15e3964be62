//! Bearer tokens as requests carry them, and as the cluster stores them.
//!
//! Rejected: a slow password hash for the digest. Tokens are random, and every request computes it.

use revoada_attest::Digest;

/// Returns the token of an `Authorization` header with the scheme `Bearer`, in any case (RFC 9110 §11.1).
pub fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Returns the digest by which the cluster identifies a token. The token itself is stored nowhere.
pub fn token_digest(token: &str) -> Digest {
    Digest::from_bytes(*blake3::hash(token.as_bytes()).as_bytes())
}
