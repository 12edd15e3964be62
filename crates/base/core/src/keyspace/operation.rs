//! The operations of the keyspace and their results.
//!
//! An operation travels in the cluster's log, so it holds everything that its outcome depends on (times included), and
//! its encoding (CBOR by serde) is short: one-letter names, defaults omitted, bytes as byte strings. Positional arrays
//! would be about ten bytes shorter and were rejected: a field that a newer version adds would then be
//! indistinguishable from damage.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entry::{KeyEntry, KeyRange, KeyVersion, LeaseId, NO_LEASE, Revision, is_zero};

/// One change of the keyspace: atomic, and dependent on nothing but the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceOperation {
    /// Compare, then change.
    #[serde(rename = "t")]
    Txn(Txn),
    /// Forget the history before a revision; takes no revision.
    #[serde(rename = "c")]
    Compact {
        /// The oldest revision that stays readable.
        #[serde(rename = "r")]
        revision: Revision,
    },
    /// Grant a lease; takes no revision.
    #[serde(rename = "lg")]
    LeaseGrant {
        /// Its id; not [`NO_LEASE`], and not in use.
        #[serde(rename = "i")]
        id: LeaseId,
        /// Its TTL, in milliseconds.
        #[serde(rename = "t")]
        ttl_ms: u64,
        /// The leader's time, in milliseconds.
        #[serde(rename = "w")]
        now_ms: u64,
    },
    /// Revoke a lease and delete the keys attached to it, in one revision (in none if it has no keys).
    #[serde(rename = "lr")]
    LeaseRevoke {
        /// Its id.
        #[serde(rename = "i")]
        id: LeaseId,
    },
    /// Restart the TTL of a lease; takes no revision.
    #[serde(rename = "lk")]
    LeaseKeepAlive {
        /// Its id.
        #[serde(rename = "i")]
        id: LeaseId,
        /// The leader's time, in milliseconds.
        #[serde(rename = "w")]
        now_ms: u64,
    },
    /// Restart the TTL of all leases; takes no revision. A new leader starts with it.
    #[serde(rename = "la")]
    LeasesRenew {
        /// The leader's time, in milliseconds.
        #[serde(rename = "w")]
        now_ms: u64,
    },
    /// Expire those of the given leases that exist and whose TTL has passed, and delete their keys, all in one
    /// revision. A lease that was renewed in the meantime stays: that is why the times are compared here, not before.
    #[serde(rename = "le")]
    LeaseExpire {
        /// Their ids.
        #[serde(rename = "i")]
        ids: Vec<LeaseId>,
        /// The time at which each of them expired, in the same order: one with another expiry time by now stays. The
        /// leader that proposed the operation may no longer lead when it is applied, and the times of two leaders
        /// cannot be compared. Empty if there is only one clock: then those expire whose time is at most `now_ms`.
        #[serde(rename = "e", default, skip_serializing_if = "Vec::is_empty")]
        ends: Vec<u64>,
        /// The proposer's time, in milliseconds.
        #[serde(rename = "w")]
        now_ms: u64,
    },
    /// Replace all keys under a prefix, and drop the history.
    #[serde(rename = "r")]
    Restore(KeyspaceRestore),
}

impl KeyspaceOperation {
    /// Returns the operation's time, which the leader sets; none if it has no time.
    pub fn time_mut(&mut self) -> Option<&mut u64> {
        match self {
            Self::LeaseGrant { now_ms, .. }
            | Self::LeaseKeepAlive { now_ms, .. }
            | Self::LeasesRenew { now_ms }
            | Self::LeaseExpire { now_ms, .. } => Some(now_ms),
            Self::Restore(restore) => Some(&mut restore.now_ms),
            Self::Txn(_) | Self::Compact { .. } | Self::LeaseRevoke { .. } => None,
        }
    }
}

/// Compares, then runs one of two lists of operations. All compares, those of nested transactions too, see the state
/// before the outermost transaction (etcd: `compareToPath`); each operation sees the changes of those before it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Txn {
    /// All must hold for `then` to run; without any, `then` runs.
    #[serde(rename = "c", default, skip_serializing_if = "Vec::is_empty")]
    pub compares: Vec<Compare>,
    /// Runs if all compares hold.
    #[serde(rename = "t", default, skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<TxnOp>,
    /// Runs otherwise.
    #[serde(rename = "e", default, skip_serializing_if = "Vec::is_empty")]
    pub otherwise: Vec<TxnOp>,
}

impl Txn {
    /// Returns a transaction that runs these operations unconditionally.
    pub fn always(then: Vec<TxnOp>) -> Self {
        Self {
            compares: Vec::new(),
            then,
            otherwise: Vec::new(),
        }
    }
}

/// One condition. It holds if it holds for every key of the range. An empty range counts as one key whose numbers are
/// all 0, and never meets a condition on the value (etcd: `applyCompare`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The keys that are compared.
    #[serde(rename = "k")]
    pub range: KeyRange,
    /// The compared field and the expected value.
    #[serde(rename = "t")]
    pub target: CompareTarget,
    /// The relation between the actual and the expected value.
    #[serde(rename = "r", default, skip_serializing_if = "CompareRelation::is_equal")]
    pub relation: CompareRelation,
}

/// The field that a condition compares, with the expected value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareTarget {
    /// The create revision.
    #[serde(rename = "c")]
    Create(Revision),
    /// The modify revision.
    #[serde(rename = "m")]
    Mod(Revision),
    /// The number of the version.
    #[serde(rename = "n")]
    VersionNumber(u64),
    /// The lease.
    #[serde(rename = "l")]
    Lease(LeaseId),
    /// The value, byte by byte.
    #[serde(rename = "v")]
    Value(Bytes),
    /// At least one key of the range exists (false is less than true).
    #[serde(rename = "x")]
    Exists(bool),
}

/// The relation that the actual value must have to the expected one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum CompareRelation {
    /// They are equal.
    #[default]
    #[serde(rename = "e")]
    Equal,
    /// They differ.
    #[serde(rename = "n")]
    NotEqual,
    /// The actual value is greater.
    #[serde(rename = "g")]
    Greater,
    /// The actual value is less.
    #[serde(rename = "l")]
    Less,
}

impl CompareRelation {
    fn is_equal(&self) -> bool {
        *self == Self::Equal
    }

    /// Returns true if `actual` has this relation to `expected`.
    pub(super) fn holds<T: Ord + ?Sized>(self, actual: &T, expected: &T) -> bool {
        match self {
            Self::Equal => actual == expected,
            Self::NotEqual => actual != expected,
            Self::Greater => actual > expected,
            Self::Less => actual < expected,
        }
    }
}

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOp {
    /// Write one key.
    #[serde(rename = "p")]
    Put {
        /// The key; not empty.
        #[serde(rename = "k")]
        key: Bytes,
        /// The new value; empty with `keep_value`.
        #[serde(rename = "v", default, skip_serializing_if = "Bytes::is_empty")]
        value: Bytes,
        /// The lease it is to be attached to, [`NO_LEASE`] for none; 0 with `keep_lease`.
        #[serde(rename = "l", default, skip_serializing_if = "is_zero")]
        lease: LeaseId,
        /// Keep the current value; the key must exist.
        #[serde(rename = "kv", default, skip_serializing_if = "is_false")]
        keep_value: bool,
        /// Keep the current lease; the key must exist.
        #[serde(rename = "kl", default, skip_serializing_if = "is_false")]
        keep_lease: bool,
        /// Number of leading bytes that identify the value, 0 to write in any case. If the key exists with this lease,
        /// and its value and the new one agree in these bytes (both are that long; `u32::MAX` compares the whole
        /// values), nothing is written and the result is [`OpResult::Unchanged`]. So a value that begins with a digest
        /// of its content is compared by the digest alone.
        #[serde(rename = "s", default, skip_serializing_if = "is_zero_u32")]
        same_prefix_bytes: u32,
        /// Return the previous version.
        #[serde(rename = "pv", default, skip_serializing_if = "is_false")]
        previous: bool,
    },
    /// Delete every key of a range. An empty range changes nothing and takes no revision.
    #[serde(rename = "d")]
    Delete {
        /// The keys.
        #[serde(rename = "k")]
        range: KeyRange,
        /// Return the deleted entries.
        #[serde(rename = "pv", default, skip_serializing_if = "is_false")]
        previous: bool,
    },
    /// Read; sees the changes of the operations before it, unless it names a revision.
    #[serde(rename = "r")]
    Range(RangeQuery),
    /// A nested transaction.
    #[serde(rename = "t")]
    Txn(Box<Txn>),
}

impl TxnOp {
    /// Returns a plain put: no lease, no condition, no previous version in the result.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::Put {
            key: key.into(),
            value: value.into(),
            lease: NO_LEASE,
            keep_value: false,
            keep_lease: false,
            same_prefix_bytes: 0,
            previous: false,
        }
    }

    /// Returns a plain delete: no deleted entries in the result.
    pub fn delete(range: KeyRange) -> Self {
        Self::Delete { range, previous: false }
    }
}

/// A read of a range. The default reads all keys at the newest revision.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RangeQuery {
    /// The keys.
    #[serde(rename = "k")]
    pub range: KeyRange,
    /// The state to read, `None` for the newest.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// Maximum number of entries, 0 for no limit.
    #[serde(rename = "l", default, skip_serializing_if = "is_zero")]
    pub limit: u64,
    /// Only keys above this one: the next page of a list passes the last key of the previous one, and the first page's
    /// revision.
    #[serde(rename = "a", default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Bytes>,
    /// Omit the values.
    #[serde(rename = "ko", default, skip_serializing_if = "is_false")]
    pub keys_only: bool,
    /// Only count; the filters by revision do not apply to a count (as in etcd).
    #[serde(rename = "co", default, skip_serializing_if = "is_false")]
    pub count_only: bool,
    /// Omit entries modified before this revision, 0 for no filter.
    #[serde(rename = "m0", default, skip_serializing_if = "is_zero")]
    pub min_mod_revision: Revision,
    /// Omit entries modified after this revision, 0 for no filter.
    #[serde(rename = "m1", default, skip_serializing_if = "is_zero")]
    pub max_mod_revision: Revision,
    /// Omit entries created before this revision, 0 for no filter.
    #[serde(rename = "c0", default, skip_serializing_if = "is_zero")]
    pub min_create_revision: Revision,
    /// Omit entries created after this revision, 0 for no filter.
    #[serde(rename = "c1", default, skip_serializing_if = "is_zero")]
    pub max_create_revision: Revision,
}

impl RangeQuery {
    /// Returns a read of everything in the range, at the newest revision.
    pub fn of(range: KeyRange) -> Self {
        Self {
            range,
            ..Self::default()
        }
    }

    /// Returns true if an entry with this version passes the filters by revision.
    pub(super) fn passes(&self, version: &KeyVersion) -> bool {
        let within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
        within(version.mod_revision, self.min_mod_revision, self.max_mod_revision)
            && within(
                version.create_revision,
                self.min_create_revision,
                self.max_create_revision,
            )
    }
}

/// Replaces all keys under `prefix` and `also` by `entries`, as new keys. The revision becomes
/// `max(current, revision) + 1`, and nothing before it can be read or watched any more, so every watch is reset instead
/// of seeing a revision go back (etcd#16028).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceRestore {
    /// The prefix of the replaced keys; the entries' keys must begin with it.
    #[serde(rename = "p")]
    pub prefix: Bytes,
    /// Further prefixes of replaced keys, with which the entries' keys may begin.
    #[serde(rename = "a", default, skip_serializing_if = "Vec::is_empty")]
    pub also: Vec<Bytes>,
    /// The revision of the restored state: the new one is above it.
    #[serde(rename = "r")]
    pub revision: Revision,
    /// Keys and values, in any order, each key once.
    #[serde(rename = "e")]
    pub entries: Vec<(Bytes, Bytes)>,
    /// The revisions that the entries keep, in their order; if empty, each entry gets new ones. They can be kept only
    /// if nothing was ever written, and the keyspace is at `revision` then.
    #[serde(rename = "v", default, skip_serializing_if = "Vec::is_empty")]
    pub numbers: Vec<EntryNumbers>,
    /// Leases of the entries. A missing one is granted with its full TTL; the same one may occur more than once.
    #[serde(rename = "l", default, skip_serializing_if = "Vec::is_empty")]
    pub leases: Vec<RestoredLease>,
    /// The leader's time, in milliseconds, at which the TTL of the leases starts.
    #[serde(rename = "n", default, skip_serializing_if = "is_zero")]
    pub now_ms: u64,
}

impl KeyspaceRestore {
    /// Returns true if a key is among the replaced ones.
    pub fn replaces(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix) || self.also.iter().any(|prefix| key.starts_with(prefix))
    }
}

/// The revisions and the count of a version, without its value and its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryNumbers {
    /// The revision that created the key.
    #[serde(rename = "c")]
    pub create_revision: Revision,
    /// The revision that wrote it.
    #[serde(rename = "m")]
    pub mod_revision: Revision,
    /// Number of times that the key was put since its creation, 1 for the first.
    #[serde(rename = "n")]
    pub version: u64,
}

/// A lease that is restored with its keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredLease {
    /// Its id.
    #[serde(rename = "i")]
    pub id: LeaseId,
    /// Its TTL, in milliseconds.
    #[serde(rename = "t")]
    pub ttl_ms: u64,
    /// The keys of entries that are attached to it.
    #[serde(rename = "k")]
    pub keys: Vec<Bytes>,
}

/// The outcome of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceOutcome {
    /// The revision of the keyspace after it.
    #[serde(rename = "r")]
    pub revision: Revision,
    /// The operation took a revision, which means that it changed a key.
    #[serde(rename = "w", default, skip_serializing_if = "is_false")]
    pub changed: bool,
    /// The result, of the operation's own kind.
    #[serde(rename = "a")]
    pub answer: OperationAnswer,
}

/// The result of an [`KeyspaceOperation`], with one variant for each kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationAnswer {
    /// Of [`KeyspaceOperation::Txn`].
    #[serde(rename = "t")]
    Txn(TxnAnswer),
    /// Of [`KeyspaceOperation::Compact`].
    #[serde(rename = "c")]
    Compacted {
        /// Number of dropped events.
        events: u64,
    },
    /// Of [`KeyspaceOperation::LeaseGrant`] and [`Operation::LeaseKeepAlive`].
    #[serde(rename = "l")]
    Lease {
        /// Its id.
        id: LeaseId,
        /// Its TTL, in milliseconds.
        ttl_ms: u64,
        /// The time at which it expires unless it is kept alive, in milliseconds by the leader's clock.
        expires_at_ms: u64,
    },
    /// Of [`KeyspaceOperation::LeasesRenew`].
    #[serde(rename = "la")]
    LeasesRenewed {
        /// Number of leases.
        count: u64,
    },
    /// Of [`KeyspaceOperation::LeaseRevoke`] and [`Operation::LeaseExpire`].
    #[serde(rename = "x")]
    LeasesEnded {
        /// The revoked or expired leases, ascending.
        ids: Vec<LeaseId>,
        /// Number of keys that were deleted with them.
        deleted: u64,
    },
    /// Of [`KeyspaceOperation::KeyspaceRestore`].
    #[serde(rename = "r")]
    Restored {
        /// Number of keys that were replaced.
        deleted: u64,
        /// Number of restored keys.
        entries: u64,
    },
}

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnAnswer {
    /// The compares held, and `then` was run.
    #[serde(rename = "s")]
    pub succeeded: bool,
    /// One result for each operation of the list that was run, in its order.
    #[serde(rename = "o")]
    pub results: Vec<OpResult>,
}

/// The result of one [`TxnOp`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpResult {
    /// The key was written.
    #[serde(rename = "p")]
    Put {
        /// The previous version, if it was requested.
        #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
        previous: Option<KeyVersion>,
        /// The key did not exist before.
        #[serde(rename = "c", default, skip_serializing_if = "is_false")]
        created: bool,
    },
    /// The key had the value already, and nothing was written.
    #[serde(rename = "u")]
    Unchanged {
        /// The revision that wrote the current version.
        #[serde(rename = "m")]
        mod_revision: Revision,
    },
    /// The keys were deleted.
    #[serde(rename = "d")]
    Deleted {
        /// Their number.
        #[serde(rename = "n")]
        count: u64,
        /// The deleted entries in key order, if they were requested.
        #[serde(rename = "p", default, skip_serializing_if = "Vec::is_empty")]
        previous: Vec<KeyEntry>,
    },
    /// The result of a read.
    #[serde(rename = "r")]
    Range(RangeAnswer),
    /// The result of a nested transaction.
    #[serde(rename = "t")]
    Txn(TxnAnswer),
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeAnswer {
    /// The newest revision of the keyspace at the time of the read, also when an older one was read. Inside a
    /// transaction that has changed something it is already the transaction's own.
    #[serde(rename = "r")]
    pub revision: Revision,
    /// In key order.
    #[serde(rename = "e")]
    pub entries: Vec<KeyEntry>,
    /// There are further entries beyond the limit.
    #[serde(rename = "m", default, skip_serializing_if = "is_false")]
    pub more: bool,
    /// Number of keys in the range above `after`, including those that the limit and the filters by revision omit (as
    /// in etcd).
    #[serde(rename = "n")]
    pub count: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
fn is_false(flag: &bool) -> bool {
    !*flag
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
fn is_zero_u32(number: &u32) -> bool {
    *number == 0
}
