//! The rules of `strategy.content`.

use std::collections::BTreeSet;

use super::{DeclarationValidator, FindingCode};
use crate::declaration::UpstreamRegistry;

const BLOB_SIZE: &str = "strategy.content.maxBlobMiB";

impl DeclarationValidator<'_> {
    /// Checks the size limit, the upstream registries and the release keys.
    pub(super) fn content(&mut self) {
        let content = &self.parts.strategy.content;
        if content.blob_mib_max == 0 && self.were_parsed(&[BLOB_SIZE]) {
            self.report(
                FindingCode::NumberOutOfRange,
                BLOB_SIZE,
                "it is zero",
                "write a size in MiB, e.g. 4096",
            );
        }
        let mut names = BTreeSet::new();
        for (index, text) in content.upstreams.iter().enumerate() {
            let path = format!("strategy.content.upstreams[{index}]");
            let (message, remedy) = match UpstreamRegistry::parse(text).map(|upstream| names.insert(upstream.name)) {
                Some(true) => continue,
                Some(false) => (format!("{text:?} is listed twice"), "remove one of the two"),
                None => (
                    format!("{text:?} is not a valid registry name"),
                    "write a host in lower case, without a path: docker.io, or http://registry.lan:5000",
                ),
            };
            if self.were_parsed(&[&path]) {
                self.report(FindingCode::InvalidValue, &path, message, remedy);
            }
        }
        for (index, key) in content.release_keys.iter().enumerate() {
            let path = format!("strategy.content.releaseKeys[{index}]");
            if !is_minisign_key(key) && self.were_parsed(&[&path]) {
                let remedy = "write the second line of minisign.pub: 56 characters that begin with RW";
                self.report(
                    FindingCode::InvalidValue,
                    &path,
                    "it is not a minisign public key",
                    remedy,
                );
            }
        }
    }
}

/// A key is `Ed`, an id of 8 bytes and 32 bytes of ed25519, in base64.
fn is_minisign_key(text: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"+/".contains(&byte);
    text.len() == 56 && matches!(text.as_bytes(), [b'R', b'W', b'Q'..=b'T', ..]) && text.bytes().all(is_digit)
}
