//! The node on which an instance finds its volumes, or the reason why it has to wait.
//!
//! Work never starts on an empty folder while its data exists elsewhere. Claims say where an instance has been, and the
//! records say where each volume is. Where they disagree, the records win.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use revoada_core::text::{enumerated, shell_word};

use super::commands::{GroupMounts, as_arguments, claim_of_volumes};
use super::data_claims::{DataPin, GroupData, NAMED_VOLUME, has_started, items, volumes_of};
use crate::{
    DataClaim, DataClaimKey, JobRecord, JobSpec, JobType, NamespacedName, TaskGroup, VolumeKey, VolumeRecord,
    VolumeStatus, WorkId, WorkNode, WorkNodeStatus, WorkState,
};

/// The active records of one volume that an instance needs; never empty.
type VolumeCopies = Vec<Arc<VolumeRecord>>;

/// The volumes of a group during a pass.
pub(crate) struct GroupVolumes {
    /// The volumes of its image that bind its instances.
    of_image: Vec<Arc<VolumeRecord>>,
    /// For a global service, its volumes whose nodes are down or removed.
    stranded: Vec<Arc<VolumeRecord>>,
}

/// Returns the reason why no work may start with a volume, even on its node, with the remedy.
fn obstacle_of(state: &WorkState, volume: &VolumeRecord) -> Option<String> {
    let VolumeKey { namespace, name, node } = &volume.key;
    if let Some(sentence) = state.wait_for_transfer(volume) {
        return Some(sentence);
    }
    (volume.missing && state.get::<WorkNode>(node).is_some()).then(|| {
        format!(
            "waits for its volume {name}, which was in {} on {} as {}, and is not in that node's engine now; if another \
             volume has the data, run: revoada volume adopt {} --to NODE",
            volume.engine,
            volume.node_name,
            volume.engine_name,
            as_arguments(namespace, name),
        )
    })
}

fn is_active(volume: &&Arc<VolumeRecord>) -> bool {
    // A mirrored volume holds no work on the node of its record.
    volume.status == VolumeStatus::Active && !volume.is_mirrored()
}

fn is_on(copies: &VolumeCopies, node: WorkId) -> bool {
    copies.iter().any(|copy| copy.key.node == node)
}

/// Returns true if a group has a mount at this folder, which takes the place of the volume of its image.
pub(crate) fn covers(group: &TaskGroup, folder: &str) -> bool {
    group.tasks.iter().any(|task| {
        let mounts = items(&task.config, "mount").filter_map(|mount| mount["target"].as_str());
        let binds = items(&task.config, "volumes").filter_map(|bind| bind.as_str()?.split(':').nth(1));
        mounts.chain(binds).any(|target| Path::new(target) == Path::new(folder))
    })
}

impl WorkState {
    /// Returns the volumes of its image, and the kept copies, that keep the instances of a group on their nodes.
    pub(crate) fn image_volumes_of(&self, job: &JobSpec, group: &TaskGroup) -> Vec<Arc<VolumeRecord>> {
        let binds = self
            .get::<JobRecord>(&job.key())
            .is_some_and(|record| record.binds_image_volumes);
        if !job.is_from_compose() || job.kind_of(group) == JobType::System {
            return Vec::new();
        }
        let own = self.volumes_in(&job.namespace).filter(is_active).filter(|volume| {
            volume.job == job.id
                && volume.image.as_ref().is_some_and(|owner| {
                    owner.group == group.name && (binds || owner.is_kept_copy()) && owner.is_kept_by(job, group)
                })
        });
        own.cloned().collect()
    }
}

impl GroupVolumes {
    pub fn new(state: &WorkState, job: &JobSpec, group: &TaskGroup) -> Self {
        let mut stranded = Vec::new();
        if matches!(job.kind_of(group), JobType::System | JobType::Sysbatch) {
            let is_gone = |node: &WorkId| {
                state
                    .get::<WorkNode>(node)
                    .is_none_or(|node| node.status == WorkNodeStatus::Down)
            };
            let volumes = state
                .nodes_with_volumes()
                .filter(is_gone)
                .flat_map(|node| state.volumes_on_node(node));
            let mounts = GroupMounts::new(job, group);
            let own = volumes.filter(|volume| volume.key.namespace == job.namespace && mounts.uses(volume));
            stranded.extend(own.filter(is_active).cloned());
        }
        let mut of_image = state.image_volumes_of(job, group);
        of_image.retain(|volume| !volume.image.as_ref().is_some_and(|owner| covers(group, &owner.folder)));
        Self { of_image, stranded }
    }

    /// Returns a pin that holds a global service back on a node whose engine may have its data under a former identity.
    pub fn pin_on_node(&self, state: &WorkState, key: DataClaimKey, node: WorkId) -> Option<DataPin> {
        let (here, has_reported) = (
            state.get::<WorkNode>(&node)?,
            state.memory.volume_reports.contains_key(&node),
        );
        let volume = self.stranded.iter().find(|volume| {
            let mut copies = state.volumes_named(&volume.key.namespace, &volume.key.name);
            !copies.any(|copy| copy.key.node == node)
                && (!has_reported || state.nodes_that_see(volume).any(|(other, _)| other.id == node))
        })?;
        let VolumeKey {
            namespace,
            name,
            node: former,
        } = &volume.key;
        let obstacle = if has_reported {
            format!(
                "waits on {}, whose engine has the volume {name} of the node {}; to use that data, run: revoada volume adopt \
                 {} --node {} --to {}; to start without it, run: revoada job release-data {} --node {former}",
                here.name,
                volume.node_name,
                as_arguments(namespace, name),
                former.short(),
                shell_word(&here.name),
                as_arguments(namespace, &key.job.name),
            )
        } else {
            format!("waits until {} has reported its volumes", here.name)
        };
        let mut pin = DataPin::new(state, Arc::new(claim_of_volumes(key, volume, [name.as_str()])));
        pin.obstacle = Some(obstacle);
        Some(pin)
    }

    /// Returns the pin of an instance. `claimed` is the one that the claims alone give.
    pub fn pin(
        &self,
        state: &WorkState,
        data: &GroupData,
        group: &TaskGroup,
        index: u32,
        claimed: Option<DataPin>,
    ) -> Option<DataPin> {
        let is_blocked = claimed.as_ref().is_some_and(|pin| pin.obstacle.is_some());
        if is_blocked || (!data.has_data && self.of_image.is_empty()) {
            return claimed;
        }
        let key = DataClaimKey {
            job: data.owner.clone(),
            group: group.name.clone(),
            index,
        };
        let entries = volumes_of(group, index);
        let own = claimed.as_ref().filter(|pin| pin.claim.key == key);
        let needed = self.needed(state, data, group, &key, own.map(|pin| &*pin.claim));
        let Some(first) = needed.first() else {
            let pin = claimed.or_else(|| beside_tied_volume(state, data, &key))?;
            return Some(explained(state, pin, &entries, &[]));
        };
        // The instance's own claim counts for the data that has no record elsewhere.
        let own = own.filter(|pin| {
            let stays = |entry: &String| match entry.strip_prefix(NAMED_VOLUME) {
                Some(name) => entries.contains(entry) && !needed.iter().any(|copies| copies[0].has_name(name)),
                None => true,
            };
            pin.claim.volumes.iter().any(stays)
        });
        let is_allowed = |node: WorkId| {
            let reaches = |pin: &DataPin| {
                state
                    .get::<WorkNode>(&node)
                    .map_or(pin.claim.node == node, |node| pin.allows(node))
            };
            needed.iter().all(|copies| is_on(copies, node)) && own.is_none_or(reaches)
        };
        let places: Vec<_> = first.iter().filter(|copy| is_allowed(copy.key.node)).collect();
        let claimed_node = claimed.as_ref().map(|pin| pin.claim.node);
        let place = places.iter().min_by_key(|copy| {
            let is_open = state.get::<WorkNode>(&copy.key.node).is_some_and(|node| node.is_open());
            (Some(copy.key.node) != claimed_node, !is_open)
        });
        let Some(place) = place else {
            return Some(apart(state, key, &needed, own));
        };
        let names = needed.iter().map(|copies| copies[0].key.name.as_str());
        let mut claim = claim_of_volumes(key, place, names);
        if let Some(claimed) = claimed.as_ref().filter(|pin| pin.claim.node == claim.node) {
            // The remedy has to name the job that has the claim.
            claim.key = claimed.claim.key.clone();
            let more = own.iter().flat_map(|pin| &pin.claim.volumes);
            claim.volumes = BTreeSet::from_iter(more.chain(&claim.volumes).cloned())
                .into_iter()
                .collect();
        }
        let there = needed.iter().flatten().filter(|copy| copy.key.node == place.key.node);
        let mut pin = explained(
            state,
            DataPin::new(state, Arc::new(claim)),
            &entries,
            &there.cloned().collect::<Vec<_>>(),
        );
        if places.len() > 1 && first[0].image.is_some() && claimed_node != Some(place.key.node) {
            let nodes: Vec<String> = places.iter().map(|copy| copy.node_name.clone()).collect();
            pin.obstacle = Some(format!(
                "has a volume of its image on {}; to give up an outdated one, run: revoada job release-data {} --group {} \
                 --node NODE",
                enumerated(&nodes),
                as_arguments(&data.owner.namespace, &data.owner.name),
                shell_word(&group.name),
            ));
        }
        Some(pin)
    }

    /// Returns the volumes that exist and that an instance has to follow.
    fn needed(
        &self,
        state: &WorkState,
        data: &GroupData,
        group: &TaskGroup,
        key: &DataClaimKey,
        own: Option<&DataClaim>,
    ) -> Vec<VolumeCopies> {
        let mut needed: BTreeMap<String, VolumeCopies> = BTreeMap::new();
        let is_own = |volume: &&Arc<VolumeRecord>| volume.image.as_ref().is_some_and(|owner| owner.index == key.index);
        for volume in self.of_image.iter().filter(is_own) {
            needed
                .entry(volume.key.name.clone())
                .or_default()
                .push(Arc::clone(volume));
        }
        for entry in volumes_of(group, key.index) {
            let Some(name) = entry.strip_prefix(NAMED_VOLUME) else {
                continue;
            };
            if state.is_mirrored_entry(&key.job.namespace, &entry) {
                continue;
            }
            let is_common = data.named.contains(&entry);
            // In a job file, each replica has its own volume of a name, and so has each job.
            let is_one = group.count <= 1 || data.is_tied || !is_common;
            let claim = own.filter(|claim| claim.volumes.contains(&entry));
            let mut copies: VolumeCopies = state
                .volumes_named(&key.job.namespace, name)
                .filter(is_active)
                .cloned()
                .collect();
            if let Some(claim) = claim.filter(|claim| is_on(&copies, claim.node)) {
                copies.retain(|copy| copy.key.node == claim.node || (is_one && data.is_translated));
            } else if !data.is_translated {
                // A volume that the instance has claimed and that is no longer on its node was moved, whichever job created it.
                copies.retain(|copy| claim.is_some() || (is_one && (copy.job.is_empty() || copy.job == key.job.name)));
            }
            if copies.is_empty() && is_common && (data.is_translated || data.is_tied) {
                copies.extend(about_to_exist(state, data, key, name));
            }
            if !copies.is_empty() {
                needed.insert(name.to_owned(), copies);
            }
        }
        needed.into_values().collect()
    }
}

/// Returns the record that a volume will have once the allocation of another instance has created it.
fn about_to_exist(state: &WorkState, data: &GroupData, key: &DataClaimKey, name: &str) -> Option<Arc<VolumeRecord>> {
    let (namespace, entry) = (&key.job.namespace, format!("{NAMED_VOLUME}{name}"));
    let jobs = state
        .range::<JobRecord>(NamespacedName::new(namespace, "")..)
        .map(|job| &job.key);
    let others = jobs
        .take_while(|job| data.is_translated && job.namespace == *namespace)
        .filter(|job| **job != key.job);
    let mut allocations = [&key.job]
        .into_iter()
        .chain(others)
        .flat_map(|job| state.allocations_of_job(job));
    let mut without = BTreeSet::new();
    let creator = allocations.find(|one| {
        let group = (&one.job, one.job_version, &one.group);
        let is_own = one.job == key.job && (&one.group, one.index) == (&key.group, key.index);
        // The volume of a task that runs has a record by now, which a user may have released.
        let is_recorded = || {
            has_started(one)
                && state
                    .volumes_named(namespace, name)
                    .any(|copy| copy.key.node == one.node)
        };
        if is_own || one.state.status.is_terminal() || without.contains(&group) || is_recorded() {
            return false;
        }
        let job = state.version_of(one).map(|version| &*version.job).filter(|job| {
            job.group(&one.group)
                .is_some_and(|group| job.kind_of(group) != JobType::System)
        });
        let mounts = job
            .and_then(|job| job.group(&one.group))
            .is_some_and(|group| volumes_of(group, one.index).contains(&entry));
        without.extend((!mounts).then_some(group));
        mounts
    })?;
    Some(Arc::new(VolumeRecord {
        key: VolumeKey {
            namespace: namespace.clone(),
            name: name.to_owned(),
            node: creator.node,
        },
        node_name: creator.node_name.clone(),
        ..VolumeRecord::default()
    }))
}

/// Returns the pin to a volume that no claim has, of another group with which this one shares a volume that is still to be made.
fn beside_tied_volume(state: &WorkState, data: &GroupData, key: &DataClaimKey) -> Option<DataPin> {
    let names = data.named.iter().filter_map(|entry| entry.strip_prefix(NAMED_VOLUME));
    let mut volumes = names
        .take_while(|_| data.is_tied)
        .flat_map(|name| state.volumes_named(&key.job.namespace, name));
    let volume = volumes.find(|volume| is_active(volume) && (data.is_translated || volume.job.is_empty()))?;
    let claim = claim_of_volumes(key.clone(), volume, [volume.key.name.as_str()]);
    Some(DataPin::new(state, Arc::new(claim)))
}

/// Returns the pin of an instance whose data is on several nodes.
fn apart(state: &WorkState, key: DataClaimKey, needed: &[VolumeCopies], own: Option<&DataPin>) -> DataPin {
    // A removed node has other remedies, and a move needs it.
    let is_removed = |copies: &&VolumeCopies| {
        copies
            .iter()
            .all(|copy| state.get::<WorkNode>(&copy.key.node).is_none())
    };
    if let Some(lost) = needed.iter().find(is_removed) {
        let claim = claim_of_volumes(key, &lost[0], [lost[0].key.name.as_str()]);
        return explained(
            state,
            DataPin::new(state, Arc::new(claim)),
            &BTreeSet::new(),
            &lost[..1],
        );
    }
    if let Some(own) = own.filter(|pin| state.get::<WorkNode>(&pin.claim.node).is_none()) {
        return own.clone();
    }
    let first = &needed[0][0];
    let mut pin = own
        .cloned()
        .unwrap_or_else(|| DataPin::new(state, Arc::new(claim_of_volumes(key, first, [first.key.name.as_str()]))));
    let (here, elsewhere): (Vec<_>, Vec<_>) = needed.iter().partition(|copies| is_on(copies, pin.claim.node));
    let paths = pin
        .claim
        .volumes
        .iter()
        .filter(|entry| !entry.starts_with(NAMED_VOLUME))
        .cloned();
    let mut here: Vec<String> = here
        .iter()
        .map(|copies| copies[0].key.name.clone())
        .chain(paths)
        .collect();
    if here.is_empty() {
        here.clone_from(&pin.claim.volumes);
    }
    let node = &pin.claim.node_name;
    let (mut places, mut commands) = (vec![format!("{} on {node}", enumerated(&here))], Vec::new());
    for copies in elsewhere {
        let VolumeKey { namespace, name, .. } = &copies[0].key;
        places.push(format!("{name} on {}", copies[0].node_name));
        let from = Some(format!(" --node {}", shell_word(&copies[0].node_name)));
        let from = from
            .filter(|_| state.volumes_named(namespace, name).count() > 1)
            .unwrap_or_default();
        commands.push(format!(
            "revoada volume move {}{from} --to {}",
            as_arguments(namespace, name),
            shell_word(node)
        ));
    }
    pin.obstacle = Some(format!(
        "needs data of several nodes ({}); to bring it together, run: {}",
        places.join("; "),
        commands.join(" && ")
    ));
    pin
}

/// Adds to a pin what the records of the instance's volumes on its node say. `entries` is the instance's data, and `known` has
/// those of the records that were looked up already.
fn explained(state: &WorkState, mut pin: DataPin, entries: &BTreeSet<String>, known: &[Arc<VolumeRecord>]) -> DataPin {
    let NamespacedName { namespace, .. } = &pin.claim.key.job;
    let names = entries.iter().filter_map(|entry| entry.strip_prefix(NAMED_VOLUME));
    let named = names.flat_map(|name| state.volumes_named(namespace, name));
    let there = named.filter(|volume| is_active(volume) && volume.key.node == pin.claim.node);
    let volumes: Vec<_> = known.iter().chain(there).collect();
    let Some(first) = volumes.first() else {
        return pin;
    };
    if let Some(obstacle) = volumes.iter().find_map(|volume| obstacle_of(state, volume)) {
        let is_missing = volumes.iter().any(|volume| volume.missing);
        let release = is_missing.then(|| format!("; to start without that data, run: {}", pin.release_command()));
        pin.obstacle = Some(obstacle + &release.unwrap_or_default());
        return pin;
    }
    let arguments = as_arguments(namespace, &first.key.name);
    let home = state.get::<WorkNode>(&pin.claim.node);
    let seen_on = state
        .nodes_that_see(first)
        .min_by_key(|(node, _)| node.name != first.node_name);
    let mut advice = match (home.map(|home| home.status), seen_on) {
        (Some(WorkNodeStatus::Ready), _) => {
            format!("to move the data, run: revoada volume move {arguments} --to NODE; ")
        }
        (Some(WorkNodeStatus::Down) | None, Some((node, _))) => format!(
            "the engine of {} has the volume; to use it there, run: revoada volume adopt {arguments} --to {}; ",
            node.name,
            shell_word(&node.name)
        ),
        (None, None) => format!("if a node's engine has the volume, run: revoada volume adopt {arguments} --to NODE; "),
        (Some(_), _) => String::new(),
    };
    let mut owners = volumes.iter().filter_map(|volume| volume.image.as_ref());
    if owners.any(|owner| !owner.is_kept_copy()) {
        advice +=
            "if it does not need the volumes of its image, give the service `x-revoada: { image_volumes: discard }`; ";
    }
    pin.advice = advice;
    pin
}
