//! Hides the continue token of a filtered list: it holds the name of the page's last resource, which the caller may not see.
//!
//! The token is encrypted in the SIV mode (RFC 5297) with BLAKE3 as both functions, by a secret that all nodes share, so any
//! node continues the list. Rejected: ending each page at a visible resource, which a backend's token does not allow.

use crate::error::StoreError;

const TAG_BYTES: usize = 16;

fn tag(secret: &[u8], token: &[u8]) -> blake3::Hash {
    blake3::keyed_hash(&blake3::derive_key("revoada.dev continue token tag", secret), token)
}

fn cipher(secret: &[u8], tag: &[u8], text: &mut [u8]) {
    let mut stream = vec![0; text.len()];
    let mut hasher = blake3::Hasher::new_keyed(&blake3::derive_key("revoada.dev continue token stream", secret));
    hasher.update(tag).finalize_xof().fill(&mut stream);
    text.iter_mut().zip(stream).for_each(|(byte, key)| *byte ^= key);
}

pub(super) fn seal(secret: &[u8], token: &str) -> String {
    let (tag, mut text) = (tag(secret, token.as_bytes()), token.as_bytes().to_vec());
    let tag = &tag.as_bytes()[..TAG_BYTES];
    cipher(secret, tag, &mut text);
    hex::encode([tag, &text].concat())
}

pub(super) fn open(secret: &[u8], sealed: &str) -> Result<String, StoreError> {
    let opened = || {
        let mut bytes = hex::decode(sealed).ok()?;
        let (given, text) = bytes.split_at_mut_checked(TAG_BYTES)?;
        cipher(secret, given, text);
        let differences = given
            .iter()
            .zip(tag(secret, text).as_bytes())
            .fold(0, |sum, (a, b)| sum | (a ^ b));
        String::from_utf8(text.to_vec()).ok().filter(|_| differences == 0)
    };
    opened().ok_or_else(|| StoreError::invalid("the continue token does not belong to this list; restart the list"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_token_shows_nothing_and_opens_only_unchanged() {
        let sealed = seal(b"secret", "aaaaaaaa");
        assert!(!sealed.contains("6161"), "{sealed}");
        assert_eq!(open(b"secret", &sealed).unwrap(), "aaaaaaaa");
        open(b"another", &sealed).unwrap_err();
        for changed in [
            &sealed[2..],
            &sealed[..sealed.len() - 1],
            &format!("{sealed}00"),
            "",
            "é",
        ] {
            open(b"secret", changed).unwrap_err();
        }
    }
}
