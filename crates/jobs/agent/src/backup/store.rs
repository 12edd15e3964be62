//! The volumes of the engine, as restic and `revoada task survey` reach them.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use revoada_restic::{Restic, ResticLauncher, ResticRepository};
use revoada_scheduler::engine_name_part;
use revoada_system::task;
use revoada_volume_archive::ArchiveSummary;

use super::{VolumeBackupError, mount};
use crate::allocation::AgentShared;
use crate::containers::engine::EngineClient;
use crate::driver::CommandLine;
use crate::{folders, subprocess, volume_program};

/// The folder in the agent's with restic's cache and the places of volumes.
pub(super) const FOLDER: &str = "backup";
/// The name of a volume's root in its snapshots.
pub(super) const ROOT: &str = "data";

/// The purpose for which restic gets a volume; see [`mount`].
#[derive(Clone, Copy)]
pub(super) enum VolumeAccess {
    Read,
    ReadLive,
    Write,
}

/// A volume of the engine.
pub(super) struct StoredVolume {
    /// Its folder in the engine's store.
    folder: PathBuf,
    /// restic's working directory, in which it sees the volume as [`ROOT`].
    pub place: PathBuf,
}

pub(super) struct VolumeStore<'a> {
    pub agent: &'a AgentShared,
    /// None for plain folders.
    pub engine: Option<Arc<EngineClient>>,
    pub restic: Restic,
    /// Starts this program with access to the volumes.
    program: CommandLine,
}

impl<'a> VolumeStore<'a> {
    pub async fn open(agent: &'a AgentShared, repository: ResticRepository) -> Result<Self, VolumeBackupError> {
        let engine = agent.volumes.engine().await?;
        Ok(Self {
            restic: Restic::find(repository, &agent.settings.folder.join(FOLDER).join("cache"))?,
            program: volume_program::launcher(&agent.settings.program, engine.as_deref())?,
            agent,
            engine,
        })
    }

    /// Finds a volume, and creates its place from these names.
    pub async fn volume<const NAMES: usize>(
        &self,
        engine_name: &str,
        names: [&str; NAMES],
    ) -> Result<StoredVolume, VolumeBackupError> {
        let folder = self.agent.volumes.folder_of(engine_name).await?;
        let mut place = self.agent.settings.folder.join(FOLDER);
        place.extend(names.map(engine_name_part));
        let root = place.join(ROOT);
        task::blocking(move || folders::create_private(&root)).await?;
        Ok(StoredVolume { folder, place })
    }

    /// Returns the command that runs restic with a volume.
    pub fn launcher(&self, volume: &StoredVolume, access: VolumeAccess) -> ResticLauncher {
        let access = match access {
            VolumeAccess::Read => mount::READ,
            VolumeAccess::ReadLive => mount::READ_LIVE,
            VolumeAccess::Write => mount::WRITE,
        };
        let mut command: Vec<OsString> = vec![self.program.program.clone().into()];
        command.extend(self.program.arguments.iter().map(OsString::from));
        command.extend(["task", "mounted", access].map(OsString::from));
        command.extend([volume.folder.clone(), volume.place.join(ROOT)].map(OsString::from));
        let mut environment = self.program.env.clone();
        // The engine's own credentials for registries must not replace those of the repository.
        environment.retain(|name, _| !name.starts_with("AWS_") && !name.starts_with("GOOGLE_"));
        ResticLauncher {
            command,
            environment,
            folder: Some(volume.place.clone()),
        }
    }

    /// Runs `revoada task survey`.
    pub async fn survey(
        &self,
        mode: &str,
        volume: &StoredVolume,
        since_ns: u64,
    ) -> Result<ArchiveSummary, VolumeBackupError> {
        let (mut command, folder) = (self.program.clone(), volume.folder.to_string_lossy());
        let arguments = ["task", "survey", mode, &folder, &since_ns.to_string()].map(str::to_owned);
        command.arguments.extend(arguments);
        let exit = subprocess::output(&command).await?;
        // podman may print warnings first.
        let result = exit.output.lines().last().filter(|_| exit.code == 0);
        let summary = result.and_then(|result| serde_json::from_str(result).ok());
        Ok(summary.ok_or_else(|| io::Error::other(exit.output.trim().to_owned()))?)
    }
}
