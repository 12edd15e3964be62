//! The files of the log of changes, each named after the number of its first line.
//!
//! The chain runs through all files. Each begins with a line that names the oldest line that is kept, so a verifier can
//! distinguish rotation from a deleted file. Every group of lines opens the newest file again, which costs little
//! beside its sync. Rejected: a file that stays open, which needs a second path to recover from a full disk.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::file::AuditFile;
use super::line::{AuditLine, NOTHING_BEFORE};
use super::record::{AuditActor, AuditRecord, LOG_ITSELF};
use crate::durable_name::sync_parent;
use crate::limits::AUDIT_FILES_MAX;

const BEGIN_FILE: &str = "begin-file";
const KEPT_FROM: &str = "kept from line ";
/// Digits of a file's name: those of the greatest `u64`, so that a shell sorts the files.
const NAME_DIGITS: usize = 20;

pub(super) fn file_path(folder: &Path, first_line: u64) -> PathBuf {
    folder.join(format!("{first_line:0NAME_DIGITS$}.log"))
}

/// Returns the number of the first line of each file, in order; none if the folder does not exist.
pub(super) fn first_lines(folder: &Path) -> io::Result<Vec<u64>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut numbers = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        let digits = name.to_str().and_then(|name| name.strip_suffix(".log"));
        let digits = digits.filter(|digits| digits.len() == NAME_DIGITS);
        numbers.extend(digits.and_then(|digits| digits.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the files of the log of changes in `folder`, the oldest first.
pub fn log_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let numbers = first_lines(folder)?.into_iter();
    Ok(numbers.map(|first_line| file_path(folder, first_line)).collect())
}

/// Returns the number of the oldest line that was kept, if this is the first line of a file.
pub(super) fn kept_from(line: &AuditLine) -> Option<u64> {
    let reference = line.reference.as_ref().filter(|_| line.verb == BEGIN_FILE)?;
    reference.strip_prefix(KEPT_FROM)?.parse().ok()
}

/// Appends records durably, in a new file if the newest one has `file_bytes_max`.
pub(super) fn append(
    folder: &Path,
    records: &[AuditRecord],
    clock: &dyn Fn() -> u64,
    file_bytes_max: u64,
) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Ok(()) => sync_parent(folder)?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    // While a node restarts its services, a request of the former ones may still write.
    let lock = File::open(folder)?;
    lock.lock()?;
    let open = |first_line| AuditFile::open(&file_path(folder, first_line)).map_err(io::Error::other);
    let mut files = first_lines(folder)?;
    let (mut sequence, mut head) = (0, NOTHING_BEFORE);
    while let Some(&newest) = files.last() {
        let mut file = open(newest)?;
        match file.tail.whole_bytes {
            // A crash or a full disk came before its first line.
            0 => fs::remove_file(file_path(folder, newest))?,
            bytes if bytes < file_bytes_max => return file.append(records, clock),
            _ => {
                (sequence, head) = (file.tail.sequence, file.tail.head);
                break;
            }
        }
        files.pop();
    }
    let mut file = open(sequence + 1)?;
    (file.tail.sequence, file.tail.head) = (sequence, head);
    files.push(sequence + 1);
    let (deleted, kept) = files.split_at(files.len().saturating_sub(AUDIT_FILES_MAX));
    // Files that somebody else has deleted stay missing for a verifier.
    let kept_from = if deleted.is_empty() { 1 } else { kept[0] };
    let begins = AuditActor::named(LOG_ITSELF).did(BEGIN_FILE, Some(format!("{KEPT_FROM}{kept_from}")), "ok");
    file.append(&[&[begins], records].concat(), clock)?;
    lock.sync_all()?;
    let mut deleted = deleted.iter();
    deleted.try_for_each(|first_line| fs::remove_file(file_path(folder, *first_line)))
}
