//! The volumes of the engine and the host paths, as restic and `revoada task survey` reach them.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use revoada_restic::ResticLauncher;
use revoada_scheduler::engine_name_part;
use revoada_system::task;
use revoada_volume_archive::ArchiveSummary;

use super::host_path::{HostPath, HostPathKind, UnreadPlaces};
use super::messages::OrderedVolume;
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

/// A volume of the engine, or a host path.
#[derive(Default)]
pub(super) struct StoredVolume {
    /// Its folder in the engine's store, or the host path without links.
    pub folder: PathBuf,
    /// restic's working directory, in which it sees the volume as [`ROOT`]. It has no links.
    pub place: PathBuf,
    /// The paths from its folder that are never read.
    pub skipped: Vec<PathBuf>,
    /// It is a single file.
    pub is_file: bool,
}

impl StoredVolume {
    /// Returns the options with which restic leaves out the skipped paths. It matches absolute paths against patterns.
    pub fn exclusions(&self) -> Vec<String> {
        let option = |skipped: &PathBuf| {
            let path = self.place.join(ROOT).join(skipped).to_string_lossy().into_owned();
            let escape = |path: String, special: &str| path.replace(special, &format!("\\{special}"));
            format!("--exclude={}", ["\\", "*", "?", "["].into_iter().fold(path, escape))
        };
        self.skipped.iter().map(option).collect()
    }
}

pub(super) struct VolumeStore<'a> {
    pub agent: &'a AgentShared,
    /// None for plain folders, and for the host paths of a node without an engine.
    pub engine: Option<Arc<EngineClient>>,
    unread: UnreadPlaces,
    /// Starts this program with access to the volumes.
    program: CommandLine,
}

impl<'a> VolumeStore<'a> {
    /// Opens it. `repository` is the folder of the repository, if that is one. Only volumes need the engine.
    pub async fn open(
        agent: &'a AgentShared,
        repository: Option<&Path>,
        has_volumes: bool,
    ) -> Result<Self, VolumeBackupError> {
        let engine = match agent.volumes.engine().await {
            Err(_) if !has_volumes => None,
            engine => engine?,
        };
        let folder = &agent.settings.folder;
        Ok(Self {
            unread: UnreadPlaces {
                node: folder.parent().unwrap_or(folder).to_owned(),
                engine: engine.as_ref().map(|engine| engine.store.clone()),
                repository: repository.map(Path::to_owned),
            },
            program: volume_program::launcher(&agent.settings.program, engine.as_deref())?,
            agent,
            engine,
        })
    }

    /// Creates a place from these names, with a folder or a file to mount on.
    pub async fn place(&self, names: &[&str], is_file: bool) -> io::Result<PathBuf> {
        let mut place = self.agent.settings.folder.join(FOLDER);
        place.extend(names.iter().map(|name| engine_name_part(name)));
        task::blocking(move || {
            if is_file {
                folders::create_private(&place)?;
                std::fs::write(place.join(ROOT), "")?;
            } else {
                folders::create_private(&place.join(ROOT))?;
            }
            place.canonicalize()
        })
        .await
    }

    /// Finds a volume, and creates its place from these names.
    pub async fn volume(&self, engine_name: &str, names: &[&str]) -> Result<StoredVolume, VolumeBackupError> {
        Ok(StoredVolume {
            folder: self.agent.volumes.folder_of(engine_name).await?,
            place: self.place(names, false).await?,
            ..StoredVolume::default()
        })
    }

    pub async fn locate(&self, path: &str) -> Result<HostPath, VolumeBackupError> {
        let (unread, path) = (self.unread.clone(), PathBuf::from(path));
        task::blocking(move || unread.locate(&path)).await
    }

    /// Finds the volume or the host path of an order.
    pub async fn find(&self, ordered: &OrderedVolume) -> Result<StoredVolume, VolumeBackupError> {
        let Some(host_path) = &ordered.host_path else {
            let names = ["volumes", ordered.namespace.as_str(), ordered.name.as_str()];
            return self.volume(&ordered.engine_name, &names).await;
        };
        let found = self.locate(&host_path.path).await?;
        let (kind, is_file) = match found.kind {
            HostPathKind::Missing => return Err(VolumeBackupError::Missing),
            HostPathKind::Folder => ("folders", false),
            HostPathKind::File => ("files", true),
        };
        Ok(StoredVolume {
            place: self.place(&[kind, &host_path.path], is_file).await?,
            folder: found.path,
            skipped: found.skipped,
            is_file,
        })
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

    /// Returns the command `revoada task` with these arguments, and with access to the volumes.
    pub fn task(&self, arguments: &[&str]) -> CommandLine {
        let mut command = self.program.clone();
        command.arguments.push("task".to_owned());
        command
            .arguments
            .extend(arguments.iter().map(|word| (*word).to_owned()));
        command
    }

    /// Runs `revoada task survey`.
    pub async fn survey(
        &self,
        mode: &str,
        volume: &StoredVolume,
        since_ns: u64,
    ) -> Result<ArchiveSummary, VolumeBackupError> {
        let mut command = self.task(&["survey", mode, &volume.folder.to_string_lossy(), &since_ns.to_string()]);
        command
            .arguments
            .extend(volume.skipped.iter().map(|path| path.to_string_lossy().into_owned()));
        Self::summary_of(command).await
    }

    /// Runs a command that writes a summary in JSON.
    pub async fn summary_of(command: CommandLine) -> Result<ArchiveSummary, VolumeBackupError> {
        let exit = subprocess::output(&command).await?;
        // podman may print warnings first.
        let result = exit.output.lines().last().filter(|_| exit.code == 0);
        let summary = result.and_then(|result| serde_json::from_str(result).ok());
        Ok(summary.ok_or_else(|| io::Error::other(exit.output.trim().to_owned()))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_path_is_no_pattern() {
        let volume = StoredVolume {
            place: "/n[1]/place".into(),
            skipped: vec!["a*b/node".into()],
            ..StoredVolume::default()
        };
        assert_eq!(volume.exclusions(), [r"--exclude=/n\[1]/place/data/a\*b/node"]);
    }
}
