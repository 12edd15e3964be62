//! The password hashes of `htpasswd`, and their check.
//!
//! A check of bcrypt takes up to seconds, and a browser sends the password with every request. Checks therefore run on one
//! thread of their own, and a password that was right is remembered by its digest.

use std::collections::HashSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use tokio::sync::Semaphore;

/// The highest cost of bcrypt that `htpasswd` writes.
const BCRYPT_COST_MAX: u32 = 17;
/// The longest password. The time of MD5's scheme grows with it.
const PASSWORD_BYTES_MAX: usize = 1_024;
/// The most passwords that are remembered.
const REMEMBERED_MAX: usize = 4_096;

/// A hash in one of the known forms.
#[derive(Clone)]
pub struct PasswordHash {
    text: Arc<str>,
    scheme: HashScheme,
}

#[derive(Clone, Copy)]
enum HashScheme {
    Bcrypt,
    /// With its prefix.
    Md5(&'static str),
    Sha1,
}

impl PasswordHash {
    pub fn parse(text: &str) -> Option<Self> {
        let scheme = if let Some(prefix) = ["$apr1$", "$1$"].into_iter().find(|prefix| text.starts_with(prefix)) {
            let (_salt, hash) = text[prefix.len()..].split_once('$')?;
            (hash.len() == 22).then_some(HashScheme::Md5(prefix))?
        } else if let Some(encoded) = text.strip_prefix("{SHA}") {
            (STANDARD.decode(encoded).ok()?.len() == 20).then_some(HashScheme::Sha1)?
        } else {
            let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
            (cost <= BCRYPT_COST_MAX).then_some(HashScheme::Bcrypt)?
        };
        let text = text.into();
        Some(Self { text, scheme })
    }

    fn matches(&self, password: &[u8]) -> bool {
        let computed = match self.scheme {
            HashScheme::Bcrypt => return bcrypt::verify(password, &self.text).unwrap_or(false),
            HashScheme::Md5(prefix) => {
                let salt = self.text[prefix.len()..].split('$').next().unwrap_or_default();
                md5_crypt(password, prefix, salt)
            }
            HashScheme::Sha1 => format!(
                "{{SHA}}{}",
                STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password))
            ),
        };
        // The time of comparing digests reveals nothing about the hash.
        digest(&SHA256, computed.as_bytes()).as_ref() == digest(&SHA256, self.text.as_bytes()).as_ref()
    }
}

/// Computes the MD5-based scheme of crypt(3), which Apache uses with another prefix.
fn md5_crypt(password: &[u8], prefix: &str, salt: &str) -> String {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let alternate = Md5::digest([password, salt.as_bytes(), password].concat());
    let mut input = [password, prefix.as_bytes(), salt.as_bytes()].concat();
    input.extend(alternate.iter().cycle().take(password.len()));
    let mut bits = password.len();
    while bits > 0 {
        input.push(if bits & 1 == 1 { 0 } else { password[0] });
        bits >>= 1;
    }
    let mut sum = Md5::digest(input);
    for round in 0..1_000 {
        let (first, last) = if round % 2 == 1 {
            (password, &sum[..])
        } else {
            (&sum[..], password)
        };
        let salt = if round % 3 == 0 { &[] } else { salt.as_bytes() };
        let middle = if round % 7 == 0 { &[] } else { password };
        sum = Md5::digest([first, salt, middle, last].concat());
    }
    let mut text = format!("{prefix}{salt}$");
    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    for group in groups {
        let value = group
            .iter()
            .fold(0, |value, index| value << 8 | usize::from(sum[*index]));
        text.extend((0..=group.len()).map(|digit| char::from(ALPHABET[value >> (6 * digit) & 63])));
    }
    text
}

/// Checks passwords, one at a time.
pub struct PasswordChecker {
    turn: Arc<Semaphore>,
    /// The digests of hashes with their right passwords.
    remembered: Mutex<HashSet<Vec<u8>>>,
}

impl Default for PasswordChecker {
    fn default() -> Self {
        Self {
            turn: Arc::new(Semaphore::new(1)),
            remembered: Mutex::default(),
        }
    }
}

impl PasswordChecker {
    pub async fn is_right(&self, hash: &PasswordHash, password: &[u8]) -> bool {
        if password.len() > PASSWORD_BYTES_MAX {
            return false;
        }
        let pair = [hash.text.as_bytes(), b"\n", password].concat();
        let key = digest(&SHA256, &pair).as_ref().to_vec();
        let is_remembered = || self.remembered.lock().contains(&key);
        if is_remembered() {
            return true;
        }
        let turn = self.turn.clone().acquire_owned().await;
        // A browser sends several requests at once.
        if is_remembered() {
            return true;
        }
        let (hash, password) = (hash.clone(), password.to_vec());
        // The turn lasts as long as the work, also if the client leaves.
        let (is_right, _turn) = revoada_system::task::blocking(move || (hash.matches(&password), turn)).await;
        if is_right {
            let mut remembered = self.remembered.lock();
            if remembered.len() >= REMEMBERED_MAX {
                remembered.clear();
            }
            remembered.insert(key);
        }
        is_right
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_of_openssl_and_htpasswd_accept_only_their_password() {
        for text in [
            "$apr1$abcdefgh$GQF3hbcxO2ySp4igPQ/3a.",
            "$1$salt$W7Y1vPGGtxGVIY6qatM5e0",
            "{SHA}mN7MYuzjmaIu0w1JDvMzvn/ec4U=",
            &bcrypt::hash("correct horse battery", 4)
                .unwrap()
                .replace("$2b$", "$2y$"),
        ] {
            let hash = PasswordHash::parse(text).unwrap();
            assert!(hash.matches(b"correct horse battery"), "{text}");
            assert!(!hash.matches(b"correct horse") && !hash.matches(b""), "{text}");
        }
        for text in [
            "",
            "plain",
            "$apr1$short",
            "$$apr1$$salt$$hash",
            "{SHA}AAAA",
            "$6$salt$hash",
        ] {
            assert!(PasswordHash::parse(text).is_none(), "{text}");
        }
    }
}
