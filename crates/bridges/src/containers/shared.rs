//! State that all parts of the backend share: the mirror, the store, the connections to systemd and the engine, and the
//! keepers of the Pods.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use revoada_core::resource::ResourceRef;
use revoada_store::{MirrorKeyspace, ObservedResource, StoreError};
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

use super::engine::ContainerEngine;
use super::keeper::PodKeeper;
use super::store::ManifestStore;
use super::translate::{PodSources, SourceKind, data_of, pod_name, spec_of, used_by};
use crate::systemd::manager::SystemdClient;
use crate::systemd::refusal::ManagerError;
use crate::systemd::units::UnitFolder;

/// Communication between a Pod's keeper and the rest of the backend.
pub(crate) struct KeeperChannel {
    /// Wakes the keeper: something about the Pod may have changed.
    pub(crate) wake: Notify,
    /// The manifest has changed, or a ConfigMap or Secret that it uses.
    pub(crate) is_changed: AtomicBool,
    /// Progress of the keeper.
    pub(crate) seen: watch::Sender<KeeperProgress>,
}

/// Progress of a Pod's keeper.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeeperProgress {
    /// The keeper has reported nothing yet.
    Nothing,
    /// The mirror has the Pod with its status.
    There,
    /// The manifest was deleted, and the containers are being stopped.
    Leaving,
    /// The Pod is gone, as of this revision.
    Gone(u64),
}

struct KeeperTask {
    kept: Arc<KeeperChannel>,
    _task: AbortOnDropHandle<()>,
}

/// State that all parts of the backend share.
pub(crate) struct PodBackendState {
    pub(crate) engine: ContainerEngine,
    pub(crate) units: UnitFolder,
    pub(crate) store: ManifestStore,
    pub(crate) mirror: Arc<MirrorKeyspace>,
    /// Connection to systemd; none while it is broken.
    pub(crate) manager: watch::Sender<Option<SystemdClient>>,
    /// Held while the store and the mirror are written together, so that they agree.
    pub(crate) order: Arc<tokio::sync::Mutex<()>>,
    /// Names of Pods with containers from before this process.
    pub(crate) remains: Mutex<BTreeSet<String>>,
    reloads: ReloadCounts,
    /// Keepers by the name of their Pod, which is also the prefix of its units.
    keepers: Mutex<PodKeepers>,
}

#[derive(Default)]
struct PodKeepers {
    all: BTreeMap<String, KeeperTask>,
    /// The backend was dropped: no keeper is started any more.
    is_closed: bool,
}

impl PodBackendState {
    pub(crate) fn new(
        engine: ContainerEngine,
        units: UnitFolder,
        store: ManifestStore,
        mirror: Arc<MirrorKeyspace>,
    ) -> Self {
        Self {
            engine,
            units,
            store,
            mirror,
            manager: watch::Sender::new(None),
            order: Arc::default(),
            remains: Mutex::default(),
            reloads: ReloadCounts::default(),
            keepers: Mutex::default(),
        }
    }

    /// Writes observations into the mirror, under a revision that no process will ever issue again.
    pub(crate) fn tell(&self, sightings: &[ObservedResource]) -> Result<u64, StoreError> {
        self.reach_next()?;
        Ok(self.mirror.saw(0, sightings)?)
    }

    /// Reserves the revisions that come next.
    pub(crate) fn reach_next(&self) -> Result<(), StoreError> {
        // Leaves room for concurrent writers; there are never so many at once.
        self.reach(self.mirror.revision() + 1_000)
    }

    /// Reserves all revisions up to this one.
    pub(crate) fn reach(&self, revision: u64) -> Result<(), StoreError> {
        self.store.reach(revision).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput => StoreError::invalid(error),
            _ => StoreError::unavailable_because("cannot store the revision limit", error),
        })
    }

    /// Starts a keeper for the Pod, or has the present one apply the manifest in the store again.
    pub(crate) fn keep(self: &Arc<Self>, pod: &ResourceRef) -> Arc<KeeperChannel> {
        let mut keepers = self.keepers.lock();
        let name = pod_name(pod);
        if let Some(handle) = keepers.all.get(&name)
            && !matches!(*handle.kept.seen.borrow(), KeeperProgress::Gone(_))
        {
            handle.kept.is_changed.store(true, Ordering::Release);
            handle.kept.wake.notify_one();
            return Arc::clone(&handle.kept);
        }
        let kept = Arc::new(KeeperChannel {
            wake: Notify::new(),
            is_changed: AtomicBool::new(true),
            seen: watch::Sender::new(KeeperProgress::Nothing),
        });
        if keepers.is_closed {
            // A write was under way when the backend was dropped. The next process that opens the folder keeps the Pod.
            return kept;
        }
        let keeper = PodKeeper::new(Arc::clone(self), pod.clone(), Arc::clone(&kept));
        let handle = KeeperTask {
            kept: Arc::clone(&kept),
            _task: AbortOnDropHandle::new(tokio::spawn(keeper.run())),
        };
        keepers.all.insert(name, handle);
        kept
    }

    /// Returns true once if the Pod, which was not started since the machine booted, may still have old containers.
    pub(crate) fn take_remains(&self, pod: &ResourceRef) -> bool {
        self.remains.lock().remove(&pod_name(pod))
    }

    /// Wakes the keeper of this Pod.
    pub(crate) fn wake(&self, pod: &str) {
        if let Some(handle) = self.keepers.lock().all.get(pod) {
            handle.kept.wake.notify_one();
        }
    }

    /// Wakes all keepers.
    pub(crate) fn wake_all(&self) {
        self.keepers
            .lock()
            .all
            .values()
            .for_each(|handle| handle.kept.wake.notify_one());
    }

    /// Returns the handles of all keepers.
    pub(crate) fn kept(&self) -> Vec<Arc<KeeperChannel>> {
        self.keepers
            .lock()
            .all
            .values()
            .map(|handle| Arc::clone(&handle.kept))
            .collect()
    }

    /// Returns the handle of the keeper of this Pod.
    pub(crate) fn kept_as(&self, pod: &str) -> Option<Arc<KeeperChannel>> {
        self.keepers.lock().all.get(pod).map(|handle| Arc::clone(&handle.kept))
    }

    /// Returns true while the containers of a deleted Pod are being stopped.
    pub(crate) fn is_leaving(&self, pod: &ResourceRef) -> bool {
        self.kept_as(&pod_name(pod))
            .is_some_and(|kept| *kept.seen.borrow() == KeeperProgress::Leaving)
    }

    /// Ends all keepers. Running containers are not touched.
    pub(crate) fn end(&self) {
        let mut keepers = self.keepers.lock();
        keepers.is_closed = true;
        keepers.all.clear();
    }

    /// Has the Pods that use this ConfigMap or Secret apply it.
    pub(crate) fn changed(self: &Arc<Self>, source: &ResourceRef) {
        let Some(kind) = SourceKind::of(&source.kind) else {
            return;
        };
        let wanted = (kind, source.name.clone());
        for kept in self.store.all() {
            let pod = &kept.resource.reference;
            let is_near = pod.kind == "Pod" && pod.namespace == source.namespace;
            if is_near && spec_of(&kept.resource).is_ok_and(|spec| used_by(&spec).contains(&wanted)) {
                self.keep(pod);
            }
        }
    }

    /// Returns the ConfigMaps and Secrets that a Pod uses, as far as they exist.
    pub(crate) fn sources(&self, namespace: &str, wanted: BTreeSet<(SourceKind, String)>) -> PodSources {
        let mut sources = PodSources::default();
        for (kind, name) in wanted {
            let reference = ResourceRef {
                group: String::new(),
                kind: kind.name().to_owned(),
                namespace: namespace.to_owned(),
                name: name.clone(),
            };
            // The data was valid when it was applied.
            let data = self
                .store
                .get(&reference)
                .and_then(|kept| data_of(kind, &kept.resource.content).ok());
            sources.0.extend(data.map(|data| ((kind, name), data)));
        }
        sources
    }

    /// Makes systemd reload its unit files. Callers that arrive during a reload share the next one.
    pub(crate) async fn reload(&self, manager: &SystemdClient) -> Result<(), ManagerError> {
        let asked = self.reloads.asked.fetch_add(1, Ordering::SeqCst) + 1;
        let mut done = self.reloads.done.lock().await;
        if *done < asked {
            let covers = self.reloads.asked.load(Ordering::SeqCst);
            manager.reload().await?;
            *done = covers;
        }
        Ok(())
    }
}

/// Counts of the reloads that were asked for, and of those that are covered.
#[derive(Default)]
struct ReloadCounts {
    asked: AtomicU64,
    done: tokio::sync::Mutex<u64>,
}
