//! The writer: groups concurrent writes.
//!
//! Each change needs a reload of systemd, which takes longer the more unit files there are. So requests that arrive
//! while a group is being written form the next one, and a thousand units share a reload. Within a group, the changes
//! of a request keep their order and stop at the first failure; changes that systemd refuses are undone, including
//! their files. Rejected: a reload after a pause in writes. A single write would wait for no reason.

use std::sync::Arc;

use futures::StreamExt as _;
use revoada_core::error::ErrorChain;
use revoada_core::keyspace::Revision;
use revoada_store::StoreError;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot};
use tokio::task::JoinSet;

use super::connection::{SystemdBridgeState, SystemdConnection};
use super::deferred_jobs::{DeferredJob, have_done};
use super::document::DesiredUnit;
use super::edits::UnitFileEdit;
use super::follow::look_again;
use super::foreign_units::{alone_in, conflict, is_changed, look_at, theirs};
use super::manager::{SystemdClient, UnitOperation};
use super::names::{is_template, kind_of};
use super::refusal::ManagerError;
use super::resource_locks::ResourceLocks;
use super::unit_records::{UnitRecords, id_of};
use crate::limits::{SYSTEMD_CALLS_MAX, SYSTEMD_GROUP_CHANGES};

/// Change of one resource.
pub(super) struct UnitChange {
    /// Present document; none if the resource is new.
    pub(super) before: Option<Arc<DesiredUnit>>,
    /// New document; none to delete the resource.
    pub(super) after: Option<Arc<DesiredUnit>>,
    /// The unit is enabled in systemd now, whatever its document says.
    pub(super) is_enabled: bool,
    /// Precondition: the resource has this revision, or does not exist (`Some(None)`). `None` accepts any state.
    pub(super) expected: Option<Option<Revision>>,
    /// Excludes concurrent changes of the resource.
    pub(super) _turn: OwnedMutexGuard<()>,
}

/// Changes that are made in order.
pub(super) struct UnitWriteRequest {
    pub(super) changes: Vec<UnitChange>,
    pub(super) answer: oneshot::Sender<UnitWriteResult>,
}

/// Result of a request: the revisions of its successful changes, and the error that stopped it.
pub(super) struct UnitWriteResult {
    pub(super) done: Vec<Revision>,
    pub(super) failed: Option<StoreError>,
}

/// Writes all changes of the bridge.
pub(super) struct UnitWriter {
    pub(super) shared: Arc<SystemdBridgeState>,
    pub(super) book: Arc<UnitRecords>,
    pub(super) turns: Arc<ResourceLocks>,
}

/// An operation, and the name of its unit.
type UnitJob = (UnitOperation, String);

/// Progress of one change.
struct UnitChangeStep {
    request: usize,
    change: UnitChange,
    /// Edit that restores its files, once they were written.
    undo: Option<UnitFileEdit>,
    /// Its unit was enabled or disabled.
    is_switched: bool,
    /// Units for which a job was queued.
    acted: Vec<String>,
    failed: Option<StoreError>,
    /// An earlier change of the same request failed.
    is_left_out: bool,
}

impl UnitChangeStep {
    /// Returns the jobs that undo the queued ones. A new unit stops; the unit of a drop-in only restarts.
    fn rollback_jobs(&self) -> Vec<UnitJob> {
        let (before, after) = (self.change.before.as_ref(), self.change.after.as_ref());
        if after.or(before).is_some_and(|wanted| wanted.is_drop_in()) {
            let is_extended = |unit: &&String| before.into_iter().chain(after).any(|drop_in| drop_in.unit == **unit);
            let restarted = self.acted.iter().filter(is_extended);
            return restarted
                .map(|unit| (UnitOperation::TryRestart, unit.clone()))
                .collect();
        }
        let verb = match before {
            Some(_) => UnitOperation::TryRestart,
            None => UnitOperation::Stop,
        };
        let acted_on = after.filter(|_| !self.acted.is_empty());
        acted_on.map(|after| (verb, after.unit.clone())).into_iter().collect()
    }

    /// Returns true if the change has queued the stop of this unit, and is not rolled back.
    fn has_stopped(&self, unit: &str) -> bool {
        let stops = |after: &DesiredUnit| after.active == Some(false) && after.unit == unit;
        self.goes_on() && !self.acted.is_empty() && self.change.after.as_deref().is_some_and(stops)
    }

    const fn goes_on(&self) -> bool {
        self.failed.is_none() && !self.is_left_out
    }

    fn text_changes(&self) -> bool {
        let text = |wanted: &Option<Arc<DesiredUnit>>| wanted.as_ref().map(|wanted| wanted.file.text.clone());
        text(&self.change.before) != text(&self.change.after)
    }

    /// Returns the present document of a drop-in that moves to another unit.
    fn moved_from(&self) -> Option<&DesiredUnit> {
        let after = self.change.after.as_ref()?;
        self.change.before.as_deref().filter(|before| before.unit != after.unit)
    }

    /// Returns the edit of unit files that makes the change.
    fn edit(&self) -> UnitFileEdit {
        let name = |wanted: &Arc<DesiredUnit>| wanted.file.name.clone();
        let after = self.change.after.as_ref();
        let stays = after.map(name);
        UnitFileEdit {
            write: after.map(|after| after.file.clone()).into_iter().collect(),
            // A drop-in may now extend another unit.
            remove: self
                .change
                .before
                .as_ref()
                .map(name)
                .filter(|before| stays.as_ref() != Some(before))
                .into_iter()
                .collect(),
        }
    }
}

impl UnitWriter {
    pub(super) async fn run(self, mut requests: mpsc::Receiver<UnitWriteRequest>) {
        let mut waiting = JoinSet::new();
        while let Some(first) = requests.recv().await {
            let mut group = vec![first];
            let mut changes = group[0].changes.len();
            while changes < SYSTEMD_GROUP_CHANGES
                && let Ok(next) = requests.try_recv()
            {
                changes += next.changes.len();
                group.push(next);
            }
            let (manager, later) = self.write(group).await;
            while waiting.try_join_next().is_some() {}
            if let Some(manager) = manager.filter(|_| !later.is_empty()) {
                let (book, turns) = (Arc::clone(&self.book), Arc::clone(&self.turns));
                waiting.spawn(have_done(manager, book, turns, later));
            }
        }
    }

    /// Writes a group. Returns the jobs for which systemd has no room yet.
    async fn write(&self, requests: Vec<UnitWriteRequest>) -> (Option<SystemdClient>, Vec<DeferredJob>) {
        let _files = self.shared.files.lock().await;
        let mut answers = Vec::with_capacity(requests.len());
        let mut steps = Vec::new();
        for (request, UnitWriteRequest { changes, answer }) in requests.into_iter().enumerate() {
            answers.push((
                answer,
                UnitWriteResult {
                    done: Vec::new(),
                    failed: None,
                },
            ));
            steps.extend(changes.into_iter().map(|change| UnitChangeStep {
                request,
                change,
                undo: None,
                is_switched: false,
                acted: Vec::new(),
                failed: None,
                is_left_out: false,
            }));
        }
        let (mut manager, mut later) = (None, Vec::new());
        let connected = match self.shared.connected() {
            Ok(connected) => alone_in(connected.folder.path()).await.map(|alone| (connected, alone)),
            Err(error) => Err(error),
        };
        match connected {
            Ok((connected, _alone)) => {
                manager = Some(connected.manager.clone());
                let mut group = UnitWriteGroup {
                    writer: self,
                    connected,
                    steps,
                    has_reloaded: false,
                    later: Vec::new(),
                };
                group.run().await;
                (steps, later) = (group.steps, group.later);
            }
            Err(error) => {
                for step in &mut steps {
                    step.failed = Some(StoreError::unavailable(&error));
                }
            }
        }
        for step in steps {
            let answer = &mut answers[step.request].1;
            if answer.failed.is_some() || step.is_left_out {
                continue;
            }
            match step.failed.map_or_else(|| self.write_down(&step.change), Err) {
                Ok(revision) => answer.done.push(revision),
                Err(error) => answer.failed = Some(error),
            }
        }
        for (sender, answer) in answers {
            // The caller has stopped waiting for the answer.
            let _ = sender.send(answer);
        }
        (manager, later)
    }

    fn write_down(&self, change: &UnitChange) -> Result<Revision, StoreError> {
        match (&change.before, &change.after) {
            (before, Some(after)) => {
                let is_new_text = before
                    .as_ref()
                    .is_some_and(|before| before.file.text != after.file.text);
                self.book.applied(after, is_new_text && !self.shared.auto_reload)
            }
            (Some(before), None) => self.book.removed(before),
            (None, None) => Err(StoreError::invalid(
                "the change has neither a current nor a desired unit",
            )),
        }
    }
}

/// State of one group while it is written.
struct UnitWriteGroup<'a> {
    writer: &'a UnitWriter,
    connected: SystemdConnection,
    steps: Vec<UnitChangeStep>,
    has_reloaded: bool,
    /// Jobs for which systemd has no room yet.
    later: Vec<DeferredJob>,
}

impl UnitWriteGroup<'_> {
    async fn run(&mut self) {
        self.refuse_changed().await;
        self.refuse_theirs().await;
        self.disable().await;
        self.write_files().await;
        self.enable().await;
        self.reload().await;
        self.refuse_broken().await;
        self.act().await;
        self.take_back().await;
    }

    fn fail(&mut self, index: usize, error: StoreError) {
        let request = self.steps[index].request;
        self.steps[index].failed = Some(error);
        for later in &mut self.steps[index + 1..] {
            later.is_left_out |= later.request == request;
        }
    }

    fn fail_all(&mut self, error: &ManagerError) {
        for index in 0..self.steps.len() {
            if self.steps[index].goes_on() {
                self.fail(index, error.clone().into());
            }
        }
    }

    /// Returns the steps that are still under way and for which `choose` returns a value.
    fn chosen<T>(&self, choose: impl Fn(&UnitChangeStep) -> Option<T>) -> Vec<(usize, T)> {
        let steps = self.steps.iter().enumerate().filter(|(_, step)| step.goes_on());
        steps.filter_map(|(index, step)| Some((index, choose(step)?))).collect()
    }

    /// Refuses changes of resources that are not in the expected state any more: another process may have written them.
    async fn refuse_changed(&mut self) {
        let compared = self.chosen(|step| {
            let (before, after) = (&step.change.before, &step.change.after);
            let one = before.as_ref().or(after.as_ref())?;
            let file = one.file.name.clone();
            Some((file, one.reference.clone(), step.change.expected?, before.clone()))
        });
        let files = compared.iter().map(|(_, (file, ..))| file.clone()).collect();
        let places = look_at(&self.connected.folder, files).await;
        let changed = compared.iter().zip(&places);
        let changed: Vec<_> = changed
            .filter(|((_, (.., before)), place)| is_changed(place, before.as_deref()))
            .map(|(one, _)| one)
            .collect();
        if changed.is_empty() {
            return;
        }
        // A caller that is refused then finds the state that it did not know.
        look_again(&self.connected.folder, &self.writer.book).await;
        let refused = changed.into_iter().map(|(index, (_, reference, expected, _))| {
            let actual = self.writer.book.revision_of(reference);
            (*index, conflict(reference.clone(), *expected, actual))
        });
        for (index, error) in refused.collect::<Vec<_>>() {
            self.fail(index, error);
        }
    }

    async fn refuse_theirs(&mut self) {
        let new = self.chosen(|step| match (&step.change.before, &step.change.after) {
            (None, Some(after)) => Some(Arc::clone(after)),
            _ => None,
        });
        let wanted: Vec<Arc<DesiredUnit>> = new.iter().map(|(_, wanted)| Arc::clone(wanted)).collect();
        for ((index, _), refusal) in new.iter().zip(theirs(&self.connected, &wanted).await) {
            if let Some(refusal) = refusal {
                self.fail(*index, refusal);
            }
        }
    }

    /// Disables units that are deleted, or that should not be enabled any more.
    async fn disable(&mut self) {
        let units = self.chosen(|step| {
            let before = step.change.before.as_ref().filter(|_| step.change.is_enabled)?;
            let stays = step.change.after.as_ref().is_some_and(|after| after.enabled);
            (!stays).then(|| before.unit.clone())
        });
        let runtime = self.connected.is_runtime;
        let manager = self.connected.manager.clone();
        for (index, unit) in units {
            match manager.disable(&[&unit], runtime).await {
                // Somebody removed its file.
                Ok(()) | Err(ManagerError::NoSuchUnit { .. }) => self.steps[index].is_switched = true,
                Err(error) => self.fail(index, error.into()),
            }
        }
    }

    async fn write_files(&mut self) {
        let edits = self.chosen(|step| Some(step.edit()));
        let folder = self.connected.folder.clone();
        let (indices, edits): (Vec<usize>, Vec<UnitFileEdit>) = edits.into_iter().unzip();
        let Ok(written) = tokio::task::spawn_blocking(move || folder.edit(&edits)).await else {
            // The tokio runtime shuts down.
            for index in indices {
                self.fail(
                    index,
                    StoreError::outcome_unknown("revoada stopped while it was writing unit files"),
                );
            }
            return;
        };
        for (index, undo) in indices.into_iter().zip(written) {
            match undo {
                Ok(undo) => self.steps[index].undo = Some(undo).filter(|undo| !undo.is_empty()),
                Err(error) if self.steps[index].goes_on() => self.fail(index, error.into()),
                Err(_) => {}
            }
        }
    }

    async fn enable(&mut self) {
        let units = self.chosen(|step| {
            let after = step.change.after.as_ref().filter(|after| after.enabled)?;
            (step.text_changes() || !step.change.is_enabled).then(|| after.unit.clone())
        });
        if units.is_empty() {
            return;
        }
        for (index, _) in &units {
            self.steps[*index].is_switched = true;
        }
        let runtime = self.connected.is_runtime;
        let manager = self.connected.manager.clone();
        let names: Vec<&str> = units.iter().map(|(_, unit)| &**unit).collect();
        if manager.enable(&names, runtime).await.is_ok() {
            return;
        }
        // One of them is the cause; enabling them one by one finds it.
        for (index, unit) in &units {
            if let Err(error) = manager.enable(&[unit], runtime).await {
                self.fail(*index, error.into());
            }
        }
    }

    async fn reload(&mut self) {
        let has_written = self.steps.iter().any(|step| step.goes_on() && step.undo.is_some());
        if !has_written || !self.writer.shared.auto_reload {
            return;
        }
        match self.writer.shared.reload(&self.connected.manager).await {
            Ok(()) => self.has_reloaded = true,
            Err(error) => self.fail_all(&error),
        }
    }

    /// Refuses units that systemd cannot load, and records the state of the others before they start.
    async fn refuse_broken(&mut self) {
        let written = self.chosen(|step| {
            let after = step.change.after.as_ref()?;
            (step.undo.is_some() && !is_template(&after.unit)).then(|| (after.unit.clone(), after.is_drop_in()))
        });
        if written.is_empty() {
            return;
        }
        let names: Vec<&str> = written.iter().map(|(_, (unit, _))| &**unit).collect();
        let listed = match self.connected.manager.look_up(&names).await {
            Ok(listed) => listed,
            Err(error) => return self.fail_all(&error),
        };
        for (index, (unit, is_drop_in)) in &written {
            let Some(found) = listed.iter().find(|listed| listed.unit == *unit) else {
                continue;
            };
            if found.is_broken() {
                let what = format!("systemd cannot load {unit} ({}); see journalctl -u {unit}", found.load);
                self.fail(*index, StoreError::invalid(what));
            } else if !is_drop_in {
                self.writer.book.expect(found);
            }
        }
    }

    /// Queues the start, restart or stop of units, in their order. The outcome appears in their status.
    async fn act(&mut self) {
        let jobs = self.chosen(|step| Some([self.verb(step), self.restart_of_former_unit(step)]));
        let wanted: Vec<(usize, UnitJob)> = jobs
            .into_iter()
            .flat_map(|(index, jobs)| jobs.into_iter().flatten().map(move |job| (index, job)))
            .collect();
        let verbs = self.job_sequence(&wanted).await;
        // All jobs are queued before systemd runs the first: so none waits for the start of another unit.
        let queue = |(_, (verb, unit)): &(usize, UnitJob)| {
            let (manager, verb, unit) = (self.connected.manager.clone(), *verb, unit.clone());
            async move { manager.try_queue(verb, &unit).await.map(|job| job.is_some()) }
        };
        let queued: Vec<_> = verbs.iter().map(queue).collect();
        let queued: Vec<_> = futures::stream::iter(queued)
            .buffered(SYSTEMD_CALLS_MAX)
            .collect()
            .await;
        for ((index, (verb, unit)), queued) in verbs.into_iter().zip(queued) {
            let is_former = self.steps[index].moved_from().is_some_and(|before| before.unit == unit);
            match queued {
                Ok(true) => self.steps[index].acted.push(unit),
                Ok(false) if self.steps[index].goes_on() => self.later.push(DeferredJob {
                    verb,
                    unit,
                    wanted: self.steps[index].change.after.clone(),
                }),
                Ok(false) => {}
                // A running unit may be masked, lack its file or refuse restarts, which must not fail the move.
                Err(error @ (ManagerError::NoSuchUnit { .. } | ManagerError::Refused { .. })) if is_former => {
                    tracing::warn!(error = %ErrorChain(&error), unit, "cannot restart the unit that a drop-in previously extended");
                }
                Err(error) if self.steps[index].goes_on() => self.fail(index, error.into()),
                Err(_) => {}
            }
        }
    }

    /// Returns the jobs to queue for the wanted ones, in order, each with the index of its step.
    async fn job_sequence(&self, wanted: &[(usize, UnitJob)]) -> Vec<(usize, UnitJob)> {
        let mut verbs = Vec::new();
        let is_stopped = |unit: &String| {
            let stops = |(_, job): &(usize, UnitJob)| job.0 == UnitOperation::Stop && job.1 == *unit;
            wanted.iter().any(stops) || self.steps.iter().any(|step| step.has_stopped(unit))
        };
        for (index, job) in wanted {
            // The restart for a drop-in would replace the stop.
            if job.0 == UnitOperation::TryRestart && is_stopped(&job.1) {
                continue;
            }
            let services = self.services_in_the_way(job, &self.steps[*index].acted).await;
            let for_service = |verb, service: &String| (*index, (verb, service.clone()));
            // A single restart could be over before the socket's job arrives. The last job replaces an unfinished stop.
            verbs.extend(services.iter().map(|service| for_service(UnitOperation::Stop, service)));
            verbs.push((*index, job.clone()));
            let running = services.iter().filter(|service| !is_stopped(service));
            verbs.extend(running.map(|service| for_service(UnitOperation::Restart, service)));
        }
        verbs
    }

    /// Returns the running services of this bridge whose socket a job starts. systemd refuses to start a socket while its
    /// service runs, unless a job stops that first. A service in `acted` counts as running: it may be in mid-restart.
    async fn services_in_the_way(&self, (verb, unit): &UnitJob, acted: &[String]) -> Vec<String> {
        let book = &self.writer.book;
        let is_active = |unit: &str| book.status(unit).is_some_and(|status| status.is_active());
        let starts = match verb {
            UnitOperation::Stop => return Vec::new(),
            UnitOperation::TryRestart => is_active(unit),
            UnitOperation::Start | UnitOperation::Restart | UnitOperation::ReloadOrRestart => true,
        };
        if kind_of(unit) != Some("Socket") {
            return Vec::new();
        }
        // After an error the socket's own job fails too, and reports it.
        let properties = self.connected.manager.properties(unit).await;
        let mut services = properties.map(|found| found.texts("Triggers")).unwrap_or_default();
        services.retain(|service| book.wanted(service).is_some());
        services.retain(|service| acted.contains(service) || (starts && is_active(service)));
        services
    }

    /// Returns the job for the unit that a drop-in leaves: the same as if the drop-in were deleted.
    fn restart_of_former_unit(&self, step: &UnitChangeStep) -> Option<UnitJob> {
        let before = step.moved_from()?;
        // The unit may be gone by now, which must not fail the move.
        let is_active = self.writer.book.status(&before.unit)?.is_active();
        (before.restart && is_active && self.has_reloaded).then(|| (UnitOperation::TryRestart, before.unit.clone()))
    }

    fn verb(&self, step: &UnitChangeStep) -> Option<UnitJob> {
        let after = step.change.after.as_ref();
        let Some(after) = after.filter(|after| !after.is_drop_in()) else {
            // The drop-in was created, changed, moved or deleted.
            let drop_in = after.or(step.change.before.as_ref())?;
            let status = self.writer.book.status(&drop_in.unit);
            let moves_to_active = step.moved_from().is_some() && status.is_some_and(|status| status.is_active());
            let restarts = drop_in.is_drop_in() && drop_in.restart && (step.text_changes() || moves_to_active);
            return (restarts && self.has_reloaded).then(|| (UnitOperation::TryRestart, drop_in.unit.clone()));
        };
        let status = self.writer.book.status(&after.unit).unwrap_or_default();
        // Without a reload, systemd would restart the unit with its old definition.
        let is_new_text = step.text_changes() && step.change.before.is_some() && self.has_reloaded;
        // A restart would also stop the units in a slice or of a target; the reload is enough for both.
        let restarts = is_new_text && !matches!(&*after.reference.kind, "Slice" | "Target");
        let verb = match after.active {
            Some(true) if restarts => UnitOperation::Restart,
            Some(true) if status.is_missed(after) || (step.text_changes() && !status.is_active()) => {
                UnitOperation::Start
            }
            Some(false) if status.is_active() => UnitOperation::Stop,
            None if restarts && status.is_active() => UnitOperation::TryRestart,
            _ => return None,
        };
        (!is_template(&after.unit)).then(|| (verb, after.unit.clone()))
    }

    /// Undoes the steps that failed, and those that were skipped because of them.
    async fn take_back(&mut self) {
        let mut undone = Vec::new();
        for step in self.steps.iter_mut().filter(|step| !step.goes_on()) {
            if let Some(after) = &step.change.after {
                self.writer.book.forget_expected(&id_of(after));
            }
            // If the outcome is unknown, the state is read when systemd answers again.
            if !matches!(step.failed, Some(StoreError::OutcomeUnknown(_))) {
                undone.extend(step.undo.take());
            }
        }
        let has_undone = !undone.is_empty();
        if has_undone {
            let folder = self.connected.folder.clone();
            let restored = tokio::task::spawn_blocking(move || folder.edit(&undone)).await;
            for error in restored.unwrap_or_default().into_iter().filter_map(Result::err) {
                tracing::error!(
                    error = %ErrorChain(&error),
                    "cannot roll back the change to a unit file that systemd rejected"
                );
            }
        }
        self.enable_as_before().await;
        if !has_undone {
            return;
        }
        if self.has_reloaded
            && let Err(error) = self.writer.shared.reload(&self.connected.manager).await
        {
            tracing::warn!(error = %ErrorChain(&error), "systemd did not reload the unit files after a rollback");
        }
        let undone = self.steps.iter().enumerate().filter(|(_, step)| !step.goes_on());
        let wanted: Vec<(usize, UnitJob)> = undone
            .flat_map(|(index, step)| step.rollback_jobs().into_iter().map(move |job| (index, job)))
            .collect();
        for (_, (verb, unit)) in &self.job_sequence(&wanted).await {
            if let Err(error) = self.connected.manager.queue(*verb, unit).await {
                tracing::warn!(
                    error = %ErrorChain(&error),
                    unit,
                    "a unit whose change was rolled back may still be running"
                );
            }
        }
    }

    /// Restores the enabled state of units. Only of those that this group has changed: others may belong to somebody
    /// else.
    async fn enable_as_before(&self) {
        let (manager, runtime) = (&self.connected.manager, self.connected.is_runtime);
        let is_taken_back = |step: &&UnitChangeStep| {
            step.is_switched && !step.goes_on() && !matches!(step.failed, Some(StoreError::OutcomeUnknown(_)))
        };
        for step in self.steps.iter().filter(is_taken_back) {
            let done = match (&step.change.before, &step.change.after) {
                (Some(before), _) if step.change.is_enabled => {
                    manager.enable(&[&before.unit], runtime).await.map(|_| ())
                }
                (_, Some(after)) if after.enabled => manager.disable(&[&after.unit], runtime).await,
                _ => Ok(()),
            };
            if let Err(error) = done {
                tracing::warn!(error = %ErrorChain(&error), "a unit that systemd rejected may still be enabled");
            }
        }
    }
}
