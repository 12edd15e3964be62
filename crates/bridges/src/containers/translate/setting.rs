//! Place where Pods run: the machine, the container engine, and the folders of this backend.

use std::path::PathBuf;

use revoada_core::declaration::ContainerRuntime;

/// The container engine's program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineProgram {
    /// Kind of the engine.
    pub runtime: ContainerRuntime,
    /// Absolute path of the program: `/usr/bin/podman`.
    pub program: PathBuf,
    /// Global options before every subcommand, for instance `--root` and a folder.
    pub arguments: Vec<String>,
}

impl EngineProgram {
    /// Returns the words of a command line for the engine.
    pub(crate) fn command<S: Into<String>>(&self, words: impl IntoIterator<Item = S>) -> Vec<String> {
        let program = self.program.to_string_lossy().into_owned();
        let mut command = vec![program];
        command.extend(self.arguments.iter().cloned());
        command.extend(words.into_iter().map(Into::into));
        command
    }
}

/// Folders of this backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFolders {
    /// Folder of unit files: `/run/systemd/system`.
    pub units: PathBuf,
    /// State that a reboot may delete: the files that containers are given, secrets among them. Best in memory.
    pub run: PathBuf,
    /// State that survives a reboot: the resources, and volumes that Pods write to.
    pub state: PathBuf,
}

/// Properties of the machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostProperties {
    /// Host name, which Pods see as their node's name.
    pub name: String,
    /// Address by which others reach it.
    pub address: String,
    /// The memory of containers can be limited.
    pub limits_memory: bool,
    /// The CPU time of containers can be limited.
    pub limits_cpu: bool,
}

/// Everything that a translation depends on besides the manifest.
#[derive(Debug, Clone)]
pub(crate) struct TranslationContext {
    pub(crate) engine: EngineProgram,
    pub(crate) folders: PodFolders,
    pub(crate) host: HostProperties,
    /// Engine network that Pods join; the engine's default if none is given.
    pub(crate) network: Option<String>,
}

impl TranslationContext {
    /// Returns the identity of this backend on the machine: its state folder, which only one backend can open.
    pub(crate) fn owner(&self) -> String {
        self.folders.state.display().to_string()
    }
}
