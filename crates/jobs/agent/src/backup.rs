//! Backups of this node's volumes and host paths with restic, and their restores.
//!
//! restic reads one file after the other, so by itself it stores no single instant. A first pass stores nearly all data while
//! the containers run. Then the volume's writers are paused, and a second pass reads only the files that have changed. The
//! change times afterwards prove that nothing else has written meanwhile.
//!
//! Volumes with a common writer, such as the tables and the log of a database, share one pause.

pub(crate) mod archives;
pub(crate) mod freeze;
mod host_path;
pub(crate) mod host_restore;
pub(crate) mod messages;
pub(crate) mod mount;
mod passes;
pub(crate) mod pause;
pub(crate) mod put_back;
mod store;
mod writers;

use bytes::Bytes;
use revoada_restic::{Restic, ResticError, ResticRepository};
use revoada_scheduler::NodeFingerprint;
use revoada_volume_archive::ArchiveSummary;
use tokio::sync::mpsc::{Sender, UnboundedSender};

use self::messages::{NodeArchiveOrder, NodeBackupEvent, NodeBackupOrder, VolumeRestoreOrder};
use self::passes::NodeBackup;
use self::store::{FOLDER, VolumeAccess, VolumeStore};
use crate::allocation::AgentShared;
use crate::containers::engine::EngineCallError;
use crate::driver::TaskSetupError;
use crate::settings::AgentRole;
use crate::volume_program::{FINISH_RESTORE, VolumesInaccessible};

/// The reason why a volume was not backed up or restored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeBackupError {
    #[error(transparent)]
    Restic(#[from] ResticError),
    #[error(transparent)]
    Engine(#[from] EngineCallError),
    #[error(transparent)]
    Setup(#[from] TaskSetupError),
    #[error(transparent)]
    Inaccessible(#[from] VolumesInaccessible),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("the dump command of {task} failed: {reason}")]
    Dump { task: String, reason: String },
    #[error("cannot pause its containers: {0}")]
    NotPaused(String),
    #[error(
        "the second pass reached the pause's bound of {0}, and the containers have resumed (it loads the index of the whole \
         repository, and then reads the files that have changed)"
    )]
    PauseTooLong(humantime::Duration),
    #[error("its files changed during the pause, so a program outside its services writes to it")]
    ChangedInPause,
    /// A host path is one that no backup reads, or that no restore replaces, for this reason.
    #[error("{0}")]
    LeftOut(&'static str),
    #[error("it does not exist; mount its disk, or leave it out with `x-revoada: {{ backup: {{ skip: [TARGET] }} }}`")]
    Missing,
    #[error("an untrusted node copies the whole volume during the pause, which reached its bound of {0}")]
    PackTooLong(humantime::Duration),
    #[error(
        "an untrusted node copies the whole volume to its own disk during the pause, and cannot write that copy; free some space"
    )]
    NoSpool,
    #[error(
        "an untrusted node can send only a folder that holds nothing of the system, the engine or the node; use a volume, or let the \
         mount opt out"
    )]
    NoArchive,
}

/// The ways to do without a pause.
const ADVICE: &str = "give the service a dump command with `x-revoada: { backup: { dump: COMMAND } }`, or let it run with \
                      `x-revoada: { backup: live }`";

/// The same for a Pod of Kubernetes.
const POD_ADVICE: &str = "let the Pod run during backups with the annotation `revoada.dev/backup: live`";

impl VolumeBackupError {
    /// Returns the message, with the remedies for a pause that has failed.
    fn with_advice(&self, role: AgentRole) -> String {
        let (advice, probes) = match role {
            AgentRole::Tasks => (ADVICE, ""),
            AgentRole::Volumes => (POD_ADVICE, " and with the failureThreshold of the Pod's probes"),
        };
        match self {
            Self::NotPaused(_) => format!("{self}; {advice}"),
            Self::PauseTooLong(_) | Self::PackTooLong(_) => {
                format!("{self}; raise the bound with `revoada backup setup --max-pause`{probes}, or {advice}")
            }
            Self::ChangedInPause => format!("{self}; stop that program, or {advice}"),
            _ => self.to_string(),
        }
    }
}

/// Gives up a backup when the machine shuts down: it would keep a mirrored volume mounted, and a paused container cannot stop.
async fn unless_shutting_down(agent: &AgentShared, backup: impl Future<Output = ()>) {
    let mut machine = agent.fingerprint.subscribe();
    tokio::select! {
        () = backup => {}
        () = async { drop(machine.wait_for(NodeFingerprint::is_shutting_down).await) } => {}
    }
}

/// As [`back_up`], until the machine shuts down.
pub(crate) async fn back_up_unless_shutting_down(
    agent: &AgentShared,
    order: NodeBackupOrder,
    events: &UnboundedSender<NodeBackupEvent>,
) {
    unless_shutting_down(agent, back_up(agent, order, events)).await;
}

/// As [`archives::send_archives`], until the machine shuts down.
pub(crate) async fn archive_unless_shutting_down(agent: &AgentShared, order: NodeArchiveOrder, output: &Sender<Bytes>) {
    unless_shutting_down(agent, archives::send_archives(agent, order, output)).await;
}

fn restic_of(agent: &AgentShared, repository: ResticRepository) -> Result<Restic, ResticError> {
    Restic::find(repository, &agent.settings.folder.join(FOLDER).join("cache"))
}

/// Backs up the volumes of an order, and sends a result for each.
async fn back_up(agent: &AgentShared, order: NodeBackupOrder, events: &UnboundedSender<NodeBackupEvent>) {
    let has_volumes = order.volumes.iter().any(|volume| volume.host_path.is_none());
    let store = VolumeStore::open(agent, order.repository.folder(), has_volumes).await;
    let opened = store.and_then(|store| Ok((store, restic_of(agent, order.repository.clone())?)));
    match opened {
        Ok((store, restic)) => {
            NodeBackup::new(store, restic.locking_as(&order.lock_name), &order, events)
                .run()
                .await
        }
        Err(error) => {
            for volume in 0..order.volumes.len() {
                let reason = error.to_string();
                drop(events.send(NodeBackupEvent::Failed { volume, reason }));
            }
        }
    }
}

/// Fills a new volume of the engine from a snapshot, and returns when its files are on the disk.
pub(crate) async fn restore(
    agent: &AgentShared,
    engine_name: &str,
    order: VolumeRestoreOrder,
) -> Result<ArchiveSummary, VolumeBackupError> {
    let (store, restic) = (
        VolumeStore::open(agent, None, true).await?,
        restic_of(agent, order.repository)?,
    );
    let volume = store.volume(engine_name, &["restores", engine_name]).await?;
    let launcher = store.launcher(&volume, VolumeAccess::Write);
    let restored = restic.restore(&launcher, &order.snapshot, &volume.place).await;
    drop(tokio::fs::remove_dir_all(&volume.place).await);
    restored?;
    store.survey(FINISH_RESTORE, &volume, 0).await
}
