//! The records of volumes follow the reports of nodes: new volumes, missing ones, and those of a former identity.
//!
//! An untrusted node may report anything, so its word binds only the work that it was given, and it adopts nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::commands::{GroupMounts, claim_holds};
use super::data_claims::{NAMED_VOLUME, has_started, owner_of_claims};
use super::records::{fits_engine_name, image_volume_owner, readable_part};
use super::transfers::name_of_copy;
use crate::limits::{REPORTED_TEXT_BYTES_MAX, UNTRUSTED_VOLUMES_MAX, VOLUMES_PER_NODE_MAX};
use crate::nodes::sanitize::bounded_text;
use crate::{
    Allocation, DataClaim, ENGINE_VOLUME_PREFIX, ImageVolumeOwner, JobNamespace, JobRecord, JobType, MountedVolume,
    NamespacedName, VolumeKey, VolumeRecord, VolumeReport, VolumeSource, VolumeStatus, WorkId, WorkNode, WorkState,
    engine_name_part, engine_volume_name, engine_volume_prefix, keeps_image_volumes,
};

/// An instance of a Compose service that may have made a volume for its image.
struct PossibleOwner {
    job: String,
    owner: ImageVolumeOwner,
    /// The node on which it ran last; none for a global service, and if that is not known any more.
    last_node: Option<WorkId>,
}

fn is_engine_name(name: &str) -> bool {
    name.starts_with(ENGINE_VOLUME_PREFIX)
        && !name.starts_with(crate::MIRROR_ENGINE_PREFIX)
        && name.len() <= REPORTED_TEXT_BYTES_MAX
        && name.chars().all(|letter| fits_engine_name(letter) || letter == '.')
}

impl WorkState {
    /// Records the volumes that claims name, as many as fit into a commit. Their nodes confirm them with their reports.
    pub(crate) fn record_claimed_volumes(&mut self) {
        if self.records_volumes() {
            return;
        }
        let (before, written_max) = (self.clone(), self.written() + VOLUMES_PER_NODE_MAX as u64);
        for claim in before.all::<DataClaim>().filter(|claim| !claim.provisional) {
            let NamespacedName { namespace, name: job } = &claim.key.job;
            let names = claim
                .volumes
                .iter()
                .filter_map(|entry| entry.strip_prefix(NAMED_VOLUME));
            for name in names.filter(|name| !name.contains("${")) {
                let key = VolumeKey {
                    namespace: namespace.clone(),
                    name: name.to_owned(),
                    node: claim.node,
                };
                if self.written() >= written_max {
                    return;
                } else if self.get::<VolumeRecord>(&key).is_none() {
                    self.put(VolumeRecord {
                        key,
                        node_name: claim.node_name.clone(),
                        engine_name: engine_volume_name(claim.node, namespace, name),
                        job: job.clone(),
                        create_ns: self.now_ns(),
                        ..VolumeRecord::default()
                    });
                }
            }
        }
        self.begin_volume_records();
    }

    pub(crate) fn report_volumes(&mut self, node: WorkId, mut report: VolumeReport) {
        let Some(node) = self.get::<WorkNode>(&node).cloned() else {
            return;
        };
        if !matches!(report.engine.as_str(), "docker" | "podman" | crate::FOLDER_ENGINE) {
            return;
        }
        let wishes = std::mem::take(&mut report.wishes);
        if node.trusted && report.engine == crate::FOLDER_ENGINE {
            self.note_wishes(node.id, wishes);
        }
        report.present.retain(|name| is_engine_name(name));
        let records_max = if node.trusted {
            VOLUMES_PER_NODE_MAX
        } else {
            UNTRUSTED_VOLUMES_MAX
        };
        let mut room = records_max.saturating_sub(self.volumes_on_node(node.id).count());
        for mounted in std::mem::take(&mut report.mounted).iter().take(VOLUMES_PER_NODE_MAX) {
            if report.present.contains(&mounted.engine_name) {
                self.record_mounted(&node, &report.engine, mounted, &mut room);
            }
        }
        self.confirm_volumes(&node, &report);
        self.record_found(&node, &report, room);
        while report.present.len() > records_max {
            report.present.pop_last();
        }
        self.memory.volume_reports.insert(node.id, Arc::new(report));
        self.adopt_volumes_of_removed_nodes();
    }

    /// Records a volume that an allocation of the node has mounted.
    fn record_mounted(&mut self, node: &WorkNode, engine: &str, mounted: &MountedVolume, room: &mut usize) {
        let allocation = self.get::<Allocation>(&mounted.allocation).cloned();
        let Some(allocation) = allocation.filter(|one| one.node == node.id && one.may_run()) else {
            return;
        };
        let Some(version) = self.version_of(&allocation).cloned() else {
            return;
        };
        let mut record = VolumeRecord {
            key: VolumeKey {
                namespace: allocation.job.namespace.clone(),
                name: bounded_text(&mounted.source.volume_name(&allocation), REPORTED_TEXT_BYTES_MAX),
                node: node.id,
            },
            node_name: node.name.clone(),
            engine: engine.to_owned(),
            engine_name: mounted.engine_name.clone(),
            job: owner_of_claims(&version.job).name,
            create_ns: self.now_ns(),
            ..VolumeRecord::default()
        };
        if let VolumeSource::Image(image) = &mounted.source {
            record.image = Some(ImageVolumeOwner {
                group: allocation.group.clone(),
                index: allocation.index,
                folder: bounded_text(&image.folder, REPORTED_TEXT_BYTES_MAX),
                job_create_index: allocation.job_create_index,
            });
        }
        let group = version.job.group(&allocation.group);
        if !group.is_some_and(|group| GroupMounts::new(&version.job, group).instance_uses(allocation.index, &record)) {
            return;
        }
        let is_it = |known: &&Arc<VolumeRecord>| known.key == record.key || known.engine_name == record.engine_name;
        let known = self.volumes_on_node(node.id).find(is_it).cloned();
        let is_own_name = record.engine_name.starts_with(&engine_volume_prefix(node.id));
        // A job whose data was given up may return to the node that has kept its former volume.
        let returns_to = |known: &VolumeRecord| known.is_replaced() && allocation.indexes.create > known.indexes.modify;
        match known {
            None if is_own_name && *room > 0 => *room -= 1,
            Some(known)
                if known.key == record.key
                    || mounted.source.is_recorded_as(&allocation, &known)
                    || returns_to(&known) =>
            {
                // A release counts for the allocations that were placed before it.
                let is_wanted_again =
                    known.status == VolumeStatus::Released && allocation.indexes.create > known.indexes.modify;
                let is_same = known.engine_name == record.engine_name;
                if !(is_same || (is_wanted_again && is_own_name)) {
                    return;
                }
                if !is_wanted_again {
                    record.status = known.status;
                }
                if known.status != VolumeStatus::Released && !known.job.is_empty() {
                    record.job.clone_from(&known.job);
                }
                if known.key == record.key {
                    if !is_wanted_again && !known.job.is_empty() {
                        return;
                    }
                    record.image = known.image.clone().or(record.image);
                } else {
                    self.remove::<VolumeRecord>(&known.key);
                }
                (record.create_ns, record.backup_ns) = (known.create_ns, known.backup_ns);
            }
            _ => return,
        }
        let is_replicated = |owner: &crate::ImageVolumeOwner| {
            version.job.kind == JobType::Service && !version.job.is_per_node(&owner.group)
        };
        if record.status == VolumeStatus::Active && record.image.as_ref().is_some_and(is_replicated) {
            self.release_former_image_volumes(&record);
        }
        self.put(record);
    }

    /// Releases the volumes that an instance has left on other nodes, before those could bind it.
    fn release_former_image_volumes(&mut self, new: &VolumeRecord) {
        let Some(owner) = &new.image else {
            return;
        };
        let is_former = |old: &&Arc<VolumeRecord>| {
            (old.status, &old.job) == (VolumeStatus::Active, &new.job)
                && old.key.node != new.key.node
                && old
                    .image
                    .as_ref()
                    .is_some_and(|old| (&old.group, old.index) == (&owner.group, owner.index))
        };
        for old in self
            .volumes_in(&new.key.namespace)
            .filter(is_former)
            .cloned()
            .collect::<Vec<_>>()
        {
            self.set_volume_status(&old, VolumeStatus::Released);
        }
    }

    /// Marks the records of a node as present or missing.
    fn confirm_volumes(&mut self, node: &WorkNode, report: &VolumeReport) {
        for known in self.volumes_on_node(node.id).cloned().collect::<Vec<_>>() {
            let is_present = report.present.contains(&known.engine_name)
                && (known.engine.is_empty() || known.engine == report.engine);
            if known.is_mirrored() || (!is_present && report.is_cut) {
                continue;
            }
            if !is_present && known.engine.is_empty() && !known.is_from_snapshot {
                // Only a claim has named it.
                self.remove::<VolumeRecord>(&known.key);
                continue;
            }
            let record = VolumeRecord {
                node_name: node.name.clone(),
                engine: if known.engine.is_empty() {
                    &report.engine
                } else {
                    &known.engine
                }
                .clone(),
                missing: !is_present,
                ..(*known).clone()
            };
            self.set_volume_status(&record, known.status);
        }
    }

    /// Records the volumes that a node has made and that have no record: those of an earlier version, and those that are
    /// newer than a restored snapshot.
    fn record_found(&mut self, node: &WorkNode, report: &VolumeReport, room: usize) {
        let prefix = engine_volume_prefix(node.id);
        let mut unknown: BTreeSet<&String> = report.present.iter().filter(|name| name.starts_with(&prefix)).collect();
        for known in self.volumes_on_node(node.id) {
            unknown.remove(&known.engine_name);
        }
        if !unknown.is_empty() {
            // Another node that shares the engine may have adopted it.
            for known in self.all::<VolumeRecord>() {
                unknown.remove(&known.engine_name);
            }
        }
        let before = self.clone();
        unknown.retain(|engine_name| !self.was_replaced_by_transfer(node.id, engine_name));
        let parts = unknown.into_iter().filter_map(|whole| {
            let rest = &whole[prefix.len()..];
            let Some(of_copy) = name_of_copy(rest) else {
                let (namespace, name) = rest.split_once('.')?;
                return Some((whole, before.recorded_spelling(namespace, name)));
            };
            // Only the copy of a transfer that a restore has forgotten gets a record, and only if it is the volume's sole trace.
            let (namespace, name) = of_copy.split_once('.')?;
            let has_transfers = before.has_transfers_of(namespace, name);
            let (namespace, name) = before.recorded_spelling(namespace, name);
            let is_known = has_transfers || before.volumes_named(namespace, name).next().is_some();
            (!is_known).then_some((whole, (namespace, name)))
        });
        let (mut groups, mut last_namespace) = (Vec::new(), "");
        for (engine_name, (namespace, name)) in parts.take(room) {
            let mut copies = self.volumes_named(namespace, name);
            if namespace.is_empty() || name.is_empty() || copies.any(|copy| copy.key.node == node.id) {
                continue;
            }
            drop(copies);
            if std::mem::replace(&mut last_namespace, namespace) != namespace {
                groups = before.mounts_in(namespace);
            }
            let found = VolumeRecord {
                key: VolumeKey {
                    namespace: namespace.to_owned(),
                    name: name.to_owned(),
                    node: node.id,
                },
                node_name: node.name.clone(),
                engine: report.engine.clone(),
                engine_name: engine_name.clone(),
                create_ns: self.now_ns(),
                ..VolumeRecord::default()
            };
            self.put(self.with_origin(found, node, &groups));
        }
    }

    /// Returns the namespace and the name for which two parts of an engine's name stand. A part that no record explains stays.
    fn recorded_spelling<'a>(&'a self, namespace: &'a str, name: &'a str) -> (&'a str, &'a str) {
        let mut namespaces = self.all::<JobNamespace>().map(|known| known.name.as_str());
        let namespace = namespaces
            .find(|known| engine_name_part(known) == namespace)
            .unwrap_or(namespace);
        let has_digest = name.contains("--");
        let volumes = self.volumes_in(namespace).take_while(|_| has_digest);
        let mut names = volumes.map(|known| known.key.name.as_str());
        (
            namespace,
            names.find(|known| engine_name_part(known) == name).unwrap_or(name),
        )
    }

    /// Adds the job of a volume that was found, and releases it if that job has gone on with another copy.
    fn with_origin(&self, mut found: VolumeRecord, node: &WorkNode, groups: &[GroupMounts<'_>]) -> VolumeRecord {
        let global = groups
            .iter()
            .find(|group| group.job.kind_of(group.group) == JobType::System && group.uses(&found));
        let mut namesakes = self.volumes_named(&found.key.namespace, &found.key.name);
        let is_current = if namesakes.any(|other| self.binding_of(other).is_some()) {
            false
        } else if let Some(claim) = self.claims_on(&found).first() {
            found.job.clone_from(&claim.key.job.name);
            true
        } else if let Some(global) = global {
            found.job.clone_from(&global.job.id);
            node.trusted || !self.allocations_using(&found).is_empty()
        } else if let Some(PossibleOwner { job, owner, last_node }) = self.owner_of_found(&found, groups) {
            (found.job, found.image) = (job, Some(owner));
            last_node.map_or(node.trusted, |last| last == node.id)
        } else {
            let mut claims = self.claims_in(&found.key.namespace);
            node.trusted && !claims.any(|claim| !claim.provisional && claim_holds(claim, &found))
        };
        if !is_current {
            found.status = VolumeStatus::Released;
        }
        found
    }

    /// Returns the instance for whose image a volume was made. The engine's name has only the first characters of that
    /// instance's name, so several may fit; a task that mounts the volume corrects the guess.
    fn owner_of_found(&self, found: &VolumeRecord, groups: &[GroupMounts<'_>]) -> Option<PossibleOwner> {
        let (readable, _) = found.key.name.rsplit_once("--")?;
        let mut possible = Vec::new();
        let of_compose = groups.iter().filter(|one| keeps_image_volumes(one.job, one.group));
        for GroupMounts { job, group, .. } in of_compose.filter(|one| readable.starts_with(&readable_part(&one.job.id)))
        {
            let key = job.key();
            let job_create_index = self.get::<JobRecord>(&key)?.indexes.create;
            for index in 0..group.count.max(1) {
                let name = |task: &str| image_volume_owner(&job.id, &group.name, task, index, job_create_index);
                if !group
                    .tasks
                    .iter()
                    .any(|task| readable.starts_with(&readable_part(&name(&task.name))))
                {
                    continue;
                }
                let own = self.allocations_of_job(&key).filter(|one| {
                    job.kind_of(group) == JobType::Service
                        && (&one.group, one.index) == (&group.name, index)
                        && has_started(one)
                });
                possible.push(PossibleOwner {
                    job: job.id.clone(),
                    last_node: own.max_by_key(|one| one.indexes.create).map(|one| one.node),
                    owner: ImageVolumeOwner {
                        group: group.name.clone(),
                        index,
                        folder: String::new(),
                        job_create_index,
                    },
                });
            }
        }
        possible.into_iter().min_by_key(|one| {
            let owned = self.volumes_on_node(found.key.node);
            let owned = owned.filter(|other| other.job == one.job && other.image.as_ref() == Some(&one.owner));
            (
                one.last_node
                    .map_or(1, |last| if last == found.key.node { 0 } else { 2 }),
                owned.count(),
            )
        })
    }

    /// Gives each volume of a removed node to a trusted node whose engine has it under the recorded name.
    pub(crate) fn adopt_volumes_of_removed_nodes(&mut self) {
        let before = self.clone();
        let removed = before
            .nodes_with_volumes()
            .filter(|node| before.get::<WorkNode>(node).is_none());
        for orphan in removed.flat_map(|node| before.volumes_on_node(node)) {
            if orphan.status == VolumeStatus::Deleting {
                self.remove::<VolumeRecord>(&orphan.key);
                continue;
            }
            let VolumeKey { namespace, name, .. } = &orphan.key;
            let heirs = before.nodes_that_see(orphan).filter(|(node, _)| {
                node.trusted && !self.volumes_named(namespace, name).any(|copy| copy.key.node == node.id)
            });
            // Several nodes may share an engine.
            if let Some((heir, engine)) = heirs.min_by_key(|(node, _)| node.name != orphan.node_name) {
                self.relocate_volume(&orphan.key, heir, engine, &orphan.engine_name);
                let key = VolumeKey {
                    node: heir.id,
                    ..orphan.key.clone()
                };
                if let Some(adopted) = self.edit::<VolumeRecord>(&key) {
                    adopted.status = orphan.status;
                }
            }
        }
    }

    /// Returns the other nodes whose engines have a volume under its recorded name, each with its engine.
    pub(crate) fn nodes_that_see<'a>(
        &'a self,
        volume: &'a VolumeRecord,
    ) -> impl Iterator<Item = (&'a Arc<WorkNode>, &'a str)> {
        let reports = self.memory.volume_reports.iter().filter(|(node, report)| {
            **node != volume.key.node
                && report.present.contains(&volume.engine_name)
                && (volume.engine.is_empty() || volume.engine == report.engine)
        });
        let nodes = reports.filter_map(|(node, report)| Some((self.get::<WorkNode>(node)?, report.engine.as_str())));
        nodes.filter(|(node, _)| !node.purged)
    }
}
