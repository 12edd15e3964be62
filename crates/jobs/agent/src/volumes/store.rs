//! The volumes in the engine's store, and the report about them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use revoada_scheduler::limits::VOLUMES_PER_NODE_MAX;
use revoada_scheduler::{
    ENGINE_VOLUME_PREFIX, MountedVolume, NodeAssignment, NodeFingerprint, VolumeReport, VolumeSizes, VolumeStatus,
    WorkId, copy_of_engine_name, engine_volume_prefix,
};
use revoada_system::task;
use tokio::sync::watch;

use super::sizes::VolumeMeter;
use super::{adoption_mark, is_in, record_use};
use crate::containers::engine::{CHANGE_TIME, EngineCallError, EngineClient};
use crate::containers::{ContainerDrivers, recoverable};
use crate::driver::TaskSetupError;
use crate::mirrors::NodeMirrors;
use crate::mirrors::guard::MirrorGuard;
use crate::pod_volumes::plain_folders;
use crate::pod_volumes::pod_mounts::PodMounts;
use crate::settings::{AgentRole, AgentSettings};

/// The interval at which the engine is asked for its volumes, which others may delete.
const LISTING_INTERVAL: Duration = Duration::from_secs(30);
/// The most volumes in one question to the engine.
const INSPECTED_MAX: usize = 256;

/// The volumes of a node.
pub(crate) struct NodeVolumes {
    pub(super) settings: Arc<AgentSettings>,
    pub(super) containers: Arc<ContainerDrivers>,
    pub(super) assignment: watch::Receiver<Arc<NodeAssignment>>,
    /// None until the engine has answered.
    report: watch::Sender<Option<Arc<VolumeReport>>>,
    /// The last listing. Its lock covers each listing and each change, so no older listing replaces a newer one.
    pub(super) listed: tokio::sync::Mutex<BTreeSet<String>>,
    /// The last report that the leader has stored; none before the first.
    stored: watch::Sender<Option<Arc<VolumeReport>>>,
    meter: Arc<VolumeMeter>,
    /// The copies of mirrored volumes, which are not in the engine's store.
    pub mirrors: NodeMirrors,
    /// The mounts for Kubernetes' Pods.
    pub pods: Arc<PodMounts>,
}

impl NodeVolumes {
    /// Makes them, without asking the engine.
    pub fn new(
        settings: &Arc<AgentSettings>,
        containers: &Arc<ContainerDrivers>,
        pods: PodMounts,
        guard: MirrorGuard,
        assignment: watch::Receiver<Arc<NodeAssignment>>,
    ) -> Arc<Self> {
        let pods = Arc::new(pods);
        Arc::new(Self {
            settings: Arc::clone(settings),
            containers: Arc::clone(containers),
            mirrors: NodeMirrors::new(settings, containers, &pods, guard, assignment.clone()),
            pods,
            assignment,
            report: watch::Sender::default(),
            stored: watch::Sender::default(),
            listed: tokio::sync::Mutex::default(),
            meter: Arc::default(),
        })
    }

    /// Returns the report for the leader.
    pub fn report(&self) -> watch::Receiver<Option<Arc<VolumeReport>>> {
        self.report.subscribe()
    }

    pub(super) fn change_report(&self, change: impl FnOnce(&mut VolumeReport)) {
        self.report.send_if_modified(|report| {
            let mut changed = report.as_deref().cloned().unwrap_or_default();
            change(&mut changed);
            changed.wishes = self.pods.state().borrow().wishes();
            let is_new = !changed.engine.is_empty() && report.as_deref() != Some(&changed);
            if is_new {
                *report = Some(Arc::new(changed));
            }
            is_new
        });
    }

    pub(super) fn note_mount(&self, mounted: MountedVolume) {
        self.change_report(|report| _ = report.mounted.insert(mounted));
    }

    /// Takes note of the report that the leader has stored.
    pub fn note_stored(&self, stored: Option<Arc<VolumeReport>>) {
        self.stored.send_replace(stored);
    }

    /// Waits until the leader knows of a volume. If a task wrote to it before, and the node died, the task's replacement
    /// would start elsewhere on an empty one.
    pub(super) async fn until_recorded(&self, mounted: &MountedVolume) {
        let assignment = Arc::clone(&self.assignment.borrow());
        let mut records = assignment.volumes.iter();
        if !records.any(|record| record.engine_name == mounted.engine_name && record.status == VolumeStatus::Active) {
            let has_it =
                |stored: &Option<Arc<VolumeReport>>| stored.as_ref().is_some_and(|one| one.mounted.contains(mounted));
            drop(self.stored.subscribe().wait_for(has_it).await);
        }
    }

    pub(super) fn forget_mounts(&self, allocation: WorkId) {
        self.change_report(|report| report.mounted.retain(|mounted| mounted.allocation != allocation));
    }

    pub(super) fn publish(&self, engine: &str, listed: &BTreeSet<String>) {
        let prefix = engine_volume_prefix(self.settings.node);
        let (own, others): (Vec<_>, Vec<_>) = listed.iter().partition(|name| name.starts_with(&prefix));
        self.change_report(|report| {
            engine.clone_into(&mut report.engine);
            report.present = own
                .into_iter()
                .chain(others)
                .take(VOLUMES_PER_NODE_MAX)
                .cloned()
                .collect();
            report.is_cut = listed.len() > VOLUMES_PER_NODE_MAX;
        });
    }

    /// Asks the engine for the volumes that revoada made, and reports them.
    pub(super) async fn refresh(&self, engine: &EngineClient) -> Result<BTreeSet<String>, EngineCallError> {
        let mut listed = self.listed.lock().await;
        let names = engine.ask(&["volume", "ls", "--quiet"]).await?;
        *listed = names
            .lines()
            .filter(|name| name.starts_with(ENGINE_VOLUME_PREFIX) && copy_of_engine_name(name).is_none())
            .map(str::to_owned)
            .collect();
        self.publish(engine.kind(), &listed);
        Ok(listed.clone())
    }

    /// Returns the engine that has the volumes; none if they are plain folders.
    pub async fn engine(&self) -> Result<Option<Arc<EngineClient>>, TaskSetupError> {
        match self.settings.role {
            AgentRole::Tasks => self.containers.engine().await.map(Some),
            AgentRole::Volumes => Ok(None),
        }
    }

    /// Creates or deletes a plain folder, and reports that.
    async fn change_folder(
        &self,
        engine_name: &str,
        change: fn(&Path, &str) -> io::Result<()>,
    ) -> Result<(), TaskSetupError> {
        let (agent, name) = (self.settings.folder.clone(), engine_name.to_owned());
        let changed = task::blocking(move || change(&agent, &name)).await;
        let reported = self.report_folders().await;
        (changed.and(reported)).map_err(|error| recoverable(format!("cannot change the folder of a volume: {error}")))
    }

    /// Returns the folder with the files of a volume that exists.
    pub async fn folder_of(&self, engine_name: &str) -> Result<PathBuf, TaskSetupError> {
        let folder = self.mountpoints(&[engine_name]).await?.remove(engine_name);
        folder.ok_or_else(|| recoverable("the engine reports no folder for the volume".to_owned()))
    }

    /// Creates a volume in the engine, unless the last listing has it.
    pub async fn create(&self, engine_name: &str, flags: &[&str]) -> Result<(), TaskSetupError> {
        let Some(engine) = self.engine().await? else {
            return self.change_folder(engine_name, plain_folders::create).await;
        };
        record_use(&self.settings, &engine).await?;
        let mut listed = self.listed.lock().await;
        if !listed.contains(engine_name) {
            match engine
                .call(
                    &engine.command(&[&["volume", "create"], flags, &[engine_name]].concat()),
                    CHANGE_TIME,
                )
                .await
            {
                Err(error) if !error.mentions(&["already exists"]) => return Err(error.during("create a volume")),
                _ => listed.insert(engine_name.to_owned()),
            };
            self.publish(engine.kind(), &listed);
        }
        Ok(())
    }

    /// Deletes a volume from the engine, and succeeds if there is none. It fails while a running container uses the volume.
    pub async fn remove(&self, engine_name: &str) -> Result<(), TaskSetupError> {
        let Some(engine) = self.engine().await? else {
            return self.change_folder(engine_name, plain_folders::delete).await;
        };
        let failed = |error: EngineCallError| error.during("delete a volume");
        // No sweep deletes the containers of a former node that had another folder.
        let filter = format!("--filter=volume={engine_name}");
        let ended = [
            "--filter=label=dev.revoada.agent",
            "--filter=status=exited",
            "--filter=status=created",
        ];
        let ended = engine
            .ask(&[&["ps", "--all", "--quiet", &filter], &ended[..]].concat())
            .await;
        let ended = ended.map_err(failed)?;
        if !ended.is_empty() {
            engine
                .remove(&ended.lines().collect::<Vec<_>>())
                .await
                .map_err(failed)?;
        }
        let mut listed = self.listed.lock().await;
        match engine
            .call(&engine.command(&["volume", "rm", engine_name]), CHANGE_TIME)
            .await
        {
            Err(error) if !error.mentions(&["no such volume"]) => return Err(failed(error)),
            _ => listed.remove(engine_name),
        };
        if self.is_adopted(engine_name) {
            // A mark that stays behind is an empty volume.
            drop(engine.ask(&["volume", "rm", &adoption_mark(engine_name)]).await);
        }
        self.publish(engine.kind(), &listed);
        Ok(())
    }

    /// Returns the folders of volumes on this machine, by the engine's names. It fails if one of them does not exist.
    pub async fn mountpoints(&self, engine_names: &[&str]) -> Result<BTreeMap<String, PathBuf>, TaskSetupError> {
        let (engine, mut folders) = (self.engine().await?, BTreeMap::new());
        let is_mirrored = |name: &&str| copy_of_engine_name(name).is_some();
        let (mirrored, ordinary): (Vec<&str>, Vec<&str>) = engine_names.iter().copied().partition(is_mirrored);
        for name in mirrored {
            folders.insert(name.to_owned(), self.mirrors.files_of(name)?);
        }
        let Some(engine) = engine else {
            for name in ordinary {
                let (agent, own) = (self.settings.folder.clone(), name.to_owned());
                let found = task::blocking(move || plain_folders::find(&agent, &own)).await;
                folders.insert(name.to_owned(), found.map_err(|error| recoverable(error.to_string()))?);
            }
            return Ok(folders);
        };
        for some in ordinary.chunks(INSPECTED_MAX) {
            let question = [&["volume", "inspect", "--format={{.Name}} {{.Mountpoint}}"], some].concat();
            let answer = engine
                .ask(&question)
                .await
                .map_err(|error| error.during("find a volume"))?;
            let lines = answer.lines().filter_map(|line| line.split_once(' '));
            folders.extend(lines.map(|(name, folder)| (name.to_owned(), folder.into())));
        }
        Ok(folders)
    }

    /// Returns the sizes of the recorded volumes, as far as they are known after a short wait.
    pub async fn sizes(&self) -> VolumeSizes {
        let (assignment, report) = (Arc::clone(&self.assignment.borrow()), self.report.borrow().clone());
        let names = assignment.volumes.iter().map(|record| record.engine_name.as_str());
        let present = names.filter(|name| report.as_ref().is_some_and(|report| report.present.contains(*name)));
        let folders = self.mountpoints(&present.collect::<Vec<_>>()).await;
        let mut sizes = self.meter.measure(folders.unwrap_or_default()).await;
        for record in assignment.volumes.iter().filter(|record| record.is_mirrored()) {
            if let Ok(files) = self.mirrors.files_of(&record.engine_name)
                && let Ok(disk) = revoada_system::task::blocking(move || rustix::fs::statvfs(files)).await
            {
                let used_bytes = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_mul(disk.f_frsize);
                sizes.insert(record.engine_name.clone(), used_bytes);
            }
        }
        sizes
    }

    /// Returns true for a volume that another node has created.
    fn is_adopted(&self, engine_name: &str) -> bool {
        !engine_name.starts_with(&engine_volume_prefix(self.settings.node))
    }

    /// Marks the volumes that this node has adopted, so that `down --purge` of their former node spares them. `marked` has
    /// those that are done.
    async fn mark_adopted(&self, engine: &EngineClient, present: &BTreeSet<String>, marked: &mut BTreeSet<String>) {
        let assignment = Arc::clone(&self.assignment.borrow());
        for name in self.adopted(&assignment) {
            if present.contains(&name) && !marked.contains(&name) {
                match engine.ask(&["volume", "create", &adoption_mark(&name)]).await {
                    Err(error) if !error.mentions(&["already exists"]) => {
                        tracing::warn!(volume = name, %error, "cannot mark a volume as adopted");
                    }
                    _ => _ = marked.insert(name),
                }
            }
        }
    }

    fn adopted(&self, assignment: &NodeAssignment) -> Vec<String> {
        let kept = assignment
            .volumes
            .iter()
            .filter(|record| record.status != VolumeStatus::Deleting && !record.is_mirrored());
        let names = kept.map(|record| record.engine_name.clone());
        names.filter(|name| self.is_adopted(name)).collect()
    }

    /// Keeps the report current, and deletes the volumes that the leader has marked for that. Runs until it is dropped.
    pub async fn keep(&self, mut machine: watch::Receiver<NodeFingerprint>) {
        if self.settings.role == AgentRole::Volumes {
            return self.keep_for_pods().await;
        }
        let has_engine = |machine: &NodeFingerprint| machine.drivers.get("docker").is_some_and(|driver| driver.healthy);
        let doomed = |assignment: &NodeAssignment| -> Vec<_> {
            let records = assignment
                .volumes
                .iter()
                .filter(|record| record.status == VolumeStatus::Deleting);
            records.cloned().collect()
        };
        let (mut assignment, mut marked) = (self.assignment.clone(), BTreeSet::new());
        while machine.wait_for(has_engine).await.is_ok() {
            let seen = Arc::clone(&assignment.borrow_and_update());
            let (records, adopted) = (doomed(&seen), self.adopted(&seen));
            if let Ok(engine) = self.containers.engine().await
                && let Ok(present) = self.refresh(&engine).await
            {
                self.mark_adopted(&engine, &present, &mut marked).await;
                for record in records
                    .iter()
                    .filter(|one| is_in(one, &engine) && present.contains(&one.engine_name))
                {
                    if let Err(error) = self.remove(&record.engine_name).await {
                        tracing::warn!(volume = record.key.name, %error, "cannot delete a volume");
                    }
                }
            }
            let is_changed = |new: &Arc<NodeAssignment>| doomed(new) != records || self.adopted(new) != adopted;
            let changed = async { assignment.wait_for(is_changed).await.is_ok() };
            drop(tokio::time::timeout(LISTING_INTERVAL, changed).await);
        }
    }
}
