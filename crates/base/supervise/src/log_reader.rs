//! Reads the log of a component part by part, even while it is truncated or rotated.
//!
//! A reader keeps no file open. Its position names a file and an offset, so it may be on another machine, and continue
//! after any pause. If the file was rotated (`NAME.1`, …), the rest of it is read first.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

use revoada_core::limits;
use serde::{Deserialize, Serialize};

use super::log::older;

/// Position of a reader in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// Identifies the file under each of its names.
    pub file: u64,
    /// Number of bytes of that file that were read.
    pub offset: u64,
}

/// The next part of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogPart {
    /// Its contents; empty if the reader has reached the end.
    pub bytes: Vec<u8>,
    /// The position after it.
    pub next: LogPosition,
}

/// Returns the position at which the last `lines` lines of a log's newest file begin, or the begin of that file. Blocks
/// while it reads.
pub fn log_begin(log: &Path, lines: Option<usize>) -> io::Result<LogPosition> {
    let (id, file) = identified(log)?;
    let offset = match lines {
        Some(lines) => begin_of_last(file, lines)?,
        None => 0,
    };
    Ok(LogPosition { file: id, offset })
}

/// Returns what follows a position, up to [`limits::COMPONENT_LOG_PART_BYTES`]; nothing at the end of the log. Blocks
/// while it reads.
pub fn log_part(log: &Path, from: LogPosition) -> io::Result<LogPart> {
    // The newest first: a file that is rotated meanwhile is met again under its next name, and none is missed.
    let older = (1..=limits::COMPONENT_LOGS_KEPT).map(|number| older(log, number));
    let files = [log.to_owned()].into_iter().chain(older);
    let files: Vec<(u64, File)> = files.filter_map(|path| identified(&path).ok()).collect();
    let (newest, oldest) = (files.first().ok_or(io::ErrorKind::NotFound)?, &files[files.len() - 1]);
    let Some(here) = files.iter().position(|(id, _)| *id == from.file) else {
        // It was rotated so often that it is gone. The rest begins with the oldest file.
        return log_part(
            log,
            LogPosition {
                file: oldest.0,
                offset: 0,
            },
        );
    };
    let is_cut = here == 0 && newest.1.metadata()?.len() < from.offset;
    // A log that was truncated in its place has left a copy of its contents.
    let source = if is_cut { files.get(1) } else { files.get(here) };
    let bytes = source.map_or_else(|| Ok(Vec::new()), |(_, file)| read(file, from.offset))?;
    let next = match (bytes.is_empty(), is_cut) {
        (true, true) => Some(from.file),
        (true, false) if here > 0 => Some(files[here - 1].0),
        _ => None,
    };
    match next {
        Some(file) => log_part(log, LogPosition { file, offset: 0 }),
        None => Ok(LogPart {
            next: LogPosition {
                offset: from.offset + bytes.len() as u64,
                ..from
            },
            bytes,
        }),
    }
}

/// Opens a log. A filesystem gives the inode of a removed log to the next new file, so the time of creation is part of
/// what identifies a log.
fn identified(path: &Path) -> io::Result<(u64, File)> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    let created = metadata.created().unwrap_or(SystemTime::UNIX_EPOCH);
    let created = created.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let created = created.as_secs() * 1_000_000_000 + u64::from(created.subsec_nanos());
    Ok((metadata.ino().rotate_left(32) ^ created, file))
}

fn read(mut file: &File, offset: u64) -> io::Result<Vec<u8>> {
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    file.take(limits::COMPONENT_LOG_PART_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the offset at which the last `lines` lines begin.
fn begin_of_last(file: File, lines: usize) -> io::Result<u64> {
    let mut begins = VecDeque::from([0]);
    let mut reader = BufReader::new(file);
    let (mut line, mut at) = (Vec::new(), 0);
    while reader.read_until(b'\n', &mut line)? > 0 {
        at += line.len() as u64;
        line.clear();
        begins.push_back(at);
        if begins.len() - 1 > lines {
            begins.pop_front();
        }
    }
    Ok(begins.front().copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::detached;
    use crate::log::RotatedLog;

    /// All that follows a position.
    fn rest(log: &Path, from: &mut LogPosition) -> String {
        let mut text = String::new();
        loop {
            let part = log_part(log, *from).unwrap();
            *from = part.next;
            if part.bytes.is_empty() {
                return text;
            }
            text += std::str::from_utf8(&part.bytes).unwrap();
        }
    }

    /// Waits for the next tick of the clock by which the filesystem dates new files. A real log takes longer to fill.
    fn until_files_are_newer(dir: &Path) {
        let created = || tempfile::NamedTempFile::new_in(dir)?.as_file().metadata()?.created();
        let Ok(now) = created() else { return };
        while created().unwrap() == now {}
    }

    #[test]
    fn the_last_lines_are_counted_from_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("a.log");
        fs::write(&log, "one\ntwo\nthree\n").unwrap();
        let begin = |lines| log_begin(&log, lines).unwrap().offset;
        let last = [Some(0), Some(1), Some(2), Some(3), Some(9), Some(usize::MAX), None].map(begin);
        assert_eq!(last, [14, 8, 4, 0, 0, 0, 0]);
    }

    #[test]
    fn a_reader_misses_nothing_when_the_log_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        let mut log = RotatedLog::open(&path).unwrap();
        log.bytes_max = 8;
        log.write(b"one\n").unwrap();
        let mut at = log_begin(&path, None).unwrap();
        assert_eq!(rest(&path, &mut at), "one\n");
        log.write(b"two, long\n").unwrap();
        log.write(b"three, long\n").unwrap();
        log.write(b"four\n").unwrap();
        assert_eq!(rest(&path, &mut at), "two, long\nthree, long\nfour\n");
        log.write(b"five\n").unwrap();
        assert_eq!(rest(&path, &mut at), "five\n");
        // A reader that has fallen too far behind continues with the oldest remaining file.
        for number in 0..9 {
            until_files_are_newer(dir.path());
            log.write(format!("and {number}, long\n").as_bytes()).unwrap();
        }
        let left = rest(&path, &mut at);
        assert!(left.ends_with("and 8, long\n") && !left.contains("and 1"), "{left}");
    }

    #[test]
    fn a_reader_misses_nothing_when_the_log_is_copied_and_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        fs::write(&path, "one\n").unwrap();
        let mut at = log_begin(&path, Some(0)).unwrap();
        let long = "x".repeat(limits::COMPONENT_LOG_BYTES_MAX as usize);
        fs::write(&path, format!("one\n{long}\n")).unwrap();
        detached::cut(&path).unwrap();
        assert_eq!(rest(&path, &mut at), format!("{long}\n"));
        fs::write(&path, "two\n").unwrap();
        assert_eq!(rest(&path, &mut at), "two\n");
    }
}
