//! The leader's repair of blobs that have too few copies, or all of them in one of several zones.
//!
//! At each interval it takes the next page of blobs and asks their holders whether they still have them, which also finds
//! emptied disks and damaged copies. Only after the loss of a node does it go through all pages at once. A holder that is down
//! still counts for a while, so a restart copies nothing. Rejected: every node comparing its disk with all records, whose cost
//! grows with nodes times blobs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_net::backoff::Backoff;
use tokio::time::Instant;

use super::holders::HolderAnswers;
use super::images::parts_of;
use super::limits::{
    CHANGE_ATTEMPTS_MAX, FAILED_REPAIRS_MAX, INDEX_PARTS_MAX, LOST_AFTER_CADENCES, MANIFESTS_PAGE, REPAIR_PAGE,
    REPAIR_PAUSE_MAX, REPAIRS_MAX,
};
use super::placement::LivingZones;
use super::reader::{page_of, read_view};
use super::record::{BlobRecord, ContentChange, RecordBody, RecordSlot};
use super::{ContentService, contended, keys};
use crate::{ContentAddress, ContentError, ManifestRecord};

pub(super) async fn run(service: &ContentService) {
    let mut repair = CopyRepair::default();
    loop {
        tokio::time::sleep(service.strategy().sync_cadence).await;
        if !service.has_leaders_work() {
            repair = CopyRepair::default();
        } else if let Err(error) = repair.step(service).await {
            tracing::debug!(%error, "cannot check the content replicas");
        }
    }
}

#[derive(Default)]
pub(super) struct CopyRepair {
    /// The last key of the page before; none at the beginning of a round.
    after: Option<Bytes>,
    /// The members that are not lost.
    present: BTreeSet<NodeId>,
    /// The times since which gossip reports members down.
    down_since: BTreeMap<NodeId, Instant>,
    /// The times since which members that seem alive have not answered.
    silent_since: BTreeMap<NodeId, Instant>,
    /// The repairs that have failed.
    failed: FailedAttempts,
    /// The moves to another zone that have failed. They postpone no repair of the same blob.
    failed_moves: FailedAttempts,
}

/// A blob with too few copies.
struct MissingCopy {
    record: BlobRecord,
    /// Its holders that have it, or that are not lost yet.
    holders: Vec<NodeId>,
}

impl CopyRepair {
    /// Checks one page, and further ones while there is a reason to hurry.
    pub async fn step(&mut self, service: &ContentService) -> Result<(), ContentError> {
        let has_changed = self.observe_members(service);
        if has_changed {
            self.after = None;
            self.failed.0.clear();
            self.failed_moves.0.clear();
        }
        loop {
            let (repaired, crowded) = self.check_page(service).await?;
            if self.after.is_none() || !has_changed && repaired == 0 {
                // Repairs come first, so only this page's blobs move, and only until a node fails.
                tokio::select! {
                    biased;
                    () = self.spread(service, crowded) => {}
                    () = next_failure(service) => {}
                }
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns true if a member was lost or has come.
    fn observe_members(&mut self, service: &ContentService) -> bool {
        let peers = service.peers();
        let mut present: BTreeSet<NodeId> = peers.members().into_iter().collect();
        let down = present.iter().filter(|node| !peers.is_alive(node));
        let down = down.map(|node| (*node, self.down_since.get(node).copied().unwrap_or_else(Instant::now)));
        self.down_since = down.collect();
        self.silent_since.retain(|node, _| present.contains(node));
        present.retain(|node| !is_lost(service, self.down_since.get(node)));
        let has_changed = present != self.present;
        self.present = present;
        has_changed
    }

    /// Returns the number of blobs that it has repaired, and those whose confirmed copies could be in more zones.
    async fn check_page(&mut self, service: &ContentService) -> Result<(usize, Vec<BlobRecord>), ContentError> {
        let records = self.next_page(service)?;
        let answers = self.ask_living_holders(service, &records).await;
        let mut counted = self.present.clone();
        counted.retain(|node| !answers.silent.contains(node) || !is_lost(service, self.silent_since.get(node)));
        let (wanted, now) = (service.copies_wanted(), Instant::now());
        let (mut missing, mut crowded) = (Vec::new(), Vec::new());
        let zones = LivingZones::of(service.peers());
        for record in records {
            let (address, mut holders) = (record.blob.address, record.holders.clone());
            holders.retain(|node| counted.contains(node) && !answers.denies(node, &address));
            if holders.is_empty() {
                service.suspect_loss(address);
            }
            if holders.len() < wanted {
                missing.extend(
                    self.failed
                        .is_due(&address, now)
                        .then_some(MissingCopy { record, holders }),
                );
                continue;
            }
            self.failed.0.remove(&address);
            if answers.copies(&record) == record.holders.len() && zones.could_spread(&holders) {
                crowded.extend(self.failed_moves.is_due(&address, now).then_some(record));
            } else {
                self.failed_moves.0.remove(&address);
            }
        }
        let mut repairs = stream::iter(missing)
            .map(|missing| repair(service, missing))
            .buffer_unordered(REPAIRS_MAX);
        let (mut repaired, mut failures) = (0, Vec::new());
        while let Some((address, outcome)) = repairs.next().await {
            match outcome {
                Ok(()) => repaired += 1,
                Err(error) => failures.extend(self.failed.add(service, address).then_some((address, error))),
            }
        }
        if repaired > 0 {
            tracing::info!(blobs = repaired, "restored the copies of content");
        }
        if let Some((address, error)) = failures.first() {
            tracing::warn!(blobs = failures.len(), first = %address, %error, "content has too few copies");
        }
        Ok((repaired, crowded))
    }

    /// Moves one copy of each of these blobs to another zone, and starts no move after one interval.
    async fn spread(&mut self, service: &ContentService, crowded: Vec<BlobRecord>) {
        let (began, mut failures) = (Instant::now(), Vec::new());
        for record in crowded {
            let address = record.blob.address;
            let targets = LivingZones::of(service.peers()).targets(address, &record.holders);
            if targets.is_empty() {
                continue;
            }
            let moved = async {
                let node = service.copy_to_one_of(&record, targets).await?;
                replace_holders(service, &record, vec![record.holders[0], node]).await
            };
            if let Err(error) = moved.await {
                failures.extend(self.failed_moves.add(service, address).then_some((address, error)));
            }
            if began.elapsed() >= service.strategy().sync_cadence {
                break;
            }
        }
        if let Some((address, error)) = failures.first() {
            tracing::warn!(blobs = failures.len(), first = %address, %error, "content has all its copies in one zone");
        }
    }

    /// Reads the state at hand: at worst it is old, and a repair compares the record before it changes it.
    fn next_page(&mut self, service: &ContentService) -> Result<Vec<BlobRecord>, ContentError> {
        let view = service.0.settings.keyspace.view_at_hand();
        let page = page_of(keys::blobs(), self.after.take(), REPAIR_PAGE);
        let entries = read_view(&view, &[page])?.concat();
        self.after = entries.get(REPAIR_PAGE - 1).map(|entry| entry.key.clone());
        let slots = entries.iter().filter_map(|entry| RecordSlot::of(entry).ok());
        Ok(slots.filter_map(|slot| repairable(&slot).cloned()).collect())
    }

    /// Asks the holders that are alive, and notes the time since which each has been silent.
    async fn ask_living_holders(&mut self, service: &ContentService, records: &[BlobRecord]) -> HolderAnswers {
        let is_alive = |node: &NodeId| self.present.contains(node) && !self.down_since.contains_key(node);
        let answers = service.ask_holders(records, &is_alive).await;
        for node in answers.answered() {
            self.silent_since.remove(node);
        }
        for node in &answers.silent {
            self.silent_since.entry(*node).or_insert_with(Instant::now);
        }
        answers
    }
}

/// The next attempts for the blobs whose last one has failed.
#[derive(Default)]
struct FailedAttempts(BTreeMap<ContentAddress, (Instant, Backoff)>);

impl FailedAttempts {
    fn is_due(&self, address: &ContentAddress, now: Instant) -> bool {
        self.0.get(address).is_none_or(|(next, _)| *next <= now)
    }

    /// Postpones the next attempt. Returns true after the first failure.
    fn add(&mut self, service: &ContentService, address: ContentAddress) -> bool {
        if self.0.len() >= FAILED_REPAIRS_MAX {
            self.0.pop_first();
        }
        let former = self.0.remove(&address);
        let is_first = former.is_none();
        let first = || Backoff::new(service.strategy().sync_cadence, REPAIR_PAUSE_MAX);
        let mut pauses = former.map_or_else(first, |(_, pauses)| pauses);
        self.0.insert(address, (Instant::now() + pauses.next_pause(), pauses));
        is_first
    }
}

/// Returns when a member that is alive now is down.
async fn next_failure(service: &ContentService) {
    let peers = service.peers();
    let mut living = peers.members();
    living.retain(|node| peers.is_alive(node));
    while living.iter().all(|node| peers.is_alive(node)) {
        tokio::time::sleep(service.strategy().sync_cadence).await;
    }
}

/// Returns the record of a blob, unless the commit that has recorded it is still copying it; if that fails, nothing refers to
/// the blob.
pub(super) fn repairable(slot: &RecordSlot) -> Option<&BlobRecord> {
    let is_arriving = slot.life.kept_until_ms.is_some();
    slot.blob().filter(|record| !is_arriving || record.holders.len() > 1)
}

fn is_lost(service: &ContentService, since: Option<&Instant>) -> bool {
    let patience: Duration = service.strategy().sync_cadence.saturating_mul(LOST_AFTER_CADENCES);
    since.is_some_and(|since| since.elapsed() >= patience)
}

async fn repair(service: &ContentService, missing: MissingCopy) -> (ContentAddress, Result<(), ContentError>) {
    let MissingCopy { record, mut holders } = missing;
    let repaired = async {
        // A damaged copy still has most chunks, so its node is a source, and the cheapest place.
        let mut sources = record.holders.clone();
        sources.retain(|node| service.peers().is_alive(node));
        service
            .add_copies(record.blob, &mut holders, &sources, &sources)
            .await?;
        replace_holders(service, &record, holders).await
    };
    (record.blob.address, repaired.await)
}

/// Returns when two nodes have confirmed each part of a manifest, and the parts of those. A push skips the layers and manifests
/// that the cluster lists, and their holders may be down or have lost them.
pub(super) async fn require_copies(
    service: &ContentService,
    repository: &str,
    manifest: &ManifestRecord,
) -> Result<(), ContentError> {
    let reader = service.reader().await?;
    let mut pending = parts_of(repository, manifest);
    let mut seen: BTreeSet<Bytes> = pending.iter().cloned().collect();
    let mut blobs = BTreeSet::new();
    while !pending.is_empty() {
        let page = pending.split_off(pending.len().saturating_sub(MANIFESTS_PAGE));
        for slot in reader.slots(page).await? {
            blobs.extend(slot.link().map(|blob| keys::blob(blob.address)));
            if let Some(child) = slot.manifest() {
                blobs.insert(keys::blob(child.blob.address));
                pending.extend(
                    parts_of(repository, child)
                        .into_iter()
                        .filter(|part| seen.insert(part.clone())),
                );
            }
        }
        if seen.len() > INDEX_PARTS_MAX {
            let message = format!("an index can reference at most {INDEX_PARTS_MAX} layers and manifests");
            return Err(ContentError::new(ErrorKind::Invalid, message));
        }
    }
    let blobs: Vec<Bytes> = blobs.into_iter().collect();
    let slots = reader.slots(blobs).await?;
    drop(reader);
    service.peers().wait_for_liveness().await;
    for slot in slots {
        if let Some(RecordBody::Blob(record)) = slot.body {
            let holders = Vec::new();
            repair(service, MissingCopy { record, holders }).await.1?;
        }
    }
    Ok(())
}

/// Records other holders, unless the blob was deleted or got others in the meantime.
async fn replace_holders(
    service: &ContentService,
    former: &BlobRecord,
    holders: Vec<NodeId>,
) -> Result<(), ContentError> {
    if holders.iter().all(|node| former.holders.contains(node)) && holders.len() == former.holders.len() {
        return Ok(());
    }
    for _ in 0..CHANGE_ATTEMPTS_MAX {
        let [slot] = service.reader().await?.get([keys::blob(former.blob.address)]).await?;
        if slot.blob() != Some(former) {
            return Ok(());
        }
        let record = BlobRecord {
            blob: former.blob,
            holders: holders.clone(),
        };
        let mut change = ContentChange::default();
        change.put(&slot, slot.life, RecordBody::Blob(record));
        if service.apply(change).await? {
            return Ok(());
        }
    }
    Err(contended())
}
