//! The fingerprint of everything that a component is started with. A running component with another one is outdated.

use std::fs;
use std::io;
use std::path::PathBuf;

use revoada_system::file_stamp::FileStamp;

use super::FoundBinary;

/// Computes the fingerprint of a component from its binary, its arguments, and the contents of the files that it reads
/// only when it starts. Of a folder, the files directly in it count.
pub(super) fn fingerprint(found: &FoundBinary, arguments: &[String], reads: &[PathBuf]) -> io::Result<String> {
    let mut digest = blake3::Hasher::new();
    let stamp = FileStamp::of(&found.file)?;
    digest.update(described(found, stamp, arguments).as_bytes());
    for path in reads {
        let mut files = vec![path.clone()];
        if path.is_dir() {
            files = fs::read_dir(path)?
                .map(|file| Ok(file?.path()))
                .collect::<io::Result<_>>()?;
            files.retain(|file| file.is_file());
            files.sort();
        }
        for file in files {
            digest.update(&fs::read(file)?);
        }
    }
    Ok(digest.finalize().to_hex().to_string())
}

/// Describes a binary and its arguments. Components that run across an upgrade of revoada were started with this text: any
/// change of it restarts all of them.
fn described(found: &FoundBinary, stamp: FileStamp, arguments: &[String]) -> String {
    let FoundBinary { file, version } = found;
    let FileStamp { modified, bytes, inode } = stamp;
    format!(
        "Found {{ file: {file:?}, version: {version:?} }} \
         Stamp {{ modified: {modified:?}, bytes: {bytes}, inode: {inode} }} {arguments:?}"
    )
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn the_description_is_that_of_the_first_release() {
        let found = FoundBinary {
            file: "/opt/kubelet".into(),
            version: "1.36.3".to_owned(),
        };
        let stamp = FileStamp {
            modified: SystemTime::UNIX_EPOCH + Duration::new(1, 2),
            bytes: 3,
            inode: 4,
        };
        assert_eq!(
            described(&found, stamp, &["--v=2".to_owned()]),
            "Found { file: \"/opt/kubelet\", version: \"1.36.3\" } Stamp { modified: SystemTime { tv_sec: 1, tv_nsec: 2 }, \
             bytes: 3, inode: 4 } [\"--v=2\"]"
        );
    }
}
