//! Verifies that a release key of the cluster has signed a file.
//!
//! The format is minisign's, so releases are signed with a tool that exists. Rejected: the nodes' own keys, with which one
//! stolen machine could run any program on all others.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use minisign_verify::{Error, PublicKey, Signature};

/// The number of bytes that are read at once.
const BUFFER_BYTES: usize = 64 * 1024;

/// A file is not a signed release.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseSignatureError {
    /// The signature cannot be decoded.
    #[error("the signature is not in minisign format")]
    Malformed,
    /// It covers the file itself instead of its hash.
    #[error("the signature uses the legacy minisign format")]
    Legacy,
    /// None of the keys has made it.
    #[error("the signature was made with a key that is not in strategy.content.releaseKeys")]
    ForeignKey,
    /// It belongs to other bytes.
    #[error("the signature does not match the file: one of them was changed after signing")]
    Mismatch,
    /// The file cannot be read.
    #[error("cannot read the program")]
    Unreadable(#[from] io::Error),
}

/// Verifies the file at `path`, given the text of its signature and the trusted public keys. Blocks.
pub fn verify_release(path: &Path, signature: &str, keys: &[String]) -> Result<(), ReleaseSignatureError> {
    verify(&mut File::open(path)?, signature, keys)
}

fn verify(file: &mut dyn Read, signature: &str, keys: &[String]) -> Result<(), ReleaseSignatureError> {
    let signature = Signature::decode(signature).map_err(|_| ReleaseSignatureError::Malformed)?;
    for key in keys.iter().filter_map(|key| PublicKey::from_base64(key).ok()) {
        let mut verifier = match key.verify_stream(&signature) {
            Ok(verifier) => verifier,
            Err(Error::UnsupportedLegacyMode) => return Err(ReleaseSignatureError::Legacy),
            Err(_) => continue,
        };
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match file.read(&mut buffer)? {
                0 => return verifier.finalize().map_err(|_| ReleaseSignatureError::Mismatch),
                read => verifier.update(&buffer[..read]),
            }
        }
    }
    Err(ReleaseSignatureError::ForeignKey)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "RWSmf8Bcc2bRKIW1oiriqhzPf5zGNCz0c9s2omJpO6CQESYYs39SPMal";
    const OTHER_KEY: &str = "RWRNV50JMNO4R3fJ/+6Wlcj96GZVA8T5Jk8Xe+hfM1GAGrXdikD2WyIU";
    /// Made by minisign for the text `program`.
    const SIGNATURE: &str = "\
untrusted comment: test
RUSmf8Bcc2bRKJJQsdgS5dFc5c/aqfjLc6kJ21HhwRo4QV+XFV3DLw+YeTf9mDE31/tC8StRqPLbjUYIBwBy9hRguc3JzHdrkw8=
trusted comment: release
+8rlVACR8/hv61LSMqGChwmg1CDpDRLjzgOITTgnmhkOj7Yb8t1fhOTkEQiSJv8d4pw2VJYpPoThf+2GWAkmBA==
";

    #[test]
    fn only_the_signed_bytes_and_only_a_listed_key_pass() {
        let verdict = |text: &str, signature: &str, keys: &[&str]| {
            let keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
            format!("{:?}", verify(&mut text.as_bytes(), signature, &keys))
        };
        assert_eq!(verdict("program", SIGNATURE, &[OTHER_KEY, KEY]), "Ok(())");
        assert_eq!(verdict("program!", SIGNATURE, &[KEY]), "Err(Mismatch)");
        let with_other_comment = SIGNATURE.replace("release", "another");
        assert_eq!(verdict("program", &with_other_comment, &[KEY]), "Err(Mismatch)");
        assert_eq!(verdict("program", SIGNATURE, &[OTHER_KEY]), "Err(ForeignKey)");
        assert_eq!(verdict("program", SIGNATURE, &[]), "Err(ForeignKey)");
        assert_eq!(verdict("program", "", &[KEY]), "Err(Malformed)");
    }
}
