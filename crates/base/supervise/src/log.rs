//! The log of a component, in files of limited size.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use revoada_core::limits;

/// The newest lines are in the file itself, older ones in `NAME.1`, `NAME.2`, …
pub(super) struct RotatedLog {
    path: PathBuf,
    file: File,
    bytes: u64,
    /// Size at which the next file is begun, in bytes.
    pub(super) bytes_max: u64,
}

impl RotatedLog {
    /// Opens the log, to append to it.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = append(path)?;
        Ok(Self {
            path: path.to_owned(),
            bytes: file.metadata()?.len(),
            file,
            bytes_max: limits::COMPONENT_LOG_BYTES_MAX,
        })
    }

    /// Appends. The next file is begun between two lines, once this one is long enough.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.bytes += bytes.len() as u64;
        if self.bytes >= self.bytes_max && bytes.ends_with(b"\n") {
            for number in (1..limits::COMPONENT_LOGS_KEPT).rev() {
                move_if_there(&older(&self.path, number), &older(&self.path, number + 1))?;
            }
            move_if_there(&self.path, &older(&self.path, 1))?;
            self.file = append(&self.path)?;
            self.bytes = 0;
        }
        Ok(())
    }
}

fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// Returns the path of an older file. Number 1 is the newest of them.
pub(super) fn older(path: &Path, number: usize) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(format!(".{number}"));
    PathBuf::from(name)
}

fn move_if_there(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        moved => moved,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_rotated_between_lines_and_keeps_a_bounded_number_of_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p.log");
        let mut log = RotatedLog::open(&path).unwrap();
        log.bytes_max = 8;
        for line in 1..=6 {
            log.write(format!("line {line}").as_bytes()).unwrap();
            log.write(b", the end\n").unwrap();
        }
        log.write(b"last\n").unwrap();
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        assert_eq!(read(&path), "last\n");
        assert_eq!(read(&older(&path, 1)), "line 6, the end\n");
        assert_eq!(read(&older(&path, limits::COMPONENT_LOGS_KEPT)), "line 4, the end\n");
        assert_eq!(
            fs::read_dir(dir.path()).unwrap().count(),
            limits::COMPONENT_LOGS_KEPT + 1
        );
        // A restart of the component continues the log.
        RotatedLog::open(&path).unwrap().write(b"again\n").unwrap();
        assert_eq!(read(&path), "last\nagain\n");
    }
}
