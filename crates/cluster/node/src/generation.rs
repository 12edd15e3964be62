//! The generation of a node's process: a number that grows with every start, even if the clock was set back. For the
//! other nodes, a process with a lower one is an earlier one, and dead.

use std::io;
use std::path::Path;

use revoada_mesh::files::{NodeFileSystem, read_whole, replace};

/// Returns the next generation, after storing it with its CRC-32C. If a flipped bit made the number larger, the other
/// nodes would ignore all later starts. If the file is missing or was truncated by a crash, the clock alone determines
/// the number.
///
/// # Errors
/// The file system failed. The stored generation is unchanged then.
pub fn next(files: &dyn NodeFileSystem, path: &Path, started_ms: u64) -> io::Result<u64> {
    let before: u64 = match read_whole(files, path) {
        Ok(text) => std::str::from_utf8(&text).ok().and_then(read).unwrap_or(0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) => return Err(error),
    };
    let next = started_ms.max(before.saturating_add(1));
    replace(files, path, written(next).as_bytes())?;
    Ok(next)
}

fn written(number: u64) -> String {
    let digits = number.to_string();
    format!("{digits} {:08x}\n", crc32c::crc32c(digits.as_bytes()))
}

/// Parses the contents of the file. A number without a checksum was written by an older version.
fn read(text: &str) -> Option<u64> {
    let number = text.split_whitespace().next()?.parse().ok()?;
    (text == written(number) || text == format!("{number}\n")).then_some(number)
}

#[cfg(test)]
mod tests {
    use revoada_mesh::files::SystemFiles;

    use super::*;

    #[test]
    fn a_generation_grows_also_when_the_clock_was_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("generation");
        let next = |started_ms| next(&SystemFiles::default(), &path, started_ms).unwrap();
        assert_eq!(next(1_000), 1_000);
        assert_eq!(next(10), 1_001);
        assert_eq!(next(1_001), 1_002);
        assert_eq!(next(5_000), 5_000);
        std::fs::write(&path, "").unwrap();
        assert_eq!(next(6_000), 6_000);
        std::fs::write(&path, "7000\n").unwrap();
        assert_eq!(next(10), 7_001, "of a version without checksums");
    }

    /// With a generation that is too large, a node would be dead to all others after the next loss of its disk.
    #[test]
    fn no_flipped_bit_makes_a_generation_larger() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("generation");
        let next = |started_ms| next(&SystemFiles::default(), &path, started_ms).unwrap();
        next(1_000);
        let whole = std::fs::read(&path).unwrap();
        for bit in 0..whole.len() * 8 {
            let mut rotten = whole.clone();
            rotten[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, rotten).unwrap();
            assert!(next(900) <= 1_001, "bit {bit}");
        }
    }
}
