//! The volumes of this machine's engine, and the containers that mount them.
//!
//! A volume is read from its folder, by the program that nodes use for exports. Rejected: `docker cp`, which needs a container,
//! and loses holes and extended attributes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, PipeReader, PipeWriter, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::SystemTime;

use revoada_core::error::ErrorKind;
use revoada_volume_archive::FrameReader;
use serde_json::Value;

use super::{ENGINES, LocalEngine};
use crate::failure::CliError;

/// The states of a container without processes, in Docker's words and in podman's.
const STOPPED: [&str; 5] = ["created", "exited", "dead", "configured", "stopped"];

/// A container of this machine.
#[derive(Debug, Default)]
pub struct LocalContainer {
    pub name: String,
    pub is_stopped: bool,
    /// The time of its last start; none if it never ran, or the engine does not give that in UTC.
    pub started: Option<SystemTime>,
    /// An object of strings, or null.
    pub labels: Value,
    /// The names of its volumes, by their paths in it.
    pub volumes: BTreeMap<PathBuf, String>,
    /// The paths of this machine that it may write.
    pub written_paths: Vec<PathBuf>,
}

impl LocalContainer {
    /// Reads an item of `container inspect`.
    pub fn read(inspected: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let mounts = inspected["Mounts"].as_array().into_iter().flatten();
        let writable = mounts.clone().filter(|mount| mount["RW"] == true);
        let volumes = mounts.filter(|mount| mount["Type"] == "volume");
        Self {
            name: text(&inspected["Name"]).trim_start_matches('/').to_owned(),
            is_stopped: STOPPED.iter().any(|state| inspected["State"]["Status"] == *state),
            started: humantime::parse_rfc3339(&text(&inspected["State"]["StartedAt"])).ok(),
            labels: inspected["Config"]["Labels"].clone(),
            volumes: volumes
                .map(|mount| (PathBuf::from(text(&mount["Destination"])), text(&mount["Name"])))
                .collect(),
            written_paths: writable.map(|mount| PathBuf::from(text(&mount["Source"]))).collect(),
        }
    }
}

/// The result of a search for the engines that have volumes.
#[derive(Default)]
pub struct AnsweringEngines {
    pub engines: Vec<LocalEngine>,
    /// The errors of those that this user may not use.
    pub denials: Vec<String>,
}

impl LocalEngine {
    /// Returns the chosen engine, or else all, as far as they answer.
    pub async fn all_that_answer(chosen: Option<&Path>) -> AnsweringEngines {
        let programs: Vec<&Path> = match chosen {
            Some(program) => vec![program],
            None => ENGINES.into_iter().map(Path::new).collect(),
        };
        let mut found = AnsweringEngines::default();
        for program in programs {
            match Self::first_to_answer(Some(program), &["volume", "ls", "--quiet"]).await {
                Ok(engine) => found.engines.push(engine),
                Err(mut causes) => {
                    causes.retain(|cause| cause.contains("permission denied"));
                    found.denials.extend(causes);
                }
            }
        }
        found
    }

    fn no_answer(&self, why: &str) -> CliError {
        let message = format!("cannot read the volumes of {} on this machine: {why}", self.name());
        CliError::new(ErrorKind::Unavailable, message)
    }

    /// Returns the lines of an answer.
    async fn list(&self, question: &[&str]) -> Result<Vec<String>, CliError> {
        let answer = self.ask(question).await.map_err(|why| self.no_answer(&why))?;
        Ok(answer.lines().map(str::to_owned).collect())
    }

    /// Describes objects of a kind: `container` or `volume`.
    async fn inspect(&self, kind: &str, names: &[String]) -> Result<Vec<Value>, CliError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let mut question = vec![kind, "inspect"];
        question.extend(names.iter().map(String::as_str));
        let answer = self.ask(&question).await.map_err(|why| self.no_answer(&why))?;
        serde_json::from_str(&answer).map_err(|error| self.no_answer(&error.to_string()))
    }

    pub async fn volume_names(&self) -> Result<BTreeSet<String>, CliError> {
        Ok(self.list(&["volume", "ls", "--quiet"]).await?.into_iter().collect())
    }

    /// Returns the containers that a filter such as `volume=NAME` selects, stopped or not.
    pub async fn containers(&self, filter: &str) -> Result<Vec<LocalContainer>, CliError> {
        self.listed_containers(&["ps", "--all", "--quiet", "--filter", filter])
            .await
    }

    pub async fn running_containers(&self) -> Result<Vec<LocalContainer>, CliError> {
        self.listed_containers(&["ps", "--quiet"]).await
    }

    async fn listed_containers(&self, question: &[&str]) -> Result<Vec<LocalContainer>, CliError> {
        let ids = self.list(question).await?;
        let inspected = self.inspect("container", &ids).await?;
        Ok(inspected.iter().map(LocalContainer::read).collect())
    }

    /// Returns the folder with the files of a volume, if this user can read them with their owners.
    pub async fn volume_folder(&self, name: &str) -> Result<PathBuf, CliError> {
        let (engine, is_root) = (self.name(), rustix::process::geteuid().is_root());
        if !is_root && !self.is_podman {
            let error = CliError::invalid(format!("only root can read the volumes of {engine}"));
            return Err(error.hint("run the same command with sudo"));
        }
        let volume = self
            .inspect("volume", &[name.to_owned()])
            .await?
            .pop()
            .unwrap_or_default();
        let folder = PathBuf::from(volume["Mountpoint"].as_str().unwrap_or_default());
        // The folder of any other volume is empty while no container has it mounted.
        let is_plain = volume["Driver"] == "local" && volume["Options"]["device"].is_null();
        // Another user may be unable to see the folder from outside podman's user namespace.
        if is_plain && (!is_root || folder.is_dir()) {
            return Ok(folder);
        }
        let message = format!("the volume {name} of {engine} is not stored in a folder of this machine");
        Err(CliError::invalid(message).hint("pack its files with tar, and pass the archive to `revoada volume import`"))
    }
}

/// The tar archive of a volume, while it is written. It ends with an error unless it is complete.
pub struct VolumeArchive {
    bytes: PipeReader,
    packing: Option<JoinHandle<io::Result<()>>>,
}

impl VolumeArchive {
    /// Begins to read a [`LocalEngine::volume_folder`].
    pub fn start(engine: &LocalEngine, folder: &Path) -> io::Result<Self> {
        let own = std::env::current_exe()?;
        let mut command = Command::new(&own);
        if !rustix::process::geteuid().is_root() {
            // There, the files have the owners that containers see.
            command = Command::new(&engine.program);
            command.arg("unshare").arg(&own);
        }
        command.args(["task", "volume", "send"]).arg(folder);
        let (bytes, output) = io::pipe()?;
        let packing = Some(std::thread::spawn(move || pack(command, output)));
        Ok(Self { bytes, packing })
    }
}

fn pack(mut command: Command, mut output: PipeWriter) -> io::Result<()> {
    let mut packer = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let copied = match packer.stdout.take() {
        Some(mut frames) => io::copy(&mut FrameReader::new(&mut frames), &mut output).map(drop),
        None => Err(io::ErrorKind::BrokenPipe.into()),
    };
    // Its output is closed now, so it ends also if the archive was abandoned.
    packer.wait()?;
    copied
}

impl Read for VolumeArchive {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.bytes.read(into)?;
        if count == 0
            && !into.is_empty()
            && let Some(packing) = self.packing.take()
        {
            packing
                .join()
                .map_err(|_| io::Error::other("the thread that reads it has panicked"))??;
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_has_its_volumes_by_their_paths_and_is_stopped_only_without_processes() {
        let mounts = json!([
            {"Type": "volume", "Name": "shop_db", "Destination": "/d/"},
            {"Type": "bind", "Source": "/srv", "Destination": "/up"},
        ]);
        for (status, is_stopped) in [("exited", true), ("running", false), ("paused", false)] {
            let inspected = json!({"Name": "/shop-db-1", "State": {"Status": status}, "Mounts": mounts});
            let container = LocalContainer::read(&inspected);
            assert_eq!(
                (container.name.as_str(), container.is_stopped),
                ("shop-db-1", is_stopped)
            );
            assert_eq!(
                container.volumes,
                BTreeMap::from([(PathBuf::from("/d"), "shop_db".to_owned())])
            );
        }
    }

    #[test]
    fn an_archive_whose_program_ends_without_a_result_fails() {
        let (bytes, output) = io::pipe().unwrap();
        let packing = Some(std::thread::spawn(move || pack(Command::new("true"), output)));
        let read = VolumeArchive { bytes, packing }.read_to_end(&mut Vec::new());
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
