//! Login tokens: signed, so that every node can verify them without shared state.
//!
//! Rejected: random tokens that one node stores, as in etcd's `simple` provider, because they are lost with that node.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::timestamp::milliseconds;
use revoada_store::LoginSecret;

use super::users::AuthStore;

/// Number of tokens whose use a node records. Further tokens are not renewed.
const USED_MAX: usize = 100_000;

/// Expiry times of the tokens that were used on this node. As with etcd's provider `simple`, each use restarts a
/// token's TTL on the node that received it (server/auth/simple_token.go).
#[derive(Default)]
pub struct UsedTokens(Mutex<HashMap<blake3::Hash, u64>>);

impl UsedTokens {
    /// Returns true if a token that was issued until `until_ms` is still valid, and renews it.
    fn renews(&self, token: blake3::Hash, until_ms: u64, now_ms: u64, ttl: Duration) -> bool {
        let mut used = self.0.lock();
        let until_ms = used.get(&token).copied().unwrap_or(0).max(until_ms);
        if until_ms <= now_ms {
            used.remove(&token);
            return false;
        }
        if used.len() >= USED_MAX {
            used.retain(|_, until_ms| *until_ms > now_ms);
        }
        if used.len() < USED_MAX || used.contains_key(&token) {
            used.insert(token, after(now_ms, ttl));
        }
        true
    }
}

fn after(now_ms: u64, ttl: Duration) -> u64 {
    now_ms.saturating_add(milliseconds(ttl))
}

fn signature(secret: &LoginSecret, signed: &str) -> blake3::Hash {
    blake3::keyed_hash(secret, signed.as_bytes())
}

/// Issues a token for a user, valid for `ttl`. Returns `None` if there is no such user, or no secret to sign with.
pub fn issue(users: &AuthStore, name: &str, now_ms: u64, ttl: Duration) -> Option<String> {
    let secret = users.secret.as_ref()?;
    let since = users.users.get(name)?.since;
    let until = after(now_ms, ttl);
    let signed = format!("{until}.{since}.{name}");
    Some(format!("{}.{signed}", signature(secret, &signed)))
}

/// The state with which the use of a token renews it.
#[derive(Clone, Copy)]
pub struct TokenRenewal<'a> {
    /// The tokens that this node has seen.
    pub used: &'a UsedTokens,
    /// The time for which a token stays valid after its last use.
    pub ttl: Duration,
}

/// Verifies a token and returns its user. Returns `None` if this cluster did not issue it, if it has expired, or if the
/// user's password was changed since. With `renewal`, a valid token is renewed.
pub fn owner<'a>(users: &AuthStore, token: &'a str, now_ms: u64, renewal: Option<TokenRenewal<'_>>) -> Option<&'a str> {
    let (given, signed) = token.split_once('.')?;
    let given = blake3::Hash::from_hex(given).ok()?;
    // blake3 compares hashes in constant time.
    if given != signature(users.secret.as_ref()?, signed) {
        return None;
    }
    let (until, rest) = signed.split_once('.')?;
    let (since, name) = rest.split_once('.')?;
    let user = users.users.get(name)?;
    let until_ms = until.parse().ok()?;
    let is_good = || match renewal {
        Some(TokenRenewal { used, ttl }) => used.renews(given, until_ms, now_ms, ttl),
        None => until_ms > now_ms,
    };
    (since.parse::<u64>().ok()? == user.since && is_good()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_until_it_expires_or_the_password_changes() {
        let mut users = AuthStore::nobody(Some([7; 32]));
        users.add_user("a.b", None).unwrap();
        let ttl = Duration::from_secs(300);
        let token = issue(&users, "a.b", 1_000, ttl).unwrap();
        let owner = |users: &AuthStore, token: &str, now_ms| owner(users, token, now_ms, None).map(str::to_owned);
        assert_eq!(owner(&users, &token, 1_000).as_deref(), Some("a.b"));
        assert_eq!(owner(&users, &token, 301_000), None);
        assert_eq!(owner(&users, &token.replace("a.b", "a.c"), 1_000), None);
        assert_eq!(owner(&users, "nonsense", 1_000), None);
        let others = AuthStore {
            secret: Some([8; 32]),
            ..users.clone()
        };
        assert_eq!(owner(&others, &token, 1_000), None);
        let unsigned = AuthStore {
            secret: None,
            ..users.clone()
        };
        assert_eq!(issue(&unsigned, "a.b", 1_000, ttl), None);
        assert_eq!(owner(&unsigned, &token, 1_000), None);
        let zeros = AuthStore {
            secret: Some([0; 32]),
            ..users.clone()
        };
        let forged = issue(&zeros, "a.b", 1_000, ttl).unwrap();
        assert_eq!(
            owner(&unsigned, &forged, 1_000),
            None,
            "no secret is not a secret of zeros"
        );
        users.revision += 1;
        users.change_password("a.b", String::new()).unwrap();
        assert_eq!(owner(&users, &token, 1_000), None);
        assert_eq!(issue(&users, "nobody", 1_000, ttl), None);
    }

    #[test]
    fn each_use_of_a_token_restarts_its_ttl() {
        let mut users = AuthStore::nobody(Some([7; 32]));
        users.add_user("a", None).unwrap();
        let (used, ttl) = (UsedTokens::default(), Duration::from_secs(3));
        let token = issue(&users, "a", 0, ttl).unwrap();
        let is_good = |now_ms| owner(&users, &token, now_ms, Some(TokenRenewal { used: &used, ttl })).is_some();
        assert!((1..8).all(|second| is_good(second * 1_000)));
        assert!(!is_good(10_000) && !is_good(9_000), "it was last used at 7 s");
        assert!(
            owner(&users, &token, 3_000, None).is_none(),
            "another node never saw it"
        );
    }
}
