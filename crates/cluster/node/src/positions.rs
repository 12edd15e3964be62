//! Remembers how far each other node's log had come, which exposes a voter that comes back with an older one, and the
//! first disk of every other initial member.
//!
//! A disk that was restored or wiped has lost votes and acknowledged entries, so its node could vote a second time in
//! one term. Its peers remember. The positions are stored without a sync: this is the second line of defence, and the
//! first one, the node's own log, never loses what it has acknowledged.
//!
//! The first disks are synced before they are reported to other nodes. They count until the first membership names
//! disks, and only if a majority of the initial members reports the same ([`revoada_mesh::consensus::VoterSeat::InitialMember`]).
//! A report is never withdrawn.

#[cfg(test)]
mod pinned;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_mesh::consensus::RaftView;
use revoada_mesh::disk_id::DiskId;
use revoada_mesh::failpoints::{self, Failpoint};
use revoada_mesh::files::{NodeFileSystem, read_whole, replace, replace_durably};
use revoada_mesh::runtime::{Instant as _, InstantOf, PeriodicTimer, Runtime, Tokio, elapsed};
use revoada_mesh::transport::{DurablePosition, KnownPositions};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::file_warning::FileWarning;

/// The positions of all other nodes.
pub(crate) struct PeerPositions<R: Runtime = Tokio> {
    files: Arc<dyn NodeFileSystem>,
    path: PathBuf,
    disks_path: PathBuf,
    /// Notified when a first disk has to be stored.
    due: Notify,
    known: Mutex<KnownPeerPositions<R>>,
    warning: FileWarning,
    disks_warning: FileWarning,
}

struct KnownPeerPositions<R: Runtime> {
    positions: KnownPositions,
    changed: bool,
    /// The first disk of each initial member, and in `durable_disks` those that are durable here.
    disks: BTreeMap<NodeId, DiskId>,
    durable_disks: BTreeMap<NodeId, DiskId>,
    distrusted: BTreeMap<NodeId, DistrustPeriod<InstantOf<R>>>,
}

/// Reason for not counting a voter's votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DistrustReason {
    /// Its connection was refused: its log went back, or it has another disk than the one that votes.
    Refused,
    /// Too few initial members have confirmed its disk.
    Unconfirmed,
}

impl DistrustReason {
    /// Returns how long this has to last before the voter counts as down.
    const fn lasting_min(self) -> Duration {
        match self {
            // An old copy of the node may have connected once. The next connection of the node itself ends the series.
            Self::Refused => Duration::from_millis(500),
            // The cause may be a slow or full disk of another member. The voter waits for it as long as a bootstrap
            // waits for missing members, and then needs fewer confirmations.
            Self::Unconfirmed => Duration::from_millis(limits::BOOTSTRAP_GRACE_MS + 1_000),
        }
    }
}

/// A series of connections on which a node was distrusted for the same reason, each soon after the one before.
#[derive(Clone, Copy)]
struct DistrustPeriod<I> {
    why: DistrustReason,
    first: I,
    newest: I,
}

/// Longest gap between two connections of one series.
const DISTRUST_APART_MAX: Duration = Duration::from_secs(2);

/// Interval between two writes of the positions. Under load they change all the time, and each write takes disk time
/// that the log needs.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

impl<R: Runtime> PeerPositions<R> {
    /// Reads the stored positions and disks. A file that cannot be read counts as empty, and is reported in the log.
    pub fn open(files: Arc<dyn NodeFileSystem>, path: PathBuf) -> Self {
        let disks_path = path.with_file_name("disks.json");
        let positions = read(&*files, &path);
        let disks: BTreeMap<NodeId, DiskId> = read(&*files, &disks_path);
        Self {
            files,
            path,
            disks_path,
            due: Notify::new(),
            warning: FileWarning::default(),
            disks_warning: FileWarning::default(),
            known: Mutex::new(KnownPeerPositions {
                positions,
                changed: false,
                durable_disks: disks.clone(),
                disks,
                distrusted: BTreeMap::new(),
            }),
        }
    }

    /// Remembers the disk of an initial member, if it is the first one that is seen.
    pub fn record_disk(&self, node: NodeId, disk: DiskId) {
        let mut known = self.known.lock();
        if let Entry::Vacant(first) = known.disks.entry(node) {
            first.insert(disk);
            self.due.notify_one();
        }
    }

    /// Returns the first disk that was seen of an initial member.
    pub fn first_disk(&self, node: &NodeId) -> Option<DiskId> {
        self.known.lock().disks.get(node).copied()
    }

    /// Returns the first disk of an initial member once it is durable here.
    pub fn durable_first_disk(&self, node: &NodeId) -> Option<DiskId> {
        self.known.lock().durable_disks.get(node).copied()
    }

    /// Stores new first disks durably. They are reported to other nodes from then on. Blocks as [`PeerPositions::save`]
    /// does.
    pub fn save_disks(&self) {
        let disks = {
            let known = self.known.lock();
            if known.disks == known.durable_disks {
                return;
            }
            known.disks.clone()
        };
        failpoints::hit(Failpoint::BeforeFirstDisks);
        let written = ChecksummedContents::encode(&disks)
            .map_err(std::io::Error::other)
            .and_then(|bytes| replace_durably(&*self.files, &self.disks_path, &bytes));
        failpoints::hit(Failpoint::AfterFirstDisks);
        if self
            .disks_warning
            .note("the first disk ids of other nodes", &self.disks_path, written)
        {
            self.known.lock().durable_disks = disks;
        }
    }

    /// Records if `node` was distrusted on its newest connection.
    pub fn answered(&self, node: &NodeId, distrust: Option<DistrustReason>) {
        let mut known = self.known.lock();
        let Some(why) = distrust else {
            known.distrusted.remove(node);
            return;
        };
        let now = InstantOf::<R>::now();
        let before = known
            .distrusted
            .get(node)
            .filter(|before| before.why == why && now.saturating_duration_since(before.newest) <= DISTRUST_APART_MAX);
        let first = before.map_or(now, |before| before.first);
        known.distrusted.insert(
            *node,
            DistrustPeriod {
                why,
                first,
                newest: now,
            },
        );
    }

    /// Returns the time since which `node` has been distrusted on all connections. As a voter it counts as down then,
    /// even if gossip reports it as alive.
    pub fn distrusted_since(&self, node: &NodeId) -> Option<InstantOf<R>> {
        let distrusted = *self.known.lock().distrusted.get(node)?;
        let lasted = distrusted.newest.saturating_duration_since(distrusted.first);
        (lasted >= distrusted.why.lasting_min() && elapsed::<R>(distrusted.newest) <= DISTRUST_APART_MAX)
            .then_some(distrusted.first)
    }

    /// Remembers that `node` has come this far, and cannot lose it by a crash. A position never goes back here.
    pub fn record(&self, node: NodeId, seen: DurablePosition) {
        let mut known = self.known.lock();
        let position = known.positions.entry(node).or_default();
        let next = DurablePosition {
            term: position.term.max(seen.term),
            index: position.index.max(seen.index),
        };
        if next != *position {
            *position = next;
            known.changed = true;
        }
    }

    /// Remembers how far every node but `me` has replicated, if `me` leads: up to what is synced there, and of that
    /// only what is committed, because the rest may still be truncated.
    pub fn record_replicated(&self, me: &NodeId, raft: &RaftView) {
        for (node, index) in raft.matched.iter().filter(|(node, _)| *node != me) {
            self.record(
                *node,
                DurablePosition {
                    term: 0,
                    index: *index.min(&raft.applied),
                },
            );
        }
    }

    /// Returns true if any other node's log was ever seen with an entry, which means that the cluster was bootstrapped.
    pub fn any(&self) -> bool {
        self.known.lock().positions.values().any(|position| position.index > 0)
    }

    /// Returns the remembered position of every node.
    pub fn all(&self) -> KnownPositions {
        self.known.lock().positions.clone()
    }

    /// Forgets every node that is not among `voters`: a node that is no longer a voter may come back with an empty log.
    pub fn forget_all_but(&self, voters: &BTreeSet<NodeId>) {
        let mut known = self.known.lock();
        let before = known.positions.len();
        known.positions.retain(|node, _| voters.contains(node));
        known.changed |= known.positions.len() != before;
    }

    /// Writes what has changed, atomically. If that fails, the next call tries again. Blocks, under load for as long as
    /// the file system's journal is busy; call it off the runtime, and not twice at once.
    pub fn save(&self) {
        let bytes = {
            let mut known = self.known.lock();
            if !known.changed {
                return;
            }
            known.changed = false;
            ChecksummedContents::encode(&known.positions)
        };
        let written = bytes
            .map_err(std::io::Error::other)
            .and_then(|bytes| replace(&*self.files, &self.path, &bytes));
        if !self
            .warning
            .note("the log positions of other nodes", &self.path, written)
        {
            self.known.lock().changed = true;
        }
    }
}

/// Returns the known position of `node` if `claimed` is behind it.
pub(crate) fn went_back(known: &KnownPositions, node: &NodeId, claimed: DurablePosition) -> Option<DurablePosition> {
    let position = *known.get(node)?;
    (claimed.term < position.term || claimed.index < position.index).then_some(position)
}

/// Contents of a file. A flipped bit may leave it readable, and a term that was never reached would keep a healthy
/// voter out for ever.
#[derive(Serialize, Deserialize)]
struct ChecksummedContents<T> {
    known: T,
    /// CRC-32C of `known` as it is written here.
    crc32c: u32,
}

impl<T: Serialize> ChecksummedContents<T> {
    fn encode(known: T) -> serde_json::Result<Vec<u8>> {
        let crc32c = crc32c::crc32c(&serde_json::to_vec(&known)?);
        serde_json::to_vec(&Self { known, crc32c })
    }
}

fn read<T: Serialize + DeserializeOwned>(files: &dyn NodeFileSystem, path: &Path) -> BTreeMap<NodeId, T> {
    let Ok(bytes) = read_whole(files, path) else {
        return BTreeMap::new();
    };
    let known = serde_json::from_slice::<ChecksummedContents<BTreeMap<NodeId, T>>>(&bytes).and_then(|kept| {
        let written = serde_json::to_vec(&kept.known)?;
        if crc32c::crc32c(&written) != kept.crc32c {
            return Err(serde::de::Error::custom("its checksum does not match"));
        }
        Ok(kept.known)
    });
    known.unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "cannot read the stored log positions or disk ids of other nodes");
        BTreeMap::new()
    })
}

/// Saves the positions periodically, on a thread that may block.
pub(crate) async fn keep<R: Runtime>(positions: Arc<PeerPositions<R>>) {
    let mut pauses = PeriodicTimer::<R>::every(SAVE_PAUSE);
    loop {
        tokio::select! {
            biased;
            () = positions.due.notified() => {}
            () = pauses.tick() => {}
        }
        let positions = positions.clone();
        let save = move || {
            positions.save_disks();
            positions.save();
        };
        if let Err(error) = R::blocking(save).await {
            tracing::warn!(%error, "the task that stores the log positions of other nodes has failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_mesh::files::SystemFiles;

    use super::*;

    #[test]
    fn positions_that_could_not_be_written_are_written_by_the_next_save() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("missing/positions.json");
        let positions: PeerPositions = PeerPositions::open(Arc::new(SystemFiles::default()), path.clone());
        positions.record(NodeId::from_bytes([1; 32]), DurablePosition { term: 3, index: 10 });
        positions.save();
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        positions.save();
        assert!(path.exists());
        std::fs::remove_file(&path).unwrap();
        positions.save();
        assert!(!path.exists(), "nothing has changed since");
    }

    #[test]
    fn a_position_that_went_back_is_noticed_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("positions.json");
        let node = NodeId::from_bytes([1; 32]);
        let files: Arc<dyn NodeFileSystem> = Arc::new(SystemFiles::default());
        let positions: PeerPositions = PeerPositions::open(files.clone(), path.clone());
        positions.record(node, DurablePosition { term: 3, index: 10 });
        positions.record(node, DurablePosition { term: 2, index: 11 });
        positions.save();
        let written = std::fs::read_to_string(&path).unwrap();
        let positions: PeerPositions = PeerPositions::open(files.clone(), path.clone());
        assert_eq!(
            went_back(&positions.all(), &node, DurablePosition { term: 3, index: 11 }),
            None
        );
        let remembered = Some(DurablePosition { term: 3, index: 11 });
        assert_eq!(
            went_back(&positions.all(), &node, DurablePosition { term: 3, index: 10 }),
            remembered
        );
        assert_eq!(
            went_back(&positions.all(), &node, DurablePosition { term: 2, index: 12 }),
            remembered
        );
        positions.forget_all_but(&BTreeSet::from([node]));
        assert!(went_back(&positions.all(), &node, DurablePosition::default()).is_some());
        positions.forget_all_but(&BTreeSet::new());
        assert_eq!(went_back(&positions.all(), &node, DurablePosition::default()), None);
        // A flipped bit leaves the file readable.
        assert!(written.contains("\"term\":3"), "{written}");
        std::fs::write(&path, written.replace("\"term\":3", "\"term\":7")).unwrap();
        let positions: PeerPositions = PeerPositions::open(files, path);
        assert_eq!(
            went_back(&positions.all(), &node, DurablePosition { term: 3, index: 11 }),
            None,
            "it was never there"
        );
    }
}
