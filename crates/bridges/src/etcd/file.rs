//! Reader for etcd's snapshots: a database followed by its SHA-256 digest, as `etcdctl snapshot save` writes it.
//!
//! Source: etcd, `server/storage/mvcc/kvstore.go`, `restore`, for the interpretation of the keys.
//!
//! The bucket `key` has all versions that were not compacted, in the order of their revisions. One pass over it finds
//! the newest version of every key and the position of its value; values are read only when they are written elsewhere.
//! So all keys of a snapshot have to fit into memory, but not their values.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use prost::Message as _;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyEntry, KeyVersion, LeaseId, NO_LEASE, Revision, space};
use revoada_core::snapshot::{SnapshotContent, SnapshotInspection};
use revoada_etcd_proto::bolt::{BoltDatabase, BoltError, BoltPair};
use revoada_etcd_proto::database::{DIGEST_BYTES, RevisionKey, SECTOR_BYTES, bucket, field};
use revoada_etcd_proto::{authpb, leasepb, mvccpb};
use revoada_store::{SnapshotLease, StoreError, write_etcd_snapshot, write_first_snapshot};
use sha2::{Digest as _, Sha256};

/// Size of one read.
const CHUNK_BYTES: usize = 1 << 20;

/// Error of reading an etcd snapshot.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The database is not valid.
    #[error(transparent)]
    Bolt(#[from] BoltError),
    /// The file cannot be read.
    #[error("reading the snapshot failed at byte {at}")]
    Read {
        /// Position of the failed read.
        at: u64,
        /// Cause of the failure.
        #[source]
        source: io::Error,
    },
    /// The file has no digest at its end: it is truncated, or a copy of a database.
    #[error("the snapshot does not end with a digest: it is truncated, or a copy of member/snap/db")]
    NoDigest,
    /// The digest does not match.
    #[error("the snapshot is damaged: its digest is {actual}, expected {expected}")]
    Damaged {
        /// Digest at the end of the file.
        expected: String,
        /// Digest of the database.
        actual: String,
    },
    /// It is a bbolt database, but not etcd's.
    #[error("the database has no key bucket: it is not an etcd database")]
    NotEtcd,
    /// The database has a record that etcd does not write.
    #[error("the database contains an invalid etcd record at byte {at}: {what}")]
    Record {
        /// Description of the problem.
        what: String,
        /// Position of the record.
        at: u64,
    },
    /// The contents cannot be written elsewhere.
    #[error("cannot write the contents of the snapshot")]
    Unwritten(#[from] StoreError),
}

impl FileError {
    /// Returns the kind of condition.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Read { .. } | Self::Bolt(BoltError::Read { .. }) => ErrorKind::Unavailable,
            Self::Unwritten(error) => error.kind(),
            _ => ErrorKind::Invalid,
        }
    }
}

/// Contents of a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdSnapshotSummary {
    /// Revision of etcd.
    pub revision: Revision,
    /// Number of keys.
    pub keys: u64,
    /// Approximate size of keys and values in bytes, including the metadata that etcd stores with each.
    pub bytes: u64,
    /// Number of leases.
    pub leases: u64,
    /// Names of users.
    pub users: Vec<String>,
    /// Names of roles.
    pub roles: Vec<String>,
    /// Authentication is enabled.
    pub auth_enabled: bool,
}

/// Position of the newest version of a key in the file.
#[derive(Debug, Clone, Copy)]
struct ValuePosition {
    at: u64,
    bytes: u32,
}

/// A snapshot whose keys were read.
#[derive(Debug)]
pub struct SnapshotFile {
    file: File,
    length: u64,
    keys: BTreeMap<Bytes, ValuePosition>,
    leases: Vec<SnapshotLease>,
    summary: EtcdSnapshotSummary,
    users: EtcdFileUsers,
}

/// Users and roles of a snapshot, as etcd stores them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EtcdFileUsers {
    /// The users with their password hashes.
    pub users: Vec<authpb::User>,
    /// The roles with their permissions.
    pub roles: Vec<authpb::Role>,
    /// Authentication is enabled.
    pub enabled: bool,
    /// The revision of users and roles.
    pub revision: u64,
}

impl SnapshotFile {
    /// Verifies a snapshot's digest, and reads everything except the values; `progress` receives the number of bytes
    /// read, and the total. `check_digest` is false for a copy of a database, which has no digest. Blocks.
    ///
    /// # Errors
    /// Returns any variant of [`FileError`] but the last.
    pub fn open(file: File, check_digest: bool, progress: &mut dyn FnMut(u64, u64)) -> Result<Self, FileError> {
        let failed = |source| FileError::Read { at: 0, source };
        let whole = file.metadata().map_err(failed)?.len();
        let has_digest = whole % SECTOR_BYTES == DIGEST_BYTES;
        let length = if has_digest { whole - DIGEST_BYTES } else { whole };
        if check_digest {
            if !has_digest {
                // A file that is no database at all is reported as that.
                drop(BoltDatabase::open(&file, length)?);
                return Err(FileError::NoDigest);
            }
            check(&file, length, progress)?;
        }
        let bolt = BoltDatabase::open(&file, length)?;
        let (keys, bytes, revision) = newest(&bolt)?;
        let leases = leases(&bolt)?;
        let users = users(&bolt)?;
        let name = |name: &Bytes| String::from_utf8_lossy(name).into_owned();
        let summary = EtcdSnapshotSummary {
            revision,
            keys: keys.len() as u64,
            bytes,
            leases: leases.len() as u64,
            users: users.users.iter().map(|user| name(&user.name)).collect(),
            roles: users.roles.iter().map(|role| name(&role.name)).collect(),
            auth_enabled: users.enabled,
        };
        Ok(Self {
            file,
            length,
            keys,
            leases,
            summary,
            users,
        })
    }

    /// Returns the contents of the snapshot.
    pub fn summary(&self) -> &EtcdSnapshotSummary {
        &self.summary
    }

    /// Returns the users and roles of the snapshot.
    pub fn users(&self) -> &EtcdFileUsers {
        &self.users
    }

    /// Writes the contents as a snapshot from which a new revoada cluster can start: every key with its revisions and
    /// its version, at etcd's revision plus `bump`. `progress` receives the number of written keys. Blocks.
    ///
    /// # Errors
    /// Fails if the file cannot be read any more, if a record is not valid, and if `sink` fails.
    pub fn write(
        &self,
        bump: u64,
        sink: &mut (dyn Write + Send),
        progress: &mut dyn FnMut(u64),
    ) -> Result<SnapshotInspection, FileError> {
        let bolt = BoltDatabase::open(&self.file, self.length)?;
        let revision = self.summary.revision.saturating_add(bump);
        let mut written = 0;
        let entries = self.entries(&bolt).inspect(|_| {
            written += 1;
            progress(written);
        });
        let etcd = Bytes::from_static(space::ETCD);
        write_first_snapshot(sink, revision, created_by(), &etcd, &self.leases, entries)
    }

    /// Writes the keys as a snapshot that replaces those of an existing cluster, and its users too if `users` is their
    /// record. Blocks.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn write_restorable(
        &self,
        users: Option<Vec<u8>>,
        sink: &mut (dyn Write + Send),
    ) -> Result<SnapshotInspection, FileError> {
        let bolt = BoltDatabase::open(&self.file, self.length)?;
        let contents = match users {
            Some(_) => &[SnapshotContent::EtcdKeys, SnapshotContent::EtcdUsers][..],
            None => &[SnapshotContent::EtcdKeys],
        };
        let users = users.map(|record| {
            Ok(KeyEntry {
                key: Bytes::from_static(space::ETCD_USERS),
                version: KeyVersion {
                    create_revision: self.summary.revision,
                    mod_revision: self.summary.revision,
                    version: 1,
                    lease: NO_LEASE,
                    value: record.into(),
                },
            })
        });
        // The record comes first in the order of keys.
        let entries = users.into_iter().chain(self.entries(&bolt));
        write_etcd_snapshot(
            sink,
            self.summary.revision,
            created_by(),
            contents,
            &self.leases,
            entries,
        )
    }

    /// Reads the newest version of every key, in order.
    fn entries(&self, bolt: &BoltDatabase<'_>) -> impl Iterator<Item = Result<KeyEntry, FileError>> {
        self.keys.iter().map(|(key, held)| {
            let value = bolt.value(held.at, held.bytes as usize)?;
            let kv = decoded(&value, held.at)?;
            let mut stored = Vec::with_capacity(space::ETCD.len() + key.len());
            stored.extend_from_slice(space::ETCD);
            stored.extend_from_slice(key);
            Ok(KeyEntry {
                key: stored.into(),
                version: KeyVersion {
                    create_revision: kv.create_revision as u64,
                    mod_revision: kv.mod_revision as u64,
                    version: kv.version as u64,
                    lease: kv.lease as u64,
                    value: kv.value,
                },
            })
        })
    }
}

/// Names the program that wrote a snapshot.
fn created_by() -> String {
    format!("revoada {}, from an etcd snapshot", env!("CARGO_PKG_VERSION"))
}

/// Compares the digest at the end of the file with that of the database.
fn check(file: &File, length: u64, progress: &mut dyn FnMut(u64, u64)) -> Result<(), FileError> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut at = 0;
    while at < length {
        let chunk = (length - at).min(CHUNK_BYTES as u64) as usize;
        let read = file.read_exact_at(&mut buffer[..chunk], at);
        read.map_err(|source| FileError::Read { at, source })?;
        hasher.update(&buffer[..chunk]);
        at += chunk as u64;
        progress(at, length);
    }
    let actual = hasher.finalize();
    let mut expected = [0; DIGEST_BYTES as usize];
    let read = file.read_exact_at(&mut expected, length);
    read.map_err(|source| FileError::Read { at: length, source })?;
    if actual[..] == expected {
        return Ok(());
    }
    Err(FileError::Damaged {
        expected: hex::encode(expected),
        actual: hex::encode(actual),
    })
}

/// Returns the newest version of every existing key, their total size, and etcd's revision.
fn newest(bolt: &BoltDatabase) -> Result<(BTreeMap<Bytes, ValuePosition>, u64, Revision), FileError> {
    let bucket = bolt.bucket(bucket::KEY)?.ok_or(FileError::NotEtcd)?;
    let mut keys: BTreeMap<Bytes, ValuePosition> = BTreeMap::new();
    let mut last = (1, None);
    bolt.for_each::<FileError>(&bucket, &mut |pair: BoltPair| {
        let record = |what: String| FileError::Record { what, at: pair.at };
        let written = RevisionKey::parse(pair.key).ok_or_else(|| record("its key is not a revision".to_owned()))?;
        let revision = written.main;
        if last.1.is_some_and(|last| last >= (revision, written.sub)) {
            return Err(record(format!("revision {revision} is duplicated or out of order")));
        }
        last = (revision, Some((revision, written.sub)));
        // An empty record, which etcdutl writes to skip revisions (`snapshot restore --bump-revision`).
        if pair.value.is_empty() {
            return Ok(());
        }
        let kv = decoded(pair.value, pair.at)?;
        if kv.key.is_empty() {
            return Err(record("it has an empty key".to_owned()));
        }
        if written.deletes {
            keys.remove(&kv.key);
            return Ok(());
        }
        let fits = u64::try_from(kv.mod_revision) == Ok(revision)
            && kv.create_revision > 1
            && kv.create_revision <= kv.mod_revision
            && kv.version > 0;
        if !fits {
            return Err(record(format!(
                "its revision and version fields are inconsistent with revision {revision}"
            )));
        }
        let bytes = u32::try_from(pair.value.len()).map_err(|_| record("it is too large".to_owned()))?;
        // Copied, because the key shares its buffer with the value's whole page.
        keys.insert(Bytes::copy_from_slice(&kv.key), ValuePosition { at: pair.at, bytes });
        Ok(())
    })?;
    let mut revision = last.0;
    if let Some(meta) = bolt.bucket(bucket::META)? {
        bolt.for_each::<FileError>(&meta, &mut |pair| {
            // The compacted revision may have been the newest (etcd-io/etcd#17780).
            if pair.key == field::FINISHED_COMPACTION || pair.key == field::SCHEDULED_COMPACTION {
                revision = revision.max(RevisionKey::parse(pair.value).map_or(1, |compacted| compacted.main));
            }
            Ok(())
        })?;
    }
    let bytes = keys.values().map(|held| u64::from(held.bytes)).sum();
    Ok((keys, bytes, revision))
}

fn decoded(value: &[u8], at: u64) -> Result<mvccpb::KeyValue, FileError> {
    mvccpb::KeyValue::decode(value).map_err(|error| FileError::Record {
        what: error.to_string(),
        at,
    })
}

/// Reads users and roles.
fn users(bolt: &BoltDatabase) -> Result<EtcdFileUsers, FileError> {
    let mut read = EtcdFileUsers::default();
    let unreadable = |error: prost::DecodeError, at| FileError::Record {
        what: error.to_string(),
        at,
    };
    if let Some(bucket) = bolt.bucket(bucket::AUTH_USERS)? {
        bolt.for_each::<FileError>(&bucket, &mut |pair| {
            let user = authpb::User::decode(pair.value).map_err(|error| unreadable(error, pair.at))?;
            read.users.push(user);
            Ok(())
        })?;
    }
    if let Some(bucket) = bolt.bucket(bucket::AUTH_ROLES)? {
        bolt.for_each::<FileError>(&bucket, &mut |pair| {
            let role = authpb::Role::decode(pair.value).map_err(|error| unreadable(error, pair.at))?;
            read.roles.push(role);
            Ok(())
        })?;
    }
    if let Some(bucket) = bolt.bucket(bucket::AUTH)? {
        bolt.for_each::<FileError>(&bucket, &mut |pair| {
            match pair.key {
                field::AUTH_ENABLED => read.enabled = pair.value == [1],
                field::AUTH_REVISION => {
                    read.revision = pair.value.try_into().map_or(0, u64::from_be_bytes);
                }
                _ => {}
            }
            Ok(())
        })?;
    }
    Ok(read)
}

/// Returns the leases with their granted TTL in milliseconds: etcd does not restore the remaining TTL either.
fn leases(bolt: &BoltDatabase) -> Result<Vec<SnapshotLease>, FileError> {
    let mut leases = Vec::new();
    let Some(bucket) = bolt.bucket(bucket::LEASE)? else {
        return Ok(leases);
    };
    bolt.for_each::<FileError>(&bucket, &mut |pair| {
        let record = |what: String| FileError::Record { what, at: pair.at };
        let lease = leasepb::Lease::decode(pair.value).map_err(|error| record(error.to_string()))?;
        let ttl_ms = u64::try_from(lease.ttl).ok().and_then(|ttl| ttl.checked_mul(1_000));
        match ttl_ms {
            Some(ttl_ms) if lease.id != 0 && ttl_ms > 0 => leases.push(SnapshotLease {
                id: lease.id as LeaseId,
                ttl_ms,
            }),
            _ => return Err(record(format!("the lease {} of {} s", lease.id, lease.ttl))),
        }
        Ok(())
    })?;
    leases.sort_unstable_by_key(|lease| lease.id);
    Ok(leases)
}

#[cfg(test)]
#[path = "tests/file.rs"]
mod tests;
