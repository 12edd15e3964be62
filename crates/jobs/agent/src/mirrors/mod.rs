//! The copies of mirrored volumes on a node.
//!
//! Each copy is a folder with an engine process of its own, which outlives the node's process. The agent passes the committed
//! record to each engine, reports what the engine proposes, and keeps a volume mounted while its copy is the writer. A task
//! gets the volume from the hook of volumes, which waits here until it is mounted.
//!
//! A copy is deleted only on the leader's order. One that the assignment lacks is stopped and reported: the leader may have
//! lost its record in a restore.

pub(crate) mod binding;
pub mod copy;
mod fill;
pub(crate) mod folders;
pub(crate) mod guard;
pub(crate) mod machine;
mod mount;
mod silence;
pub(crate) mod syncing;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use revoada_scheduler::{
    CopyDuty, CopyId, CopyOrder, MirrorReport, NodeAssignment, ReportedCopy, ResyncPercents, WorkId,
    copy_of_engine_name,
};
use revoada_system::task;
use tokio::sync::watch;

use self::copy::CopyKeeper;
use self::guard::MirrorGuard;
use crate::containers::{ContainerDrivers, recoverable};
use crate::driver::{TaskProgress, TaskSetupError};
use crate::pod_volumes::pod_mounts::PodMounts;
use crate::settings::AgentSettings;
use crate::task::TaskContext;

/// The time after which a task that waits for a volume says why. Most waits are shorter.
const SILENT_WAIT: Duration = Duration::from_secs(1);

/// Restarts the tasks of allocations whose mount has failed.
pub(crate) type RestartUsers<'a> = &'a (dyn Fn(&BTreeSet<WorkId>) + Send + Sync);

/// The state of a copy that only its node needs.
#[derive(Debug, Clone, Default, PartialEq)]
struct LocalCopy {
    /// The volume is mounted from it, and has its files.
    is_ready: bool,
    /// The epoch of that mount.
    epoch: u64,
    /// The volume may be mounted from it, or is being mounted or unmounted.
    is_busy: bool,
    /// Its file system grows if it is mounted again. A starting task asks for that by clearing `is_ready`.
    may_grow: bool,
    /// The reason why it is not ready, if that is more than a moment's wait.
    obstacle: Option<String>,
    /// The resyncs that it sends as the writer.
    resyncs: ResyncPercents,
}

/// The copies of a node.
pub(crate) struct NodeMirrors {
    settings: Arc<AgentSettings>,
    containers: Arc<ContainerDrivers>,
    pods: Arc<PodMounts>,
    /// Freezes the users of the volumes that are mounted here.
    pub guard: Arc<MirrorGuard>,
    assignment: watch::Receiver<Arc<NodeAssignment>>,
    /// None until the node's disk was read.
    report: watch::Sender<Option<Arc<MirrorReport>>>,
    local: watch::Sender<BTreeMap<CopyId, LocalCopy>>,
    /// The machine shuts down, so nothing stays mounted.
    is_closing: watch::Sender<bool>,
    /// The copies that are known to have no container, and no volume of the container engine. Held while that changes.
    binding: tokio::sync::Mutex<BTreeSet<CopyId>>,
}

/// Returns the order for the volume that a task names, if that is mirrored.
fn order_for<'a>(assignment: &'a NodeAssignment, task: &TaskContext, name: &str) -> Option<&'a Arc<CopyOrder>> {
    let of = &task.of.allocation;
    let named = assignment.mirrors.iter().filter(|order| {
        let volume = &order.label.volume;
        (&volume.namespace, &*volume.name) == (&of.job.namespace, name)
            && (order.duty != CopyDuty::Delete || order.users.contains(&of.id))
    });
    named.min_by_key(|order| order.duty != CopyDuty::Serve)
}

impl NodeMirrors {
    /// Makes them, without reading the disk.
    pub fn new(
        settings: &Arc<AgentSettings>,
        containers: &Arc<ContainerDrivers>,
        pods: &Arc<PodMounts>,
        guard: MirrorGuard,
        assignment: watch::Receiver<Arc<NodeAssignment>>,
    ) -> Self {
        Self {
            settings: Arc::clone(settings),
            containers: Arc::clone(containers),
            pods: Arc::clone(pods),
            guard: Arc::new(guard),
            assignment,
            report: watch::Sender::default(),
            local: watch::Sender::default(),
            is_closing: watch::Sender::default(),
            binding: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the report for the leader.
    pub fn report(&self) -> watch::Receiver<Option<Arc<MirrorReport>>> {
        self.report.subscribe()
    }

    /// Returns the progress of the resyncs that this node sends.
    pub fn resyncs(&self) -> ResyncPercents {
        let local = self.local.borrow();
        local.values().flat_map(|copy| copy.resyncs.clone()).collect()
    }

    fn change_report(&self, change: impl FnOnce(&mut MirrorReport)) {
        self.report.send_if_modified(|report| {
            let mut changed = report.as_deref().cloned().unwrap_or_default();
            change(&mut changed);
            let is_new = report.as_deref() != Some(&changed);
            if is_new {
                *report = Some(Arc::new(changed));
            }
            is_new
        });
    }

    fn change_reported(&self, id: CopyId, change: impl FnOnce(&mut ReportedCopy)) {
        self.change_report(|report| change(report.entry(id).or_default()));
    }

    fn change_local(&self, id: CopyId, change: impl FnOnce(&mut LocalCopy)) {
        self.local.send_if_modified(|local| {
            let copy = local.entry(id).or_default();
            let before = copy.clone();
            change(copy);
            *copy != before
        });
    }

    /// Follows the orders for this node's copies. Runs until it is dropped, which leaves their engines running.
    pub async fn keep(&self, restart_users: RestartUsers<'_>) {
        if self.settings.mirror_key.is_none() {
            return;
        }
        let agent = self.settings.folder.clone();
        let found = task::blocking(move || folders::read_all(&agent)).await;
        let mut wanted: BTreeSet<CopyId> = found.keys().copied().collect();
        self.change_report(|report| *report = found);
        // An agent starts with an empty assignment, which says nothing about its copies.
        let mut assignment = self.assignment.clone();
        let (mut keepers, mut kept) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            tokio::select! {
                Some(id) = keepers.next() => drop(kept.remove(&id)),
                changed = assignment.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    wanted.extend(assignment.borrow_and_update().mirrors.iter().map(|order| order.copy));
                    for id in std::mem::take(&mut wanted).into_iter().filter(|id| kept.insert(*id)) {
                        keepers.push(Box::pin(CopyKeeper::new(self, id, restart_users).run()));
                    }
                }
            }
        }
    }

    /// Returns true if the volume that a task names is mirrored.
    pub fn is_mirrored(&self, task: &TaskContext, name: &str) -> bool {
        task.of.group.declared_mirror(name, task.of.allocation.index).is_some()
            || order_for(&self.assignment.borrow(), task, name).is_some()
    }

    fn may_grow(&self, id: CopyId) -> bool {
        self.local.borrow().get(&id).is_some_and(|local| local.may_grow)
    }

    /// Returns the reason why the files of a copy cannot be used now.
    fn obstacle(&self, order: &CopyOrder) -> Option<String> {
        let local = self.local.borrow().get(&order.copy).cloned().unwrap_or_default();
        if order.duty == CopyDuty::Serve && order.should_mount && order.fill_from.is_none() && local.is_ready {
            return None;
        }
        Some(match local.obstacle {
            Some(obstacle) if order.should_mount => obstacle,
            _ if order.should_mount => "it is being mounted".to_owned(),
            _ => "its former user has to stop and unmount it first".to_owned(),
        })
    }

    /// Returns the folder with the files of a mirrored volume, by the engine's name for it.
    pub fn files_of(&self, engine_name: &str) -> Result<PathBuf, TaskSetupError> {
        let (assignment, id) = (Arc::clone(&self.assignment.borrow()), copy_of_engine_name(engine_name));
        let order = assignment.mirrors.iter().find(|order| Some(order.copy) == id);
        let order = order.ok_or_else(|| recoverable("this node no longer has the mirrored volume".to_owned()))?;
        match self.obstacle(order) {
            None => Ok(folders::engine_of(&self.settings, order.copy).data_folder()),
            Some(obstacle) => Err(recoverable(format!(
                "the mirrored volume {} is not mounted: {obstacle}",
                order.label.volume.name
            ))),
        }
    }

    /// Waits until a volume is mounted for a task's allocation, and returns the container engine's name for it.
    pub async fn provide(
        &self,
        task: &TaskContext,
        name: &str,
        progress: TaskProgress<'_>,
    ) -> Result<String, TaskSetupError> {
        let (mut assignment, mut local) = (self.assignment.clone(), self.local.subscribe());
        let (silent_until, mut said) = (tokio::time::Instant::now() + SILENT_WAIT, String::new());
        loop {
            local.mark_unchanged();
            let orders = Arc::clone(&assignment.borrow_and_update());
            let order = order_for(&orders, task, name).filter(|order| order.users.contains(&task.of.allocation.id));
            let obstacle = match order.map(|order| (order.copy, self.obstacle(order))) {
                Some((copy, None)) if self.may_grow(copy) && self.unbind(copy).await.is_ok() => {
                    self.change_local(copy, |local| local.is_ready &= !local.may_grow);
                    continue;
                }
                Some((copy, None)) => return self.bind(task, copy).await,
                Some((_, Some(obstacle))) => obstacle,
                None => "the leader has not given it to this replica".to_owned(),
            };
            let is_silent = tokio::time::Instant::now() < silent_until;
            if !is_silent && said != obstacle {
                progress(format!("Waiting for the mirrored volume {name}: {obstacle}"));
                said = obstacle;
            }
            tokio::select! {
                Ok(()) = assignment.changed() => {}
                _ = local.changed() => {}
                () = tokio::time::sleep_until(silent_until), if is_silent => {}
            }
        }
    }

    /// Returns the container engine's name for a volume that is mounted now, for a one-off command.
    pub async fn provide_mounted(&self, task: &TaskContext, name: &str) -> Result<String, TaskSetupError> {
        let orders = Arc::clone(&self.assignment.borrow());
        match order_for(&orders, task, name).filter(|order| self.obstacle(order).is_none()) {
            Some(order) => self.bind(task, order.copy).await,
            None => Err(recoverable(format!(
                "the mirrored volume {name} is not mounted on {}; `revoada volume list` shows where it is",
                self.settings.name
            ))),
        }
    }

    /// Waits until containers may no longer use one of the copies with these folders.
    pub async fn until_withdrawn(&self, copies: &[PathBuf]) {
        let is_ready = |local: &BTreeMap<CopyId, LocalCopy>, folder: &PathBuf| {
            let mut ready = local.iter().filter(|(_, copy)| copy.is_ready);
            ready.any(|(id, _)| folders::of_copy(&self.settings.folder, *id) == *folder)
        };
        let mut local = self.local.subscribe();
        drop(
            local
                .wait_for(|local| !copies.iter().all(|folder| is_ready(local, folder)))
                .await,
        );
    }

    /// Returns true if this node has copies.
    pub fn has_copies(&self) -> bool {
        self.report.borrow().as_ref().is_some_and(|report| !report.is_empty())
    }

    /// Returns the allocations that use the volumes of this node's copies.
    pub fn users(&self) -> BTreeSet<WorkId> {
        let assignment = self.assignment.borrow();
        assignment
            .mirrors
            .iter()
            .flat_map(|order| order.users.clone())
            .collect()
    }

    /// Unmounts all volumes for good, and returns when that is done.
    pub async fn close(&self) {
        self.is_closing.send_replace(true);
        let is_idle = |local: &BTreeMap<CopyId, LocalCopy>| local.values().all(|copy| !copy.is_busy);
        drop(self.local.subscribe().wait_for(is_idle).await);
    }

    /// Returns true after [`Self::close`].
    pub fn is_closed(&self) -> bool {
        *self.is_closing.borrow()
    }
}
