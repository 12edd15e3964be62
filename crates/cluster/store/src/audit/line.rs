//! One line of an audit log, and its digest, which chains the next line to it.

use std::io::{self, BufRead, Read};

use revoada_core::Digest;
use serde::{Deserialize, Serialize};

use super::rotation::kept_from;
use crate::limits::AUDIT_LINE_BYTES_MAX;

/// Value of [`AuditLine::previous`] in the first line of a log.
pub const NOTHING_BEFORE: Digest = Digest::from_bytes([0; Digest::BYTES]);

/// One line: the caller, the operation, the resource and the outcome; never the body.
///
/// In the file it is one JSON object with these fields in this order, ended by a line feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditLine {
    /// The number of the line in the log, from 1, without gaps.
    pub sequence: u64,
    /// The time of the operation, in milliseconds since the Unix epoch, by the log's clock.
    pub time_ms: u64,
    /// The caller.
    pub who: String,
    /// The caller's IP address and port, or its uid; none for the node itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The name of the caller's [API](crate::access::CallerApi).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// The operation; `open`, `begin-file` and `lose` are the log's own.
    pub verb: String,
    /// The resource, or the kind for an operation on many, written as in every other output; none for an operation on
    /// everything.
    pub reference: Option<String>,
    /// `created`, `updated`, `unchanged`, `ok`, or the kind of the error; `asked` for a line that is recorded before
    /// the operation.
    pub outcome: String,
    /// The revision in the answer.
    pub revision: Option<u64>,
    /// BLAKE3 of the line before, without its line feed.
    pub previous: Digest,
}

impl AuditLine {
    /// The line without its line feed.
    pub(super) fn render(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers always have a JSON form")
    }
}

/// Returns the digest that the next line holds as its `previous`; `line` has no line feed.
pub(super) fn digest(line: &[u8]) -> Digest {
    Digest::from_bytes(*blake3::hash(line).as_bytes())
}

/// A defect in an audit log, with the number of its line (from 1).
#[derive(Debug, thiserror::Error)]
pub enum AuditProblem {
    /// The line is not a line of an audit log.
    #[error("line {line} is not a valid audit line")]
    Format {
        /// Number of the line.
        line: u64,
        /// Error of the JSON parser.
        #[source]
        source: serde_json::Error,
    },
    /// The line is longer than a line can be.
    #[error("line {line} is longer than {AUDIT_LINE_BYTES_MAX} bytes")]
    TooLong {
        /// Number of the line.
        line: u64,
    },
    /// The number of the line does not follow the one before.
    #[error("line {line} has the number {found}: lines are missing, swapped or added")]
    Sequence {
        /// Number of the line.
        line: u64,
        /// The number that the line has.
        found: u64,
    },
    /// The line holds another digest than that of the line before it.
    #[error("line {line} does not follow the line before it: one of them was changed")]
    Chain {
        /// Number of the line.
        line: u64,
    },
    /// The line could not be read.
    #[error("line {line} could not be read")]
    Read {
        /// Number of the line.
        line: u64,
        /// Error of the read.
        #[source]
        source: io::Error,
    },
}

/// Result of verifying a whole audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct AuditVerified {
    /// The number of whole lines.
    pub lines: u64,
    /// The digest of the last line, or [`NOTHING_BEFORE`]. A reader who kept an earlier one can detect a cut tail.
    pub head: Digest,
    /// The bytes of an unfinished last line: a process died while it wrote them, and had not acknowledged the
    /// operations in them.
    pub torn_bytes: u64,
}

/// Checks that every line of an audit log is one, that its number follows, and that it holds the digest of the line
/// before. A log may begin after line 1 only as far as it has recorded the deletion of its oldest files.
///
/// # Errors
/// The first problem. A cut tail is none: only a comparison of `head` with an earlier one shows it.
pub fn verify(log: impl Read) -> Result<AuditVerified, AuditProblem> {
    verify_each(&mut io::BufReader::new(log), &mut |_| {})
}

/// As [`verify`], and passes the digest of each line to `seen`, for a comparison with earlier heads.
pub fn verify_each(log: &mut dyn BufRead, seen: &mut dyn FnMut(Digest)) -> Result<AuditVerified, AuditProblem> {
    // The number of the first line, and the greatest one that the log's own lines allow for it.
    let (mut first, mut first_max) = (1_u64, 1);
    let mut verified = AuditVerified {
        lines: 0,
        head: NOTHING_BEFORE,
        torn_bytes: 0,
    };
    let mut line = Vec::new();
    loop {
        let at = verified.lines + 1;
        line.clear();
        let longest = AUDIT_LINE_BYTES_MAX as u64 + 1;
        (&mut *log)
            .take(longest)
            .read_until(b'\n', &mut line)
            .map_err(|source| AuditProblem::Read { line: at, source })?;
        if line.pop_if(|last| *last == b'\n').is_none() {
            if line.len() as u64 == longest {
                return Err(AuditProblem::TooLong { line: at });
            }
            if first > first_max {
                return Err(AuditProblem::Sequence { line: 1, found: first });
            }
            verified.torn_bytes = line.len() as u64;
            return Ok(verified);
        }
        let read: AuditLine =
            serde_json::from_slice(&line).map_err(|source| AuditProblem::Format { line: at, source })?;
        if let Some(kept) = kept_from(&read) {
            first_max = first_max.max(kept);
            if at == 1 && read.sequence > 1 {
                (first, verified.head) = (read.sequence, read.previous);
            }
        }
        if read.sequence.checked_sub(first) != Some(verified.lines) {
            return Err(AuditProblem::Sequence {
                line: at,
                found: read.sequence,
            });
        }
        if read.previous != verified.head {
            return Err(AuditProblem::Chain { line: at });
        }
        verified = AuditVerified {
            lines: at,
            head: digest(&line),
            torn_bytes: 0,
        };
        seen(verified.head);
    }
}
