//! The tables of the scheduler, their indexes, and their form in the keyspace.
//!
//! The maps are persistent, so a clone is a snapshot: readers get one after each commit, a plan runs on one, and a refused
//! command is undone by dropping one. Each record is one key of the keyspace, in JSON.

use std::ops::RangeBounds;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{
    AddressLease, Allocation, DataClaim, DataClaimKey, JobDeployment, JobEvaluation, JobNamespace, JobRecord,
    JobVariable, JobVersion, NamespacedName, NetworkSettings, PodService, RecordIndexes, VolumeKey, VolumeRecord,
    VolumeTransfer, WorkId, WorkNode,
};
use crate::memory::SchedulerMemory;

/// A table of the state. Its letter begins the keys of its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
#[allow(missing_docs, reason = "the names are those of the records")]
pub enum WorkTable {
    Allocations = b'a',
    Bindings = b'b',
    Claims = b'c',
    Deployments = b'd',
    Evaluations = b'e',
    MirrorSwitch = b'h',
    Ingress = b'i',
    Jobs = b'j',
    PodServices = b'k',
    Leases = b'l',
    Mirrors = b'm',
    Nodes = b'n',
    Volumes = b'o',
    LogPurges = b'p',
    Routes = b'r',
    Namespaces = b's',
    Transfers = b't',
    Untrusted = b'u',
    Versions = b'v',
    Network = b'w',
    Variables = b'x',
    MiddlewareFiles = b'y',
}

/// A record of a table.
pub trait WorkRecord: Clone + PartialEq + Serialize + DeserializeOwned {
    /// The type of its key.
    type Key: Ord + Clone + Serialize;
    /// Its table.
    const TABLE: WorkTable;

    /// Returns its key.
    fn key(&self) -> Self::Key;
    /// Returns its indexes.
    fn indexes(&self) -> RecordIndexes;
    #[doc(hidden)]
    fn indexes_mut(&mut self) -> &mut RecordIndexes;
    #[doc(hidden)]
    fn table(state: &WorkState) -> &RecordTable<Self>;
    #[doc(hidden)]
    fn table_mut(state: &mut WorkState) -> &mut RecordTable<Self>;
    #[doc(hidden)]
    fn link(&self, _state: &mut WorkState, _is_present: bool) {}
}

/// The records of one kind.
#[derive(Clone)]
pub struct RecordTable<R: WorkRecord> {
    records: OrdMap<R::Key, Arc<R>>,
    changed: OrdSet<R::Key>,
}

impl<R: WorkRecord> Default for RecordTable<R> {
    fn default() -> Self {
        Self {
            records: OrdMap::new(),
            changed: OrdSet::new(),
        }
    }
}

/// A record that differs between two states.
#[derive(Debug)]
pub struct RecordChange<'a, R> {
    /// The record in the older state.
    pub before: Option<&'a Arc<R>>,
    /// The record in the newer state.
    pub after: Option<&'a Arc<R>>,
}

/// The record that every commit writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct WorkCounters {
    index: u64,
    /// The index of the last change of each table, by its letter.
    tables: std::collections::BTreeMap<char, u64>,
    /// Volumes have records.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    volumes: bool,
}

/// A key of the state below its prefix in the keyspace, with its value; none if it is deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredWorkRecord {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Option<Vec<u8>>,
}

/// The key that every commit writes, below the state's prefix.
pub const WORK_COUNTERS_KEY: &[u8] = b"index";

/// A stored record cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("the record {key:?} of the scheduler cannot be read")]
pub struct UnreadableWorkRecord {
    key: String,
    #[source]
    source: serde_json::Error,
}

type IdsBy<K> = OrdMap<K, OrdSet<WorkId>>;

/// The state of the scheduler.
#[derive(Clone, Default)]
pub struct WorkState {
    counters: WorkCounters,
    /// The counters have to be stored even if no record has changed.
    counters_changed: bool,
    seed: [u8; 32],
    drawn: u64,
    /// The cluster may still have nodes of 0.8.0.
    pub(crate) is_upgrading: bool,
    /// Number of writes since the load, in which a record counts once for each index.
    written: u64,
    ingress: RecordTable<crate::IngressRecord>,
    routes: RecordTable<crate::RouteRecord>,
    middleware_files: RecordTable<crate::MiddlewareFile>,
    jobs: RecordTable<JobRecord>,
    versions: RecordTable<JobVersion>,
    evaluations: RecordTable<JobEvaluation>,
    deployments: RecordTable<JobDeployment>,
    allocations: RecordTable<Allocation>,
    nodes: RecordTable<WorkNode>,
    claims: RecordTable<DataClaim>,
    variables: RecordTable<JobVariable>,
    namespaces: RecordTable<JobNamespace>,
    network: RecordTable<NetworkSettings>,
    leases: RecordTable<AddressLease>,
    pod_services: RecordTable<PodService>,
    volumes: RecordTable<VolumeRecord>,
    transfers: RecordTable<VolumeTransfer>,
    mirrors: RecordTable<crate::MirroredVolume>,
    mirror_switch: RecordTable<crate::MirrorSwitch>,
    bindings: RecordTable<crate::BoundVolume>,
    untrusted: RecordTable<crate::UntrustedAllowances>,
    log_purges: RecordTable<crate::LogPurges>,
    volumes_by_node: OrdMap<WorkId, OrdSet<VolumeKey>>,
    allocations_by_job: IdsBy<NamespacedName>,
    allocations_by_node: IdsBy<WorkId>,
    evaluations_by_job: IdsBy<NamespacedName>,
    deployments_by_job: IdsBy<NamespacedName>,
    /// Everything that the scheduler derives from the records. It is not stored.
    pub(super) memory: SchedulerMemory,
}

impl std::fmt::Debug for WorkState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WorkState at {}", self.index())
    }
}

pub(crate) fn link<K: Ord + Clone, I: Ord + Clone>(index: &mut OrdMap<K, OrdSet<I>>, key: &K, id: I, is_present: bool) {
    if is_present {
        index.entry(key.clone()).or_default().insert(id);
    } else if let Some(ids) = index.get_mut(key) {
        ids.remove(&id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}

macro_rules! records {
    ($($record:ty: $table:ident $field:ident, $key:ty = |$it:ident| $key_of:expr $(, $index:ident by $($by:ident).+)*;)*) => {
        $(impl WorkRecord for $record {
            type Key = $key;
            const TABLE: WorkTable = WorkTable::$table;

            fn key(&self) -> $key {
                let $it = self;
                $key_of
            }
            fn indexes(&self) -> RecordIndexes {
                self.indexes
            }
            fn indexes_mut(&mut self) -> &mut RecordIndexes {
                &mut self.indexes
            }
            fn table(state: &WorkState) -> &RecordTable<Self> {
                &state.$field
            }
            fn table_mut(state: &mut WorkState) -> &mut RecordTable<Self> {
                &mut state.$field
            }
            fn link(&self, _state: &mut WorkState, _is_present: bool) {
                $(link(&mut _state.$index, &self.$($by).+, self.key(), _is_present);)*
            }
        })*

        impl WorkState {
            fn load_record(&mut self, table: u8, value: &[u8]) -> Result<(), serde_json::Error> {
                $(if table == WorkTable::$table as u8 {
                    self.insert::<$record>(serde_json::from_slice(value)?);
                })*
                Ok(())
            }

            fn take_records(&mut self, stored: &mut Vec<StoredWorkRecord>) {
                $(self.take_table::<$record>(stored);)*
            }

            /// Returns true if a record has changed since the last [`Self::take_changes`].
            pub fn has_changes(&self) -> bool {
                self.counters_changed $(|| !self.$field.changed.is_empty())*
            }
        }
    };
}

records! {
    JobRecord: Jobs jobs, NamespacedName = |job| job.key.clone();
    JobVersion: Versions versions, (NamespacedName, u64) = |version| (version.job.key(), version.version);
    JobEvaluation: Evaluations evaluations, WorkId = |evaluation| evaluation.id, evaluations_by_job by job;
    JobDeployment: Deployments deployments, WorkId = |deployment| deployment.id, deployments_by_job by job;
    Allocation: Allocations allocations, WorkId = |one| one.id, allocations_by_job by job, allocations_by_node by node;
    WorkNode: Nodes nodes, WorkId = |node| node.id;
    NetworkSettings: Network network, () = |_settings| ();
    AddressLease: Leases leases, core::net::Ipv4Addr = |lease| lease.address;
    PodService: PodServices pod_services, NamespacedName = |service| service.key.clone();
    crate::IngressRecord: Ingress ingress, () = |_settings| ();
    crate::RouteRecord: Routes routes, revoada_routes::RouteOwner = |record| record.owner.clone();
    crate::MiddlewareFile: MiddlewareFiles middleware_files, NamespacedName = |file| file.key.clone();
    DataClaim: Claims claims, DataClaimKey = |claim| claim.key.clone();
    VolumeRecord: Volumes volumes, VolumeKey = |volume| volume.key.clone(), volumes_by_node by key.node;
    VolumeTransfer: Transfers transfers, WorkId = |transfer| transfer.id;
    crate::MirroredVolume: Mirrors mirrors, crate::VolumeId = |mirror| mirror.record.id;
    crate::MirrorSwitch: MirrorSwitch mirror_switch, () = |_switch| ();
    crate::BoundVolume: Bindings bindings, NamespacedName = |bound| bound.volume.clone();
    crate::UntrustedAllowances: Untrusted untrusted, () = |_allowances| ();
    crate::LogPurges: LogPurges log_purges, () = |_purges| ();
    JobVariable: Variables variables, NamespacedName = |variable| variable.key.clone();
    JobNamespace: Namespaces namespaces, String = |namespace| namespace.name.clone();
}

impl WorkState {
    /// Reads the stored records, whose keys are given without the state's prefix. New ids are derived from `seed`, which
    /// has to differ with each call. Call [`Self::take_over`] next.
    ///
    /// # Errors
    /// [`UnreadableWorkRecord`].
    pub fn load<'a>(
        seed: [u8; 32],
        stored: &mut dyn Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<Self, UnreadableWorkRecord> {
        let mut state = Self {
            seed,
            ..Self::default()
        };
        for (key, value) in stored {
            let read = match key {
                WORK_COUNTERS_KEY => serde_json::from_slice(value).map(|counters| state.counters = counters),
                [table, b'/', ..] => state.load_record(*table, value),
                _ => Ok(()),
            };
            read.map_err(|source| UnreadableWorkRecord {
                key: String::from_utf8_lossy(key).into_owned(),
                source,
            })?;
        }
        Ok(state)
    }

    /// Returns the records that have changed since the last call, and the counters.
    pub fn take_changes(&mut self) -> Vec<StoredWorkRecord> {
        let mut stored = vec![StoredWorkRecord {
            key: WORK_COUNTERS_KEY.to_vec(),
            value: Some(encode(Vec::new(), &self.counters)),
        }];
        self.counters_changed = false;
        self.take_records(&mut stored);
        stored
    }

    fn take_table<R: WorkRecord>(&mut self, stored: &mut Vec<StoredWorkRecord>) {
        let table = R::table_mut(self);
        stored.extend(std::mem::take(&mut table.changed).iter().map(|key| StoredWorkRecord {
            key: encode(vec![R::TABLE as u8, b'/'], key),
            value: table.records.get(key).map(|record| encode(Vec::new(), &**record)),
        }));
    }

    /// Returns the index of the newest change.
    pub const fn index(&self) -> u64 {
        self.counters.index
    }

    /// Continues at `index`, unless the state is further. Every table that was ever written counts as changed there.
    pub fn skip_to(&mut self, index: u64) {
        if self.counters.index < index {
            self.counters.index = index;
            self.counters.tables.values_mut().for_each(|changed| *changed = index);
        }
    }

    /// Returns the index of the newest change of a table; 0 if it was never written.
    pub fn index_of(&self, table: WorkTable) -> u64 {
        self.counters.tables.get(&char::from(table as u8)).copied().unwrap_or(0)
    }

    /// Returns the record with this key.
    pub fn get<R: WorkRecord>(&self, key: &R::Key) -> Option<&Arc<R>> {
        R::table(self).records.get(key)
    }

    /// Returns all records of a table, in the order of their keys.
    pub fn all<'a, R: WorkRecord + 'a>(&'a self) -> impl DoubleEndedIterator<Item = &'a Arc<R>> + ExactSizeIterator {
        R::table(self).records.iter().map(|(_, record)| record)
    }

    /// Returns the records whose keys are in a range.
    pub fn range<'a, R: WorkRecord + 'a>(
        &'a self,
        keys: impl RangeBounds<R::Key>,
    ) -> impl DoubleEndedIterator<Item = &'a Arc<R>> {
        R::table(self).records.range(keys).map(|(_, record)| record)
    }

    /// Returns the records of a table that differ from those of an older snapshot. It skips what both share.
    pub fn changes_since<'a, R: WorkRecord>(&'a self, older: &'a Self) -> Vec<RecordChange<'a, R>> {
        use imbl::ordmap::DiffItem;
        let differences = R::table(older).records.diff(&R::table(self).records);
        let changes = differences.map(|difference| match difference {
            DiffItem::Add(_, after) => (None, Some(after)),
            DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
            DiffItem::Remove(_, before) => (Some(before), None),
        });
        changes.map(|(before, after)| RecordChange { before, after }).collect()
    }

    /// Returns the newest version of a job.
    pub fn newest_version(&self, job: &NamespacedName) -> Option<&Arc<JobVersion>> {
        self.get::<JobVersion>(&(job.clone(), self.get::<JobRecord>(job)?.version))
    }

    /// Returns the kept versions of a job, oldest first.
    pub fn versions_of(&self, job: &NamespacedName) -> impl DoubleEndedIterator<Item = &Arc<JobVersion>> {
        self.range::<JobVersion>((job.clone(), 0)..=(job.clone(), u64::MAX))
    }

    /// Returns the version that an allocation runs; none if its job was purged, or the version is no longer kept.
    pub fn version_of(&self, allocation: &Allocation) -> Option<&Arc<JobVersion>> {
        self.get::<JobRecord>(&allocation.job)
            .filter(|job| job.indexes.create == allocation.job_create_index)?;
        self.get::<JobVersion>(&(allocation.job.clone(), allocation.job_version))
    }

    /// Returns the allocations of a job, also those of a purged job of its name.
    pub fn allocations_of_job(&self, job: &NamespacedName) -> impl Iterator<Item = &Arc<Allocation>> {
        self.with_ids(self.allocations_by_job.get(job))
    }

    /// Returns the allocations of a node.
    pub fn allocations_of_node(&self, node: WorkId) -> impl Iterator<Item = &Arc<Allocation>> {
        self.with_ids(self.allocations_by_node.get(&node))
    }

    /// Returns the evaluations of a job.
    pub fn evaluations_of_job(&self, job: &NamespacedName) -> impl Iterator<Item = &Arc<JobEvaluation>> {
        self.with_ids(self.evaluations_by_job.get(job))
    }

    /// Returns the deployments of a job.
    pub fn deployments_of_job(&self, job: &NamespacedName) -> impl Iterator<Item = &Arc<JobDeployment>> {
        self.with_ids(self.deployments_by_job.get(job))
    }

    /// Returns true once [`VolumeCommand::Enable`](crate::VolumeCommand::Enable) has recorded all claimed volumes.
    pub const fn records_volumes(&self) -> bool {
        self.counters.volumes
    }

    pub(super) const fn begin_volume_records(&mut self) {
        (self.counters.volumes, self.counters_changed) = (true, true);
        self.written += 1;
    }

    /// Returns the volumes of a node, which may have been removed.
    pub fn volumes_on_node(&self, node: WorkId) -> impl Iterator<Item = &Arc<VolumeRecord>> {
        let keys = self.volumes_by_node.get(&node).into_iter().flatten();
        keys.filter_map(|key| self.get::<VolumeRecord>(key))
    }

    /// Returns the nodes that have volumes, also removed ones.
    pub(super) fn nodes_with_volumes(&self) -> impl Iterator<Item = WorkId> {
        self.volumes_by_node.keys().copied()
    }

    fn with_ids<'a, R: WorkRecord<Key = WorkId> + 'a>(
        &'a self,
        ids: Option<&'a OrdSet<WorkId>>,
    ) -> impl Iterator<Item = &'a Arc<R>> {
        ids.into_iter().flatten().filter_map(|id| self.get::<R>(id))
    }

    /// Begins the next index, which all changes get from now on.
    pub(super) fn advance(&mut self) -> u64 {
        self.counters.index += 1;
        self.counters.index
    }

    /// Takes back an index at which nothing was written.
    pub(super) fn release_index(&mut self) {
        self.counters.index -= 1;
    }

    /// Returns a number that grows by one with each record that changes at an index.
    pub(super) const fn written(&self) -> u64 {
        self.written
    }

    /// Returns an id that was never used. It also serves as a random number.
    pub(super) fn draw(&mut self) -> WorkId {
        self.drawn += 1;
        WorkId::of_bytes(blake3::keyed_hash(&self.seed, &self.drawn.to_le_bytes()).as_bytes())
    }

    /// Returns a new id for an allocation. Its short form is a container's host name, and the C library takes a name of
    /// digits alone for an IPv4 address (inet_aton(3)).
    pub(super) fn draw_allocation_id(&mut self) -> WorkId {
        loop {
            let id = self.draw();
            if id.short().contains(char::is_alphabetic) {
                return id;
            }
        }
    }

    /// Writes a record and sets its indexes, unless only those differ from the present one. Returns true if it wrote.
    pub(super) fn put<R: WorkRecord>(&mut self, mut record: R) -> bool {
        let (key, index) = (record.key(), self.index());
        let present = self.get::<R>(&key);
        *record.indexes_mut() = present.map_or(
            RecordIndexes {
                create: index,
                modify: 0,
            },
            |present| present.indexes(),
        );
        if present.is_some_and(|present| **present == record) {
            return false;
        }
        self.written += u64::from(record.indexes().modify != index);
        record.indexes_mut().modify = index;
        self.insert(record);
        self.mark::<R>(key);
        true
    }

    /// Marks a record as changed and lends it, without a copy unless a snapshot shares it. Its key has to stay.
    pub(super) fn edit<R: WorkRecord>(&mut self, key: &R::Key) -> Option<&mut R> {
        let index = self.index();
        if self.get::<R>(key)?.indexes().modify != index || !R::table(self).changed.contains(key) {
            self.written += 1;
            self.mark::<R>(key.clone());
        }
        let record = Arc::make_mut(R::table_mut(self).records.get_mut(key)?);
        record.indexes_mut().modify = index;
        Some(record)
    }

    /// Deletes a record.
    pub(super) fn remove<R: WorkRecord>(&mut self, key: &R::Key) -> Option<Arc<R>> {
        let removed = R::table_mut(self).records.remove(key)?;
        removed.link(self, false);
        self.written += 1;
        self.mark::<R>(key.clone());
        Some(removed)
    }

    /// The fields by which records are indexed never change.
    fn insert<R: WorkRecord>(&mut self, record: R) {
        let record = Arc::new(record);
        if R::table_mut(self)
            .records
            .insert(record.key(), record.clone())
            .is_none()
        {
            record.link(self, true);
        }
    }

    fn mark<R: WorkRecord>(&mut self, key: R::Key) {
        R::table_mut(self).changed.insert(key);
        self.counters
            .tables
            .insert(char::from(R::TABLE as u8), self.counters.index);
    }
}

fn encode(mut bytes: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    serde_json::to_writer(&mut bytes, value).unwrap_or_else(|_| unreachable!("all keys of maps are strings"));
    bytes
}
