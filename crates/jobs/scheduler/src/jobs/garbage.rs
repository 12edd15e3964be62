//! The deletion of records that have ended, by age and by number.
//!
//! Each pass deletes its own job's garbage and sets the job's timer for the next. Rejected: a periodic sweep, which reads the
//! whole state and wakes an idle cluster.
//!
//! Four kinds of allocation stay whatever their age: one that may run, an exclusive or single one that is lost and not fenced, one
//! that keeps its instance from running again, such as a completed batch, and one whose disk its successor needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::evaluations::EvaluationCause;
use super::instances::NOT_NEEDED;
use super::pass::JobPass;
use crate::settle::nanoseconds;
use crate::{
    Allocation, DataClaim, DesiredStatus, EvaluationStatus, JobDeployment, JobEvaluation, JobRecord, JobStatus,
    JobType, JobVersion, NamespacedName, RecordIndexes, WorkId, WorkNode, WorkNodeStatus, WorkState, limits,
};

/// A record that may be deleted.
struct EndedRecord {
    id: WorkId,
    indexes: RecordIndexes,
    modify_ns: u64,
}

impl WorkState {
    /// Has everything deleted that has ended, and forgets the nodes that are down and have no data.
    pub(crate) fn collect_all_garbage(&mut self) {
        self.memory.collected_index = self.index();
        self.mark_all_jobs();
        let claimed = self.all::<DataClaim>().map(|claim| claim.node);
        let copies = self.all::<crate::MirroredVolume>().flat_map(|one| one.copies.values());
        let claimed = claimed.chain(copies.map(|copy| copy.node));
        let with_data: BTreeSet<WorkId> = claimed.chain(self.nodes_with_volumes()).collect();
        let down = self
            .all::<WorkNode>()
            .filter(|node| node.status == WorkNodeStatus::Down && node.is_eligible() && !with_data.contains(&node.id));
        for node in down.map(|node| node.id).collect::<Vec<_>>() {
            self.forget_node_if_idle(node);
        }
    }

    /// Deletes a job and its versions. Its other records follow when they have ended.
    pub(crate) fn forget_job(&mut self, key: &NamespacedName) {
        self.set_job_status(key, JobStatus::Dead);
        self.forget_end(key);
        if self.newest_version(key).is_some_and(|version| version.job.dispatched) {
            // No other job ever has its name.
            self.remove_claims(key, None, None);
        }
        for number in self.versions_of(key).map(|version| version.version).collect::<Vec<_>>() {
            self.remove::<JobVersion>(&(key.clone(), number));
        }
        self.remove::<JobRecord>(key);
        self.forget_routes(&crate::route_owner(revoada_routes::OwnerKind::Job, key));
        self.memory.system_jobs.remove(key);
        self.memory.service_readers.remove(key);
        self.memory.mark(key, EvaluationCause::DEREGISTER);
    }

    /// Takes a job off the list of those that may be deleted.
    pub(crate) fn forget_end(&mut self, key: &NamespacedName) {
        let Some(status_ns) = self.get::<JobRecord>(key).map(|job| job.status_ns) else {
            return;
        };
        let parent = self.parent_of(key).unwrap_or_default();
        if let Some(ended) = self.memory.ended.get_mut(&parent) {
            ended.remove(&(status_ns, key.clone()));
            if ended.is_empty() {
                self.memory.ended.remove(&parent);
            }
        }
    }

    /// Lists a job as one that may be deleted, and deletes the oldest of too many.
    fn note_end(&mut self, job: &JobRecord) {
        let parent = self.parent_of(&job.key);
        let most = if parent.is_some() {
            limits::ENDED_CHILDREN_MAX
        } else {
            limits::ENDED_JOBS_MAX
        };
        let ended = self.memory.ended.entry(parent.unwrap_or_default()).or_default();
        ended.insert((job.status_ns, job.key.clone()));
        if ended.len() > most
            && let Some((_, oldest)) = ended.remove_min()
        {
            self.forget_job(&oldest);
        }
    }
}

impl JobPass<'_> {
    pub fn collect_garbage(&mut self, allocations: &[Arc<Allocation>]) {
        let ended = |id, indexes, modify_ns| EndedRecord { id, indexes, modify_ns };
        let placed = allocations
            .iter()
            .filter(|one| one.desired == DesiredStatus::Run)
            .count();
        let counts = self.version.job.task_groups.iter().map(|group| group.count as usize);
        let stopped = allocations
            .iter()
            .filter(|one| one.desired == DesiredStatus::Stop && !one.may_run());
        let with_canary: BTreeSet<(&str, u32)> = allocations
            .iter()
            .filter(|one| one.canary && one.next.is_none() && one.desired_description != NOT_NEEDED)
            .map(|one| (one.group.as_str(), one.index))
            .collect();
        let has_canary = |one: &Allocation| with_canary.contains(&(one.group.as_str(), one.index));
        let stopped =
            stopped.filter(|one| !self.is_being_replaced(one, has_canary(one)) && !self.keeps_system_disk(one));
        let stopped = stopped.map(|one| ended(one.id, one.indexes, one.modify_ns)).collect();
        let most = limits::ENDED_ALLOCATIONS_MAX + placed.max(counts.sum());
        self.delete_expired(stopped, most, |state, id| drop(state.remove::<Allocation>(&id)));

        let evaluations = self.state.evaluations_of_job(&self.key);
        let evaluations =
            evaluations.filter(|one| !matches!(one.status, EvaluationStatus::Pending | EvaluationStatus::Blocked));
        let evaluations = evaluations
            .map(|one| ended(one.id, one.indexes, one.modify_ns))
            .collect();
        self.delete_expired(evaluations, limits::ENDED_EVALUATIONS_MAX, |state, id| {
            drop(state.remove::<JobEvaluation>(&id))
        });

        // The deployment of the newest version tells later passes that this version was rolled out.
        let deployments = self.state.deployments_of_job(&self.key);
        let deployments =
            deployments.filter(|one| !one.is_active() && one.job_modify_index != self.version.indexes.create);
        let deployments = deployments
            .map(|one| ended(one.id, one.indexes, one.modify_ns))
            .collect();
        self.delete_expired(deployments, limits::ENDED_DEPLOYMENTS_MAX, |state, id| {
            drop(state.remove::<JobDeployment>(&id))
        });

        self.delete_old_versions(allocations);
        self.delete_ended_job(allocations);
    }

    /// Returns true if a drain or an update may still read from a stopped allocation that its instance is on the move.
    /// One that canaries have replaced names the version to which its instance returns if they are not promoted.
    fn is_being_replaced(&self, stopped: &Allocation, has_canary: bool) -> bool {
        let is_needed_by = |next: WorkId| {
            let next = self.state.get::<Allocation>(&next);
            next.is_some_and(|next| next.desired == DesiredStatus::Run)
                || (has_canary && !stopped.canary && next.is_none_or(|next| next.canary))
        };
        (self.awaits_health || !self.queued.is_empty())
            && stopped.job_create_index == self.create_index
            && stopped.desired_description != NOT_NEEDED
            && stopped.next.is_none_or(is_needed_by)
    }

    /// Returns true if a system job returns to the sticky disk of a stopped allocation when its node is in service again.
    fn keeps_system_disk(&self, stopped: &Allocation) -> bool {
        let job = &self.version.job;
        self.runs()
            && stopped.job_create_index == self.create_index
            && stopped.next.is_none()
            && job
                .group(&stopped.group)
                .filter(|group| job.kind_of(group) == JobType::System)
                .is_some_and(|group| group.ephemeral_disk.sticky || group.ephemeral_disk.migrate)
            && self
                .state
                .get::<WorkNode>(&stopped.node)
                .is_some_and(|node| !node.is_open())
    }

    fn delete_expired(&mut self, mut records: Vec<EndedRecord>, most: usize, delete: fn(&mut WorkState, WorkId)) {
        let is_purged = self.create_index == 0;
        let kept_ns = nanoseconds(if is_purged {
            limits::PURGED_RECORD_KEPT
        } else {
            limits::ENDED_RECORD_KEPT
        });
        let surplus = records.len().saturating_sub(most);
        if surplus > 0 {
            records.sort_by_key(|record| (record.indexes.modify, record.id));
        }
        for (position, record) in records.iter().enumerate() {
            let expiry_ns = self.state.plausible_ns(record.modify_ns).saturating_add(kept_ns);
            let is_collected = record.indexes.modify < self.state.memory.collected_index;
            if position >= surplus && expiry_ns > self.state.now_ns() && !is_collected {
                self.wake_at(expiry_ns);
            } else if self.may_write() {
                delete(self.state, record.id);
            }
        }
    }

    /// Keeps the newest versions, the newest stable one, and those of allocations that run or keep their place.
    fn delete_old_versions(&mut self, allocations: &[Arc<Allocation>]) {
        let old = self.state.versions_of(&self.key).rev().skip(limits::JOB_VERSIONS_KEPT);
        let mut old: BTreeSet<u64> = old.map(|version| version.version).collect();
        if old.is_empty() {
            return;
        }
        if let Some(stable) = self.state.versions_of(&self.key).rfind(|version| version.stable) {
            old.remove(&stable.version);
        }
        for allocation in allocations
            .iter()
            .filter(|one| one.job_create_index == self.create_index)
        {
            if allocation.desired == DesiredStatus::Run || allocation.may_run() {
                old.remove(&allocation.job_version);
            }
        }
        for number in old {
            self.state.remove::<JobVersion>(&(self.key.clone(), number));
        }
    }

    /// A service that is only scaled to 0 stays, and so does the job of a resource, which would otherwise run again.
    fn delete_ended_job(&mut self, allocations: &[Arc<Allocation>]) {
        let Some(job) = self
            .state
            .get::<JobRecord>(&self.key)
            .filter(|job| job.status == JobStatus::Dead)
            .cloned()
        else {
            return;
        };
        let is_done = matches!(self.version.job.kind, JobType::Batch | JobType::Sysbatch) && job.resource.is_none();
        let is_given_up = (self.version.stop || is_done) && !self.version.is_stopped_by_restore();
        if !is_given_up || self.is_cut_short || allocations.iter().any(|one| one.may_run()) {
            return;
        }
        let [ended_ns, submit_ns] = [job.status_ns, self.version.submit_ns].map(|ns| self.state.plausible_ns(ns));
        let expiry_ns = ended_ns
            .max(submit_ns)
            .saturating_add(nanoseconds(limits::ENDED_JOB_KEPT));
        if expiry_ns > self.state.now_ns() && job.indexes.modify >= self.state.memory.collected_index {
            self.wake_at(expiry_ns);
            return self.state.note_end(&job);
        }
        self.state.forget_job(&self.key);
        // The job was deleted for its age, so nobody watches its allocations any more.
        for allocation in allocations {
            if self.may_write() {
                self.state.remove::<Allocation>(&allocation.id);
            }
        }
    }
}
