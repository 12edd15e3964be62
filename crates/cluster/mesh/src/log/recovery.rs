//! Recovery: reads a folder back, checks every record, and distinguishes a write torn by a crash from corruption.
//!
//! Only the end of the last segment can be torn, because one write is in flight at a time and a segment is entered
//! after the one before it is durable. So an invalid record is corruption ("rot") in every segment but the last, and in
//! the last one if a later record proves that it was durable once (see `format`). A torn tail was never acknowledged:
//! it is cut off and reported. Rot is an error: without its acknowledged records a voter could forget its vote.
//!
//! One case cannot be detected: corruption in the very last write before the machine stopped, if the engine was not
//! idle for a moment after it (it would have left a mark) and wrote nothing else.
//!
//! Rejected: cutting at the first bad record wherever it is, as many logs do.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use revoada_core::limits::LOG_READ_CHUNK_BYTES;

use super::disk::{LogFolder, SegmentFile};
use super::error::{LogCorruption, LogOpenError};
use super::format::{
    ALIGNMENT, ChecksumSalt, FORMAT_VERSION, HeaderFault, LogExtent, RECORD_HEADER_BYTES, RecordHeader, RecordKind,
    SEGMENT_HEADER_FIXED_BYTES, SegmentHeader, record_bytes,
};
use super::index::{RecordPosition, RecordPositions};
use crate::files::{OpenFile, read_up_to};

/// An unfinished write at the end of the last segment: a crash interrupted it, and none of it was acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub file: PathBuf,
    /// Offset in the segment at which the log was cut, in bytes.
    pub offset: u64,
    /// Number of bytes from there to the last one that was not zero.
    pub bytes: u64,
}

/// The state of a log after recovery.
#[derive(Debug, Default)]
pub(super) struct ReplayedLog {
    pub extent: LogExtent,
    pub metadata: BTreeMap<u8, Bytes>,
    pub positions: RecordPositions,
    /// Sequence number of the newest record.
    pub sequence: u64,
    pub segments: BTreeMap<u64, Arc<SegmentFile>>,
    /// The segment to continue in; `tail` is its end.
    pub active: u64,
    pub tail: u64,
    pub torn_tail: Option<TornTail>,
}

/// Reads the folder, prepares it for appends, and makes everything that was read durable.
///
/// The last step matters: some readable records may have been written by the crashed process and never synced. Once a
/// caller has read them they must not disappear.
pub(super) fn replay(disk: &LogFolder, identity: u64, segment_bytes: u64) -> Result<ReplayedLog, LogOpenError> {
    let numbers = used_segments(disk)?;
    let Some(last) = numbers.last().copied() else {
        return first_segment(disk, identity, segment_bytes);
    };
    let mut log = ReplayedLog::default();
    let mut torn_header = None;
    for number in numbers.iter().copied() {
        let segment = open_segment(disk, number)?;
        match read_header(&segment)? {
            Ok(header) => log.enter(&segment, header, identity, number)?,
            Err(fault) => {
                torn_header = Some(judge_header(&segment, fault, &log, (identity, number), number == last)?);
                break;
            }
        }
        log.scan(&segment, ChecksumSalt::of(identity, number))?;
        log.segments.insert(number, Arc::new(segment));
    }
    if log.segments.is_empty() {
        return Ok(ReplayedLog {
            torn_tail: torn_header,
            ..first_segment(disk, identity, segment_bytes)?
        });
    }
    let torn_end = log.judge_tail(identity)?;
    if !log.positions.covers(log.extent.first, log.extent.next) {
        return Err(LogOpenError::Missing {
            file: disk.segment_path(numbers[0].saturating_sub(1)),
        });
    }
    log.settle_tail(disk, torn_end, segment_bytes)?;
    if let Some(torn) = torn_header {
        disk.remove_segment(last)
            .and_then(|()| disk.sync_folder())
            .map_err(|source| LogOpenError::of("remove", &torn.file, source))?;
        log.torn_tail = Some(torn);
    }
    Ok(log)
}

/// Returns the numbers of the segments with records, in order. A prepared and unused one may follow them.
fn used_segments(disk: &LogFolder) -> Result<Vec<u64>, LogOpenError> {
    let failed = |source| LogOpenError::of("read", disk.folder(), source);
    let mut numbers = Vec::new();
    for name in disk.names().map_err(failed)? {
        numbers.extend(LogFolder::segment_number(&name));
    }
    numbers.sort_unstable();
    for pair in numbers.windows(2) {
        if pair[1] != pair[0] + 1 {
            return Err(LogOpenError::Missing {
                file: disk.segment_path(pair[0] + 1),
            });
        }
    }
    while let Some(last) = numbers.last().copied() {
        let segment = open_segment(disk, last)?;
        let end = nonzero_end(&*segment.file, 0).map_err(|source| LogOpenError::of("read", &segment.path, source))?;
        if end.is_some() {
            break;
        }
        numbers.pop();
        if numbers.is_empty() && last > 1 {
            return Err(LogOpenError::Missing {
                file: disk.segment_path(last - 1),
            });
        }
    }
    Ok(numbers)
}

fn open_segment(disk: &LogFolder, number: u64) -> Result<SegmentFile, LogOpenError> {
    disk.open_segment(number)
        .map_err(|source| LogOpenError::of("open", disk.segment_path(number), source))
}

/// Creates an empty log.
fn first_segment(disk: &LogFolder, identity: u64, segment_bytes: u64) -> Result<ReplayedLog, LogOpenError> {
    let number = 1;
    let failed = |source| LogOpenError::of("create", disk.segment_path(number), source);
    let segment = disk.create_segment(number, segment_bytes).map_err(failed)?;
    let header = SegmentHeader {
        identity,
        number,
        first_sequence: 1,
        extent: LogExtent::default(),
        metadata: BTreeMap::new(),
    };
    let bytes = header.encode();
    segment
        .file
        .write_at(&bytes, 0)
        .and_then(|()| segment.file.sync())
        .map_err(failed)?;
    Ok(ReplayedLog {
        active: number,
        tail: bytes.len() as u64,
        segments: BTreeMap::from([(number, Arc::new(segment))]),
        ..ReplayedLog::default()
    })
}

type SegmentHeaderRead = Result<(SegmentHeader, usize), HeaderFault>;

/// Reads a segment's header and its size in the file. A file that is too short reads as if zeros followed.
fn read_header(segment: &SegmentFile) -> Result<SegmentHeaderRead, LogOpenError> {
    let failed = |source| LogOpenError::of("read", &segment.path, source);
    let mut fixed = [0; SEGMENT_HEADER_FIXED_BYTES];
    read_up_to(&*segment.file, &mut fixed, 0).map_err(failed)?;
    let claimed = match SegmentHeader::claimed_bytes(&fixed) {
        Ok(claimed) => claimed,
        Err(fault) => return Ok(Err(fault)),
    };
    let mut bytes = vec![0; claimed];
    read_up_to(&*segment.file, &mut bytes, 0).map_err(failed)?;
    Ok(SegmentHeader::decode(&bytes).map(|header| (header, claimed.next_multiple_of(ALIGNMENT))))
}

/// Judges an invalid header: torn if the log was just switching to its segment, an error otherwise.
fn judge_header(
    segment: &SegmentFile,
    fault: HeaderFault,
    log: &ReplayedLog,
    (identity, number): (u64, u64),
    is_last: bool,
) -> Result<TornTail, LogOpenError> {
    let file = segment.path.clone();
    match fault {
        HeaderFault::Version(found) if found > FORMAT_VERSION => {
            return Err(LogOpenError::NewerFormat {
                file,
                found,
                supported: FORMAT_VERSION,
            });
        }
        HeaderFault::Magic | HeaderFault::Version(_) => return Err(LogOpenError::WrongFormat { file }),
        HeaderFault::Zero | HeaderFault::Checksum => {}
    }
    let rot = |what| {
        Err(LogCorruption {
            file: file.clone(),
            offset: 0,
            what,
        }
        .into())
    };
    if !is_last || (log.segments.is_empty() && number != 1) {
        return rot("the segment's header cannot be read");
    }
    let behind = scan_rest(&*segment.file, ChecksumSalt::of(identity, number), 0, log.sequence + 1)
        .map_err(|source| LogOpenError::of("read", &segment.path, source))?;
    match behind {
        TailInspection { was_durable: true, .. } => rot("the segment's header cannot be read, and records follow it"),
        TailInspection { nonzero_end, .. } => Ok(TornTail {
            file,
            offset: 0,
            bytes: nonzero_end.unwrap_or(0),
        }),
    }
}

impl ReplayedLog {
    /// Begins a segment and checks its header against the state that the segments before it add up to.
    fn enter(
        &mut self,
        segment: &SegmentFile,
        (header, header_bytes): (SegmentHeader, usize),
        identity: u64,
        number: u64,
    ) -> Result<(), LogOpenError> {
        let file = segment.path.clone();
        if header.identity != identity {
            return Err(LogOpenError::Foreign {
                file,
                expected: identity,
                found: header.identity,
            });
        }
        if header.number != number {
            return Err(LogCorruption {
                file,
                offset: 0,
                what: "the segment's number does not match its name",
            }
            .into());
        }
        match self.segments.get(&self.active) {
            None => {
                self.extent = header.extent;
                self.metadata = header.metadata;
                self.sequence = header.first_sequence.saturating_sub(1);
            }
            Some(before) if header.first_sequence != self.sequence + 1 => {
                let what = "a record cannot be read, and later segments follow it";
                return Err(LogCorruption {
                    file: before.path.clone(),
                    offset: self.tail,
                    what,
                }
                .into());
            }
            Some(_) if header.extent != self.extent || header.metadata != self.metadata => {
                let what = "the segment's header contradicts the records before it";
                return Err(LogCorruption { file, offset: 0, what }.into());
            }
            Some(_) => {}
        }
        self.active = number;
        self.tail = header_bytes as u64;
        Ok(())
    }

    /// Applies the records of the segment just begun, up to the first offset without a valid one.
    fn scan(&mut self, segment: &SegmentFile, salt: ChecksumSalt) -> Result<(), LogOpenError> {
        let failed = |source| LogOpenError::of("read", &segment.path, source);
        let mut window = FileWindow::new(&*segment.file).map_err(failed)?;
        while let Some(header) = window.header(self.tail, salt).map_err(failed)? {
            if header.kind == RecordKind::Mark || header.sequence != self.sequence + 1 {
                break;
            }
            let payload_at = self.tail + RECORD_HEADER_BYTES as u64;
            let Some(payload) = window.at(payload_at, header.length as usize).map_err(failed)? else {
                break;
            };
            if !header.is_payload(salt, payload) {
                break;
            }
            if let Err(what) = self.apply(&header, payload) {
                return Err(LogCorruption {
                    file: segment.path.clone(),
                    offset: self.tail,
                    what,
                }
                .into());
            }
            self.sequence = header.sequence;
            self.tail += record_bytes(header.length as usize) as u64;
        }
        Ok(())
    }

    fn apply(&mut self, header: &RecordHeader, payload: &[u8]) -> Result<(), &'static str> {
        match header.kind {
            RecordKind::Entry => {
                if !self.extent.accepts(header.index) {
                    return Err("an entry does not follow the one before it");
                }
                let offset = u32::try_from(self.tail).map_err(|_| "a record begins past the end of a segment")?;
                self.extent.append(header.index);
                let position = RecordPosition {
                    segment: self.active,
                    offset,
                    length: header.length,
                };
                self.positions.push(header.index, position);
            }
            RecordKind::Metadata => {
                self.metadata.insert(header.slot, Bytes::copy_from_slice(payload));
            }
            RecordKind::TruncateFrom => {
                self.extent.truncate_from(header.index);
                self.positions.truncate_from(header.index);
            }
            RecordKind::PurgeTo => {
                self.extent.purge_to(header.index);
                self.positions.purge_to(header.index);
            }
            RecordKind::Mark => {}
        }
        Ok(())
    }

    /// Checks the bytes behind the last record: an error if they prove corruption, the end of the torn write if there
    /// is one.
    fn judge_tail(&self, identity: u64) -> Result<Option<u64>, LogOpenError> {
        let segment = &self.segments[&self.active];
        let behind = scan_rest(
            &*segment.file,
            ChecksumSalt::of(identity, self.active),
            self.tail,
            self.sequence + 1,
        )
        .map_err(|source| LogOpenError::of("read", &segment.path, source))?;
        if behind.was_durable {
            let what = "a record cannot be read, and later records show that it was durable";
            return Err(LogCorruption {
                file: segment.path.clone(),
                offset: self.tail,
                what,
            }
            .into());
        }
        Ok(behind.nonzero_end)
    }

    /// Cuts off a torn write and makes everything before it durable.
    fn settle_tail(&mut self, disk: &LogFolder, torn_end: Option<u64>, segment_bytes: u64) -> Result<(), LogOpenError> {
        let segment = &self.segments[&self.active];
        let failed = |source| LogOpenError::of("repair", &segment.path, source);
        if let Some(end) = torn_end {
            segment.file.set_len(self.tail).map_err(failed)?;
            let file = segment.path.clone();
            self.torn_tail = Some(TornTail {
                file,
                offset: self.tail,
                bytes: end - self.tail,
            });
        }
        disk.allocate(&*segment.file, segment_bytes).map_err(failed)
    }
}

/// The bytes behind the offset where reading stopped.
#[derive(Debug)]
struct TailInspection {
    /// A later record proves that the expected one was durable.
    was_durable: bool,
    /// End of the non-zero bytes, if there are any; a mark directly at the offset does not count.
    nonzero_end: Option<u64>,
}

/// Looks for records at every aligned offset from `from` on. `sequence` is the number of the record expected at `from`.
fn scan_rest(file: &dyn OpenFile, salt: ChecksumSalt, from: u64, sequence: u64) -> io::Result<TailInspection> {
    let mut window = FileWindow::new(file)?;
    let mut start = from;
    if let Some(mark) = window
        .header(from, salt)?
        .filter(|header| header.kind == RecordKind::Mark)
    {
        if mark.synced >= sequence {
            return Ok(TailInspection {
                was_durable: true,
                nonzero_end: None,
            });
        }
        start += RECORD_HEADER_BYTES as u64;
    }
    let nonzero_end = nonzero_end(file, start)?;
    let mut offset = from;
    while offset < nonzero_end.unwrap_or(0) {
        match window.header(offset, salt)? {
            Some(header) if header.synced >= sequence => {
                return Ok(TailInspection {
                    was_durable: true,
                    nonzero_end,
                });
            }
            _ => offset += ALIGNMENT as u64,
        }
    }
    Ok(TailInspection {
        was_durable: false,
        nonzero_end,
    })
}

/// Returns the end of the last non-zero byte at or behind `from`.
fn nonzero_end(file: &dyn OpenFile, from: u64) -> io::Result<Option<u64>> {
    let room = (file.len()?.saturating_sub(from) as usize).min(LOG_READ_CHUNK_BYTES);
    let (mut chunk, zeros) = (vec![0; room], vec![0; room]);
    let (mut offset, mut end) = (from, None);
    loop {
        let count = read_up_to(file, &mut chunk, offset)?;
        if count == 0 {
            return Ok(end);
        }
        // Prepared space is many megabytes of zeros, and comparing slices runs at memory speed.
        if chunk[..count] != zeros[..count]
            && let Some(at) = chunk[..count].iter().rposition(|byte| *byte != 0)
        {
            end = Some(offset + at as u64 + 1);
        }
        offset += count as u64;
    }
}

/// A buffered part of a file that moves along with the reads.
struct FileWindow<'a> {
    file: &'a dyn OpenFile,
    length: u64,
    start: u64,
    filled: usize,
    buffer: BytesMut,
}

impl<'a> FileWindow<'a> {
    fn new(file: &'a dyn OpenFile) -> io::Result<Self> {
        Ok(Self {
            file,
            length: file.len()?,
            start: 0,
            filled: 0,
            buffer: BytesMut::new(),
        })
    }

    /// Returns `bytes` bytes from `offset` on; none if the file ends before.
    fn at(&mut self, offset: u64, bytes: usize) -> io::Result<Option<&[u8]>> {
        if offset + bytes as u64 > self.length {
            return Ok(None);
        }
        let held = self.start..self.start + self.filled as u64;
        if offset < held.start || offset + bytes as u64 > held.end {
            let left = (self.length - offset) as usize;
            self.buffer.resize(left.min(LOG_READ_CHUNK_BYTES).max(bytes), 0);
            self.start = offset;
            self.filled = read_up_to(self.file, &mut self.buffer, offset)?;
        }
        let from = usize::try_from(offset - self.start).expect("within the buffer");
        Ok(self
            .buffer
            .get(from..from + bytes)
            .filter(|_| from + bytes <= self.filled))
    }

    fn header(&mut self, offset: u64, salt: ChecksumSalt) -> io::Result<Option<RecordHeader>> {
        let bytes = self.at(offset, RECORD_HEADER_BYTES)?;
        Ok(bytes
            .and_then(|bytes| bytes.first_chunk())
            .and_then(|bytes| RecordHeader::decode(salt, bytes)))
    }
}
