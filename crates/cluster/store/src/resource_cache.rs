//! A mirror: a copy of the resources of another system, kept up to date by that system's events.
//!
//! A bridge watches the other system and writes the events into the mirror; everybody reads from the mirror. So a read
//! costs no call, a list has pages at one revision, and a watch resumes, whatever the other system offers of that. Only
//! the bridge writes to a mirror: a change is made in the other system, and appears here with its event. Rejected: a
//! cache that is filled by reads. It cannot be listed, nor watched, and is stale in silence.
//!
//! Revisions are the other system's if those grow from change to change. If it reports several things through several
//! watches, one event may arrive late; it then gets the next revision here, so that no reader sees one go back.

use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::keyspace::{
    EntryNumbers, ExistingKey, KeyRange, KeyspaceOperation, KeyspaceOutcome, KeyspaceRestore, KeyspaceView,
    ObservedKey, RangeQuery, Revision,
};
use revoada_core::resource::{RESOURCE_PREFIX, Resource, ResourceRef, key, parse_key, stored};

use crate::clock::MillisClock;
use crate::error::Unavailable;
use crate::health::HealthCheck;
use crate::keyspace::{Consistency, Keyspace, KeyspaceError};
use crate::local::{LocalKeyspace, Volatile};

/// State of one resource, as the other system reports it.
#[derive(Debug, Clone, PartialEq)]
pub enum ObservedResource {
    /// The resource exists, with this content.
    There(Resource),
    /// The resource does not exist.
    Gone(ResourceRef),
}

/// A resource that existed in the other system before the bridge started to watch.
#[derive(Debug, Clone, PartialEq)]
pub struct ExistingResource {
    /// Its current content.
    pub resource: Resource,
    /// The other system's revision of its last change.
    pub since: Revision,
}

/// A resource of a system whose revisions are those of one ordered history.
#[derive(Debug, Clone, PartialEq)]
pub struct NumberedResource {
    /// Its current content.
    pub resource: Resource,
    /// Its revisions and its version in that system.
    pub numbers: EntryNumbers,
}

impl ObservedResource {
    fn observed(&self) -> ObservedKey {
        match self {
            Self::There(resource) => ObservedKey {
                key: key(&resource.reference),
                value: Some(stored::encode(resource)),
            },
            Self::Gone(reference) => ObservedKey {
                key: key(reference),
                value: None,
            },
        }
    }
}

/// State of the connection to the other system.
#[derive(Debug, Clone)]
enum MirrorLink {
    /// The first read is not complete; with the reason if it failed.
    Starting(Option<String>),
    /// The mirror receives every change.
    Following,
    /// The connection is down, with the reason.
    Lost(String),
}

/// The keyspace of a mirror. [`KeyspaceBackend`](crate::KeyspaceBackend) makes lists, pages and watches of it.
pub struct MirrorKeyspace {
    system: String,
    local: LocalKeyspace<Volatile>,
    link: Mutex<MirrorLink>,
    /// The last time at which the mirror was known to be complete, in milliseconds of the clock.
    fresh_at_ms: AtomicU64,
    clock: MillisClock,
}

impl MirrorKeyspace {
    /// Creates an empty mirror of `system`, the name used in messages. It refuses readers until [`Self::fresh`] is
    /// called.
    pub fn new(system: impl Into<String>, clock: MillisClock) -> Self {
        Self {
            system: system.into(),
            local: LocalKeyspace::new(KeyspaceView::new(), Volatile),
            link: Mutex::new(MirrorLink::Starting(None)),
            fresh_at_ms: AtomicU64::new(clock()),
            clock,
        }
    }

    /// Records the changes at the other system's revision `at`, as one revision, which is returned: `at`, or the next
    /// one here if `at` is not above the newest recorded one. A sighting that equals the recorded state changes
    /// nothing. An empty slice states that nothing is missing up to `at`.
    ///
    /// # Errors
    /// `Refused` for a resource that is too large; nothing is recorded then.
    pub fn saw(&self, at: Revision, sightings: &[ObservedResource]) -> Result<Revision, KeyspaceError> {
        let observed = sightings.iter().map(ObservedResource::observed).collect();
        self.local.change(|view| Ok(view.observe(at, observed)?))
    }

    /// Records resources that existed before the bridge started to watch, as one revision like [`Self::saw`]. A
    /// resource that is new here keeps the revision of its last change in the other system.
    ///
    /// # Errors
    /// As [`Self::saw`].
    pub fn found(&self, at: Revision, resources: &[ExistingResource]) -> Result<Revision, KeyspaceError> {
        let observed = resources.iter().map(|existing| ExistingKey {
            observed: ObservedKey {
                key: key(&existing.resource.reference),
                value: Some(stored::encode(&existing.resource)),
            },
            since: existing.since,
        });
        let observed = observed.collect();
        self.local.change(|view| Ok(view.observe_since(at, observed)?))
    }

    /// As [`Self::saw`], for changes that the other system reports once each. Writing the same content again is a
    /// change, too, and moves the resource's revision as it does there.
    ///
    /// # Errors
    /// As [`Self::saw`].
    pub fn happened(&self, at: Revision, sightings: &[ObservedResource]) -> Result<Revision, KeyspaceError> {
        let observed = sightings.iter().map(ObservedResource::observed).collect();
        self.local.change(|view| Ok(view.happened(at, observed)?))
    }

    /// Records a complete list as of the revision `at`: the resources in it exist, and of the others all that `listed`
    /// accepts are deleted. Only differences are changes, so watchers get no event twice.
    ///
    /// # Errors
    /// As [`Self::saw`].
    pub fn saw_all(
        &self,
        at: Revision,
        resources: &[Resource],
        listed: impl Fn(&ResourceRef) -> bool,
    ) -> Result<Revision, KeyspaceError> {
        self.replace_listed(at, resources, &listed)
    }

    fn replace_listed(
        &self,
        at: Revision,
        resources: &[Resource],
        listed: &dyn Fn(&ResourceRef) -> bool,
    ) -> Result<Revision, KeyspaceError> {
        let mut observed: Vec<ObservedKey> = resources
            .iter()
            .map(|resource| ObservedKey {
                key: key(&resource.reference),
                value: Some(stored::encode(resource)),
            })
            .collect();
        observed.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        self.local.change(|view| {
            let there = view.range(&RangeQuery {
                keys_only: true,
                ..RangeQuery::of(KeyRange::Prefix(RESOURCE_PREFIX.into()))
            });
            // The newest state can always be read.
            let there = there.map(|range| range.entries).unwrap_or_default();
            let is_gone = |key: &Bytes| {
                let known = observed.binary_search_by(|one| one.key.cmp(key)).is_ok();
                !known && parse_key(key).is_some_and(|reference| listed(&reference))
            };
            let gone = there.into_iter().map(|entry| entry.key).filter(is_gone);
            let gone: Vec<ObservedKey> = gone.map(|key| ObservedKey { key, value: None }).collect();
            observed.extend(gone);
            Ok(view.observe(at, observed)?)
        })
    }

    /// Replaces everything by the other system's state at `revision`, each resource with that system's own revisions,
    /// and ends every watch with a reset. It is for a system whose revisions are those of one ordered history. If
    /// `revision` is not above the newest recorded one, the caller has raised all revisions.
    ///
    /// # Errors
    /// `Refused` for a resource that is too large, appears twice or has impossible revisions; nothing changes then.
    pub fn begin(&self, revision: Revision, resources: &[NumberedResource]) -> Result<(), KeyspaceError> {
        let restore = KeyspaceRestore {
            prefix: RESOURCE_PREFIX.into(),
            // Without entries the restore takes the next revision itself.
            revision: revision.saturating_sub(u64::from(resources.is_empty())),
            entries: resources
                .iter()
                .map(|one| (key(&one.resource.reference), stored::encode(&one.resource)))
                .collect(),
            numbers: resources.iter().map(|one| one.numbers).collect(),
            ..KeyspaceRestore::default()
        };
        self.local.change(|view| {
            let mut new = KeyspaceView::new();
            if revision > new.revision() || !restore.entries.is_empty() {
                new.apply(KeyspaceOperation::Restore(restore))?;
            }
            *view = new;
            Ok(view.revision())
        })?;
        Ok(())
    }

    /// Ends every watch with a reset, for changes that cannot be reported one by one, as after a restore. Returns the
    /// revision from which a watch may start, which is above `above` and everything recorded.
    ///
    /// # Errors
    /// `Refused` if no higher revision exists.
    pub fn reset(&self, above: Revision) -> Result<Revision, KeyspaceError> {
        // A restore of nothing: it takes the next revision, and ends even a watch that has caught up.
        let restore = KeyspaceRestore {
            // No resource has such a key.
            prefix: Bytes::from_static(b"\xff"),
            revision: above,
            ..KeyspaceRestore::default()
        };
        self.local.change(|view| {
            view.apply(KeyspaceOperation::Restore(restore))?;
            Ok(view.revision())
        })
    }

    /// Returns the newest recorded revision.
    pub fn revision(&self) -> Revision {
        self.local.view().revision()
    }

    /// States that the mirror has everything that the other system did until now.
    pub fn fresh(&self) {
        self.fresh_at_ms.store((self.clock)(), Ordering::Relaxed);
        let mut link = self.link.lock();
        if !matches!(*link, MirrorLink::Following) {
            *link = MirrorLink::Following;
        }
    }

    /// States that the other system is unreachable; `why` is part of the errors and health checks from now on.
    pub fn lost(&self, why: impl Into<String>) {
        let mut link = self.link.lock();
        *link = match *link {
            MirrorLink::Starting(_) => MirrorLink::Starting(Some(why.into())),
            MirrorLink::Following | MirrorLink::Lost(_) => MirrorLink::Lost(why.into()),
        };
    }

    /// Returns `Ok` once everything was read for the first time. Before that the mirror serves nothing, not even stale
    /// reads.
    ///
    /// # Errors
    /// `Unavailable`, with the reason if one is known.
    pub fn served(&self) -> Result<(), KeyspaceError> {
        match &*self.link.lock() {
            MirrorLink::Starting(why) => Err(self.unavailable("has not been read yet", why.as_deref())),
            MirrorLink::Following | MirrorLink::Lost(_) => Ok(()),
        }
    }

    /// Waits until `look` returns something. It is called after every change, so it has to be cheap.
    pub async fn until<T>(&self, mut look: impl FnMut(&KeyspaceView) -> Option<T>) -> T {
        loop {
            let view = self.local.view();
            if let Some(found) = look(&view) {
                return found;
            }
            self.local.changed(view.revision()).await;
        }
    }

    fn unavailable(&self, what: &str, why: Option<&str>) -> KeyspaceError {
        let why = why.map(|why| format!(": {why}")).unwrap_or_default();
        Unavailable::new(format_args!("{} {what}{why}", self.system)).into()
    }
}

#[async_trait]
impl Keyspace for MirrorKeyspace {
    async fn execute(&self, _: KeyspaceOperation) -> Result<KeyspaceOutcome, KeyspaceError> {
        Err(KeyspaceError::Unsupported {
            keyspace: self.system.clone(),
            what: "be written through its mirror",
        })
    }

    async fn view(&self, consistency: Consistency) -> Result<KeyspaceView, KeyspaceError> {
        match (&*self.link.lock(), consistency) {
            (MirrorLink::Starting(why), _) => return Err(self.unavailable("has not been read yet", why.as_deref())),
            (MirrorLink::Lost(why), Consistency::Linearizable) => {
                return Err(self.unavailable("is unreachable; only stale reads are served", Some(why)));
            }
            (MirrorLink::Lost(_), Consistency::Stale) | (MirrorLink::Following, _) => {}
        }
        Ok(self.local.view())
    }

    fn view_at_hand(&self) -> KeyspaceView {
        self.local.view()
    }

    async fn changed(&self, revision: Revision) -> Option<Revision> {
        self.local.changed(revision).await
    }

    async fn checks(&self) -> Vec<HealthCheck> {
        let (ok, detail) = match &*self.link.lock() {
            MirrorLink::Starting(None) => (false, "is being read".to_owned()),
            MirrorLink::Starting(Some(why)) => (false, format!("has not been read yet: {why}")),
            MirrorLink::Following => (true, "is connected".to_owned()),
            MirrorLink::Lost(why) => (false, format!("is unreachable: {why}")),
        };
        vec![HealthCheck {
            name: "mirror".to_owned(),
            ok,
            detail: format!("{} {detail}", self.system),
        }]
    }

    fn freshness_ms(&self) -> u64 {
        (self.clock)().saturating_sub(self.fresh_at_ms.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use revoada_core::resource::ResourceFormat;

    use super::*;

    fn config(name: &str, value: &str) -> Resource {
        let document =
            format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {{value: '{value}'}}}}");
        Resource::parse(document.into_bytes().into(), ResourceFormat::Yaml).unwrap()
    }

    fn existing(value: &str, since: Revision) -> [ExistingResource; 1] {
        let resource = config("a", value);
        [ExistingResource { resource, since }]
    }

    fn there(name: &str, value: &str) -> ObservedResource {
        ObservedResource::There(config(name, value))
    }

    fn mirror() -> MirrorKeyspace {
        MirrorKeyspace::new("the other system", Arc::new(|| 7))
    }

    /// Returns the next events of a watch at position `after`, as revisions and names; `None` after a reset.
    fn events_after(mirror: &MirrorKeyspace, after: Revision) -> Option<Vec<(Revision, String)>> {
        let events = mirror.view_at_hand().events_after(after, 100).ok()?;
        let name = |key: &Bytes| parse_key(key).unwrap().name;
        Some(events.iter().map(|event| (event.revision, name(&event.key))).collect())
    }

    #[test]
    fn a_duplicate_change_is_recorded_once_and_a_late_one_gets_the_next_revision() {
        let mirror = mirror();
        assert_eq!(mirror.saw(10, &[there("a", "1")]).unwrap(), 10);
        assert_eq!(mirror.saw(10, &[there("a", "1")]).unwrap(), 10);
        assert_eq!(mirror.saw(8, &[there("b", "1")]).unwrap(), 11);
        let gone = ObservedResource::Gone(config("a", "1").reference);
        assert_eq!(mirror.saw(20, std::slice::from_ref(&gone)).unwrap(), 20);
        assert_eq!(mirror.saw(20, &[gone]).unwrap(), 20);
        let all = [(10, "a"), (11, "b"), (20, "a")].map(|(revision, name)| (revision, name.to_owned()));
        assert_eq!(events_after(&mirror, 1).unwrap(), all);
        assert_eq!(mirror.saw(30, &[]).unwrap(), 30, "nothing is missing up to there");
        assert_eq!(mirror.revision(), 30);
    }

    #[test]
    fn a_preexisting_resource_has_the_same_mod_revision_in_every_mirror() {
        let changed_at = |mirror: &MirrorKeyspace| {
            let view = mirror.view_at_hand();
            view.get(&key(&config("a", "1").reference)).unwrap().mod_revision
        };
        let (early, late) = (mirror(), mirror());
        for (mirror, at) in [(&early, 40), (&late, 90)] {
            mirror.saw(at - 1, &[there("b", "1")]).unwrap();
            assert_eq!(mirror.found(at, &existing("1", 12)).unwrap(), at);
            assert_eq!(changed_at(mirror), 12);
            assert_eq!(
                events_after(mirror, at - 1).unwrap(),
                [(at, "a".to_owned())],
                "it is told when it is seen"
            );
            assert_eq!(mirror.found(at, &existing("1", 12)).unwrap(), at, "and once");
        }
        assert_eq!(early.found(50, &existing("2", 45)).unwrap(), 50);
        assert_eq!(changed_at(&early), 50, "a change has the number at which it is told");
    }

    #[test]
    fn a_relist_emits_events_only_for_differences_within_its_scope() {
        let mirror = mirror();
        let before = [
            config("changed", "1"),
            config("gone", "1"),
            config("same", "1"),
            config("unlisted", "1"),
        ];
        mirror.saw_all(10, &before, |_| true).unwrap();
        let now = [config("same", "1"), config("new", "1"), config("changed", "2")];
        let listed = |reference: &ResourceRef| reference.name != "unlisted";
        assert_eq!(mirror.saw_all(20, &now, listed).unwrap(), 20);
        let mut differs = events_after(&mirror, 10).unwrap();
        differs.sort();
        assert_eq!(differs, ["changed", "gone", "new"].map(|name| (20, name.to_owned())));
        assert_eq!(mirror.saw_all(20, &now, listed).unwrap(), 20);
        assert_eq!(events_after(&mirror, 20).unwrap(), []);
    }

    #[test]
    fn reinitializing_keeps_the_upstream_revisions_and_ends_all_watches() {
        let mirror = mirror();
        mirror.saw(10, &[there("old", "1")]).unwrap();
        let numbers = EntryNumbers {
            create_revision: 12,
            mod_revision: 40,
            version: 3,
        };
        let resource = config("a", "1");
        mirror
            .begin(
                50,
                &[NumberedResource {
                    resource: resource.clone(),
                    numbers,
                }],
            )
            .unwrap();
        let view = mirror.view_at_hand();
        let version = view.get(&key(&resource.reference)).unwrap();
        let found = (version.create_revision, version.mod_revision, version.version);
        assert_eq!((view.revision(), view.len(), found), (50, 1, (12, 40, 3)));
        assert_eq!(
            (events_after(&mirror, 10), events_after(&mirror, 50)),
            (None, Some(Vec::new()))
        );
        mirror.begin(51, &[]).unwrap();
        assert_eq!((mirror.revision(), mirror.view_at_hand().len()), (51, 0));
        assert_eq!(
            (events_after(&mirror, 50), events_after(&mirror, 51)),
            (None, Some(Vec::new()))
        );
        mirror.begin(1, &[]).unwrap();
        assert_eq!(mirror.saw(2, &[there("a", "1")]).unwrap(), 2);
    }

    #[test]
    fn a_reset_ends_even_a_watch_that_is_up_to_date() {
        let mirror = mirror();
        mirror.saw(10, &[there("a", "1")]).unwrap();
        let begun = mirror.reset(5).unwrap();
        assert_eq!(begun, 11);
        assert_eq!(
            (events_after(&mirror, 10), events_after(&mirror, begun)),
            (None, Some(Vec::new()))
        );
        assert_eq!(mirror.reset(100).unwrap(), 101);
        assert_eq!(events_after(&mirror, begun), None);
        assert_eq!(mirror.view_at_hand().len(), 1, "what is there stays");
        for above in [Revision::MAX, Revision::MAX - 1] {
            let before = mirror.revision();
            assert!(matches!(mirror.reset(above), Err(KeyspaceError::Refused(_))));
            assert_eq!(mirror.revision(), before);
        }
    }

    #[tokio::test]
    async fn reads_fail_before_the_first_sync_and_only_stale_reads_succeed_while_disconnected() {
        let mirror = mirror();
        let reads = async |consistency| {
            mirror
                .view(consistency)
                .await
                .map(|_| ())
                .map_err(|error| error.to_string())
        };
        mirror.lost("no route");
        for consistency in [Consistency::Linearizable, Consistency::Stale] {
            let refused = reads(consistency).await.unwrap_err();
            assert_eq!(refused, "the other system has not been read yet: no route");
        }
        assert!(mirror.served().is_err() && !mirror.checks().await[0].ok);
        mirror.fresh();
        reads(Consistency::Linearizable).await.unwrap();
        assert!(mirror.served().is_ok() && mirror.checks().await[0].ok);
        mirror.lost("no route");
        reads(Consistency::Stale).await.unwrap();
        let refused = reads(Consistency::Linearizable).await.unwrap_err();
        assert!(refused.contains("only stale reads are served: no route"), "{refused}");
        assert!(mirror.served().is_ok() && !mirror.checks().await[0].ok);
    }
}
