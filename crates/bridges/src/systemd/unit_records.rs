//! The state of every unit, and the only place that writes it into the mirror.
//!
//! The follower observes how units run, the writer knows what was applied; a document in the mirror has both. So both
//! report here, and their reports are merged and written under one lock. Rejected: a writer that waits until the
//! follower has observed its change. For most units systemd sends no signal when their files are written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_core::keyspace::Revision;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef, key};
use revoada_store::{Keyspace as _, KeyspaceError, MirrorKeyspace, ObservedResource, StoreError};
use serde_json::{Value, json};
use zbus::message::Sequence;

use super::document::{API_VERSION, DROP_IN, DesiredUnit, GROUP};
use super::manager::ListedUnit;
use super::names::{kind_of, suffix_of};
use super::properties::UnitProperties;
use super::signals::JobResult;
use super::status::UnitStatus;

/// Observed and applied state of one unit or drop-in.
#[derive(Debug, Clone, Default)]
pub(super) struct UnitRecord {
    /// Applied document; none for a unit that this bridge did not write.
    pub(super) wanted: Option<Arc<DesiredUnit>>,
    pub(super) status: UnitStatus,
    /// Position of the last read in the connection's messages: older signals are ignored.
    pub(super) at: Sequence,
    /// The last read was a list, which has only the states. So older signals provide the details, such as the process.
    pub(super) is_only_listed: bool,
    /// The unit is about to be created here: its state is followed, and not visible yet.
    pub(super) is_expected: bool,
}

impl UnitRecord {
    /// Returns the unit's document, if it is visible.
    fn resource(&self, id: &str) -> Option<Resource> {
        let mut content = match &self.wanted {
            Some(wanted) => wanted.content.clone(),
            None if self.is_expected || !self.status.is_there() => return None,
            None => {
                let (name, _) = id.rsplit_once('.')?;
                json!({"apiVersion": API_VERSION, "kind": kind_of(id)?, "metadata": {"name": name}})
            }
        };
        if self.wanted.as_ref().is_none_or(|wanted| !wanted.is_drop_in()) {
            content["status"] = self.status.content();
        }
        let resource = Resource::from_content(content, ResourceFormat::Json);
        let refused = |error| tracing::debug!(%error, unit = id, "cannot mirror a unit");
        resource.map_err(refused).ok()
    }
}

/// Returns the ID of a unit, which is its systemd name, or of a drop-in, which no unit can have as its name.
pub(super) fn id_of(wanted: &DesiredUnit) -> String {
    id_of_reference(&wanted.reference)
}

/// Returns the ID for the address of a resource.
pub(super) fn id_of_reference(reference: &ResourceRef) -> String {
    match suffix_of(&reference.kind) {
        Some(suffix) => format!("{}.{suffix}", reference.name),
        None => format!("{DROP_IN}/{}", reference.name),
    }
}

/// Returns the address of the resource with this ID.
fn reference(id: &str) -> Option<ResourceRef> {
    let (kind, name) = match id.split_once('/') {
        Some((_, name)) => (DROP_IN, name),
        None => (kind_of(id)?, id.rsplit_once('.')?.0),
    };
    Some(ResourceRef {
        group: GROUP.to_owned(),
        kind: kind.to_owned(),
        namespace: String::new(),
        name: name.to_owned(),
    })
}

/// State of all units.
pub(super) struct UnitRecords {
    pub(super) mirror: Arc<MirrorKeyspace>,
    /// Revision of the first write; later ones count up from there.
    first: AtomicU64,
    known: Mutex<BTreeMap<String, UnitRecord>>,
}

impl UnitRecords {
    pub(super) fn new(mirror: Arc<MirrorKeyspace>, first: Revision) -> Self {
        Self {
            mirror,
            first: AtomicU64::new(first),
            known: Mutex::default(),
        }
    }

    /// Starts to count above this revision, unless something was written already.
    pub(super) fn count_above(&self, revision: Revision) {
        if self.mirror.revision() < self.first() {
            self.first.fetch_max(revision.saturating_add(1), Ordering::Relaxed);
        }
    }

    fn first(&self) -> Revision {
        self.first.load(Ordering::Relaxed)
    }

    /// Returns the present revision of a resource.
    pub(super) fn revision_of(&self, reference: &ResourceRef) -> Option<Revision> {
        let view = self.mirror.view_at_hand();
        view.get(&key(reference)).map(|version| version.mod_revision)
    }

    /// Replaces the state by a complete new one. Watchers receive the differences.
    pub(super) fn begin(&self, mut found: BTreeMap<String, UnitRecord>) -> Result<(), KeyspaceError> {
        let mut known = self.known.lock();
        for (id, one) in &mut found {
            if let Some(before) = known.get(id) {
                // systemd forgets inactive units, and the result of their last run.
                if one.at == Sequence::default() && !before.status.is_active() {
                    one.status = before.status.clone();
                }
                one.status.remember(&before.status);
            }
        }
        let resources: Vec<Resource> = found.iter().filter_map(|(id, one)| one.resource(id)).collect();
        let first = self.first();
        let is_first = self.mirror.revision() < first;
        self.mirror.saw_all(first, &resources, |_| true)?;
        if is_first {
            // Watches of an earlier bridge cannot be resumed.
            self.mirror.reset(first)?;
        }
        *known = found;
        Ok(())
    }

    /// Takes over the present set of this bridge's unit files; it includes everything that was applied meanwhile.
    pub(super) fn found_files(&self, files: Vec<DesiredUnit>) {
        let mut known = self.known.lock();
        let files: BTreeMap<String, DesiredUnit> = files.into_iter().map(|wanted| (id_of(&wanted), wanted)).collect();
        let gone: Vec<String> = known
            .iter()
            .filter(|(id, one)| one.wanted.is_some() && !files.contains_key(*id))
            .map(|(id, _)| id.clone())
            .collect();
        for id in gone {
            // A unit that still runs without its file becomes one that this bridge did not write.
            let mut one = known.remove(&id).filter(|one| one.status.is_active());
            if let Some(one) = &mut one {
                one.wanted = None;
                known.insert(id.clone(), one.clone());
            }
            self.show(&id, one.as_ref());
        }
        for (id, wanted) in files {
            let one = known.entry(id.clone()).or_default();
            if one.wanted.as_deref() != Some(&wanted) {
                one.wanted = Some(Arc::new(wanted));
                self.show(&id, Some(one));
            }
        }
    }

    /// Writes the state of one unit into the mirror.
    fn show(&self, id: &str, one: Option<&UnitRecord>) {
        let sighting = match one.and_then(|one| one.resource(id)) {
            Some(resource) => ObservedResource::There(resource),
            None => match reference(id).filter(|reference| reference.check().is_ok()) {
                Some(reference) => ObservedResource::Gone(reference),
                None => return,
            },
        };
        if let Err(error) = self.mirror.saw(self.first(), &[sighting]) {
            tracing::warn!(error = %ErrorChain(&error), unit = id, "cannot record the state of a unit");
        }
    }

    /// Returns the applied document for `id`; none if this bridge did not write it.
    pub(super) fn wanted(&self, id: &str) -> Option<Arc<DesiredUnit>> {
        self.known.lock().get(id)?.wanted.clone()
    }

    /// Returns the status of a unit; none if it is unknown.
    pub(super) fn status(&self, id: &str) -> Option<UnitStatus> {
        self.known.lock().get(id).map(|one| one.status.clone())
    }

    /// Records the state of a unit that is about to be created here.
    pub(super) fn expect(&self, listed: &ListedUnit) {
        let mut known = self.known.lock();
        let one = known.entry(listed.unit.clone()).or_insert_with(|| UnitRecord {
            is_expected: true,
            ..UnitRecord::default()
        });
        if one.wanted.is_none() {
            one.is_expected = true;
            one.status = UnitStatus::listed(listed);
            one.at = listed.at;
        }
    }

    /// Drops the record of a unit whose creation failed.
    pub(super) fn forget_expected(&self, id: &str) {
        let mut known = self.known.lock();
        if known.get(id).is_some_and(|one| one.is_expected && one.wanted.is_none()) {
            known.remove(id);
        }
    }

    /// Records an applied document. Returns its revision.
    pub(super) fn applied(&self, wanted: &Arc<DesiredUnit>, needs_reload: bool) -> Result<Revision, StoreError> {
        let mut known = self.known.lock();
        let id = id_of(wanted);
        let one = known.entry(id.clone()).or_default();
        one.wanted = Some(Arc::clone(wanted));
        one.is_expected = false;
        one.status.needs_reload(needs_reload);
        let resource = one.resource(&id);
        let resource = resource.ok_or_else(|| StoreError::exhausted("the document is too large with its status"))?;
        Ok(self.mirror.saw(self.first(), &[ObservedResource::There(resource)])?)
    }

    /// Records a deletion. Returns its revision.
    pub(super) fn removed(&self, wanted: &DesiredUnit) -> Result<Revision, StoreError> {
        let mut known = self.known.lock();
        known.remove(&id_of(wanted));
        Ok(self
            .mirror
            .saw(self.first(), &[ObservedResource::Gone(wanted.reference.clone())])?)
    }

    /// Records properties that systemd reported; with `more`, another part of the same change follows.
    pub(super) fn changed(&self, unit: &str, properties: &UnitProperties, more: bool) {
        let mut known = self.known.lock();
        let Some(one) = known.get_mut(unit) else { return };
        if one.at < properties.at {
            one.status.update(properties);
        } else if one.is_only_listed {
            one.status.update_details(properties);
        } else {
            return;
        }
        if !more {
            self.show_unless_expected(unit, one);
        }
    }

    /// Records the result of a unit's job.
    pub(super) fn job_ended(&self, unit: &str, result: JobResult) {
        let mut known = self.known.lock();
        if let Some(one) = known.get_mut(unit) {
            one.status.job_ended(result);
            self.show_unless_expected(unit, one);
        }
    }

    fn show_unless_expected(&self, unit: &str, one: &UnitRecord) {
        if !one.is_expected {
            self.show(unit, Some(one));
        }
    }

    /// Records that systemd has reloaded all unit files.
    pub(super) fn reloaded(&self) {
        let mut known = self.known.lock();
        for (id, one) in known.iter_mut() {
            let before = one.status.clone();
            one.status.needs_reload(false);
            if before != one.status {
                self.show(id, Some(one));
            }
        }
    }

    /// Returns true if a unit that systemd has just loaded is unknown here.
    pub(super) fn is_new(&self, unit: &str) -> bool {
        kind_of(unit).is_some() && !self.known.lock().contains_key(unit)
    }

    /// Adds a unit that this bridge did not write; `told` has the properties that were reported before it was listed.
    pub(super) fn appeared(&self, listed: &ListedUnit, told: &UnitProperties) {
        let mut known = self.known.lock();
        if known.contains_key(&listed.unit) {
            return;
        }
        let mut status = UnitStatus::listed(listed);
        status.update_details(told);
        let one = UnitRecord {
            status,
            is_only_listed: true,
            at: listed.at,
            ..UnitRecord::default()
        };
        if one.status.is_there() {
            self.show(&listed.unit, Some(&one));
            known.insert(listed.unit.clone(), one);
        }
    }

    /// Removes a unit that systemd unloaded: it was inactive. Units of this bridge stay, because of their files.
    pub(super) fn vanished(&self, unit: &str) {
        let mut known = self.known.lock();
        if known
            .get(unit)
            .is_some_and(|one| one.wanted.is_none() && !one.is_expected)
        {
            known.remove(unit);
            self.show(unit, None);
        }
    }

    /// Returns the applied units that should be active, are not enabled, and have not run since systemd started.
    pub(super) fn to_be_started(&self) -> Vec<Arc<DesiredUnit>> {
        let known = self.known.lock();
        let idle = known.values().filter(|one| one.status.never_ran());
        let wanted = idle.filter_map(|one| one.wanted.as_ref());
        let is_due = |wanted: &&Arc<DesiredUnit>| wanted.active == Some(true) && !wanted.enabled;
        wanted.filter(is_due).cloned().collect()
    }

    /// Returns the number of units that this bridge wrote, and how many of them have failed.
    pub(super) fn count(&self) -> UnitCounts {
        let known = self.known.lock();
        let ours = known.values().filter(|one| one.wanted.is_some());
        ours.fold(UnitCounts::default(), |counts, one| UnitCounts {
            managed: counts.managed + 1,
            failed: counts.failed + usize::from(one.status.has_failed()),
        })
    }
}

/// Numbers of units, for the health check.
#[derive(Debug, Default)]
pub(super) struct UnitCounts {
    /// Units that this bridge wrote.
    pub(super) managed: usize,
    /// Managed units that have failed.
    pub(super) failed: usize,
}

/// Combines a line of the unit list with the unit's properties.
pub(super) fn known_of(listed: &ListedUnit, details: &UnitProperties) -> UnitRecord {
    let mut status = UnitStatus::listed(listed);
    status.update(details);
    UnitRecord {
        status,
        at: details.at,
        ..UnitRecord::default()
    }
}

/// Returns a document without its status.
pub(super) fn without_status(resource: &Resource) -> Option<Value> {
    let mut content = resource.content.clone();
    content.get("spec")?;
    content.as_object_mut()?.shift_remove("status");
    Some(content)
}

#[cfg(test)]
mod tests {
    use zbus::{OwnedVariant, Variant};

    use super::*;

    #[test]
    fn a_signal_from_before_the_list_adds_its_details_and_not_its_state() {
        let listed = ListedUnit {
            unit: "theirs.service".to_owned(),
            description: String::new(),
            load: "loaded".to_owned(),
            active: "active".to_owned(),
            sub: "running".to_owned(),
            has_job: false,
            at: Sequence::default(),
        };
        let values = [
            ("MainPID", Variant::from(42_u32)),
            ("ActiveState", Variant::from("activating")),
        ];
        let signal = UnitProperties {
            values: values
                .map(|(name, value)| (name.to_owned(), OwnedVariant::try_from(value).unwrap()))
                .into(),
            at: listed.at,
        };
        let nothing = UnitProperties::default();
        for (read_before, read_after) in [(&nothing, &signal), (&signal, &nothing)] {
            let records = UnitRecords::new(Arc::new(MirrorKeyspace::new("systemd", Arc::new(|| 0))), 1);
            records.appeared(&listed, read_before);
            records.changed(&listed.unit, read_after, false);
            let status = records.status(&listed.unit).unwrap().content();
            assert_eq!(
                status,
                json!({"activeState": "active", "subState": "running", "mainPid": 42})
            );
        }
    }
}
