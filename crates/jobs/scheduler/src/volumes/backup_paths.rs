//! The host paths and host volumes in which stored jobs have data, as backups and restores need them.
//!
//! A path has data on a node if an instance has its claim there, or has started there. Global services make no claims.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::backup_skips::backed_up_part;
use super::data_claims::{NAMED_VOLUME, has_started, owner_of_claims, shared_volume, volumes_of};
use crate::placement::constraints::resolve_target;
use crate::{
    Allocation, DataClaim, HostData, HostPathOrigin, JobRecord, JobSpec, NamespacedName, RestoredClaim, TaskGroup,
    WorkId, WorkNode, WorkNodeStatus, WorkState, WrittenHostPath,
};

/// The most instances of a group whose own paths are measured before its submission.
const MEASURED_INSTANCES_MAX: u32 = 64;

/// A path on a disk. The nodes that share a volume have the same locations in it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PathLocation {
    /// The node, or else the name of the shared volume.
    disk: Result<WorkId, String>,
    path: PathBuf,
}

impl PathLocation {
    fn overlaps(&self, other: &Self) -> bool {
        self.disk == other.disk && (self.path.starts_with(&other.path) || other.path.starts_with(&self.path))
    }
}

/// Returns the host paths and the names of host volumes to which an instance writes.
fn places_of(group: &TaskGroup, index: u32) -> BTreeSet<String> {
    let mut places = volumes_of(group, index);
    places.retain(|place| !place.starts_with(NAMED_VOLUME) && place != HostData::STICKY_DISK);
    places
}

/// Replaces the variables that are the same on all nodes.
fn with_names(place: &str, job: &JobSpec, group: &TaskGroup) -> String {
    let names = [
        ("${NOMAD_JOB_ID}", &job.id),
        ("${NOMAD_JOB_NAME}", &job.name),
        ("${NOMAD_NAMESPACE}", &job.namespace),
        ("${NOMAD_GROUP_NAME}", &group.name),
    ];
    names.iter().fold(place.to_owned(), |place, &(variable, value)| {
        place.replace(variable, value)
    })
}

fn is_host_volume(place: &str) -> bool {
    !place.starts_with(['/', '$'])
}

/// Returns the path of a place on a node; none if it has an unknown variable, or is a host volume that the node lacks.
fn path_on(node: &WorkNode, place: &str) -> Option<String> {
    if is_host_volume(place) {
        return node.fingerprint.volumes.get(place).map(|volume| volume.path.clone());
    }
    let mut parts = place.split("${");
    let mut path = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}')?;
        let variable = format!("${{{name}}}");
        path.push_str(&resolve_target(&variable, node)?);
        path.push_str(rest);
    }
    Some(path).filter(|path| path.starts_with('/'))
}

fn location_on(node: &WorkNode, path: &str) -> PathLocation {
    let shared = shared_volume(node, path).and_then(|name| {
        let below = Path::new(path).strip_prefix(&node.fingerprint.volumes.get(name)?.path);
        Some(PathLocation {
            disk: Err(name.to_owned()),
            path: below.ok()?.to_owned(),
        })
    });
    shared.unwrap_or_else(|| PathLocation {
        disk: Ok(node.id),
        path: path.into(),
    })
}

/// Describes a place on a node; none if its path is not known.
fn origin_on(node: &WorkNode, place: &str) -> Option<HostPathOrigin> {
    let path = path_on(node, place)?;
    Some(HostPathOrigin {
        node: node.id,
        node_name: node.name.clone(),
        volume: is_host_volume(place).then(|| place.to_owned()),
        is_shared: shared_volume(node, &path).is_some(),
        is_untrusted: !node.trusted,
        path,
    })
}

fn is_up(node: &WorkNode) -> bool {
    !node.purged && node.status == WorkNodeStatus::Ready
}

/// A place with data of one instance.
struct DataSite<'a> {
    place: String,
    node: WorkId,
    node_name: &'a str,
    claim: Option<&'a DataClaim>,
}

impl JobSpec {
    /// Returns the host paths and the names of the host volumes to which it writes, except those that opt out of backups.
    pub fn backed_up_places(&self) -> BTreeSet<String> {
        let mut places = BTreeSet::new();
        for group in self.task_groups.iter().filter_map(|group| backed_up_part(self, group)) {
            for index in 0..group.count.clamp(1, MEASURED_INSTANCES_MAX) {
                places.extend(
                    places_of(&group, index)
                        .iter()
                        .map(|place| with_names(place, self, &group)),
                );
            }
        }
        places
    }
}

impl WorkState {
    /// Returns the places at which the instances of a group have data.
    fn data_sites<'a>(&'a self, job: &JobSpec, owner: &'a NamespacedName, group: &TaskGroup) -> Vec<DataSite<'a>> {
        let mut sites = Vec::new();
        for claim in self.claims_of(owner) {
            let index = claim.key.index;
            if claim.group_name() == group.name && !claim.provisional && (group.count == 0 || index < group.count) {
                let places = places_of(group, index).into_iter();
                sites.extend(
                    places
                        .filter(|place| claim.volumes.contains(place))
                        .map(|place| DataSite {
                            place,
                            node: claim.node,
                            node_name: &claim.node_name,
                            claim: Some(&**claim),
                        }),
                );
            }
        }
        let key = job.key();
        for one in self.allocations_of_job(&key) {
            let is_kept = job.is_per_node(&group.name) || !one.state.status.is_terminal();
            let node = self.get::<WorkNode>(&one.node).filter(|node| !node.purged);
            let ran = self.version_of(one).and_then(|version| version.job.group(&one.group));
            if let (true, Some(node), Some(ran)) = (is_kept && one.group == group.name && has_started(one), node, ran) {
                let places = &places_of(group, one.index) & &places_of(ran, one.index);
                sites.extend(places.into_iter().map(|place| DataSite {
                    place,
                    node: node.id,
                    node_name: &node.name,
                    claim: None,
                }));
            }
        }
        sites
    }

    /// Returns the node that reads a site: its own, or any that shares it if that is down.
    fn reader_of(&self, site: &DataSite<'_>) -> Option<&WorkNode> {
        let own = self.get::<WorkNode>(&site.node).map(|node| &**node);
        let shares = |node: &WorkNode| shared_volume(node, &site.place).is_some();
        let is_shared = own.map_or(site.claim.is_some_and(|claim| claim.shared), shares);
        let mut others = self.all::<WorkNode>().map(|node| &**node);
        match is_shared && !own.is_some_and(is_up) {
            true => others.find(|node| node.trusted && is_up(node) && shares(node)).or(own),
            false => own,
        }
    }

    /// Returns the allocations that may run, once for each location to which they write.
    fn path_writers(&self) -> Vec<(PathLocation, &Allocation)> {
        let mut writers = Vec::new();
        for one in self.all::<Allocation>().filter(|one| one.may_use_data()) {
            let (Some(version), Some(node)) = (self.version_of(one), self.get::<WorkNode>(&one.node)) else {
                continue;
            };
            let Some(group) = version.job.group(&one.group) else {
                continue;
            };
            for place in places_of(group, one.index) {
                let path = path_on(node, &with_names(&place, &version.job, group));
                writers.extend(path.map(|path| (location_on(node, &path), &**one)));
            }
        }
        writers
    }

    /// Returns the host paths that a complete backup holds. A shared one is listed once.
    pub fn written_host_paths(&self) -> Vec<WrittenHostPath> {
        let mut found: BTreeMap<PathLocation, WrittenHostPath> = BTreeMap::new();
        for version in self.all::<JobRecord>().filter_map(|job| self.newest_version(&job.key)) {
            let job: &JobSpec = &version.job;
            let owner = owner_of_claims(job);
            for group in job.task_groups.iter().filter_map(|group| backed_up_part(job, group)) {
                for site in self.data_sites(job, &owner, &group) {
                    let (place, reader) = (with_names(&site.place, job, &group), self.reader_of(&site));
                    let known = reader.and_then(|node| {
                        origin_on(node, &place).map(|origin| (location_on(node, &origin.path), origin))
                    });
                    let is_known = known.is_some();
                    let (location, origin) = known.unwrap_or_else(|| {
                        let location = PathLocation {
                            disk: Ok(site.node),
                            path: place.as_str().into(),
                        };
                        let origin = HostPathOrigin {
                            node: site.node,
                            node_name: site.node_name.to_owned(),
                            volume: is_host_volume(&place).then(|| place.clone()),
                            path: place.clone(),
                            ..HostPathOrigin::default()
                        };
                        (location, origin)
                    });
                    let written = found.entry(location).or_insert_with(|| WrittenHostPath {
                        origin,
                        is_known,
                        ..WrittenHostPath::default()
                    });
                    written.jobs.extend([job.key(), owner.clone()]);
                    written.claims.extend(site.claim.map(|claim| claim.key.clone()));
                }
            }
        }
        let writers = if found.is_empty() {
            Vec::new()
        } else {
            self.path_writers()
        };
        for (location, written) in &mut found {
            for (_, one) in writers.iter().filter(|(other, _)| other.overlaps(location)) {
                if one.node == written.origin.node {
                    written.allocations.insert(one.id);
                } else {
                    written.has_remote_writers = true;
                }
            }
        }
        found.into_values().collect()
    }

    /// Returns the jobs that may be writing to a path of a node, to a part of it or to a folder above it.
    pub fn jobs_writing(&self, node: WorkId, path: &str) -> Vec<NamespacedName> {
        let Some(location) = self.get::<WorkNode>(&node).map(|node| location_on(node, path)) else {
            return Vec::new();
        };
        let writers = self.path_writers().into_iter();
        writers
            .filter(|(other, _)| other.overlaps(&location))
            .map(|(_, one)| one.job.clone())
            .collect()
    }

    /// Returns the paths that backups may gain if a job gets these [places](JobSpec::backed_up_places), on all nodes that are up.
    pub fn added_host_paths(&self, job: &NamespacedName, places: &BTreeSet<String>) -> Vec<HostPathOrigin> {
        let stored = self
            .newest_version(job)
            .map(|version| version.job.backed_up_places())
            .unwrap_or_default();
        let mut added = BTreeMap::new();
        for node in self.all::<WorkNode>().filter(|node| is_up(node) && !node.witness) {
            for origin in places.difference(&stored).filter_map(|place| origin_on(node, place)) {
                added.entry(location_on(node, &origin.path)).or_insert(origin);
            }
        }
        let written = self.written_host_paths();
        let is_new = |origin: &HostPathOrigin| !written.iter().any(|one| one.origin.is_same_place(origin));
        added.into_values().filter(is_new).collect()
    }

    /// Points the claims of a snapshot at the nodes to which their host paths were restored.
    pub(crate) fn relocate_restored_claims(&mut self, claims: &[RestoredClaim]) {
        for RestoredClaim { key, node, node_name } in claims {
            if let Some(claim) = self.get::<DataClaim>(key).cloned() {
                self.put(DataClaim {
                    node: *node,
                    node_name: node_name.clone(),
                    ..(*claim).clone()
                });
            }
        }
        self.memory.mark_blocked();
    }
}
