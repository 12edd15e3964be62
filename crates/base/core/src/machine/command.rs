//! The commands and their results.

use bytes::Bytes;
use revoada_attest::{Block, Digest, Witness};
use serde::{Deserialize, Serialize};

use crate::declaration::DeclarationChange;
use crate::error::ErrorKind;
use crate::feature_level::FeatureLevel;
use crate::joining::{JoinPermitChange, NodeJoin};
use crate::keyspace::{
    EntryNumbers, KeyspaceOperation, KeyspaceOutcome, OperationRefused, RestoredLease, Revision, Txn, TxnOp,
};
use crate::roles::RoleNote;
use crate::roster::RosterChange;
use crate::untrusted::UntrustedChange;
use crate::versions::{Authorship, ReportedChange};

/// One change of the replicated state. One log entry carries several commands; each has its own result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterCommand {
    /// A change of the keyspace.
    Keyspace(KeyspaceOperation),
    /// A change of a node's role.
    Transit(Block),
    /// A committed fact about a node that is not a transition.
    Note(RoleNote),
    /// A co-signature of a block.
    Witness {
        /// The number of the block.
        index: u64,
        /// Its digest.
        digest: Digest,
        /// The witness and its signature.
        witness: Witness,
    },
    /// A part of a snapshot that is being restored.
    Stage {
        /// The id of the restore, a random number chosen by the leader.
        id: u64,
        /// This is the first part: it discards what an earlier restore left.
        first: bool,
        /// Keys and values.
        entries: Vec<(Bytes, Bytes)>,
        /// The revisions that they keep, in their order; empty if they get new ones.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        numbers: Vec<EntryNumbers>,
        /// Leases of the entries of this part or another.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        leases: Vec<RestoredLease>,
    },
    /// The end of a restore: the staged entries atomically replace everything under `prefix` and `also`.
    RestoreStaged {
        /// The id of the restore.
        id: u64,
        /// The prefix of the replaced keys.
        prefix: Bytes,
        /// Further prefixes of replaced keys.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        also: Vec<Bytes>,
        /// The leader's time, in milliseconds.
        #[serde(default)]
        now_ms: u64,
        /// The revision of the snapshot; the new one is above it and above the keyspace's.
        revision: Revision,
    },
    /// A change of the members that are added by name.
    Roster(RosterChange),
    /// The end of an upgrade: later entries may use the formats of this level. A version that does not support it stops
    /// at this entry.
    RaiseLevel(FeatureLevel),
    /// A change of the permits to join.
    Permit(JoinPermitChange),
    /// A node joins with a permit.
    Join(NodeJoin),
    /// A change of the declaration.
    Declare(DeclarationChange),
    /// Replaces the record of the HTTPS API's CA.
    ReplaceHttpsAuthority {
        /// The `index` of the record that it replaces; 0 if there is none.
        replaces: u64,
        /// The new record.
        text: String,
    },
    /// A transaction that writes or deletes one resource, with its author.
    Authored {
        /// The transaction; its result is that of the command.
        #[serde(rename = "t")]
        txn: Txn,
        /// The author and the time.
        #[serde(rename = "b")]
        by: Authorship,
    },
    /// A change of a resource in another backend.
    Reported(Box<ReportedChange>),
    /// A change of the untrusted nodes or of their permits.
    Untrusted(Box<UntrustedChange>),
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandResult {
    /// The outcome of the keyspace operation.
    Keyspace(Box<KeyspaceOutcome>),
    /// The transition was appended to the chain.
    Chained {
        /// Its number.
        index: u64,
        /// Its digest.
        digest: Digest,
    },
    /// The fact was recorded.
    Noted,
    /// The co-signature is part of the chain.
    Witnessed {
        /// It was missing before.
        new: bool,
    },
    /// The part was staged.
    Staged {
        /// Number of entries that are staged now.
        entries: u64,
    },
    /// The member list was changed.
    Roster,
}

/// The reason why a command was refused; it changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct CommandRefused {
    /// The kind of the error.
    pub kind: ErrorKind,
    /// The message.
    pub reason: String,
    /// The keyspace's own error, if the keyspace refused it; each API maps it to its own codes.
    pub operation: Option<Box<OperationRefused>>,
}

impl CommandRefused {
    pub(super) fn because(kind: ErrorKind, reason: impl Into<String>) -> Self {
        Self {
            kind,
            reason: reason.into(),
            operation: None,
        }
    }

    pub(super) fn new(kind: ErrorKind, error: &dyn std::error::Error) -> Self {
        Self {
            kind,
            reason: error.to_string(),
            operation: None,
        }
    }
}

/// The reply to one command.
pub type CommandReply = Result<CommandResult, CommandRefused>;

/// A log entry that is not a batch of commands: a newer version wrote it, or it is damaged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a log entry cannot be read; if a newer version of revoada wrote it, start that version: {0}")]
pub struct DecodeError(String);

impl ClusterCommand {
    /// Returns true if it changes the members or their chain. The time to apply it does not follow from its size then.
    pub const fn is_about_members(&self) -> bool {
        match self {
            Self::Transit(_)
            | Self::Note(_)
            | Self::Witness { .. }
            | Self::Roster(_)
            | Self::Permit(_)
            | Self::Join(_)
            | Self::Untrusted(_) => true,
            Self::Keyspace(_)
            | Self::Stage { .. }
            | Self::RestoreStaged { .. }
            | Self::RaiseLevel(_)
            | Self::Declare(_)
            | Self::ReplaceHttpsAuthority { .. }
            | Self::Authored { .. }
            | Self::Reported(_) => false,
        }
    }

    /// Encodes commands as one entry.
    pub fn encode_batch(commands: &[Self]) -> Bytes {
        let capacity = commands.iter().map(Self::size_hint).sum();
        cbor4ii::serde::to_vec(Vec::with_capacity(capacity), &commands)
            .expect("commands have string keys only and a vector takes every write")
            .into()
    }

    /// Reads an entry.
    pub fn decode_batch(entry: &[u8]) -> Result<Vec<Self>, DecodeError> {
        cbor4ii::serde::from_slice(entry).map_err(|error| DecodeError(error.to_string()))
    }

    /// Returns the command's time, which the leader sets; none if it has no time.
    pub fn time_mut(&mut self) -> Option<&mut u64> {
        match self {
            Self::Keyspace(operation) => operation.time_mut(),
            Self::RestoreStaged { now_ms, .. } => Some(now_ms),
            Self::Transit(_)
            | Self::Note(_)
            | Self::Witness { .. }
            | Self::Stage { .. }
            | Self::Roster(_)
            | Self::RaiseLevel(_)
            | Self::Permit(_)
            | Self::Join(_)
            | Self::Untrusted(_)
            | Self::ReplaceHttpsAuthority { .. }
            | Self::Declare(_)
            | Self::Authored { .. }
            | Self::Reported(_) => None,
        }
    }

    /// Returns the approximate size in bytes, to bound batches.
    pub fn size_hint(&self) -> usize {
        const FRAME: usize = 128;
        match self {
            Self::Keyspace(operation) => FRAME + bytes_of(operation),
            Self::Stage {
                entries,
                numbers,
                leases,
                ..
            } => FRAME + bytes_of_entries(entries) + bytes_of_numbers(numbers) + bytes_of_leases(leases),
            Self::Roster(RosterChange::Found { members }) => (members.len() + 1) * 4 * FRAME,
            Self::Transit(_)
            | Self::Note(_)
            | Self::Witness { .. }
            | Self::RestoreStaged { .. }
            | Self::Roster(_)
            | Self::RaiseLevel(_)
            | Self::Permit(_) => 4 * FRAME,
            Self::Untrusted(_) => 12 * FRAME,
            Self::Join(join) => (join.blocks.len() + 1) * 4 * FRAME,
            Self::Declare(change) => FRAME + change.text.len(),
            Self::ReplaceHttpsAuthority { text, .. } => FRAME + text.len(),
            Self::Authored { txn, by } => FRAME + bytes_of_txn(txn) + by.author.len(),
            Self::Reported(change) => {
                let content = change.replaced.as_ref().and_then(|replaced| replaced.content.as_ref());
                2 * FRAME + change.key.len() + change.by.author.len() + content.map_or(0, Bytes::len)
            }
        }
    }
}

fn bytes_of_entries(entries: &[(Bytes, Bytes)]) -> usize {
    entries.iter().map(|(key, value)| key.len() + value.len() + 16).sum()
}

fn bytes_of_numbers(numbers: &[EntryNumbers]) -> usize {
    numbers.len() * 34
}

fn bytes_of_leases(leases: &[RestoredLease]) -> usize {
    let keys = |lease: &RestoredLease| lease.keys.iter().map(|key| key.len() + 16).sum::<usize>();
    leases.iter().map(|lease| keys(lease) + 32).sum()
}

fn bytes_of(operation: &KeyspaceOperation) -> usize {
    match operation {
        KeyspaceOperation::Txn(txn) => bytes_of_txn(txn),
        KeyspaceOperation::Restore(restore) => {
            bytes_of_entries(&restore.entries) + bytes_of_numbers(&restore.numbers) + bytes_of_leases(&restore.leases)
        }
        KeyspaceOperation::Compact { .. }
        | KeyspaceOperation::LeaseGrant { .. }
        | KeyspaceOperation::LeaseRevoke { .. }
        | KeyspaceOperation::LeaseKeepAlive { .. }
        | KeyspaceOperation::LeasesRenew { .. }
        | KeyspaceOperation::LeaseExpire { .. } => 64,
    }
}

fn bytes_of_txn(txn: &Txn) -> usize {
    let ops = txn.then.iter().chain(&txn.otherwise).map(|op| match op {
        TxnOp::Put { key, value, .. } => key.len() + value.len() + 64,
        TxnOp::Txn(inner) => bytes_of_txn(inner),
        TxnOp::Delete { .. } | TxnOp::Range(_) => 128,
    });
    txn.compares.len() * 128 + ops.sum::<usize>()
}
