//! One file of an audit log, open for appending lines.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use revoada_core::Digest;
use rustix::fs::OFlags;

use super::line::{AuditLine, NOTHING_BEFORE, digest};
use super::record::AuditRecord;
use crate::limits::AUDIT_LINE_BYTES_MAX;
use crate::locked_file::{LockRefusal, LockedFile};

/// Error of opening an audit log.
#[derive(Debug, thiserror::Error)]
pub enum OpenAuditError {
    /// The file cannot be used.
    #[error("the audit log {} cannot be {did}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The attempted operation as a participle: `opened`, `read`, …
        did: &'static str,
        /// Error of that operation.
        #[source]
        source: std::io::Error,
    },
    /// Another process writes to it.
    #[error("the audit log {} is in use by another process", path.display())]
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// Its last line is not a line of an audit log, so no further line can be chained to it.
    #[error("the audit log {} does not end in a valid audit line", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Error of the JSON parser; none if no line ends within the last bytes.
        #[source]
        source: Option<serde_json::Error>,
    },
}

/// The end of a log, where writing continues.
pub(super) struct AuditLogTail {
    pub sequence: u64,
    pub head: Digest,
    pub whole_bytes: u64,
    pub torn_bytes: u64,
}

enum TailError {
    Read(std::io::Error),
    NoLine(Option<serde_json::Error>),
}

impl AuditLogTail {
    /// Finds the last whole line in the last bytes of the file: a whole line and a torn one are never longer.
    fn read(mut file: &File) -> Result<Self, TailError> {
        let length = file.seek(SeekFrom::End(0)).map_err(TailError::Read)?;
        let window = length.min(2 * (AUDIT_LINE_BYTES_MAX as u64 + 1));
        file.seek(SeekFrom::Start(length - window)).map_err(TailError::Read)?;
        let mut bytes = Vec::new();
        file.take(window).read_to_end(&mut bytes).map_err(TailError::Read)?;

        let Some(end) = bytes.iter().rposition(|byte| *byte == b'\n') else {
            // No line is complete: the file is empty or its first line is torn, unless it is longer than a line can be.
            if length > AUDIT_LINE_BYTES_MAX as u64 {
                return Err(TailError::NoLine(None));
            }
            return Ok(Self {
                sequence: 0,
                head: NOTHING_BEFORE,
                whole_bytes: 0,
                torn_bytes: length,
            });
        };
        let torn_bytes = (bytes.len() - end - 1) as u64;
        let start = bytes[..end]
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |before| before + 1);
        let line = &bytes[start..end];
        let read: AuditLine = serde_json::from_slice(line).map_err(|source| TailError::NoLine(Some(source)))?;
        Ok(Self {
            sequence: read.sequence,
            head: digest(line),
            whole_bytes: length - torn_bytes,
            torn_bytes,
        })
    }
}

/// A file that this process has locked.
pub(super) struct AuditFile {
    file: LockedFile,
    pub tail: AuditLogTail,
}

impl AuditFile {
    /// Opens or creates the file (mode 0600, never through a symlink), locks it, and removes an unfinished last line.
    pub fn open(path: &Path) -> Result<Self, OpenAuditError> {
        let failed = |did| move |source| (did, source);
        let file_error = |(did, source)| OpenAuditError::File {
            path: path.to_path_buf(),
            did,
            source,
        };

        let file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .custom_flags(OFlags::NOFOLLOW.bits() as i32)
            .open(path)
            .map_err(failed("opened"))
            .map_err(file_error)?;
        let file = LockedFile::take(file).map_err(|refusal| match refusal {
            LockRefusal::Held { .. } => OpenAuditError::InUse {
                path: path.to_path_buf(),
            },
            LockRefusal::Failed(source) => file_error(("locked", source)),
        })?;
        let tail = AuditLogTail::read(&file).map_err(|error| match error {
            TailError::Read(source) => file_error(("read", source)),
            TailError::NoLine(source) => OpenAuditError::Damaged {
                path: path.to_path_buf(),
                source,
            },
        })?;
        if tail.torn_bytes > 0 {
            file.set_len(tail.whole_bytes)
                .map_err(failed("cut"))
                .map_err(file_error)?;
        }
        Ok(Self { file, tail })
    }

    /// Chains the records to the last line, and returns when they are durable. After an error the end of the file is
    /// unknown, and it has to be opened again.
    pub fn append(&mut self, records: &[AuditRecord], clock: &dyn Fn() -> u64) -> io::Result<()> {
        let mut bytes = Vec::new();
        for record in records {
            let line = AuditLine {
                sequence: self.tail.sequence + 1,
                time_ms: clock(),
                who: record.actor.who.to_string(),
                address: record.actor.address.as_deref().map(str::to_owned),
                api: record.actor.api.map(|api| api.name().to_owned()),
                verb: record.verb.to_owned(),
                reference: record.reference.clone(),
                outcome: record.outcome.to_owned(),
                revision: record.revision,
                previous: self.tail.head,
            }
            .render();
            self.tail.sequence += 1;
            self.tail.head = digest(&line);
            bytes.extend_from_slice(&line);
            bytes.push(b'\n');
        }
        (&*self.file).write_all(&bytes)?;
        self.file.sync_data()
    }
}
