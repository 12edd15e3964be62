//! The records of volumes: who uses them, and the changes that users ask for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use revoada_core::text::{enumerated, shell_word};
use revoada_core::timestamp::Timestamp;

use super::data_claims::{ALLOCATION_INDEX, NAMED_VOLUME, data_patterns};
use crate::placement::constraints::matches_pieces;
use crate::{
    Allocation, DEFAULT_NAMESPACE, DataClaim, DataClaimKey, JobSpec, JobType, NamespacedName, TaskGroup,
    VolumeAdoption, VolumeCommand, VolumeKey, VolumeRecord, VolumeStatus, VolumeSummary, VolumeUser, WorkId, WorkNode,
    WorkRefused, WorkState, engine_name_part,
};

/// Returns `NAME` or `NAME -n NAMESPACE`, for a command that a message suggests.
pub(crate) fn as_arguments(namespace: &str, name: &str) -> String {
    match namespace {
        DEFAULT_NAMESPACE => shell_word(name),
        _ => format!("{} -n {}", shell_word(name), shell_word(namespace)),
    }
}

/// Returns true if a claim has a volume.
pub(crate) fn claim_holds(claim: &DataClaim, volume: &VolumeRecord) -> bool {
    let mut names = claim
        .volumes
        .iter()
        .filter_map(|entry| entry.strip_prefix(NAMED_VOLUME));
    names.any(|name| volume.has_name(name))
}

/// The volumes that a group of a job uses.
pub(crate) struct GroupMounts<'a> {
    pub job: &'a JobSpec,
    pub group: &'a TaskGroup,
    /// Their names, with variables.
    patterns: Vec<String>,
}

impl<'a> GroupMounts<'a> {
    pub fn new(job: &'a JobSpec, group: &'a TaskGroup) -> Self {
        let entries = data_patterns(group).into_iter();
        let patterns = entries.filter_map(|entry| Some(entry.strip_prefix(NAMED_VOLUME)?.to_owned()));
        Self {
            job,
            group,
            patterns: patterns.collect(),
        }
    }

    /// Returns true if the instance with this index uses a volume of the job's namespace.
    pub fn instance_uses(&self, index: u32, volume: &VolumeRecord) -> bool {
        let is_own_job = volume.job == self.job.id || (!volume.job.is_empty() && volume.job == self.job.parent_id);
        let is_of_image = volume.image.as_ref().is_some_and(|owner| {
            is_own_job
                && (&owner.group, owner.index) == (&self.group.name, index)
                && owner.is_kept_by(self.job, self.group)
        });
        let names = |pattern: &String| {
            if !pattern.contains("${") {
                return volume.has_name(pattern);
            }
            // Only the node knows the values of other variables.
            let name = pattern.replace(ALLOCATION_INDEX, &index.to_string());
            let mut parts = Vec::from_iter(name.split("${")).into_iter();
            let first = parts.next().into_iter();
            let pieces = first.chain(parts.map(|part| part.split_once('}').map_or(part, |(_, rest)| rest)));
            volume.has_name(&name) || (is_own_job && matches_pieces(pieces, &volume.key.name))
        };
        is_of_image || self.patterns.iter().any(names)
    }

    /// Returns true if one of its instances does. A group that is scaled to 0 keeps the volumes of all that it had.
    pub fn uses(&self, volume: &VolumeRecord) -> bool {
        let name = &volume.key.name;
        let index_in = |pattern: &String| {
            let rest = name.get(pattern.find(ALLOCATION_INDEX)?..)?;
            rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
        };
        let mut indexes = (self.patterns.iter().filter_map(index_in))
            .chain(volume.image.as_ref().map(|owner| owner.index))
            .chain([0]);
        indexes.any(|index| (self.group.count == 0 || index < self.group.count) && self.instance_uses(index, volume))
    }
}

impl WorkState {
    /// Returns the volumes of a namespace, by name.
    pub fn volumes_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<VolumeRecord>> {
        let first = VolumeKey {
            namespace: namespace.to_owned(),
            ..VolumeKey::default()
        };
        self.range::<VolumeRecord>(first..)
            .take_while(move |volume| volume.key.namespace == namespace)
    }

    /// Returns the volumes that a job's name for one means, on all nodes.
    pub fn volumes_named(&self, namespace: &str, name: &str) -> impl Iterator<Item = &Arc<VolumeRecord>> + use<'_> {
        let key = |name: &String, node| VolumeKey {
            namespace: namespace.to_owned(),
            name: name.clone(),
            node: WorkId(node),
        };
        let names = BTreeSet::from([name.to_owned(), engine_name_part(name)]);
        let ranges: Vec<_> = names.iter().map(|name| key(name, 0)..=key(name, u128::MAX)).collect();
        ranges.into_iter().flat_map(|keys| self.range::<VolumeRecord>(keys))
    }

    /// Returns the volumes of a name, on the node with this name or id, or on all.
    ///
    /// # Errors
    /// There is none.
    pub fn find_volumes(
        &self,
        namespace: &str,
        name: &str,
        node: Option<&str>,
    ) -> Result<Vec<&Arc<VolumeRecord>>, WorkRefused> {
        let mut found: Vec<_> = self.volumes_named(namespace, name).collect();
        found.retain(|volume| node.is_none_or(|node| volume.node_name == node || is_id_of(node, volume.key.node)));
        if found.is_empty() {
            let place = node.map(|node| format!(" on the node {node:?}")).unwrap_or_default();
            let message = format!("there is no volume {name:?} in the namespace {namespace:?}{place}");
            return Err(WorkRefused::NotFound(message));
        }
        Ok(found)
    }

    /// Returns the one volume of a name, on the node with this name or id if one is given.
    ///
    /// # Errors
    /// There is none, or there are several.
    pub fn find_volume(
        &self,
        namespace: &str,
        name: &str,
        node: Option<&str>,
    ) -> Result<&Arc<VolumeRecord>, WorkRefused> {
        match &self.find_volumes(namespace, name, node)?[..] {
            [only] => Ok(only),
            several => {
                let place = |volume: &&Arc<VolumeRecord>| format!("{} ({})", volume.node_name, volume.key.node.short());
                Err(WorkRefused::Invalid(format!(
                    "the volume {name:?} exists on {}: choose one with --node, by its name or id",
                    enumerated(&several.iter().map(place).collect::<Vec<_>>())
                )))
            }
        }
    }

    /// Returns the groups of the newest versions of a namespace's jobs, running or not.
    pub(crate) fn mounts_in(&self, namespace: &str) -> Vec<GroupMounts<'_>> {
        let jobs = self.range::<crate::JobRecord>(NamespacedName::new(namespace, "")..);
        let jobs = jobs.take_while(|job| job.key.namespace == namespace);
        let versions = jobs.filter_map(|job| self.newest_version(&job.key));
        let groups = versions.flat_map(|version| {
            let groups = version.job.task_groups.iter();
            groups.map(|group| GroupMounts::new(&version.job, group))
        });
        groups.collect()
    }

    /// Returns the groups of stored jobs that use a volume, running or not.
    pub fn volume_users(&self, volume: &VolumeRecord) -> Vec<VolumeUser> {
        self.users_among(&self.mounts_in(&volume.key.namespace), volume)
    }

    fn users_among(&self, groups: &[GroupMounts<'_>], volume: &VolumeRecord) -> Vec<VolumeUser> {
        // A global service comes back to each of its nodes, whatever was released.
        let returns = |group: &GroupMounts<'_>| {
            group.job.kind_of(group.group) == JobType::System && self.get::<WorkNode>(&volume.key.node).is_some()
        };
        let users = groups
            .iter()
            .filter(|group| (volume.status == VolumeStatus::Active || returns(group)) && group.uses(volume));
        let user = |group: &GroupMounts<'_>| VolumeUser {
            job: group.job.id.clone(),
            group: group.group.name.clone(),
        };
        users.map(user).collect()
    }

    /// Returns the allocations that may run and have a volume mounted.
    pub fn allocations_using(&self, volume: &VolumeRecord) -> Vec<Arc<Allocation>> {
        if let Some(mirror) = self.mirror_of(volume) {
            let users = mirror.users.iter().filter_map(|id| self.get::<Allocation>(id));
            return users.filter(|one| one.may_use_data()).cloned().collect();
        }
        let mounts = |allocation: &Allocation| {
            let job = self.version_of(allocation).map(|version| &*version.job);
            match job.and_then(|job| Some(GroupMounts::new(job, job.group(&allocation.group)?))) {
                Some(group) => group.instance_uses(allocation.index, volume),
                // Its job was purged.
                None => {
                    let mut claims = self.claims_of(&allocation.job);
                    allocation.job.name == volume.job || claims.any(|claim| claim_holds(claim, volume))
                }
            }
        };
        let present = self.allocations_of_node(volume.key.node);
        let using =
            present.filter(|one| one.may_use_data() && one.job.namespace == volume.key.namespace && mounts(one));
        using.cloned().collect()
    }

    /// Describes volumes, without their sizes.
    pub fn volume_summaries<'a>(&self, volumes: impl IntoIterator<Item = &'a Arc<VolumeRecord>>) -> Vec<VolumeSummary> {
        let mut groups = BTreeMap::new();
        let summary = |volume: &'a Arc<VolumeRecord>| {
            let VolumeKey { namespace, name, node } = &volume.key;
            let groups = groups.entry(namespace).or_insert_with(|| self.mounts_in(namespace));
            let folder = volume.image.as_ref().map(|owner| owner.folder.clone());
            let bound = self.binding_of(volume);
            let mut users = self.users_among(groups, volume);
            users.extend(bound.map(|bound| VolumeUser {
                job: crate::CLAIM_USER.to_owned(),
                group: bound.owner.claim.clone(),
            }));
            VolumeSummary {
                name: name.clone(),
                namespace: namespace.clone(),
                node: volume.node_name.clone(),
                node_id: *node,
                node_status: self
                    .get::<WorkNode>(node)
                    .filter(|node| !node.purged)
                    .map(|node| node.status),
                engine: volume.engine.clone(),
                engine_name: volume.engine_name.clone(),
                status: match volume.status {
                    VolumeStatus::Active if users.is_empty() && self.is_copy_of_stored_job(volume) => {
                        VolumeStatus::Released
                    }
                    status => status,
                },
                missing: volume.missing,
                size_bytes: None,
                users,
                allocations: self.allocations_using(volume).iter().map(|one| one.id).collect(),
                from_image: volume.image.is_some(),
                image_folder: folder.filter(|folder| !folder.is_empty()),
                recorded: Timestamp::from_ns(volume.create_ns).rfc3339_seconds(),
                last_backup: volume.backup_ns.map(|ns| Timestamp::from_ns(ns).rfc3339_seconds()),
                mirror: self.mirror_of(volume).map(|mirror| self.mirror_summary(mirror)),
                persistent_volume: bound.map(|bound| bound.owner.name.clone()),
                is_published: bound.is_some_and(|bound| bound.holder.is_some()),
            }
        };
        volumes.into_iter().map(summary).collect()
    }

    pub(crate) fn run_volume_command(&mut self, command: VolumeCommand) -> Result<(), WorkRefused> {
        match command {
            VolumeCommand::Enable => self.record_claimed_volumes(),
            VolumeCommand::Report { node, report } => self.report_volumes(node, report),
            VolumeCommand::Delete(key) => self.delete_volume(&key)?,
            VolumeCommand::CancelDeletions => {
                self.forget_transfers();
                self.mark_restored_claims();
                self.distrust_mirrors();
                let doomed = self
                    .all::<VolumeRecord>()
                    .filter(|volume| volume.status == VolumeStatus::Deleting && !volume.is_mirrored());
                for volume in doomed.cloned().collect::<Vec<_>>() {
                    self.set_volume_status(&volume, VolumeStatus::Released);
                }
            }
            VolumeCommand::Adopt(adoption) => self.adopt_volume(&adoption)?,
            VolumeCommand::BackedUp { volumes, time_ns } => self.note_backup(&volumes, time_ns),
            VolumeCommand::Restored(volumes) => self.relocate_restored(&volumes),
            VolumeCommand::RestoredClaims(claims) => self.relocate_restored_claims(&claims),
            VolumeCommand::Mirror(command) => return self.run_mirror_command(command),
            VolumeCommand::Binding(command) => return self.run_binding_command(command),
        }
        self.memory.mark_blocked();
        Ok(())
    }

    /// Changes the status of a volume, and forgets one that is neither needed nor there.
    pub(crate) fn set_volume_status(&mut self, volume: &VolumeRecord, status: VolumeStatus) {
        let is_unreachable = self.get::<WorkNode>(&volume.key.node).is_none();
        if (volume.missing && status != VolumeStatus::Active) || (is_unreachable && status == VolumeStatus::Deleting) {
            self.remove::<VolumeRecord>(&volume.key);
        } else {
            self.put(VolumeRecord {
                status,
                ..volume.clone()
            });
        }
    }

    fn refuse_if_mounted(&self, volume: &VolumeRecord) -> Result<(), WorkRefused> {
        if self.binding_of(volume).is_some_and(|bound| bound.holder.is_some()) {
            let reason = format!("a Pod has the volume {:?} mounted: stop it first", volume.key.name);
            return Err(WorkRefused::Conflict(reason));
        }
        let Some(allocation) = self.allocations_using(volume).into_iter().next() else {
            return Ok(());
        };
        Err(WorkRefused::Conflict(format!(
            "the volume {:?} is mounted by {} on {}: run `revoada job stop {}`, and wait until it has stopped",
            volume.key.name,
            allocation.name(),
            allocation.node_name,
            as_arguments(&allocation.job.namespace, &allocation.job.name),
        )))
    }

    pub(crate) fn delete_volume(&mut self, key: &VolumeKey) -> Result<(), WorkRefused> {
        let volume = self.get::<VolumeRecord>(key).cloned();
        let volume = volume.ok_or_else(|| WorkRefused::NotFound(format!("there is no volume {:?}", key.name)))?;
        if let Some(user) = self.volume_users(&volume).first() {
            return Err(WorkRefused::Conflict(format!(
                "the job {:?} uses the volume {:?}: apply the job without it, or run `revoada job stop --purge {}`",
                user.job,
                key.name,
                as_arguments(&key.namespace, &user.job),
            )));
        }
        if let Some(bound) = self.binding_of(&volume) {
            return Err(WorkRefused::Conflict(format!(
                "the PersistentVolume {:?} uses the volume {:?}: delete its claim with kubectl, and then the \
                 PersistentVolume if it is still there",
                bound.owner.name, key.name,
            )));
        }
        self.refuse_if_mounted(&volume)?;
        self.refuse_if_incoming(key)?;
        if self.is_being_converted(key) {
            return Err(WorkRefused::Conflict(format!(
                "the volume {:?} is being copied into a mirrored volume, and is deleted afterwards",
                key.name
            )));
        }
        self.delete_mirror_of(&volume);
        for claim in self.claims_on(&volume) {
            let mut rest = (*claim).clone();
            let is_it = |entry: &String| {
                entry
                    .strip_prefix(NAMED_VOLUME)
                    .is_some_and(|name| volume.has_name(name))
            };
            rest.volumes.retain(|entry| !is_it(entry));
            if rest.volumes.is_empty() {
                self.remove::<DataClaim>(&claim.key);
            } else {
                self.put(rest);
            }
        }
        self.set_volume_status(&volume, VolumeStatus::Deleting);
        Ok(())
    }

    /// Returns the claims that have a volume, on its node.
    pub(crate) fn claims_on(&self, volume: &VolumeRecord) -> Vec<Arc<DataClaim>> {
        let claims = self.claims_in(&volume.key.namespace);
        let holding = claims.filter(|claim| claim.node == volume.key.node && claim_holds(claim, volume));
        holding.cloned().collect()
    }

    /// Releases the volumes of a job that no other claim has, after the claims `released` were removed. Adds a claim to
    /// those for each volume that they lack.
    pub(crate) fn release_volumes(
        &mut self,
        job: &NamespacedName,
        group: Option<&str>,
        node: Option<WorkId>,
        released: &mut Vec<DataClaim>,
    ) {
        let before = self.clone();
        let mut groups = before.mounts_in(&job.namespace);
        let stored: BTreeSet<&str> = groups.iter().map(|one| one.job.id.as_str()).collect();
        groups.retain(|one| one.job.id == job.name && group.is_none_or(|group| one.group.name == group));
        for volume in before.volumes_in(&job.namespace) {
            if volume.status != VolumeStatus::Active
                || volume.is_mirrored()
                || node.is_some_and(|node| node != volume.key.node)
            {
                continue;
            }
            let is_claimed = |claim: &DataClaim| claim.node == volume.key.node && claim_holds(claim, volume);
            let (was_claimed, is_own) = (released.iter().any(is_claimed), volume.job == job.name);
            let user = groups.iter().find(|one| one.uses(volume));
            let user = user.filter(|_| is_own || !stored.contains(volume.job.as_str()));
            if !(was_claimed || user.is_some() || (is_own && group.is_none())) {
                continue;
            }
            if let Some(other) = self.claims_on(volume).first() {
                let job = other.key.job.name.clone();
                self.put(VolumeRecord {
                    job,
                    ..(**volume).clone()
                });
                continue;
            }
            self.set_volume_status(volume, VolumeStatus::Released);
            if !was_claimed {
                let owner = volume.image.clone().unwrap_or_default();
                let key = DataClaimKey {
                    job: job.clone(),
                    group: user.map_or(owner.group, |user| user.group.name.clone()),
                    index: owner.index,
                };
                released.push(claim_of_volumes(key, volume, [volume.key.name.as_str()]));
            }
        }
    }

    /// Records that the data of a volume is now on the node `to`, under this name of its engine. The claims follow once all
    /// their data is there. It replaces a record of the same name on that node, and deletes nothing in any engine.
    pub(crate) fn relocate_volume(&mut self, from: &VolumeKey, to: &WorkNode, engine: &str, engine_name: &str) {
        let Some(old) = self.remove::<VolumeRecord>(from) else {
            return;
        };
        let mirror = self.mirror_of(&old).filter(|_| !self.is_upgrading());
        let grown = mirror
            .filter(|mirror| !mirror.options.is_thin() && mirror.record.wanted_size_bytes > mirror.options.size_bytes);
        let grown_mirror_bytes = grown
            .map(|mirror| mirror.record.wanted_size_bytes)
            .or(old.grown_mirror_bytes);
        self.retire_mirror_of(&old, to.id);
        self.put(VolumeRecord {
            grown_mirror_bytes,
            key: VolumeKey {
                node: to.id,
                ..from.clone()
            },
            node_name: to.name.clone(),
            engine: engine.to_owned(),
            engine_name: engine_name.to_owned(),
            status: VolumeStatus::Active,
            missing: false,
            ..(*old).clone()
        });
        for claim in self.claims_on(&old) {
            let has_left = |entry: &String| {
                entry.strip_prefix(NAMED_VOLUME).is_some_and(|name| {
                    let mut copies = self.volumes_named(&from.namespace, name);
                    !copies.any(|copy| copy.key.node == from.node && copy.status == VolumeStatus::Active)
                })
            };
            if claim.volumes.iter().all(has_left) {
                self.put(DataClaim {
                    node: to.id,
                    node_name: to.name.clone(),
                    ..(*claim).clone()
                });
            }
        }
        self.memory.mark_blocked();
    }

    fn adopt_volume(&mut self, adoption: &VolumeAdoption) -> Result<(), WorkRefused> {
        let NamespacedName { namespace, name } = &adoption.volume;
        if self.mirror_named(namespace, name).is_some() {
            return Err(WorkRefused::Invalid(format!(
                "the volume {name:?} is mirrored; to continue with another of its copies, run: revoada volume recover {}",
                as_arguments(namespace, name)
            )));
        }
        let nodes = self.all::<WorkNode>().filter(|node| !node.purged);
        let to = nodes.filter(|node| node.name == adoption.to || is_id_of(&adoption.to, node.id));
        let to = to.max_by_key(|node| node.indexes.create).cloned();
        let to = to.ok_or_else(|| WorkRefused::NotFound(format!("there is no node {:?}", adoption.to)))?;
        let report = self.memory.volume_reports.get(&to.id).cloned().ok_or_else(|| {
            WorkRefused::Conflict(format!(
                "{} has not reported its volumes: check that the node and its container engine run, and try again",
                to.name
            ))
        })?;
        let source = self.record_to_adopt(adoption, to.id)?;
        let others = self
            .all::<VolumeRecord>()
            .filter(|other| source.as_ref().is_none_or(|own| own.key != other.key));
        let taken: BTreeSet<&String> = others
            .filter(|other| !other.missing)
            .map(|other| &other.engine_name)
            .collect();
        let free = report.present.iter().filter(|present| !taken.contains(present));
        let engine_name = choose_engine_name(adoption, source.as_deref(), &to, free.collect())?;
        let replaced = self
            .volumes_named(namespace, name)
            .filter(|copy| copy.key.node == to.id);
        let replaced: Vec<_> = replaced.cloned().collect();
        for volume in replaced.iter().chain(&source) {
            self.refuse_if_mounted(volume)?;
        }
        for volume in &replaced {
            self.remove::<VolumeRecord>(&volume.key);
        }
        let record = source.map_or_else(
            || VolumeRecord {
                key: VolumeKey {
                    namespace: namespace.clone(),
                    name: name.clone(),
                    node: to.id,
                },
                create_ns: self.now_ns(),
                ..VolumeRecord::default()
            },
            Arc::unwrap_or_clone,
        );
        let from = record.key.clone();
        self.put(record);
        self.relocate_volume(&from, &to, &report.engine, &engine_name);
        Ok(())
    }

    /// Returns the record that an adoption changes; none if the name is new.
    fn record_to_adopt(&self, adoption: &VolumeAdoption, to: WorkId) -> Result<Option<Arc<VolumeRecord>>, WorkRefused> {
        let NamespacedName { namespace, name } = &adoption.volume;
        let copies: Vec<_> = self.volumes_named(namespace, name).collect();
        let is_lost = |copy: &VolumeRecord| copy.missing || self.get::<WorkNode>(&copy.key.node).is_none();
        let mut lost = copies.iter().filter(|copy| is_lost(copy));
        let found = match (&adoption.from, lost.next(), lost.next()) {
            (None, ..) if copies.is_empty() => return Ok(None),
            (None, Some(only), None) => only,
            (None, None, _) if copies.iter().any(|copy| copy.key.node == to) => {
                self.find_volume(namespace, name, Some(&to.to_string()))?
            }
            (from, ..) => self.find_volume(namespace, name, from.as_deref())?,
        };
        if found.status == VolumeStatus::Deleting {
            return Err(WorkRefused::Conflict(format!("the volume {name:?} is being deleted")));
        }
        Ok(Some(Arc::clone(found)))
    }
}

fn is_id_of(text: &str, node: WorkId) -> bool {
    text == node.short() || text.parse() == Ok(node)
}

/// Returns a claim that is not stored, of an instance on named volumes that are on the node of `place`.
pub(crate) fn claim_of_volumes<'a>(
    key: DataClaimKey,
    place: &VolumeRecord,
    names: impl IntoIterator<Item = &'a str>,
) -> DataClaim {
    DataClaim {
        key,
        node: place.key.node,
        node_name: place.node_name.clone(),
        volumes: names.into_iter().map(|name| format!("{NAMED_VOLUME}{name}")).collect(),
        ..DataClaim::default()
    }
}

/// Chooses among the volumes of a node's engine that no other record has.
fn choose_engine_name(
    adoption: &VolumeAdoption,
    source: Option<&VolumeRecord>,
    to: &WorkNode,
    free: Vec<&String>,
) -> Result<String, WorkRefused> {
    let NamespacedName { namespace, name } = &adoption.volume;
    let ending = format!(".{}.{}", engine_name_part(namespace), engine_name_part(name));
    let recorded = source
        .map(|source| &source.engine_name)
        .filter(|recorded| free.contains(recorded));
    let mut fitting: Vec<String> = free
        .iter()
        .filter(|one| one.ends_with(&ending))
        .map(|one| (*one).clone())
        .collect();
    let is_there_already = source.is_some_and(|source| source.key.node == to.id && !source.missing);
    fitting.retain(|one| !(is_there_already && Some(one) == recorded));
    let problem = match (
        &adoption.engine_name,
        recorded.filter(|_| !is_there_already),
        &fitting[..],
    ) {
        (Some(chosen), ..) if free.contains(&chosen) => return Ok(chosen.clone()),
        (None, Some(chosen), _) | (None, None, [chosen]) => return Ok(chosen.clone()),
        (Some(chosen), ..) => format!("no volume {chosen:?} that revoada made and that is free"),
        (None, None, []) => format!("no free volume that was made for {name:?}"),
        (None, None, _) => format!("several volumes that were made for {name:?}"),
    };
    let choice = match &fitting[..] {
        [] => "`docker volume ls` or `podman volume ls` on the node shows the names for --engine-name".to_owned(),
        _ => format!("--engine-name chooses among {}", enumerated(&fitting)),
    };
    Err(WorkRefused::Invalid(format!(
        "the engine of {} has {problem}: {choice}",
        to.name
    )))
}
