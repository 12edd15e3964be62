//! The report of a verification, in the form that `chain verify -o json` prints.

use std::fmt;

use serde::Serialize;

use crate::Digest;

/// The most problems that a report lists; a longer list would not help.
pub const PROBLEMS_MAX: usize = 256;

/// Result of [`crate::verify()`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChainReport {
    /// The file has no problem.
    pub valid: bool,
    /// Number of blocks in the file, as far as it could be read.
    pub blocks: u64,
    /// The digest of the newest block; none if there is no block, or if the newest is damaged.
    pub head: Option<Digest>,
    /// Number of the newest blocks that have no witness yet and do not need one ([`crate::UNWITNESSED_TAIL_MAX`]).
    pub awaiting_witness: u64,
    /// The problems, by block number.
    pub problems: Vec<ChainProblem>,
    /// Number of problems beyond [`PROBLEMS_MAX`].
    pub problems_omitted: u64,
}

/// A defect of a chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChainProblem {
    /// The block's number; for a damaged block the one that belongs in its place, for a problem of the file as a whole
    /// the number of the first block that is not in it.
    pub index: u64,
    /// Kind of the problem.
    pub kind: ProblemKind,
    /// A sentence for people.
    pub detail: String,
}

impl fmt::Display for ChainProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "block {}: {}: {}", self.index, self.kind, self.detail)
    }
}

/// The kinds of problems. The module of [`crate::verify()`] lists the causes of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemKind {
    /// Bytes were changed, and the digests do not match them.
    Digest,
    /// The proposer did not sign this.
    Signature,
    /// A block does not follow the one before it.
    Parent,
    /// Blocks are missing before others.
    Gap,
    /// No other node co-signed a block, or a co-signature is invalid.
    Witness,
    /// The end is missing.
    Truncated,
    /// The signing key is not trusted, or belongs to an evicted node.
    UntrustedKey,
    /// The file is not an export, or of an unknown format.
    Format,
}

impl ProblemKind {
    /// The name used in every output: `digest`, `signature`, …
    pub const fn name(self) -> &'static str {
        match self {
            Self::Digest => "digest",
            Self::Signature => "signature",
            Self::Parent => "parent",
            Self::Gap => "gap",
            Self::Witness => "witness",
            Self::Truncated => "truncated",
            Self::UntrustedKey => "untrusted-key",
            Self::Format => "format",
        }
    }
}

impl fmt::Display for ProblemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Collects problems, up to the limit.
#[derive(Debug, Default)]
pub(crate) struct ProblemCollector {
    found: Vec<ChainProblem>,
    omitted: u64,
}

impl ProblemCollector {
    pub fn add(&mut self, index: u64, kind: ProblemKind, detail: impl Into<String>) {
        if self.found.len() < PROBLEMS_MAX {
            self.found.push(ChainProblem {
                index,
                kind,
                detail: detail.into(),
            });
        } else {
            self.omitted = self.omitted.saturating_add(1);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    pub fn into_report(mut self, blocks: u64, head: Option<Digest>, awaiting_witness: u64) -> ChainReport {
        self.found.sort_by_key(|problem| problem.index);
        ChainReport {
            valid: self.found.is_empty(),
            blocks,
            head,
            awaiting_witness,
            problems: self.found,
            problems_omitted: self.omitted,
        }
    }
}
