//! Streams a file, or the numbered files of a log, and follows what is appended.
//!
//! A reader holds its file open, so a rotation that deletes the file loses it nothing. It reads only when the client takes the
//! next frame, and checks again after short pauses while nothing comes. Rejected: inotify, of which a user has 128
//! instances.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::Arc;

use axum::body::Body;
use base64::Engine as _;
use bytes::Bytes;
use hyper::StatusCode;
use rustix::fs::FileType;
use serde_json::json;
use tokio::time::Instant;

use super::files;
use super::limits::{FILE_HEARTBEAT, FOLLOW_PAUSES, FRAME_BYTES_MAX, LISTED_ENTRIES_MAX};
use super::request::ClientRefusal;
use crate::confined::{ListedEntry, kind_of};
use crate::task::AllocationContext;

/// The folder of the logs, in an allocation's.
const LOGS: &str = "alloc/logs";

/// The first byte that a client wants.
#[derive(Clone, Copy)]
pub(super) struct TailStart {
    pub offset: u64,
    /// The offset counts back from the end.
    pub from_end: bool,
}

impl TailStart {
    fn position(self, size: u64) -> u64 {
        if self.from_end {
            size.saturating_sub(self.offset)
        } else {
            self.offset.min(size)
        }
    }
}

/// The form and the end of a stream.
pub(super) struct TailDelivery {
    /// The bytes themselves, without frames and heartbeats.
    pub is_plain: bool,
    /// Returns true while more may be appended; none if the stream ends at the end of the file.
    pub goes_on: Option<Box<dyn Fn() -> bool + Send + Sync>>,
}

/// The result of one read.
enum TailStep {
    Data(Vec<u8>),
    Truncated,
    Deleted,
    AtEnd,
}

/// One file of a log.
struct LogFile {
    number: u64,
    size: u64,
}

/// A position in a file or a log. Its methods block, except `into_body`.
pub(super) struct FileTail {
    of: Arc<AllocationContext>,
    /// For a log, the start of its files' names.
    stem: Option<String>,
    /// The least number of the log's next file.
    next_number: u64,
    /// None before a log has a file, and after a file's deletion.
    file: Option<File>,
    path: String,
    position: u64,
    /// The position at which reading stops.
    end: u64,
    /// The size of a single file when it was opened.
    first_size: u64,
}

impl FileTail {
    pub fn of_file(of: Arc<AllocationContext>, path: String, start: TailStart) -> Result<Self, ClientRefusal> {
        let file = files::open(&of, &path)?;
        let first_size = file.metadata().map_err(|error| files::refusal(&path, &error))?.len();
        Ok(Self {
            of,
            stem: None,
            next_number: 0,
            file: Some(file),
            path,
            position: start.position(first_size),
            end: u64::MAX,
            first_size,
        })
    }

    /// Finds the start in the files that rotation has left, as if those were one.
    pub fn of_log(of: Arc<AllocationContext>, stem: String, start: TailStart) -> Result<Self, ClientRefusal> {
        let mut tail = Self {
            of,
            stem: Some(stem),
            next_number: 0,
            file: None,
            path: String::new(),
            position: 0,
            end: u64::MAX,
            first_size: 0,
        };
        let logs = tail.later_files()?;
        let mut skipped = start.position(logs.iter().fold(0, |sum, log| log.size.saturating_add(sum)));
        for (position, log) in logs.iter().enumerate() {
            if skipped < log.size || position + 1 == logs.len() {
                tail.switch_to(log.number, skipped)?;
                break;
            }
            skipped -= log.size;
        }
        Ok(tail)
    }

    /// Leaves out what is appended from now on, and what lies beyond `limit` bytes unless that is 0.
    pub fn up_to_present_end(mut self, limit: u64) -> Self {
        self.end = if limit == 0 {
            self.first_size
        } else {
            self.position.saturating_add(limit).min(self.first_size)
        };
        self
    }

    pub const fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Returns the log's files after the current one, oldest first.
    fn later_files(&self) -> Result<Vec<LogFile>, ClientRefusal> {
        let Some(stem) = &self.stem else { return Ok(Vec::new()) };
        let listed = files::visible(&self.of, LOGS).and_then(|folder| {
            folder
                .list(LISTED_ENTRIES_MAX)
                .map_err(|error| files::refusal(LOGS, &error))
        });
        let mut logs = Vec::new();
        for ListedEntry { name, stat } in unless_absent(listed)?.unwrap_or_default() {
            let number = name
                .to_str()
                .and_then(|name| name.strip_prefix(stem)?.parse::<u32>().ok())
                .map(u64::from);
            let number = number.filter(|number| *number >= self.next_number && kind_of(&stat) == FileType::RegularFile);
            logs.extend(number.map(|number| LogFile {
                number,
                size: stat.st_size.unsigned_abs(),
            }));
        }
        logs.sort_by_key(|log| log.number);
        Ok(logs)
    }

    fn switch_to(&mut self, number: u64, position: u64) -> Result<(), ClientRefusal> {
        self.path = format!("{LOGS}/{}{number}", self.stem.as_deref().unwrap_or_default());
        self.file = unless_absent(files::open(&self.of, &self.path))?;
        (self.next_number, self.position) = (number + 1, position);
        Ok(())
    }

    fn read(&mut self) -> io::Result<TailStep> {
        let Some(file) = &self.file else {
            return Ok(TailStep::AtEnd);
        };
        let metadata = file.metadata()?;
        if metadata.len() < self.position && self.end == u64::MAX {
            self.position = 0;
            return Ok(TailStep::Truncated);
        }
        let wanted = metadata.len().min(self.end).saturating_sub(self.position);
        let mut data = vec![0; usize::try_from(wanted).unwrap_or(usize::MAX).min(FRAME_BYTES_MAX)];
        let count = file.read_at(&mut data, self.position)?;
        data.truncate(count);
        self.position += count as u64;
        Ok(match count {
            0 if metadata.nlink() == 0 && self.stem.is_none() => TailStep::Deleted,
            0 => TailStep::AtEnd,
            _ => TailStep::Data(data),
        })
    }

    fn step(&mut self) -> io::Result<TailStep> {
        let failed = |refusal: ClientRefusal| io::Error::other(refusal.text);
        let mut successor = None;
        loop {
            match (self.read()?, successor.take()) {
                // The file was complete when its successor appeared, so this read has seen its real end.
                (TailStep::AtEnd, Some(number)) => self.switch_to(number, 0).map_err(failed)?,
                (TailStep::AtEnd, None) => match self.later_files().map_err(failed)?.first() {
                    Some(log) => successor = Some(log.number),
                    None => return Ok(TailStep::AtEnd),
                },
                (step, _) => return Ok(step),
            }
        }
    }

    pub fn into_body(self, delivery: TailDelivery) -> Body {
        Body::from_stream(futures::stream::try_unfold(
            (self, delivery),
            |(tail, delivery)| async {
                let next = tail.next_frame(&delivery).await?;
                io::Result::Ok(next.map(|(frame, tail)| (frame, (tail, delivery))))
            },
        ))
    }

    async fn next_frame(mut self, delivery: &TailDelivery) -> io::Result<Option<(Bytes, Self)>> {
        let (mut pauses, heartbeat) = (FOLLOW_PAUSES, Instant::now() + FILE_HEARTBEAT);
        loop {
            // Asked before the read, which then has the last words of a task that has ended.
            let goes_on = delivery.goes_on.as_ref().is_some_and(|goes_on| goes_on());
            let step;
            (step, self) = tokio::task::spawn_blocking(move || (self.step(), self)).await?;
            let frame = match step? {
                TailStep::Data(data) if delivery.is_plain => return Ok(Some((data.into(), self))),
                TailStep::Data(data) => {
                    let data = base64::engine::general_purpose::STANDARD.encode(data);
                    json!({"Data": data, "File": self.path, "Offset": self.position})
                }
                TailStep::Truncated if delivery.is_plain => continue,
                TailStep::Truncated => json!({"File": self.path, "FileEvent": "file truncated"}),
                _ if !goes_on || self.file.is_none() && self.stem.is_none() => return Ok(None),
                TailStep::Deleted => {
                    self.file = None;
                    json!({"File": self.path, "FileEvent": "file deleted", "Offset": self.position})
                }
                TailStep::AtEnd if !delivery.is_plain && Instant::now() >= heartbeat => json!({}),
                TailStep::AtEnd => {
                    pauses.wait().await;
                    continue;
                }
            };
            return Ok(Some((frame.to_string().into(), self)));
        }
    }
}

fn unless_absent<T>(result: Result<T, ClientRefusal>) -> Result<Option<T>, ClientRefusal> {
    match result {
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND => Ok(None),
        result => result.map(Some),
    }
}
