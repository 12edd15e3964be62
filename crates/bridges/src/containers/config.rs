//! Configuration of the place where Pods run, from the declaration and the machine.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada_core::declaration::ContainerRuntime;
use revoada_system::search_path::find_program;

use super::translate::setting::{EngineProgram, PodFolders};
use crate::systemd::manager::SystemdBus;

/// Configuration of the backend: which systemd supervises which containers.
#[derive(Debug, Clone)]
pub struct SupervisedSystemdConfig {
    /// Address of systemd's D-Bus.
    pub bus: SystemdBus,
    /// Container engine that runs the Pods.
    pub engine: EngineProgram,
    /// Folders of this backend. Two backends on one machine need separate ones.
    pub folders: PodFolders,
    /// Host name of the machine, which Pods see as their node's name.
    pub hostname: String,
    /// Engine network that Pods join; the engine's default if none is given.
    pub network: Option<String>,
    /// The backend opens even if systemd cannot be reached, and keeps trying to connect.
    pub patient: bool,
    /// Longest time that a backend that is not patient waits for its first complete view of systemd.
    pub patience: Duration,
}

impl SupervisedSystemdConfig {
    /// Returns a configuration for the machine's own systemd and the first engine on `search_path`, which has the
    /// format of `PATH`.
    pub fn system(runtime: ContainerRuntime, hostname: impl Into<String>, search_path: Option<&OsStr>) -> Self {
        let folders = PodFolders {
            units: "/run/systemd/system".into(),
            run: "/run/revoada/containers".into(),
            state: "/var/lib/revoada/containers".into(),
        };
        Self {
            bus: SystemdBus::System,
            engine: EngineProgram {
                runtime,
                program: program(runtime, search_path),
                arguments: Vec::new(),
            },
            folders,
            hostname: hostname.into(),
            network: None,
            patient: true,
            patience: Duration::from_secs(10),
        }
    }
}

/// Finds the engine's program on the search path; returns its bare name if there is none.
fn program(runtime: ContainerRuntime, search_path: Option<&OsStr>) -> PathBuf {
    let name = runtime.name();
    let found = search_path.and_then(|folders| find_program(name, folders));
    found.unwrap_or_else(|| Path::new(name).to_owned())
}
