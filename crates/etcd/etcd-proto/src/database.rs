//! Names and keys in etcd's database, and the digest behind it in a snapshot.
//!
//! Source: etcd, `server/storage/schema/bucket.go` (the names), `server/storage/mvcc/revision.go` (the keys of the bucket
//! `key`), and `etcdutl/snapshot/v3_snapshot.go` (the digest).

/// Length of the SHA-256 behind the database in a snapshot.
pub const DIGEST_BYTES: u64 = 32;
/// The length of a database is a multiple of this, so that a remainder of [`DIGEST_BYTES`] indicates a digest.
pub const SECTOR_BYTES: u64 = 512;

/// Metadata of a call for a snapshot with the value `etcd`: revoada answers with a file that etcd's own tools read.
pub const SNAPSHOT_FORMAT: &str = "revoada-snapshot-format";

/// Names of the buckets.
pub mod bucket {
    /// All versions of keys, by revision.
    pub const KEY: &[u8] = b"key";
    /// Numbers of the server.
    pub const META: &[u8] = b"meta";
    /// Leases, by id.
    pub const LEASE: &[u8] = b"lease";
    /// Raised alarms.
    pub const ALARM: &[u8] = b"alarm";
    /// The version of the cluster.
    pub const CLUSTER: &[u8] = b"cluster";
    /// Members, by id.
    pub const MEMBERS: &[u8] = b"members";
    /// Ids of removed members.
    pub const MEMBERS_REMOVED: &[u8] = b"members_removed";
    /// The state of authentication, on or off, and the revision of users and roles.
    pub const AUTH: &[u8] = b"auth";
    /// Users, by name.
    pub const AUTH_USERS: &[u8] = b"authUsers";
    /// Roles, by name.
    pub const AUTH_ROLES: &[u8] = b"authRoles";
}

/// Keys in the buckets [`META`](bucket::META), [`CLUSTER`](bucket::CLUSTER) and [`AUTH`](bucket::AUTH).
pub mod field {
    /// The revision up to which a compaction is complete.
    pub const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
    /// The revision up to which a compaction has begun.
    pub const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
    /// The index of the last applied Raft entry.
    pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    /// The term of that entry.
    pub const TERM: &[u8] = b"term";
    /// The members of the Raft group, as JSON.
    pub const CONF_STATE: &[u8] = b"confState";
    /// The version of etcd that defined the format.
    pub const STORAGE_VERSION: &[u8] = b"storageVersion";
    /// The version of the cluster.
    pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
    /// One byte, 1 if authentication is enabled.
    pub const AUTH_ENABLED: &[u8] = b"authEnabled";
    /// The revision of users and roles.
    pub const AUTH_REVISION: &[u8] = b"authRevision";
}

/// Length of a revision in a key: main, `_`, sub.
const REVISION_BYTES: usize = 17;
/// Suffix of the revision of a deletion.
const TOMBSTONE: &[u8] = b"t";

/// A key of the bucket [`KEY`](bucket::KEY). Keys have the order of their revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevisionKey {
    /// The revision.
    pub main: u64,
    /// Number of the change in its transaction.
    pub sub: u64,
    /// The change deleted its key.
    pub deletes: bool,
}

impl RevisionKey {
    /// Parses a key; none if it is not valid.
    pub fn parse(key: &[u8]) -> Option<Self> {
        let (revision, mark) = key.split_at_checked(REVISION_BYTES)?;
        let (main, sub) = (revision.first_chunk::<8>()?, revision.last_chunk::<8>()?);
        let [main, sub] = [main, sub].map(|bytes| u64::from_be_bytes(*bytes));
        let fits = revision[8] == b'_' && i64::try_from(main).is_ok() && (mark.is_empty() || mark == TOMBSTONE);
        fits.then_some(Self {
            main,
            sub,
            deletes: mark == TOMBSTONE,
        })
    }

    /// Returns the bytes of the key.
    pub fn to_bytes(self) -> Vec<u8> {
        let mark = if self.deletes { TOMBSTONE } else { b"" };
        [&self.main.to_be_bytes()[..], b"_", &self.sub.to_be_bytes(), mark].concat()
    }
}
