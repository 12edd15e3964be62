//! The restore of all volumes of a job from one backup.
//!
//! Each volume is restored as a single one is. The job is stopped from before the first until after the last, so it never runs on a
//! mix of old and new volumes. If the restore ends in between, the job stays stopped until another one succeeds.
//!
//! A copy gets its volumes first and is stored last, so nobody can start it without them.

use revoada_core::text::{counted, enumerated};
use revoada_restic::Restic;
use revoada_scheduler::{
    HostData, JobCopy, NamespacedName, VolumeCommand, VolumeKey, VolumeRecord, WorkCommand, WorkNode, WorkState,
};

use crate::catalog::{BackupCatalog, StoredBackup};
use crate::job_backup::holds_host_data;
use crate::job_restore_plan::{JobVolumePlan, RestoredJob, record_of};
use crate::node::{BackupNode, ProgressReporter};
use crate::records::BackupRecords;
use crate::volume_backup::describe;
use crate::volume_restore::{files_of, possible_nodes, warnings_of};
use crate::{BackupChoice, BackupFailure, JobRestoreRequest, RestoreOutcome, RestoreReport};

/// The backup that a restore takes, with the volumes that it gives.
struct ChosenJobBackup<'a> {
    backup: &'a StoredBackup,
    plan: JobVolumePlan<'a>,
}

/// Returns the effects of a restore in place, for the user to confirm.
fn question(job: RestoredJob<'_>, chosen: &ChosenJobBackup<'_>) -> String {
    let RestoredJob { state, key } = job;
    let volumes = chosen.plan.volumes.iter().map(|planned| {
        let name = &planned.volume.name;
        let present = state.get::<VolumeRecord>(&planned.volume);
        match present.zip(state.get::<WorkNode>(&planned.to)) {
            Some((present, to)) if present.key.node != to.id => {
                format!("{name:?} (which moves from {} to {})", present.node_name, to.name)
            }
            _ => format!("{name:?}"),
        }
    });
    let mut sentences = vec![format!(
        "the backup of {} will replace all files of {}",
        chosen.backup.time(),
        enumerated(&Vec::from_iter(volumes))
    )];
    if state.stop_for_restore(key).is_some() {
        let mut groups = state
            .newest_version(key)
            .into_iter()
            .flat_map(|one| &one.job.task_groups);
        let has_disks = groups.any(|group| group.ephemeral_disk.sticky || group.ephemeral_disk.migrate);
        let disks = if has_disks {
            ", which empties its sticky disks"
        } else {
            ""
        };
        sentences.push(format!("the job {:?} will be stopped meanwhile{disks}", key.name));
    }
    let others = job.other_users(&chosen.plan);
    if !others.is_empty() {
        sentences.push(format!("these volumes are also those of {}", enumerated(&others)));
    }
    sentences.extend(chosen.plan.warnings.iter().cloned());
    sentences.join("; ")
}

impl BackupNode {
    pub async fn restore_job(
        &self,
        request: JobRestoreRequest,
        progress: &ProgressReporter,
    ) -> Result<RestoreOutcome, BackupFailure> {
        let (_, state) = self.require_jobs().await?;
        // A leader of 0.8.0 would delete the stopped job after a while.
        state.require_finished_upgrade("the restore of a job")?;
        let job = RestoredJob {
            state: &state,
            key: &request.job,
        };
        let copy = request.copy.as_ref().map(|copy| state.plan_copy(job.key, copy));
        let copy = copy.transpose()?;
        let records = BackupRecords::read(&*self.keyspace).await?;
        let restic = self.restic_for(request.backup.repository.clone(), &records)?;
        let catalog = BackupCatalog::read(&restic, &self.cluster).await?;
        let mut chosen = self.choose_for_job(job, &restic, &catalog, &request.backup.at).await?;
        if let Some(other) = job.other_data(&chosen.plan) {
            let effect = if copy.is_some() {
                "so the copy starts without those files"
            } else {
                "whose files stay as they are"
            };
            chosen
                .plan
                .warnings
                .push(format!("the backup does not have {other}, {effect}"));
        }
        if let Some(copy) = copy {
            let report = self.restore_as_copy(&restic, job, copy, chosen, progress).await?;
            return Ok(RestoreOutcome::Restored(report));
        }
        for data in state.host_data() {
            if holds_host_data(Some(job.key), &data) && data.place != HostData::STICKY_DISK {
                let kind = if data.is_share { "a network share" } else { "no volume" };
                let warning = format!("{} is {kind}, and stays as it is", data.place);
                chosen.plan.warnings.push(warning);
            }
        }
        self.try_restore(job, &chosen.plan)?;
        if !request.may_replace {
            return Ok(RestoreOutcome::Unconfirmed {
                backup: chosen.backup.head.id.clone(),
                question: question(job, &chosen),
            });
        }
        let report = self.restore_in_place(&restic, job.key, &chosen, progress).await?;
        Ok(RestoreOutcome::Restored(report))
    }

    /// Returns the newest backup that fits a choice, and has all volumes that the job had at its time.
    async fn choose_for_job<'a>(
        &self,
        job: RestoredJob<'_>,
        restic: &Restic,
        catalog: &'a BackupCatalog,
        choice: &BackupChoice,
    ) -> Result<ChosenJobBackup<'a>, BackupFailure> {
        let mut newest_gap = None;
        for backup in job.candidates(catalog, choice, self.now_ms()) {
            let records = backup.manifest(restic).await?.records;
            let sources = job.sources(backup, &records);
            if let Some(record) = job.lacking(&sources, &records) {
                let gap = format!("the backup of {} lacks {}", backup.time(), describe(record));
                newest_gap.get_or_insert(gap);
                continue;
            }
            let mut plan = job.plan(&sources, &possible_nodes(job.state))?;
            if plan.volumes.is_empty() {
                continue;
            }
            plan.warnings
                .extend(newest_gap.map(|gap| format!("{gap}, so an earlier one is used")));
            if !backup.is_own {
                let origin = format!("another cluster, {:?}, made this backup", backup.head.cluster_name);
                plan.warnings.push(origin);
            }
            return Ok(ChosenJobBackup { backup, plan });
        }
        let NamespacedName { namespace, name } = job.key;
        Err(match newest_gap {
            Some(gap) => BackupFailure::invalid(format!(
                "no such backup has all volumes of the job {name:?}: {gap}; `revoada volume restore` restores single volumes"
            )),
            None => {
                let what = format!("backup with volumes of the job {name:?} in the namespace {namespace:?}");
                catalog.none_fits(&what, choice)
            }
        })
    }

    /// Returns the scheduler's refusal of any volume, before the first one is replaced.
    fn try_restore(&self, job: RestoredJob<'_>, plan: &JobVolumePlan<'_>) -> Result<(), BackupFailure> {
        let (mut stopped, now_ns) = (WorkState::clone(job.state), self.now_ms().saturating_mul(1_000_000));
        if let Some(stop) = job.state.stop_for_restore(job.key) {
            stopped.execute(stop, now_ns)?;
        }
        for planned in &plan.volumes {
            let about = |refusal| BackupFailure::from(refusal).about(&format!("the volume {:?}", planned.volume.name));
            stopped.clone().execute(planned.command(true), now_ns).map_err(about)?;
        }
        Ok(())
    }

    /// Executes the command that `decide` returns for the newest state. Returns false if there is none.
    pub async fn execute_decided(
        &self,
        decide: impl FnOnce(&WorkState) -> Option<WorkCommand>,
    ) -> Result<bool, BackupFailure> {
        let (leader, state) = self.require_jobs().await?;
        let Some(command) = decide(&state) else {
            return Ok(false);
        };
        leader.cluster().execute(command).await?;
        Ok(true)
    }

    /// Restores the volumes of a plan, and adds each to the report.
    async fn fill_volumes(
        &self,
        restic: &Restic,
        plan: &JobVolumePlan<'_>,
        may_replace: bool,
        report: &mut RestoreReport,
        progress: &ProgressReporter,
    ) -> Result<(), BackupFailure> {
        for planned in &plan.volumes {
            let transfer = self.fill_volume(restic, planned, may_replace, progress).await?;
            report.volumes.push(files_of(&transfer));
            report.warnings.extend(warnings_of(planned.source, &transfer));
        }
        Ok(())
    }

    async fn restore_in_place(
        &self,
        restic: &Restic,
        job: &NamespacedName,
        chosen: &ChosenJobBackup<'_>,
        progress: &ProgressReporter,
    ) -> Result<RestoreReport, BackupFailure> {
        let (plan, mut report) = (&chosen.plan, chosen.report());
        progress.step("stopping the job");
        let has_stopped_it = self.execute_decided(|state| state.stop_for_restore(job)).await?;
        let filled = self.fill_volumes(restic, plan, true, &mut report, progress).await;
        let Err(failure) = filled else {
            let started = self.execute_decided(|state| state.start_after_restore(job)).await;
            let is_started =
                started.map_err(|failure| failure.about("the volumes are back, but the job did not start"))?;
            let changed =
                "somebody changed the job during the restore, so it may have run on a mix of old and new volumes";
            report
                .warnings
                .extend((has_stopped_it && !is_started).then(|| changed.to_owned()));
            return Ok(report);
        };
        if report.volumes.is_empty() {
            // An earlier attempt that has stopped the job may have left a mix.
            if has_stopped_it {
                let started = self.execute_decided(|state| state.start_after_restore(job)).await;
                started.map_err(|error| error.about(&format!("{failure}; and the job did not start again")))?;
            }
            return Err(failure);
        }
        let message = format!(
            "{failure}; the job stays stopped, because only {} of its {} came back; remove the cause, and run the command \
             again with --at {}",
            report.volumes.len(),
            counted(plan.volumes.len() as u64, "volume", "volumes"),
            report.backup
        );
        Err(BackupFailure::new(failure.kind, message))
    }

    async fn restore_as_copy(
        &self,
        restic: &Restic,
        job: RestoredJob<'_>,
        copy: JobCopy,
        mut chosen: ChosenJobBackup<'_>,
        progress: &ProgressReporter,
    ) -> Result<RestoreReport, BackupFailure> {
        for planned in &mut chosen.plan.volumes {
            let copied = copy.volume_for(&record_of(&planned.source.origin))?;
            planned.owner = copied.owner;
            planned.volume = VolumeKey {
                namespace: copy.job.namespace.clone(),
                name: copied.name,
                node: planned.to,
            };
        }
        let mut report = chosen.report();
        for path in copy.prepared_variables(job.state) {
            let warning =
                format!("the variable {path} exists, so the copy gets its secrets and not those of the original");
            report.warnings.push(warning);
        }
        let create = WorkCommand::CreateCopy(copy);
        WorkState::clone(job.state).execute(create.clone(), self.now_ms().saturating_mul(1_000_000))?;
        let mut outcome = self
            .fill_volumes(restic, &chosen.plan, false, &mut report, progress)
            .await;
        if outcome.is_ok() {
            outcome = self.execute_decided(|_| Some(create)).await.map(drop);
        }
        let Err(failure) = outcome else { return Ok(report) };
        for planned in chosen.plan.volumes.iter().take(report.volumes.len()) {
            // The scheduler refuses this if the copy was stored after all. Another attempt names a volume that stays.
            let delete = WorkCommand::Volume(VolumeCommand::Delete(planned.volume.clone()));
            drop(self.execute_decided(|_| Some(delete)).await);
        }
        Err(failure.about("the job was not copied"))
    }
}

impl ChosenJobBackup<'_> {
    /// Returns the report before any volume is restored.
    fn report(&self) -> RestoreReport {
        RestoreReport {
            backup: self.backup.head.id.clone(),
            time: self.backup.time(),
            warnings: self.plan.warnings.clone(),
            ..RestoreReport::default()
        }
    }
}
