//! The decisions of a volume's move or import.
//!
//! The valid copy is always the one that the volume's record names. A transfer stops the volume's users, has a new volume of the
//! engine filled, and changes the record in one commit. Nothing ever writes to the original, and only a copy that no record
//! names is deleted. So a failure at any step leaves one valid copy. Each attempt fills a volume with a new name, so the work of
//! a former leader cannot reach the copy of the next one. `mirrors::replacement` has the further steps for a mirrored volume.

use std::sync::Arc;

use super::commands::{as_arguments, claim_holds};
use super::data_claims::{NAMED_VOLUME, shared_volume};
use crate::jobs::evaluations::EvaluationCause;
use crate::jobs::instances::MIGRATED;
use crate::nodes::sanitize::bounded_text;
use crate::placement::ranking::NodeRanking;
use crate::{
    DataClaim, DesiredStatus, EngineCopy, FilledVolume, JobNamespace, JobType, JobVersion, NamespacedName,
    TransferCommand, TransferPhase, TransferStep, VolumeKey, VolumeOwner, VolumeRecord, VolumeStatus, VolumeTransfer,
    WorkId, WorkNode, WorkNodeStatus, WorkRefused, WorkState, engine_name_part, engine_volume_prefix, limits,
};

/// The beginning of the part that a copy has in its engine's name, between the node's prefix and the namespace.
const COPY_MARK: &str = "copy-";

/// Returns `NAMESPACE.NAME` if the rest of an engine's name, after the node's prefix, is that of a copy. The name of a volume
/// that a job has created has no further part.
pub(crate) fn name_of_copy(rest: &str) -> Option<&str> {
    let (_, name) = rest.strip_prefix(COPY_MARK)?.split_once('.')?;
    name.contains('.').then_some(name)
}

fn copy_of(record: &VolumeRecord) -> EngineCopy {
    EngineCopy {
        node: record.key.node,
        node_name: record.node_name.clone(),
        engine_name: record.engine_name.clone(),
    }
}

/// Returns true for a name that Docker and Compose accept for a volume.
pub fn is_plain_volume_name(name: &str) -> bool {
    name.len() <= limits::IMPORTED_NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "_.-".contains(letter))
}

/// The origin of the files with which a transfer fills its target.
enum TransferSource {
    Original,
    Archive,
    Backup {
        owner: VolumeOwner,
        precedes_snapshot: bool,
    },
}

/// A group of a job that is not stopped and names a volume.
struct ActiveUser {
    version: Arc<JobVersion>,
    position: usize,
}

impl WorkState {
    /// Returns the transfers of the volumes with a name that have not ended.
    pub fn active_transfers<'a>(&'a self, volume: &'a NamespacedName) -> impl Iterator<Item = &'a Arc<VolumeTransfer>> {
        let all = self.all::<VolumeTransfer>();
        all.filter(move |transfer| transfer.is_active() && transfer.volume == *volume)
    }

    /// Returns the reason why the users of a volume wait, while it is moved or replaced.
    pub(crate) fn wait_for_transfer(&self, volume: &VolumeRecord) -> Option<String> {
        let is_of_it = |one: &&Arc<VolumeTransfer>| {
            let original = one.original.as_ref().filter(|_| one.holds_users());
            original.is_some_and(|original| one.key_on(original.node) == volume.key)
        };
        let transfer = self.all::<VolumeTransfer>().find(is_of_it)?;
        let VolumeKey { namespace, name, .. } = &volume.key;
        Some(format!(
            "waits while its volume {name} is being {} {}; to end that, run: revoada volume cancel {}",
            match (&transfer.restored, transfer.is_import) {
                (Some(_), _) => "restored to",
                (None, true) => "imported to",
                (None, false) if transfer.unmirrors() => "made ordinary on",
                (None, false) => "moved to",
            },
            transfer.target.node_name,
            as_arguments(namespace, name)
        ))
    }

    /// Returns true if a volume of a node's engine is an outdated original. A report may have it also after its deletion.
    pub(crate) fn was_replaced_by_transfer(&self, node: WorkId, engine_name: &str) -> bool {
        let done = self
            .all::<VolumeTransfer>()
            .filter(|one| one.phase == TransferPhase::Done);
        let mut originals = done.filter_map(|one| one.original.as_ref());
        originals.any(|original| original.node == node && original.engine_name == engine_name)
    }

    /// Returns the leader's next step; none if the transfer needs no more.
    pub fn transfer_step(&self, id: WorkId) -> Option<TransferStep> {
        let transfer = self.get::<VolumeTransfer>(&id)?;
        if transfer.is_active() {
            let problem = self.transfer_problem(transfer).or_else(|| self.new_user(transfer));
            return Some(match problem {
                Some(reason) => TransferStep::Execute(TransferCommand::Fail { transfer: id, reason }),
                None if self.has_running_users(transfer) || self.is_past_copying(transfer) => TransferStep::Wait,
                None => TransferStep::Copy,
            });
        }
        let valid = match transfer.phase {
            TransferPhase::Done => Some(&transfer.target),
            _ => transfer.original.as_ref(),
        };
        let valid = valid.and_then(|valid| self.recorded_successor(valid));
        let mut steps = transfer.obsolete.iter().cloned().filter_map(|copy| {
            // If the new copy was lost, the outdated original is the last one.
            let is_last = valid.is_none() && transfer.original.as_ref() == Some(&copy);
            if is_last || self.record_of(&copy).is_some() || self.get::<WorkNode>(&copy.node).is_none() {
                return Some(TransferStep::Execute(TransferCommand::Forget { transfer: id, copy }));
            }
            let is_ready = |copy: &EngineCopy| {
                let node = self.get::<WorkNode>(&copy.node);
                node.is_some_and(|node| node.status == WorkNodeStatus::Ready)
            };
            let (obsolete, valid) = (copy, valid.clone());
            (is_ready(&obsolete) && valid.iter().all(is_ready)).then_some(TransferStep::Delete { obsolete, valid })
        });
        let waiting = (!transfer.obsolete.is_empty()).then_some(TransferStep::Wait);
        steps.next().or(waiting)
    }

    /// Returns the record of a copy. A node that shares its engine may have adopted it.
    pub(super) fn record_of(&self, copy: &EngineCopy) -> Option<&Arc<VolumeRecord>> {
        self.all::<VolumeRecord>()
            .find(|record| record.engine_name == copy.engine_name)
    }

    /// Returns a copy if it is the valid one, or else the valid copy that later transfers have replaced it with.
    fn recorded_successor(&self, copy: &EngineCopy) -> Option<EngineCopy> {
        let next = |copy: &&EngineCopy| {
            let mut done = self
                .all::<VolumeTransfer>()
                .filter(|one| one.phase == TransferPhase::Done);
            Some(&done.find(|one| one.original.as_ref() == Some(*copy))?.target)
        };
        let mut copies = std::iter::successors(Some(copy), next);
        copies
            .find_map(|copy| self.record_of(copy).filter(|record| !record.is_replaced()))
            .map(|record| copy_of(record))
    }

    /// Returns true if a transfer of a volume is stored, whose unfinished copies a report may still have.
    pub(crate) fn has_transfers_of(&self, namespace: &str, name: &str) -> bool {
        let is_of_it = |one: &Arc<VolumeTransfer>| {
            engine_name_part(&one.volume.namespace) == namespace && engine_name_part(&one.volume.name) == name
        };
        self.all::<VolumeTransfer>().any(is_of_it)
    }

    /// Forgets all transfers after a restore. They may have ended since the snapshot, so any of their copies may be in use.
    pub(crate) fn forget_transfers(&mut self) {
        for id in self.all::<VolumeTransfer>().map(|one| one.id).collect::<Vec<_>>() {
            self.remove::<VolumeTransfer>(&id);
        }
    }

    fn original_of(&self, transfer: &VolumeTransfer) -> Option<&Arc<VolumeRecord>> {
        let original = transfer.original.as_ref()?;
        let record = self.get::<VolumeRecord>(&transfer.key_on(original.node));
        let is_wanted = |status| {
            status == VolumeStatus::Active || (status == VolumeStatus::Released && transfer.restored.is_some())
        };
        record.filter(|record| record.engine_name == original.engine_name && is_wanted(record.status))
    }

    /// Returns true while a transfer waits for the end of the volume's users.
    pub(crate) fn has_running_users(&self, transfer: &VolumeTransfer) -> bool {
        let original = self.original_of(transfer).filter(|_| transfer.holds_users());
        original.is_some_and(|record| {
            // The Pods of a silent node cannot end, and a restore on another node does not have to wait for them.
            let holder = self
                .holder_of(&transfer.volume)
                .and_then(|node| self.get::<WorkNode>(&node));
            let is_held = holder.is_some_and(|node| node.status != WorkNodeStatus::Down);
            // The machines of a cluster that is restored elsewhere would keep their own leader, however long this one waits.
            let has_lost_users = !transfer.precedes_snapshot && self.may_have_lost_users(record);
            is_held || has_lost_users || !self.allocations_using(record).is_empty()
        })
    }

    /// Returns the reason to end a transfer whose volume has got a user that the scheduler did not hold back.
    fn new_user(&self, transfer: &VolumeTransfer) -> Option<String> {
        let users = self.allocations_using(self.original_of(transfer).filter(|_| transfer.holds_users())?);
        let user = users.iter().find(|one| one.desired == DesiredStatus::Run)?;
        Some(format!(
            "{} has begun to use the volume; stop its job first",
            user.name()
        ))
    }

    fn active_users(&self, record: &VolumeRecord) -> Vec<ActiveUser> {
        let users = self.volume_users(record).into_iter().filter_map(|user| {
            let version = self.newest_version(&NamespacedName::new(&record.key.namespace, user.job));
            let version = version.filter(|version| !version.stop)?.clone();
            let position = version
                .job
                .task_groups
                .iter()
                .position(|group| group.name == user.group)?;
            Some(ActiveUser { version, position })
        });
        users.collect()
    }

    /// Returns the reason why a transfer cannot begin or go on.
    pub(crate) fn transfer_problem(&self, transfer: &VolumeTransfer) -> Option<String> {
        let (name, target) = (&transfer.volume.name, &transfer.target);
        let is_restore = transfer.restored.is_some();
        let source = transfer.original.iter().filter(|_| !is_restore);
        for EngineCopy { node, node_name, .. } in source.chain([target]) {
            match self.get::<WorkNode>(node).map(|node| node.status) {
                Some(WorkNodeStatus::Ready) => {}
                Some(_) => return Some(format!("the node {node_name} is not responding")),
                None => return Some(format!("the node {node_name} was removed")),
            }
        }
        if transfer.is_of_mirror() && self.original_of(transfer).is_none() {
            return Some(format!(
                "the volume {name:?} has changed its node, or was released or deleted; `revoada volume list` shows its state"
            ));
        }
        if transfer.unmirrors() {
            return self.unmirroring_obstacle(&transfer.volume);
        }
        let is_other = |record: &&Arc<VolumeRecord>| match &transfer.original {
            Some(original) => record.key.node == target.node && target.node != original.node,
            None => {
                let is_in_the_way = record.status == VolumeStatus::Active && (!is_restore || record.is_mirrored());
                record.key.node == target.node || is_in_the_way
            }
        };
        if let Some(other) = self.volumes_named(&transfer.volume.namespace, name).find(is_other) {
            return Some(format!("the node {} has another volume {name:?}", other.node_name));
        }
        transfer.original.as_ref()?;
        let Some(record) = self.original_of(transfer) else {
            return Some(format!("the volume {name:?} was released, replaced or deleted"));
        };
        // The scheduler cannot hold back the allocations of such jobs.
        self.active_users(record)
            .into_iter()
            .find_map(|ActiveUser { version, position }| {
                let (job, id) = (&version.job, &version.job.id);
                if matches!(
                    job.kind_of(&job.task_groups[position]),
                    JobType::System | JobType::Sysbatch
                ) {
                    return Some(format!("the job {id:?} has this volume on every node; stop it first"));
                }
                (record.image.is_some() && self.image_volumes_of(job, &job.task_groups[position]).is_empty()).then(
                    || format!("the job {id:?} does not follow the volumes of its images yet; apply it again first"),
                )
            })
    }

    pub(crate) fn run_transfer_command(&mut self, command: TransferCommand) -> Result<(), WorkRefused> {
        match command {
            TransferCommand::Create(creation) => self.begin_creation(creation),
            TransferCommand::Move { volume, to, author } => {
                self.check_move(&volume, to)?;
                self.begin_transfer(&volume, to, author, TransferSource::Original)
            }
            TransferCommand::Unmirror { volume, author } => {
                let volume = self.check_unmirroring(&volume)?;
                self.begin_transfer(&volume, volume.node, author, TransferSource::Original)
            }
            TransferCommand::Import {
                volume,
                may_replace,
                author,
            } => {
                self.check_import(&volume, may_replace)?;
                self.begin_transfer(&volume, volume.node, author, TransferSource::Archive)
            }
            TransferCommand::Restore {
                volume,
                to,
                owner,
                precedes_snapshot,
                may_replace,
            } => {
                if !may_replace && self.get::<VolumeRecord>(&volume).is_some() {
                    return Err(WorkRefused::Conflict(format!("the volume {:?} exists", volume.name)));
                }
                // No user has this name, so nobody can upload an archive in place of the backup.
                self.begin_transfer(
                    &volume,
                    to,
                    String::new(),
                    TransferSource::Backup {
                        owner,
                        precedes_snapshot,
                    },
                )
            }
            TransferCommand::Fail { transfer, reason } => {
                self.fail_transfer(transfer, &reason);
                Ok(())
            }
            TransferCommand::BeginCopy(transfer) => {
                let mut transfer = self.copyable_transfer(transfer)?;
                transfer.give_up_attempt();
                transfer.target.engine_name = format!(
                    "{}{COPY_MARK}{:016x}.{}.{}",
                    engine_volume_prefix(transfer.target.node),
                    self.draw().0 >> 64,
                    engine_name_part(&transfer.volume.namespace),
                    engine_name_part(&transfer.volume.name),
                );
                transfer.phase = TransferPhase::Copying;
                self.put(transfer);
                Ok(())
            }
            TransferCommand::Finish {
                transfer,
                engine_name,
                filled,
            } => self.finish_transfer(transfer, &engine_name, filled),
            TransferCommand::Forget { transfer, copy } => {
                if let Some(transfer) = self.edit::<VolumeTransfer>(&transfer) {
                    transfer.obsolete.retain(|obsolete| *obsolete != copy);
                }
                Ok(())
            }
        }
    }

    /// Ends a transfer and keeps the original. One that has ended stays as it is.
    pub(crate) fn fail_transfer(&mut self, id: WorkId, reason: &str) {
        if let Ok(mut transfer) = self.active_transfer(id) {
            self.discard_successor(&transfer);
            transfer.give_up_attempt();
            transfer.phase = TransferPhase::Failed;
            transfer.failure = bounded_text(reason, limits::TRANSFER_FAILURE_BYTES_MAX);
            self.put(transfer);
            self.memory.mark_blocked();
        }
    }

    fn check_move(&mut self, volume: &VolumeKey, to: WorkId) -> Result<(), WorkRefused> {
        let record = self.get::<VolumeRecord>(volume).cloned();
        let record = record.ok_or_else(|| WorkRefused::NotFound(format!("there is no volume {:?}", volume.name)))?;
        let node = self.node_for(to)?;
        self.refuse_unasked_data(Some(&*record), to)?;
        let (name, node_name) = (&volume.name, &node.name);
        let (users, beside) = (self.active_users(&record), self.data_beside(&record, &node));
        let is_misfit = |user: &ActiveUser| !NodeRanking::new(self, user.version.clone(), user.position).keeps(to);
        let reason = if record.is_mirrored() {
            format!("the volume {name:?} is mirrored, and to move it you also need the permission to get it")
        } else if to == volume.node {
            format!("the volume {name:?} is already on {node_name}")
        } else if record.missing {
            format!("the engine of {} does not have the volume {name:?}", record.node_name)
        } else if node.witness {
            format!("the node {node_name} is the witness, which holds no volumes")
        } else if !node.is_eligible() {
            format!("the node {node_name} is draining or ineligible")
        } else if let Some(reason) = node.engine_obstacle() {
            reason
        } else if let Some((claim, path)) = beside {
            format!(
                "{:?} of the job {:?} uses the volume, and also has data on {} that cannot move ({path}); put that data \
                 into a volume first",
                claim.group_name(),
                claim.key.job.name,
                record.node_name
            )
        } else if let Some(ActiveUser { version, position }) = users.into_iter().find(is_misfit) {
            format!(
                "{:?} of the job {:?} uses the volume, and its constraints or drivers rule out {node_name}; change or stop \
                 the job first",
                version.job.task_groups[position].name, version.job.id
            )
        } else {
            return Ok(());
        };
        Err(WorkRefused::Invalid(reason))
    }

    /// Returns a claim on a volume, with other data of it that would keep its instance away from the node `to`.
    fn data_beside(&self, volume: &VolumeRecord, to: &WorkNode) -> Option<(Arc<DataClaim>, String)> {
        self.claims_on(volume).into_iter().find_map(|claim| {
            let claim = Arc::new(self.mounted_part(&claim).filter(|part| claim_holds(part, volume))?);
            let stays = |entry: &&String| !entry.starts_with(NAMED_VOLUME) && shared_volume(to, entry).is_none();
            let entry = claim.volumes.iter().find(stays)?.clone();
            Some((claim, entry))
        })
    }

    fn check_import(&self, volume: &VolumeKey, may_replace: bool) -> Result<(), WorkRefused> {
        let VolumeKey { namespace, name, node } = volume;
        self.refuse_unasked_data(self.get::<VolumeRecord>(volume).map(Arc::as_ref), *node)?;
        // The scheduler does not know Kubernetes' namespaces.
        let report = self.memory.volume_reports.get(node);
        let is_of_kubernetes =
            report.is_some_and(|report| report.engine == crate::FOLDER_ENGINE) && is_plain_volume_name(namespace);
        match self.get::<VolumeRecord>(volume) {
            Some(_) if may_replace => Ok(()),
            Some(_) => Err(WorkRefused::Conflict(format!("the volume {name:?} exists"))),
            None if !is_of_kubernetes && self.get::<JobNamespace>(namespace).is_none() => {
                Err(WorkRefused::NotFound(format!("there is no namespace {namespace:?}")))
            }
            None if !is_plain_volume_name(name) => Err(WorkRefused::Invalid(format!(
                "{name:?} is not a name for a volume; use letters, digits, '_', '.' and '-'"
            ))),
            None => Ok(()),
        }
    }

    fn begin_transfer(
        &mut self,
        volume: &VolumeKey,
        to: WorkId,
        author: String,
        source: TransferSource,
    ) -> Result<(), WorkRefused> {
        let (is_import, restored, precedes_snapshot) = match source {
            TransferSource::Original => (false, None, false),
            TransferSource::Archive => (true, None, false),
            TransferSource::Backup {
                owner,
                precedes_snapshot,
            } => (true, Some(owner), precedes_snapshot),
        };
        let record = self.get::<VolumeRecord>(volume).cloned();
        let transfer = VolumeTransfer {
            id: self.draw(),
            volume: NamespacedName::new(&volume.namespace, &volume.name),
            is_import,
            restored,
            precedes_snapshot,
            original: record.as_deref().map(copy_of),
            target: EngineCopy {
                node: to,
                node_name: self.node_for(to)?.name,
                engine_name: String::new(),
            },
            author,
            ..VolumeTransfer::default()
        };
        if self.active_transfers(&transfer.volume).next().is_some() {
            return Err(WorkRefused::Conflict(format!(
                "the volume is being moved or imported; wait, or run: revoada volume cancel {}",
                as_arguments(&volume.namespace, &volume.name)
            )));
        }
        self.refuse_if_incoming(volume)?;
        if let Some(reason) = self
            .transfer_problem(&transfer)
            .or_else(|| self.successor_obstacle(&transfer))
        {
            return Err(WorkRefused::Invalid(reason));
        }
        self.make_room_for_transfer()?;
        if transfer.holds_users() {
            self.stop_users_for(&transfer);
        }
        self.put(transfer);
        Ok(())
    }

    /// Stops the allocations that use the volume of a transfer. They are placed again when it has ended.
    pub(crate) fn stop_users_for(&mut self, transfer: &VolumeTransfer) {
        let users = self.original_of(transfer).map(|record| self.allocations_using(record));
        for allocation in users.unwrap_or_default() {
            if allocation.desired == DesiredStatus::Run {
                self.stop_allocation(&allocation, MIGRATED);
                self.memory.mark(&allocation.job, EvaluationCause::ALLOCATION_STOP);
            }
        }
    }

    /// Deletes the oldest records that need no more steps.
    fn make_room_for_transfer(&mut self) -> Result<(), WorkRefused> {
        if self.all::<VolumeTransfer>().filter(|one| one.is_active()).count() >= limits::TRANSFERS_MAX {
            let reason = format!(
                "{} volumes are being moved or imported; wait for one",
                limits::TRANSFERS_MAX
            );
            return Err(WorkRefused::Conflict(reason));
        }
        let ended = self.all::<VolumeTransfer>();
        let ended = ended.filter(|one| !one.is_active() && one.obsolete.is_empty());
        let mut ended: Vec<(u64, WorkId)> = ended.map(|one| (one.indexes.modify, one.id)).collect();
        ended.sort_unstable();
        for (_, id) in ended.iter().rev().skip(limits::TRANSFERS_KEPT) {
            self.remove::<VolumeTransfer>(id);
        }
        Ok(())
    }

    fn active_transfer(&self, id: WorkId) -> Result<VolumeTransfer, WorkRefused> {
        let transfer = self.get::<VolumeTransfer>(&id).filter(|transfer| transfer.is_active());
        let ended = || WorkRefused::Conflict("the transfer has ended".to_owned());
        transfer.map(|transfer| (**transfer).clone()).ok_or_else(ended)
    }

    fn copyable_transfer(&self, id: WorkId) -> Result<VolumeTransfer, WorkRefused> {
        let transfer = self.active_transfer(id)?;
        if self.is_past_copying(&transfer) {
            return Err(WorkRefused::Conflict("the files are copied already".to_owned()));
        }
        let is_used = || "the volume is still in use".to_owned();
        let problem = self.transfer_problem(&transfer);
        match problem.or_else(|| self.has_running_users(&transfer).then(is_used)) {
            Some(reason) => Err(WorkRefused::Conflict(reason)),
            None => Ok(transfer),
        }
    }

    fn finish_transfer(&mut self, id: WorkId, engine_name: &str, mut filled: FilledVolume) -> Result<(), WorkRefused> {
        let mut transfer = self.copyable_transfer(id)?;
        if transfer.phase != TransferPhase::Copying || transfer.target.engine_name != engine_name {
            return Err(WorkRefused::Conflict("another attempt has begun".to_owned()));
        }
        if transfer.is_import && transfer.restored.is_none() && transfer.original.is_some() && filled.files == 0 {
            // `tar` writes a valid archive even if it has found none of its files.
            self.fail_transfer(id, "the archive is empty, so the volume keeps its data");
            return Ok(());
        }
        let (node, footprint) = (self.node_for(transfer.target.node)?, filled.footprint.take());
        filled.engine = bounded_text(&filled.engine, limits::REPORTED_TEXT_BYTES_MAX);
        transfer.filled = filled;
        if transfer.replaces_mirror() {
            self.begin_successor(transfer, footprint);
        } else {
            self.complete_transfer(transfer, &node);
        }
        Ok(())
    }

    /// Makes the target, which is on `node`, the valid copy.
    pub(crate) fn complete_transfer(&mut self, mut transfer: VolumeTransfer, node: &WorkNode) {
        let (engine, engine_name) = (transfer.filled.engine.clone(), transfer.target.engine_name.clone());
        match transfer.original.clone() {
            Some(original) => {
                let from = transfer.key_on(original.node);
                let former = self.get::<VolumeRecord>(&from).cloned();
                self.relocate_volume(&from, node, &engine, &engine_name);
                if transfer.unmirrors()
                    && let Some(ordinary) = self.edit::<VolumeRecord>(&from)
                {
                    // A later mirror has the size that it asks for.
                    ordinary.grown_mirror_bytes = None;
                }
                match former.filter(|former| !former.is_mirrored()) {
                    Some(former) if transfer.kept_original().is_some() => drop(self.keep_replaced(&former)),
                    Some(_) => transfer.obsolete.push(original),
                    None => {}
                }
            }
            None => {
                let owner = transfer.restored.as_ref().or(transfer.owner.as_ref());
                let VolumeOwner { job, image } = owner.cloned().unwrap_or_default();
                self.put(VolumeRecord {
                    job,
                    image,
                    key: transfer.key_on(node.id),
                    node_name: node.name.clone(),
                    engine,
                    engine_name,
                    create_ns: self.now_ns(),
                    ..VolumeRecord::default()
                });
            }
        }
        transfer.phase = TransferPhase::Done;
        self.put(transfer);
        self.memory.mark_blocked();
    }
}

impl VolumeTransfer {
    /// Returns the ordinary volume that a restore on another node leaves behind.
    pub fn kept_original(&self) -> Option<&EngineCopy> {
        let is_kept = self.restored.is_some() && !self.replaces_mirror();
        (self.original.as_ref()).filter(|original| is_kept && original.node != self.target.node)
    }

    fn give_up_attempt(&mut self) {
        if !self.target.engine_name.is_empty() {
            self.obsolete.push(self.target.clone());
        }
    }
}
