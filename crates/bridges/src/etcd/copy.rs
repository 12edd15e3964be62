//! Copying the keys of one etcd into another while both are in use. The copy can be interrupted at any time.
//!
//! A pass walks over both in the order of keys and makes the destination equal to the source at one revision. It reads
//! the destination before it writes, so an interrupted pass is simply started again, and the last pass, which finds no
//! difference, proves that both are equal.
//!
//! Keys from an earlier pass have to be distinguished from those that others wrote: the source's history can do that,
//! since a pass brought what the source had at the revision of that pass. Those revisions are stored in a key of the
//! destination, the [`CopyRecord`]. Every write is conditional on that key, so of two simultaneous copies only the later
//! one continues, and on the state of the written key, so no other client's write is overwritten unseen. Rejected: a
//! file beside the command; it can be lost, belong to another machine, or contradict the destination.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use revoada_core::error::ErrorKind;
use revoada_etcd_proto::mvccpb::KeyValue;

use super::client::{EtcdCallError, EtcdClient, KeyChange, KeyCondition, LeaseTime};

/// Prefix of a record's key, before the ID of the source cluster.
pub const RECORD_PREFIX: &str = "revoada.migrate/";
/// Maximum number of keys in one page.
const PAGE_KEYS_MAX: i64 = 512;
/// Approximate size of a page, in bytes.
const PAGE_BYTES: usize = 4 << 20;
/// Maximum number of changes in one transaction: etcd accepts 128 conditions by default, and one is for the record.
const CHANGES_MAX: usize = 100;
/// Size in bytes from which a transaction is closed: etcd accepts 1.5 MiB by default.
const CHANGES_BYTES: usize = 1 << 20;
/// Number of attempts at a page whose keys others write at the same time.
const TRIES: usize = 5;
/// Number of passes whose revisions are stored.
const REVISIONS_MAX: usize = 32;
/// Interval at which leases up to [`SHORT_LEASE_S`] are kept alive during a pass.
const HELD_EVERY: Duration = Duration::from_millis(500);
/// Longest TTL of a lease that could expire during a pass, in seconds.
const SHORT_LEASE_S: i64 = 600;
/// Maximum number of keys that a result names.
const NAMED_MAX: usize = 5;

/// Progress of a copy, as stored in the destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyRecord {
    /// Number of the attempt that wrote it: older attempts cannot write any more.
    pub attempt: u64,
    /// Revision of the destination at the start of the first attempt: older keys do not belong to the copy.
    pub began_at: i64,
    /// Revisions of the source at each pass, oldest first.
    pub revisions: Vec<i64>,
}

impl CopyRecord {
    /// Encodes the record as the value of its key: numbers, separated by spaces.
    pub fn render(&self) -> Bytes {
        let mut text = format!("1 {} {}", self.attempt, self.began_at);
        for revision in &self.revisions {
            text.push_str(&format!(" {revision}"));
        }
        text.into()
    }

    /// Decodes the output of [`Self::render`]; none for other values.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(value).ok()?.split(' ');
        let _format = words.next().filter(|format| *format == "1")?;
        Some(Self {
            attempt: words.next()?.parse().ok()?,
            began_at: words.next()?.parse().ok()?,
            revisions: words.map(str::parse).collect::<Result<_, _>>().ok()?,
        })
    }
}

/// Error of a copy.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The source failed.
    #[error("the source etcd returned an error")]
    Source(#[source] EtcdCallError),
    /// The destination failed.
    #[error("this cluster returned an error")]
    Destination(#[source] EtcdCallError),
    /// Another copy from the same source has started.
    #[error("a newer migration from the same etcd has taken over")]
    TakenOver,
    /// Another client keeps writing the same keys.
    #[error(
        "another client keeps writing {} to this cluster during the copy: stop it, and run the migration again",
        key.escape_ascii()
    )]
    Contended {
        /// One of the keys.
        key: Bytes,
    },
    /// The key of the record has another value.
    #[error("{key} exists, but is not a migration record: delete it to start again")]
    Record {
        /// Key of the record.
        key: String,
    },
}

impl CopyError {
    /// Returns the kind of condition.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Source(error) | Self::Destination(error) => error.kind(),
            Self::TakenOver | Self::Contended { .. } | Self::Record { .. } => ErrorKind::Conflict,
        }
    }

    /// Returns true if another attempt with new connections may succeed.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Source(error) | Self::Destination(error) => error.kind() == ErrorKind::Unavailable,
            _ => false,
        }
    }
}

/// Result of a pass.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyPassResult {
    /// Number of keys in the source.
    pub keys: u64,
    /// Total size of these keys and their values, in bytes.
    pub bytes: u64,
    /// Number of keys that were equal already.
    pub same: u64,
    /// Number of keys that were written, or would be.
    pub put: u64,
    /// Number of keys that were deleted, because an earlier pass brought them and the source has deleted them since.
    pub deleted: u64,
    /// Number of keys that other clients have written here with another value.
    pub conflicts: u64,
    /// Some of these conflicting keys.
    pub conflicting: Vec<String>,
    /// Number of keys that the source lacks and that stay: they are older than this copy, or of another client, or
    /// the source has compacted the history that would tell.
    pub only_here: u64,
}

/// A copy between two clusters.
pub struct EtcdCopy {
    /// Client for the source.
    pub source: EtcdClient,
    /// Client for the destination.
    pub destination: EtcdClient,
    /// Values that other clients wrote are overwritten.
    pub overwrite: bool,
    /// Unexpired leases of the source, by ID.
    leases: BTreeMap<i64, LeaseTime>,
    /// Time of the last renewal of the leases.
    held: Instant,
    key: Bytes,
    record: Option<CopyRecord>,
}

impl EtcdCopy {
    /// Prepares a copy from the cluster with this ID, and reads the record of an earlier attempt.
    ///
    /// # Errors
    /// Fails if the destination does not answer, or the key of the record has another value.
    pub async fn find(
        source: EtcdClient,
        mut destination: EtcdClient,
        source_cluster: u64,
        overwrite: bool,
    ) -> Result<Self, CopyError> {
        let key = format!("{RECORD_PREFIX}{source_cluster:016x}");
        let found = destination.get(key.as_bytes(), 0).await;
        let record = match found.map_err(CopyError::Destination)? {
            Some(found) => match CopyRecord::parse(&found.value) {
                Some(record) => Some(record),
                None => return Err(CopyError::Record { key }),
            },
            None => None,
        };
        Ok(Self {
            source,
            destination,
            overwrite,
            leases: BTreeMap::new(),
            held: Instant::now(),
            key: key.into(),
            record,
        })
    }

    /// Sets the unexpired leases of the source. A key is copied with its lease, or not at all if that has expired: so
    /// read the leases after choosing the revision of a pass, not before.
    pub fn set_leases(&mut self, leases: &[LeaseTime]) {
        self.leases = leases.iter().map(|lease| (lease.id, *lease)).collect();
    }

    /// Grants or renews the leases in the destination whose TTL is at most `granted_s_max` seconds: before keys are
    /// attached to them, and while others are still being copied.
    ///
    /// # Errors
    /// Fails if the destination does not answer.
    pub async fn hold_leases(&mut self, granted_s_max: i64) -> Result<(), CopyError> {
        self.held = Instant::now();
        for lease in self.leases.values().filter(|lease| lease.granted_s <= granted_s_max) {
            let held = self.destination.hold_lease(lease.id, lease.granted_s).await;
            held.map_err(CopyError::Destination)?;
        }
        Ok(())
    }

    /// Returns the record of an earlier attempt.
    pub fn record(&self) -> Option<&CopyRecord> {
        self.record.as_ref()
    }

    /// Records that this attempt starts a pass at a revision of the source. The call can be repeated if its response
    /// was lost.
    ///
    /// # Errors
    /// Fails if another attempt has started since, or the destination does not answer.
    pub async fn begin(&mut self, attempt: u64, revision: i64) -> Result<(), CopyError> {
        while !self.advance_record(attempt, revision).await? {
            let stored = self.destination.get(&self.key, 0).await;
            let stored = stored.map_err(CopyError::Destination)?;
            let own = stored
                .and_then(|stored| CopyRecord::parse(&stored.value))
                .filter(|record| record.attempt == attempt);
            if own.is_none() || own == self.record {
                return Err(CopyError::TakenOver);
            }
            self.record = own;
        }
        Ok(())
    }

    /// Adds a revision to the record. Returns false if the stored record differs from the known one.
    async fn advance_record(&mut self, attempt: u64, revision: i64) -> Result<bool, CopyError> {
        let failed = CopyError::Destination;
        let (before, mut record) = match &self.record {
            Some(record) => (KeyCondition::Has(self.key.clone(), record.render()), record.clone()),
            None => {
                let here = self.destination.count().await.map_err(failed)?;
                let record = CopyRecord {
                    attempt,
                    began_at: here.revision,
                    revisions: Vec::new(),
                };
                (KeyCondition::WrittenAt(self.key.clone(), 0), record)
            }
        };
        record.attempt = attempt;
        if record.revisions.last() != Some(&revision) {
            record.revisions.push(revision);
        }
        let surplus = record.revisions.len().saturating_sub(REVISIONS_MAX);
        record.revisions.drain(..surplus);
        let put = KeyChange::Put {
            key: self.key.clone(),
            value: record.render(),
            lease: 0,
        };
        if !self.destination.change(&[before], &[put]).await.map_err(failed)? {
            return Ok(false);
        }
        self.record = Some(record);
        Ok(true)
    }

    /// Deletes the record: the copy is complete. The call can be repeated if its response was lost.
    ///
    /// # Errors
    /// Fails if the record belongs to another attempt, or the destination does not answer.
    pub async fn end(&mut self) -> Result<(), CopyError> {
        let Some(record) = &self.record else { return Ok(()) };
        let delete = KeyChange::Delete { key: self.key.clone() };
        let condition = KeyCondition::Has(self.key.clone(), record.render());
        let deleted = self.destination.change(&[condition], &[delete]).await;
        if deleted.map_err(CopyError::Destination)? {
            return Ok(());
        }
        let found = self.destination.get(&self.key, 0).await;
        match found.map_err(CopyError::Destination)? {
            None => Ok(()),
            Some(_) => Err(CopyError::TakenOver),
        }
    }

    /// Compares all keys with the source at `revision`, and with `write` makes them equal, which needs a call of
    /// [`Self::begin`] first. `progress` receives the number of compared keys.
    ///
    /// # Errors
    /// Returns any variant of [`CopyError`]; changes until then stay.
    pub async fn pass(
        &mut self,
        revision: i64,
        write: bool,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<CopyPassResult, CopyError> {
        let mut found = CopyPassResult::default();
        let mut from = Bytes::new();
        let mut limit = 64;
        loop {
            let page = self.source.page(&from, &[], limit, revision).await;
            let page = page.map_err(CopyError::Source)?;
            let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            let end = match page.kvs.last() {
                Some(last) if page.more => behind(&last.key),
                _ => Bytes::new(),
            };
            if write && self.held.elapsed() >= HELD_EVERY {
                self.hold_leases(SHORT_LEASE_S).await?;
            }
            let part = self.part(&from, &end, page.kvs, write).await?;
            found.add(part);
            progress(found.keys);
            if end.is_empty() {
                return Ok(found);
            }
            from = end;
            // Pages grow slowly and shrink at once, so that large values after small ones do no harm.
            let fits = limit * PAGE_BYTES as i64 / (bytes.max(1) as i64);
            limit = fits.clamp(1, (limit * 2).min(PAGE_KEYS_MAX));
        }
    }

    /// Compares the keys from `from` to `end`.
    async fn part(
        &mut self,
        from: &Bytes,
        end: &Bytes,
        kvs: Vec<KeyValue>,
        write: bool,
    ) -> Result<CopyPassResult, CopyError> {
        let mut contended = None;
        for _ in 0..TRIES {
            let mut found = CopyPassResult::default();
            let mut wanted = BTreeMap::new();
            for kv in &kvs {
                // Keys of records do not belong to the source's clients; keys with an expired lease are deleted.
                let lives = kv.lease == 0 || self.leases.contains_key(&kv.lease);
                if lives && !kv.key.starts_with(RECORD_PREFIX.as_bytes()) {
                    found.keys += 1;
                    found.bytes += (kv.key.len() + kv.value.len()) as u64;
                    wanted.insert(kv.key.clone(), kv);
                }
            }
            let changes = self.differences(from, end, wanted, &mut found).await?;
            if !write {
                return Ok(found);
            }
            contended = self.write(changes).await?;
            if contended.is_none() {
                return Ok(found);
            }
        }
        Err(CopyError::Contended {
            key: contended.unwrap_or_default(),
        })
    }

    /// Returns the changes that make the keys from `from` to `end` equal to `wanted`, each with its precondition.
    async fn differences(
        &mut self,
        from: &Bytes,
        end: &Bytes,
        mut wanted: BTreeMap<Bytes, &KeyValue>,
        found: &mut CopyPassResult,
    ) -> Result<Vec<(KeyCondition, KeyChange)>, CopyError> {
        let mut changes = Vec::new();
        let mut at = from.clone();
        loop {
            let here = self.destination.page(&at, end, PAGE_KEYS_MAX / 4, 0).await;
            let here = here.map_err(CopyError::Destination)?;
            let last = here.kvs.last().map(|kv| kv.key.clone());
            for kv in here.kvs {
                if kv.key.starts_with(RECORD_PREFIX.as_bytes()) {
                    continue;
                }
                let seen = KeyCondition::WrittenAt(kv.key.clone(), kv.mod_revision);
                match wanted.remove(&kv.key) {
                    Some(want) if want.value == kv.value && want.lease == kv.lease => found.same += 1,
                    Some(want) if self.overwrite || self.brought(&kv).await?.unwrap_or(true) => {
                        changes.push((seen, put(want)));
                    }
                    Some(_) => found.conflict(&kv.key),
                    None => match self.brought(&kv).await? {
                        Some(true) => changes.push((seen, KeyChange::Delete { key: kv.key })),
                        Some(false) | None => found.only_here += 1,
                    },
                }
            }
            match last {
                Some(last) if here.more => at = behind(&last),
                _ => break,
            }
        }
        let missing = wanted.into_values();
        changes.extend(missing.map(|kv| (KeyCondition::WrittenAt(kv.key.clone(), 0), put(kv))));
        let deleted = changes
            .iter()
            .filter(|(_, change)| matches!(change, KeyChange::Delete { .. }));
        found.deleted = deleted.count() as u64;
        found.put = changes.len() as u64 - found.deleted;
        Ok(changes)
    }

    /// Returns true if an earlier pass brought the key with its present value; none if the source's history does not
    /// tell it any more.
    async fn brought(&mut self, here: &KeyValue) -> Result<Option<bool>, CopyError> {
        let Some(record) = &self.record else {
            return Ok(Some(false));
        };
        if here.create_revision <= record.began_at {
            return Ok(Some(false));
        }
        let mut told = true;
        for revision in record.revisions.clone().into_iter().rev() {
            match self.source.get(&here.key, revision).await {
                Ok(Some(then)) if then.value == here.value && then.lease == here.lease => return Ok(Some(true)),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Compacted => told = false,
                Err(error) => return Err(CopyError::Source(error)),
            }
        }
        Ok(told.then_some(false))
    }

    /// Makes the changes in batches. Returns a key that another client has written meanwhile, if there is one.
    async fn write(&mut self, changes: Vec<(KeyCondition, KeyChange)>) -> Result<Option<Bytes>, CopyError> {
        let Some(record) = &self.record else {
            return Err(CopyError::TakenOver);
        };
        let mine = KeyCondition::Has(self.key.clone(), record.render());
        let mut changes = changes.into_iter().peekable();
        while changes.peek().is_some() {
            let mut room = CHANGES_BYTES;
            let (mut conditions, mut batch) = (vec![mine.clone()], Vec::new());
            while let Some((_, change)) = changes.peek() {
                let bytes = size(change);
                if batch.len() == CHANGES_MAX || (!batch.is_empty() && bytes > room) {
                    break;
                }
                room = room.saturating_sub(bytes);
                let Some((condition, change)) = changes.next() else {
                    break;
                };
                conditions.push(condition);
                batch.push(change);
            }
            let changed = self.destination.change(&conditions, &batch).await;
            if changed.map_err(CopyError::Destination)? {
                continue;
            }
            let record = self
                .destination
                .get(&self.key, 0)
                .await
                .map_err(CopyError::Destination)?;
            let still = record.map(|record| KeyCondition::Has(self.key.clone(), record.value));
            return match still == Some(mine) {
                true => Ok(batch.first().map(key_of).cloned()),
                false => Err(CopyError::TakenOver),
            };
        }
        Ok(None)
    }
}

impl CopyPassResult {
    fn conflict(&mut self, key: &Bytes) {
        self.conflicts += 1;
        if self.conflicting.len() < NAMED_MAX {
            self.conflicting.push(key.escape_ascii().to_string());
        }
    }

    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.same += other.same;
        self.put += other.put;
        self.deleted += other.deleted;
        self.conflicts += other.conflicts;
        self.only_here += other.only_here;
        let room = NAMED_MAX.saturating_sub(self.conflicting.len());
        self.conflicting.extend(other.conflicting.into_iter().take(room));
    }
}

fn put(kv: &KeyValue) -> KeyChange {
    KeyChange::Put {
        key: kv.key.clone(),
        value: kv.value.clone(),
        lease: kv.lease,
    }
}

fn key_of(change: &KeyChange) -> &Bytes {
    match change {
        KeyChange::Put { key, .. } | KeyChange::Delete { key } => key,
    }
}

fn size(change: &KeyChange) -> usize {
    match change {
        KeyChange::Put { key, value, .. } => 2 * key.len() + value.len() + 64,
        KeyChange::Delete { key } => 2 * key.len() + 64,
    }
}

/// Returns the first possible key after this one.
fn behind(key: &[u8]) -> Bytes {
    let mut behind = key.to_vec();
    behind.push(0);
    behind.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_as_it_was_written() {
        for revisions in [vec![], vec![7], vec![7, 90, 4_000_000_000]] {
            let record = CopyRecord {
                attempt: u64::MAX,
                began_at: 12,
                revisions,
            };
            assert_eq!(CopyRecord::parse(&record.render()), Some(record));
        }
        for other in ["", "1", "1 2", "2 1 1", "1 x 1", "1 1 1 ", "{}"] {
            assert_eq!(CopyRecord::parse(other.as_bytes()), None, "{other}");
        }
    }
}
