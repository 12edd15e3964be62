//! The values of the records, and the transactions that change them.
//!
//! The collector deletes only records that it has marked before, and only while the key `rescue` is unchanged. A writer
//! compares each record that it refers to, and writes `rescue` if one is marked. So either the writer sees that a record is
//! deleted, or the collector checks again. Rejected: a key that every push writes, with which a busy registry would
//! never be collected.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{Compare, CompareRelation, CompareTarget, KeyEntry, KeyRange, Revision, Txn, TxnOp};
use serde::{Deserialize, Serialize};

use super::keys;
use super::limits::{CLOCK_STEP_MS_MAX, PUSH_GRACE_MS};
use crate::{BlobInfo, ContentError, ImageDigest, ManifestRecord};

const RECORD_VERSION: u32 = 1;

/// The times that decide when a record is deleted, by the collector's clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLife {
    /// The collector's mark: the time at which it first saw that nothing needs the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unused_since_ms: Option<u64>,
    /// The record belongs to a push in progress, and stays at least until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_until_ms: Option<u64>,
}

impl RecordLife {
    /// Returns the life of a part of a push, given the record of the clock.
    pub fn of_push(clock: &RecordSlot) -> Self {
        Self {
            unused_since_ms: None,
            kept_until_ms: Some(clock.latest_time_ms() + PUSH_GRACE_MS),
        }
    }

    fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

/// A blob, and the nodes that keep it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobRecord {
    pub blob: BlobInfo,
    pub holders: Vec<NodeId>,
}

/// A file that `revoada content add` has added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRecord {
    pub blob: BlobInfo,
    /// The names under which it was added, the latest last.
    pub names: Vec<String>,
    pub is_pinned: bool,
    /// The time of its last addition, in milliseconds since 1970. It decides nothing.
    pub added_ms: u64,
}

/// The content of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordBody {
    Blob(BlobRecord),
    Link(BlobInfo),
    Manifest(Box<ManifestRecord>),
    Tag(ImageDigest),
    File(FileRecord),
    ClockMs(u64),
}

#[derive(Serialize, Deserialize)]
struct EncodedRecord {
    version: u32,
    #[serde(default, skip_serializing_if = "RecordLife::is_plain")]
    life: RecordLife,
    body: RecordBody,
}

/// Returns the operation that writes a record.
pub fn put_record(key: Bytes, life: RecordLife, body: RecordBody) -> TxnOp {
    let version = RECORD_VERSION;
    let mut value = serde_json::to_vec(&EncodedRecord { version, life, body }).expect("a record has string keys only");
    value.shrink_to_fit();
    TxnOp::put(key, value)
}

/// A key as a read found it: with its record, or without one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordSlot {
    pub key: Bytes,
    /// The revision of its last change; 0 without a record.
    pub revision: Revision,
    pub life: RecordLife,
    pub body: Option<RecordBody>,
}

impl RecordSlot {
    /// Decodes the entry of a key, if it has one.
    pub fn parse(key: Bytes, entry: Option<&KeyEntry>) -> Result<Self, ContentError> {
        let Some(entry) = entry else {
            return Ok(Self {
                key,
                revision: 0,
                life: RecordLife::default(),
                body: None,
            });
        };
        match serde_json::from_slice::<EncodedRecord>(&entry.version.value) {
            Ok(record) if record.version == RECORD_VERSION => Ok(Self {
                key,
                revision: entry.version.mod_revision,
                life: record.life,
                body: Some(record.body),
            }),
            _ => Err(ContentError::new(
                ErrorKind::Unsupported,
                format!(
                    "cannot read the record {:?}: a newer version may have written it; upgrade this node",
                    String::from_utf8_lossy(&key)
                ),
            )),
        }
    }

    /// Decodes an entry.
    pub fn of(entry: &KeyEntry) -> Result<Self, ContentError> {
        Self::parse(entry.key.clone(), Some(entry))
    }

    pub fn exists(&self) -> bool {
        self.body.is_some()
    }

    pub fn blob(&self) -> Option<&BlobRecord> {
        match &self.body {
            Some(RecordBody::Blob(blob)) => Some(blob),
            _ => None,
        }
    }

    pub fn link(&self) -> Option<BlobInfo> {
        match self.body {
            Some(RecordBody::Link(blob)) => Some(blob),
            _ => None,
        }
    }

    pub fn manifest(&self) -> Option<&ManifestRecord> {
        match &self.body {
            Some(RecordBody::Manifest(manifest)) => Some(manifest),
            _ => None,
        }
    }

    pub fn tag(&self) -> Option<ImageDigest> {
        match self.body {
            Some(RecordBody::Tag(digest)) => Some(digest),
            _ => None,
        }
    }

    pub fn file(&self) -> Option<&FileRecord> {
        match &self.body {
            Some(RecordBody::File(file)) => Some(file),
            _ => None,
        }
    }

    /// Returns the stored time, if this is the clock.
    pub fn time_ms(&self) -> u64 {
        match self.body {
            Some(RecordBody::ClockMs(time_ms)) => time_ms,
            _ => 0,
        }
    }

    /// Returns the latest time that the collector's clock can show, if this is its record.
    pub fn latest_time_ms(&self) -> u64 {
        self.time_ms() + CLOCK_STEP_MS_MAX
    }
}

/// A transaction on records, which succeeds only if those that it was given are unchanged.
#[derive(Default)]
pub struct ContentChange {
    txn: Txn,
    is_rescue: bool,
    /// The keys of the deleted manifests, by repository.
    deleted_manifests: BTreeMap<String, BTreeSet<Bytes>>,
}

impl ContentChange {
    /// Requires that a key's last change has this revision; 0 means that it does not exist.
    pub fn expect(&mut self, key: Bytes, revision: Revision) {
        self.txn
            .compares
            .push(compare(KeyRange::One(key), CompareTarget::Mod(revision)));
    }

    /// Adds any operation.
    pub fn push(&mut self, operation: TxnOp) {
        self.txn.then.push(operation);
    }

    /// Replaces a record.
    pub fn put(&mut self, slot: &RecordSlot, life: RecordLife, body: RecordBody) {
        self.expect(slot.key.clone(), slot.revision);
        self.is_rescue |= slot.life.unused_since_ms.is_some() && life != slot.life;
        self.push(put_record(slot.key.clone(), life, body));
    }

    /// Records that something refers to a record from now on, so that neither a mark nor a push keeps its time.
    pub fn refer_to(&mut self, slot: &RecordSlot) {
        match &slot.body {
            Some(body) if !slot.life.is_plain() => self.put(slot, RecordLife::default(), body.clone()),
            _ => self.expect(slot.key.clone(), slot.revision),
        }
    }

    /// Deletes a record, and the keys that list it.
    pub fn delete(&mut self, slot: &RecordSlot) {
        self.expect(slot.key.clone(), slot.revision);
        let mut deleted = vec![slot.key.clone()];
        if let Some(file) = slot.file() {
            deleted.extend(file.names.iter().map(|name| keys::name(name, file.blob.address)));
        }
        if let Some(manifest) = slot.manifest() {
            let (repository, digest) = (keys::repository_of(&slot.key), manifest.blob.digest);
            deleted.extend(
                manifest
                    .subject
                    .map(|subject| keys::referrer(repository, subject, digest)),
            );
            let manifests = self.deleted_manifests.entry(repository.to_owned()).or_default();
            manifests.insert(slot.key.clone());
        }
        let deletions = deleted.into_iter().map(|key| TxnOp::delete(KeyRange::One(key)));
        self.txn.then.extend(deletions);
    }

    pub fn into_txn(mut self) -> Txn {
        if self.is_rescue {
            self.push(TxnOp::put(keys::rescue(), Bytes::new()));
        }
        let emptied = self.deleted_manifests.iter();
        let emptied = emptied.map(|(repository, deleted)| delete_side_records_if_last(repository, deleted));
        self.txn.then.extend(emptied);
        self.txn
    }

    /// Returns it as one operation of another transaction, which succeeds even if this one does not.
    pub fn into_operation(self) -> TxnOp {
        TxnOp::Txn(Box::new(self.into_txn()))
    }
}

/// Conditions see the state before the transaction, so they ask for the gaps between the deleted manifests.
fn delete_side_records_if_last(repository: &str, deleted: &BTreeSet<Bytes>) -> TxnOp {
    let manifests = KeyRange::Prefix(keys::manifests(repository)).interval();
    let behind = |key: &Bytes| Bytes::from([key, &b"\0"[..]].concat());
    let starts = [manifests.start].into_iter().chain(deleted.iter().map(behind));
    let gaps = starts.zip(deleted.iter().cloned().chain(manifests.end));
    let side = KeyRange::Prefix(keys::side(&format!("repository/{repository}\0")));
    TxnOp::Txn(Box::new(Txn {
        compares: gaps
            .map(|(start, end)| compare(KeyRange::Span { start, end }, CompareTarget::Exists(false)))
            .collect(),
        then: vec![TxnOp::delete(side)],
        otherwise: Vec::new(),
    }))
}

const fn compare(range: KeyRange, target: CompareTarget) -> Compare {
    Compare {
        range,
        target,
        relation: CompareRelation::Equal,
    }
}
