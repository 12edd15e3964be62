//! The systemd side of the bridge: compares the desired with the present state, and plans the changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use revoada_core::keyspace::Revision;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};
use revoada_store::{
    ApplyAction, ApplyResult, Capabilities, Capability, HealthCheck, MirrorKeyspace, NotFound, StoreError,
    StoredResource,
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::connection::{SystemdBridgeState, SystemdConnection, SystemdLink};
use super::document::{DROP_IN, DesiredUnit};
use super::follow::look_again;
use super::foreign_units::{conflict, is_changed, look_at, not_ours, theirs};
use super::manager::UnitOperation;
use super::names::is_template;
use super::refusal::ManagerError;
use super::resource_locks::{ResourceLock, ResourceLocks};
use super::unit_records::{UnitCounts, UnitRecords, id_of, id_of_reference, without_status};
use super::units::{UnitFileError, UnitFileOwnership};
use super::writer::{UnitChange, UnitWriteRequest, UnitWriteResult};
use crate::bridge::{BridgePeer, BridgeWriteOptions};
use crate::limits::SYSTEMD_CALLS_MAX;

/// Peer for one systemd.
pub struct SystemdPeer {
    pub(super) shared: Arc<SystemdBridgeState>,
    pub(super) book: Arc<UnitRecords>,
    pub(super) turns: Arc<ResourceLocks>,
    pub(super) writer: mpsc::Sender<UnitWriteRequest>,
    /// The follower and the writer; they are aborted with the backend.
    pub(super) _tasks: JoinSet<()>,
}

/// Plan for one resource.
struct PlannedUnitChange {
    wanted: Arc<DesiredUnit>,
    action: ApplyAction,
    /// Change to make, or the present revision if there is nothing to do.
    change: Result<UnitChange, Revision>,
}

impl SystemdPeer {
    fn wanted(&self, resource: &Resource) -> Result<Arc<DesiredUnit>, StoreError> {
        let wanted = DesiredUnit::of(resource);
        let wanted = wanted.map_err(|refusal| {
            StoreError::invalid_because(format_args!("{} is not a valid unit", resource.reference), refusal)
        })?;
        Ok(Arc::new(wanted))
    }

    /// Returns for each unit that this bridge wrote if systemd has it enabled. For units without that state the
    /// document decides; for others the result is false.
    async fn enabled(&self, connected: &SystemdConnection, wanted: &[Arc<DesiredUnit>]) -> Vec<bool> {
        let ask = |wanted: &Arc<DesiredUnit>| {
            let before = self.book.wanted(&id_of(wanted));
            let manager = connected.manager.clone();
            async move {
                let Some(before) = before.filter(|before| !before.is_drop_in() && before.is_installed()) else {
                    return false;
                };
                // The enabled instances of a template are not listed with it.
                if is_template(&before.unit) {
                    return before.enabled;
                }
                match manager.file_state(&before.unit).await.as_deref() {
                    Ok("enabled" | "enabled-runtime") => true,
                    Ok("disabled") => false,
                    _ => before.enabled,
                }
            }
        };
        let asked: Vec<_> = wanted.iter().map(ask).collect();
        stream::iter(asked).buffered(SYSTEMD_CALLS_MAX).collect().await
    }

    /// Plans the change that makes `wanted` the present state.
    fn plan(
        &self,
        wanted: &Arc<DesiredUnit>,
        place: Result<UnitFileOwnership, UnitFileError>,
        is_enabled: bool,
        turn: ResourceLock,
    ) -> Result<PlannedUnitChange, StoreError> {
        let id = id_of(wanted);
        let revision = self.book.revision_of(&wanted.reference);
        let before = self.book.wanted(&id);
        let place = place?;
        if place == UnitFileOwnership::Theirs {
            return Err(not_ours(&wanted.unit));
        }
        let (action, is_done) = match (&before, revision) {
            // A slice exists as soon as a unit refers to it; its owner is checked later. An unknown file of this bridge
            // was left by an apply that got no answer.
            (None, Some(_)) if wanted.reference.kind != "Slice" && place == UnitFileOwnership::Free => {
                return Err(not_ours(&wanted.unit));
            }
            (None, _) => (ApplyAction::Created, false),
            (Some(before), _) if !before.is_same(wanted) => (ApplyAction::Updated, false),
            // Somebody edited or removed the file.
            (Some(before), _) if place != UnitFileOwnership::Ours(before.file.clone()) => (ApplyAction::Updated, false),
            // Somebody enabled, disabled, started or stopped the unit.
            (Some(_), _) if is_enabled != wanted.enabled => (ApplyAction::Updated, false),
            (Some(_), _) => {
                let status = self.book.status(&id).unwrap_or_default();
                match wanted.active {
                    // An earlier apply may have written the file and got no further.
                    Some(true) if status.never_ran() => (ApplyAction::Unchanged, false),
                    Some(true) if status.is_missed(wanted) => (ApplyAction::Updated, false),
                    Some(false) if status.is_active() => (ApplyAction::Updated, false),
                    _ => (ApplyAction::Unchanged, true),
                }
            }
        };
        Ok(PlannedUnitChange {
            change: match revision.filter(|_| is_done) {
                Some(revision) => Err(revision),
                None => Ok(UnitChange {
                    before,
                    after: Some(Arc::clone(wanted)),
                    is_enabled,
                    expected: None,
                    _turn: turn,
                }),
            },
            wanted: Arc::clone(wanted),
            action,
        })
    }

    /// Writes these documents, all of different resources, in order up to the first failure.
    async fn write(
        &self,
        wanted: &[Arc<DesiredUnit>],
        expected: Option<Option<Revision>>,
        is_dry_run: bool,
    ) -> (Vec<ApplyResult>, Option<StoreError>) {
        let connected = match self.shared.connected() {
            Ok(connected) => connected,
            Err(error) => return (Vec::new(), Some(error)),
        };
        let ids: Vec<String> = wanted.iter().map(|wanted| id_of(wanted)).collect();
        let turns = self.turns.take_all(&ids).await;
        let files = wanted.iter().map(|wanted| wanted.file.name.clone()).collect();
        let places = look_at(&connected.folder, files).await;
        let enabled = self.enabled(&connected, wanted).await;
        let mut planned = Vec::with_capacity(wanted.len());
        let mut refused = None;
        for (((wanted, turn), place), is_enabled) in wanted.iter().zip(turns).zip(places).zip(enabled) {
            let is_expected = self.expect(&wanted.reference, expected);
            match is_expected.and_then(|()| self.plan(wanted, place, is_enabled, turn)) {
                Ok(mut one) => {
                    if let Ok(change) = &mut one.change {
                        change.expected = expected;
                    }
                    planned.push(one);
                }
                Err(error) => {
                    refused = Some(error);
                    break;
                }
            }
        }
        if is_dry_run {
            return self.foretell(&connected, &planned, refused).await;
        }
        let mut told = Vec::with_capacity(planned.len());
        let mut changes = Vec::new();
        for one in planned {
            told.push((one.wanted, one.action, one.change.as_ref().err().copied()));
            changes.extend(one.change.ok());
        }
        let answer = self.submit(changes).await;
        let mut revisions = answer.done.into_iter();
        let mut applied = Vec::with_capacity(told.len());
        for (wanted, action, revision) in told {
            let Some(revision) = revision.or_else(|| revisions.next()) else {
                return (applied, answer.failed.or_else(|| Some(ends())));
            };
            applied.push(ApplyResult {
                reference: wanted.reference.clone(),
                action,
                revision,
            });
        }
        // Results are missing only if the runtime shuts down.
        let is_whole = applied.len() == wanted.len();
        (applied, refused.or_else(|| (!is_whole).then(ends)))
    }

    /// Returns the result of a dry run, which also checks that new units could be created.
    async fn foretell(
        &self,
        connected: &SystemdConnection,
        planned: &[PlannedUnitChange],
        refused: Option<StoreError>,
    ) -> (Vec<ApplyResult>, Option<StoreError>) {
        let new = planned.iter().filter(|one| one.action == ApplyAction::Created);
        let new: Vec<Arc<DesiredUnit>> = new.map(|one| Arc::clone(&one.wanted)).collect();
        if let Some(refusal) = theirs(connected, &new).await.into_iter().flatten().next() {
            return (Vec::new(), Some(refusal));
        }
        let applied = planned.iter().map(|one| ApplyResult {
            reference: one.wanted.reference.clone(),
            action: one.action,
            revision: match (one.action, &one.change) {
                (ApplyAction::Unchanged, Err(revision)) => *revision,
                _ => self.book.mirror.revision(),
            },
        });
        (applied.collect(), refused)
    }

    /// Refuses a change if the caller expects another revision.
    fn expect(&self, reference: &ResourceRef, expected: Option<Option<Revision>>) -> Result<(), StoreError> {
        let actual = self.book.revision_of(reference);
        match expected {
            Some(expected) if expected != actual => Err(conflict(reference.clone(), expected, actual)),
            _ => Ok(()),
        }
    }

    async fn submit(&self, changes: Vec<UnitChange>) -> UnitWriteResult {
        if changes.is_empty() {
            return UnitWriteResult {
                done: Vec::new(),
                failed: None,
            };
        }
        let (answer, answered) = oneshot::channel();
        let sent = self.writer.send(UnitWriteRequest { changes, answer }).await;
        match sent {
            Ok(()) => answered.await.unwrap_or_else(|_| UnitWriteResult {
                done: Vec::new(),
                failed: Some(ends()),
            }),
            Err(_) => UnitWriteResult {
                done: Vec::new(),
                failed: Some(StoreError::unavailable("the systemd backend was closed")),
            },
        }
    }

    /// Stops a unit before its deletion, however long that takes.
    async fn stop(&self, unit: &str) -> Result<(), StoreError> {
        let manager = self.shared.connected()?.manager;
        let listed = manager.look_up(&[unit]).await?;
        if !listed.iter().any(|one| one.is_active() || one.has_job) {
            return Ok(());
        }
        match manager.run(UnitOperation::Stop, unit).await {
            // A unit that exceeded its stop timeout was killed, which is enough.
            Ok(result) if result.is_done() => Ok(()),
            // The mount is in use, or somebody started the unit meanwhile.
            Ok(result) => Err(StoreError::unavailable(format_args!(
                "{unit} could not be stopped ({}), and was not deleted",
                result.name()
            ))),
            Err(ManagerError::NoSuchUnit { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[async_trait]
impl BridgePeer for SystemdPeer {
    fn name(&self) -> &'static str {
        super::NAME
    }

    fn capabilities(&self) -> Capabilities {
        use Capability::{CompareAndSet, Durable, ReadAtRevision, Restore, Snapshot, Watch, WatchResume};
        Capabilities::of(&[
            CompareAndSet,
            ReadAtRevision,
            Watch,
            WatchResume,
            Snapshot,
            Restore,
            Durable,
        ])
    }

    fn place(&self, given: &ResourceRef) -> Option<ResourceRef> {
        (!given.namespace.is_empty()).then(|| ResourceRef {
            namespace: String::new(),
            ..given.clone()
        })
    }

    /// Slices contain other units, targets group them, and drop-ins configure them.
    fn rank(&self, reference: &ResourceRef) -> u8 {
        u8::from(!matches!(&*reference.kind, "Slice" | "Target" | DROP_IN))
    }

    fn check(&self, resource: &Resource) -> Result<(), StoreError> {
        self.wanted(resource).map(|_| ())
    }

    async fn apply(
        &self,
        resource: &Resource,
        there: Option<&StoredResource>,
        how: BridgeWriteOptions,
    ) -> Result<ApplyResult, StoreError> {
        let wanted = self.wanted(resource)?;
        let expected = how.exact.then(|| there.map(|there| there.revision));
        let (mut applied, failed) = self.write(&[wanted], expected, how.dry_run).await;
        match (applied.pop(), failed) {
            (Some(applied), _) => Ok(applied),
            (None, Some(error)) => Err(error),
            (None, None) => Err(ends()),
        }
    }

    async fn apply_all(&self, resources: &[Resource]) -> Option<(Vec<ApplyResult>, Option<StoreError>)> {
        let mut applied = Vec::with_capacity(resources.len());
        let mut rest = resources;
        while !rest.is_empty() {
            // A second change of the same resource waits for the first.
            let mut seen = BTreeSet::new();
            let is_again =
                |resource: &Resource| !seen.insert((resource.reference.kind.clone(), resource.reference.name.clone()));
            let length = rest.iter().position(is_again).unwrap_or(rest.len());
            let wanted: Result<Vec<_>, _> = rest[..length].iter().map(|resource| self.wanted(resource)).collect();
            let (done, failed) = match wanted {
                Ok(wanted) => self.write(&wanted, None, false).await,
                Err(error) => (Vec::new(), Some(error)),
            };
            applied.extend(done);
            if failed.is_some() {
                return Some((applied, failed));
            }
            rest = &rest[length..];
        }
        Some((applied, None))
    }

    async fn delete(&self, there: &StoredResource, exact: bool) -> Result<u64, StoreError> {
        let reference = &there.resource.reference;
        let id = id_of_reference(reference);
        let turn = self.turns.take(&id).await;
        let expected = exact.then_some(Some(there.revision));
        self.expect(reference, expected)?;
        if self.book.revision_of(reference).is_none() {
            let reference = reference.clone();
            return Err(NotFound { reference }.into());
        }
        let before = self.book.wanted(&id).ok_or_else(|| not_ours(&id))?;
        // Somebody may have replaced the file, and the unit must not be stopped then.
        let connected = self.shared.connected()?;
        let places = look_at(&connected.folder, vec![before.file.name.clone()]).await;
        if matches!(places.first(), Some(Ok(UnitFileOwnership::Theirs))) {
            return Err(not_ours(&before.unit));
        }
        // The same holds if another process has changed it.
        if let Some(expected) = expected
            && places.iter().any(|place| is_changed(place, Some(&before)))
        {
            let _files = self.shared.files.lock().await;
            look_again(&connected.folder, &self.book).await;
            return Err(conflict(reference.clone(), expected, self.book.revision_of(reference)));
        }
        if !before.is_drop_in() && !is_template(&before.unit) {
            self.stop(&before.unit).await?;
        }
        let enabled = self.enabled(&connected, std::slice::from_ref(&before)).await;
        let change = UnitChange {
            is_enabled: enabled.first() == Some(&true),
            before: Some(before),
            after: None,
            expected,
            _turn: turn,
        };
        let mut answer = self.submit(vec![change]).await;
        answer.done.pop().ok_or_else(|| answer.failed.unwrap_or_else(ends))
    }

    fn as_applied(&self, there: &Resource) -> Option<Resource> {
        Resource::from_content(without_status(there)?, ResourceFormat::Json).ok()
    }

    async fn restored(&self, mirror: &MirrorKeyspace, above: u64) -> Result<u64, StoreError> {
        let revision = mirror.reset(above)?;
        // The snapshot may come from a system with much higher revisions.
        if let Ok(connected) = self.shared.connected() {
            self.shared.kept.reach(connected.folder.path(), revision);
        }
        Ok(revision)
    }

    async fn checks(&self) -> Vec<HealthCheck> {
        let UnitCounts { managed, failed } = self.book.count();
        let folder = match &*self.shared.link.borrow() {
            SystemdLink::Up(connected) => connected.folder.path().display().to_string(),
            SystemdLink::Starting | SystemdLink::Down(_) => return Vec::new(),
        };
        vec![HealthCheck {
            name: "units".to_owned(),
            // Failed units are their owner's concern; the bridge itself works.
            ok: true,
            detail: format!("{managed} units in {folder}, {failed} of them failed"),
        }]
    }
}

/// Returns the error for a write that was cut off by the end of the writer.
fn ends() -> StoreError {
    StoreError::outcome_unknown("the systemd backend was closed")
}
