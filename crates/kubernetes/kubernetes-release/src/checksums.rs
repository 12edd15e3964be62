//! The makers' checksum files, and the digests of a file.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use ring::digest::{Context, SHA256};

/// The largest checksum file.
pub(crate) const CHECKSUM_BYTES_MAX: usize = 64 << 10;
const READ_BYTES: usize = 256 << 10;

/// Returns the SHA-256 digest of the file `name` in a checksum file, in lower case. Kubernetes publishes the digest alone.
/// The others publish the output of `sha256sum`, and runc has a PGP signature around that.
pub(crate) fn published_digest(checksums: &str, name: &str) -> Option<String> {
    let is_alone = checksums.split_whitespace().count() == 1;
    checksums.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let digest = words.next().filter(|digest| is_digest(digest))?;
        let file = words.next().and_then(|path| path.rsplit(['/', '*']).next());
        (is_alone || file == Some(name)).then(|| digest.to_ascii_lowercase())
    })
}

/// Returns true for 256 bits in hexadecimal.
pub(crate) fn is_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// The digests of a file, in hexadecimal.
pub(crate) struct FileDigests {
    pub sha256: String,
    pub blake3: String,
    pub size_bytes: u64,
}

impl FileDigests {
    /// Reads a whole file.
    pub fn of(path: &Path) -> io::Result<Self> {
        let (mut file, mut buffer) = (File::open(path)?, vec![0; READ_BYTES]);
        let (mut sha256, mut blake3) = (Context::new(&SHA256), blake3::Hasher::new());
        while let count @ 1.. = file.read(&mut buffer)? {
            sha256.update(&buffer[..count]);
            blake3.update(&buffer[..count]);
        }
        Ok(Self {
            sha256: hex::encode(sha256.finish()),
            blake3: blake3.finalize().to_hex().to_string(),
            size_bytes: blake3.count(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_makers_format_yields_the_digest_of_the_named_file_only() {
        let (digest, other) = ("ab".repeat(32), "cd".repeat(32));
        let signed = format!(
            "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n{other}  runc.arm64\n{digest}  runc.amd64\n\
             -----BEGIN PGP SIGNATURE-----\n\n{other}\n-----END PGP SIGNATURE-----\n"
        );
        for text in [
            digest.to_uppercase(),
            format!("{digest} *out/runc.amd64\r\n"),
            signed.clone(),
        ] {
            assert_eq!(published_digest(&text, "runc.amd64"), Some(digest.clone()), "{text}");
        }
        for text in [signed.as_str(), "<html>Not Found</html>", "abcd", ""] {
            assert_eq!(published_digest(text, "runc.s390x"), None, "{text}");
        }
    }
}
