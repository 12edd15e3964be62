//! The passes of restic over the volumes of one order.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::future::try_join_all;
use revoada_core::timestamp::milliseconds;
use revoada_restic::{BackupRun, Restic, ResticFault, ResticProcess, SavedSnapshot};
use rustix::fs::{CWD, Mode};
use tokio::net::unix::pipe;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;

use super::VolumeBackupError;
use super::messages::{CopyMethod, NodeBackupEvent, NodeBackupOrder, OrderedHostPath, SavedVolume};
use super::pause::ContainerPause;
use super::store::{ROOT, StoredVolume, VolumeAccess, VolumeStore};
use super::writers::{DumpCommands, VolumeWriter, can_pause, containers_of, pause_limit, with_common_writers};
use crate::clock::unix_time_ns;
use crate::volume_program::{COUNT_CHANGED, MARK_CHANGED, SYNC};

/// The tag of a snapshot that shows no single instant, and only prepares the second pass.
const FIRST_PASS_TAG: &str = "first-pass";
/// The named pipe at which restic waits for the pause.
const GATE: &str = "gate";
/// The interval at which the agent looks whether restic has arrived there.
const GATE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The most by which the times of files lag behind the clock: a few ticks of the kernel.
const FILE_CLOCK_LAG_NS: u64 = 50_000_000;

/// A volume while it is backed up.
struct OpenVolume {
    /// Its position in the order.
    position: usize,
    stored: StoredVolume,
    /// The snapshot of its last pass, or of its last backup.
    parent: Option<String>,
}

pub(super) struct NodeBackup<'a> {
    store: VolumeStore<'a>,
    restic: Restic,
    order: &'a NodeBackupOrder,
    events: &'a UnboundedSender<NodeBackupEvent>,
    dumps: DumpCommands,
}

impl<'a> NodeBackup<'a> {
    pub fn new(
        store: VolumeStore<'a>,
        restic: Restic,
        order: &'a NodeBackupOrder,
        events: &'a UnboundedSender<NodeBackupEvent>,
    ) -> Self {
        Self {
            store,
            restic,
            order,
            events,
            dumps: DumpCommands::default(),
        }
    }

    pub async fn run(mut self) {
        let (mut pausable, mut idle) = (BTreeMap::new(), BTreeSet::new());
        for (position, volume) in self.order.volumes.iter().enumerate() {
            // A host path that cannot be read must not fail the others in its pause.
            if volume.host_path.is_some()
                && let Err(error) = self.store.find(volume).await
            {
                self.report(&[position], Err(error));
                continue;
            }
            let writers = self.store.writers(volume).await;
            if can_pause(volume, &writers) {
                idle.extend(writers.is_empty().then_some(position));
                pausable.insert(position, writers.into_iter().map(|writer| writer.container).collect());
            } else {
                let result = self.copy_live(position, writers).await;
                self.report(&[position], result.map(|saved| vec![saved]));
            }
        }
        for group in with_common_writers(pausable) {
            let result = self.copy_instant(&group, idle.contains(&group[0])).await;
            let is_volume = |position: &usize| self.order.volumes[*position].host_path.is_none();
            let (volumes, paths): (Vec<usize>, Vec<usize>) = group.iter().copied().partition(is_volume);
            if result.is_ok() || volumes.is_empty() || paths.is_empty() {
                self.report(&group, result);
                continue;
            }
            // A large or busy host path must not cost the volumes their backup.
            self.report(&paths, result);
            let result = self.copy_instant(&volumes, false).await;
            self.report(&volumes, result);
        }
    }

    fn send(&self, event: NodeBackupEvent) {
        drop(self.events.send(event));
    }

    fn report(&self, volumes: &[usize], result: Result<Vec<SavedVolume>, VolumeBackupError>) {
        for (index, &volume) in volumes.iter().enumerate() {
            self.send(match &result {
                Ok(all) => NodeBackupEvent::Saved {
                    volume,
                    saved: all[index].clone(),
                },
                Err(VolumeBackupError::LeftOut(reason)) => NodeBackupEvent::LeftOut {
                    volume,
                    reason: (*reason).to_owned(),
                },
                Err(error) => NodeBackupEvent::Failed {
                    volume,
                    reason: error.with_advice(self.store.agent.settings.role),
                },
            });
        }
    }

    async fn open(&self, position: usize) -> Result<OpenVolume, VolumeBackupError> {
        let volume = &self.order.volumes[position];
        Ok(OpenVolume {
            position,
            stored: self.store.find(volume).await?,
            parent: volume.parent.clone(),
        })
    }

    fn start_pass(
        &self,
        volume: &OpenVolume,
        access: VolumeAccess,
        tag: &str,
        options: &[&str],
    ) -> Result<ResticProcess, VolumeBackupError> {
        let mut tags = [&self.order.volumes[volume.position].tags[..], &[tag.to_owned()]].concat();
        tags.extend(volume.stored.is_file.then(|| OrderedHostPath::FILE_TAG.to_owned()));
        let exclusions = volume.stored.exclusions();
        let exclusions: Vec<&str> = exclusions.iter().map(String::as_str).collect();
        let run = BackupRun {
            host: &self.store.agent.settings.name,
            tags: &tags,
            parent: volume.parent.as_deref(),
            rest: &[options, &exclusions[..], &[ROOT]].concat(),
        };
        Ok(self.restic.backup(&self.store.launcher(&volume.stored, access), &run)?)
    }

    async fn finish_pass(&self, volume: usize, pass: ResticProcess) -> Result<SavedSnapshot, VolumeBackupError> {
        let progress = |bytes| self.send(NodeBackupEvent::Progress { volume, bytes });
        progress(0);
        let saved = pass.saved(&progress).await?;
        self.send(NodeBackupEvent::Stored(saved.short_id.clone()));
        Ok(saved)
    }

    /// Returns a time before the change time of every file that is written from now on. The sync makes that hold for mapped
    /// files too, whose next write then faults.
    async fn begin_watching(&self, volumes: &[OpenVolume]) -> Result<u64, VolumeBackupError> {
        let since_ns = unix_time_ns().saturating_sub(FILE_CLOCK_LAG_NS);
        for volume in volumes {
            self.store.survey(SYNC, &volume.stored, 0).await?;
        }
        Ok(since_ns)
    }

    /// Runs the dump commands of a volume's writers, and copies it while they run.
    async fn copy_live(
        &mut self,
        position: usize,
        writers: Vec<VolumeWriter>,
    ) -> Result<SavedVolume, VolumeBackupError> {
        let method = self.dumps.run(writers).await?;
        let volume = self.open(position).await?;
        let since_ns = self.begin_watching(std::slice::from_ref(&volume)).await?;
        let pass = self.start_pass(&volume, VolumeAccess::ReadLive, method.tag(), &[])?;
        let saved = self.finish_pass(position, pass).await?;
        self.store.survey(MARK_CHANGED, &volume.stored, since_ns).await?;
        Ok(SavedVolume {
            snapshot: saved.short_id,
            method,
            bytes: saved.bytes,
            paused_ms: 0,
        })
    }

    /// Copies volumes as they are at one instant. A volume that `is_idle` is alone, and usually needs one pass.
    async fn copy_instant(&self, positions: &[usize], is_idle: bool) -> Result<Vec<SavedVolume>, VolumeBackupError> {
        let mut volumes = Vec::new();
        for position in positions {
            volumes.push(self.open(*position).await?);
        }
        let (tag, since_ns) = match is_idle {
            true => (
                CopyMethod::Instant.tag(),
                unix_time_ns().saturating_sub(FILE_CLOCK_LAG_NS),
            ),
            false => (FIRST_PASS_TAG, self.begin_watching(&volumes).await?),
        };
        for volume in &mut volumes {
            let pass = self.start_pass(volume, VolumeAccess::Read, tag, &[])?;
            match self.finish_pass(volume.position, pass).await {
                Ok(saved)
                    if is_idle
                        && self
                            .store
                            .survey(COUNT_CHANGED, &volume.stored, since_ns)
                            .await?
                            .changed
                            == 0 =>
                {
                    return Ok(vec![instant(saved, Duration::ZERO)]);
                }
                Ok(saved) => volume.parent = Some(saved.short_id),
                // A file that is replaced while it is read is an error for restic. The second pass reads it again.
                Err(VolumeBackupError::Restic(error)) if error.fault == ResticFault::UnreadableFiles => {}
                Err(error) => return Err(error),
            }
        }
        let result = self.second_pass(&volumes, since_ns).await;
        // The next backup must not take a mapped file for unchanged either.
        for volume in &volumes {
            self.store.survey(MARK_CHANGED, &volume.stored, since_ns).await?;
        }
        result
    }

    /// Starts a pass that waits before it reads the volume, until the returned pipe is closed. restic reads its file of
    /// exclusions after it has derived its key and locked the repository, so that time is no part of the pause.
    async fn start_waiting_pass(
        &self,
        volume: &OpenVolume,
    ) -> Result<(ResticProcess, pipe::Sender), VolumeBackupError> {
        let gate = volume.stored.place.join(GATE);
        drop(std::fs::remove_file(&gate));
        rustix::fs::mkfifoat(CWD, &gate, Mode::RUSR | Mode::WUSR).map_err(io::Error::from)?;
        let pass = self.start_pass(
            volume,
            VolumeAccess::Read,
            CopyMethod::Instant.tag(),
            &["--exclude-file", GATE],
        )?;
        while !pass.has_ended() {
            // It fails while the pipe has no reader.
            if let Ok(gate) = pipe::OpenOptions::new().open_sender(&gate) {
                return Ok((pass, gate));
            }
            tokio::time::sleep(GATE_POLL_INTERVAL).await;
        }
        self.finish_pass(volume.position, pass).await?;
        Err(io::Error::other("restic has not waited for the pause").into())
    }

    async fn second_pass(&self, volumes: &[OpenVolume], since_ns: u64) -> Result<Vec<SavedVolume>, VolumeBackupError> {
        let (mut passes, mut gates, mut writers) = (Vec::new(), Vec::new(), Vec::new());
        for volume in volumes {
            let (pass, gate) = self.start_waiting_pass(volume).await?;
            passes.push((volume.position, pass));
            gates.push(gate);
        }
        for volume in volumes {
            writers.extend(self.store.writers(&self.order.volumes[volume.position]).await);
        }
        let (containers, limit) = (containers_of(&writers), pause_limit(&writers, self.order.pause_max_ms));
        let (agent, began) = (self.store.agent, Instant::now());
        let mut pause = match containers.is_empty() {
            true => None,
            false => Some(ContainerPause::begin(agent, &containers, limit)?),
        };
        let copy = async {
            if let Some(pause) = &mut pause {
                pause.reached().await?;
            }
            for volume in volumes {
                self.store.survey(MARK_CHANGED, &volume.stored, since_ns).await?;
            }
            let paused_ns = unix_time_ns();
            // Any later write then has a later change time.
            tokio::time::sleep(Duration::from_nanos(FILE_CLOCK_LAG_NS)).await;
            gates.clear();
            let saved = try_join_all(passes.drain(..).map(|(volume, pass)| self.finish_pass(volume, pass))).await?;
            for volume in volumes {
                if self
                    .store
                    .survey(COUNT_CHANGED, &volume.stored, paused_ns)
                    .await?
                    .changed
                    > 0
                {
                    return Err(VolumeBackupError::ChangedInPause);
                }
            }
            Ok(saved)
        };
        let copied = match containers.is_empty() {
            true => Ok(copy.await),
            false => tokio::time::timeout_at(began + limit, copy).await,
        };
        // Before its gate opens, a pass that has not begun gets its signal.
        passes.clear();
        let mut paused = Duration::ZERO;
        if let Some(pause) = pause {
            pause.end(agent).await;
            paused = began.elapsed();
        }
        let saved = copied.map_err(|_| VolumeBackupError::PauseTooLong(limit.into()))??;
        Ok(saved.into_iter().map(|saved| instant(saved, paused)).collect())
    }
}

fn instant(saved: SavedSnapshot, paused: Duration) -> SavedVolume {
    SavedVolume {
        snapshot: saved.short_id,
        method: CopyMethod::Instant,
        bytes: saved.bytes,
        paused_ms: milliseconds(paused),
    }
}
