//! The trait of drivers.
//!
//! A driver starts nothing itself. It prepares a task and describes commands, which the task's supervisor runs, also after
//! the node's process has ended.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use revoada_net::byte_stream::ByteStream;
use revoada_scheduler::{AllocatedPort, StringMap};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::confinement::TaskConfinement;
use crate::image_check::ImageCheck;
use crate::start_queue::StartPlace;
use crate::task::{AllocationContext, TaskContext};

/// A program with its arguments, as data.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CommandLine {
    /// The program.
    pub program: PathBuf,
    /// Its arguments.
    pub arguments: Vec<String>,
    /// Its whole environment.
    pub env: StringMap,
    /// Its working directory.
    pub folder: Option<PathBuf>,
}

/// The commands of a task, for its supervisor.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TaskLaunch {
    /// Runs as long as the task does, with its output and its exit code.
    pub run: CommandLine,
    /// The signal that asks it to stop, such as `SIGTERM`.
    pub stop_signal: String,
    /// The commands for a task that is no descendant of `run`.
    pub container: Option<ContainerControl>,
}

/// The control of a container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ContainerControl {
    /// Sends a signal; `{signal}` in an argument stands for its name.
    pub signal: CommandLine,
    /// Kills and deletes the container. It runs after every end of `run`, and succeeds if there is none.
    pub remove: CommandLine,
    /// Succeeds if the kernel has killed a process of the container for lack of memory. It runs before `remove`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_memory: Option<CommandLine>,
    /// Takes the place of `run` if that ends while the container runs on, as it does when Docker restarts with `live-restore`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attach_again: Option<CommandLine>,
    /// The container's full id. It is in `/proc/PID/cgroup` or `/proc/PID/mountinfo` of its processes.
    pub id: String,
    /// The folders of the copies from which it has mirrored volumes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<PathBuf>,
}

/// The reason why a task cannot start.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(crate) struct TaskSetupError {
    /// The sentence for the task's events.
    pub message: String,
    /// Another attempt may work, so the restart policy applies. Otherwise the task fails at once.
    pub is_recoverable: bool,
}

/// The resources that a task uses.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TaskUsage {
    /// Its memory.
    pub resident_bytes: u64,
    /// Its processor time in user mode, since its start.
    pub user_ns: u64,
    /// Its processor time in the kernel, since its start.
    pub system_ns: u64,
}

/// Adds a sentence to a task's events, such as `Downloading image`.
pub(crate) type TaskProgress<'a> = &'a (dyn Fn(String) + Send + Sync);

/// The things that the hooks of an allocation provide to the drivers of its tasks.
#[derive(Clone, Default)]
pub(crate) struct AllocationResources {
    /// The network that its containers share, if they share one.
    pub network: Option<Arc<dyn GroupNetwork>>,
    /// The volumes that its containers can mount.
    pub volumes: Option<Arc<dyn VolumeProvider>>,
}

/// A file that the agent writes for a container in a shared network.
pub(crate) struct NetworkFile {
    /// Its path on the machine.
    pub source: PathBuf,
    /// Its path in the container, such as `/etc/hosts`.
    pub target: &'static str,
}

/// The network that the containers of an allocation share.
#[async_trait]
pub(crate) trait GroupNetwork: Send + Sync {
    /// Prepares it for one start of a task, and returns the files that the task mounts. All names work from the
    /// task's first instruction on.
    async fn join(&self, task: &TaskContext) -> Result<Vec<NetworkFile>, TaskSetupError>;

    /// Keeps its names and services current, and publishes the ports on which the allocation listens. Runs until it is
    /// dropped.
    async fn keep(&self, of: &AllocationContext, listening: &watch::Sender<Vec<u16>>);
}

/// A volume that a container mounts, and that outlives it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WantedVolume {
    /// The job gives it this name.
    Named(String),
    /// The task's image declares it for this folder.
    OfImage(String),
}

/// The volumes of a node.
#[async_trait]
pub(crate) trait VolumeProvider: Send + Sync {
    /// Prepares a volume for one start of a task, and returns the engine's name for it.
    async fn provide(
        &self,
        task: &TaskContext,
        volume: &WantedVolume,
        progress: TaskProgress<'_>,
    ) -> Result<String, TaskSetupError>;

    /// Returns true if the cluster has the volume on this node already, and the task is to use it.
    fn has_record(&self, _task: &TaskContext, _volume: &WantedVolume) -> bool {
        false
    }

    /// Returns the place of a mirrored volume by the engine's name for it; none for an ordinary volume.
    async fn mirrored(&self, task: &TaskContext, engine_name: &str) -> Option<MirroredPlace>;

    /// Returns true if a mirrored volume that was provided has not been taken back for an unmount since.
    async fn is_still_provided(&self, engine_name: &str) -> bool;

    /// Waits until a container of a guarded allocation may run, and returns the flags that put it under the guard. `mirrored`
    /// has the engine's names for its mirrored volumes.
    async fn guard(
        &self,
        task: &TaskContext,
        mirrored: &[&String],
        progress: TaskProgress<'_>,
    ) -> Result<Vec<String>, TaskSetupError>;
}

/// The place of a mirrored volume on a node.
pub(crate) struct MirroredPlace {
    /// The folder of the copy from which it is mounted.
    pub copy: PathBuf,
    /// The folder with its files, which exists only while it is mounted.
    pub files: PathBuf,
    /// The container binds that folder, and needs no volume of the engine.
    pub is_direct: bool,
}

/// A task that runs.
#[derive(Clone)]
pub(crate) struct RunningTask {
    /// The task.
    pub task: Arc<TaskContext>,
    /// Its driver.
    pub driver: Arc<dyn TaskDriver>,
    /// The process that its supervisor started, which leads a session.
    pub pid: u32,
    /// The `HEALTHCHECK` of its image, if it is a Compose service.
    pub image_check: Option<ImageCheck>,
}

/// The place to which the engine forwards a port of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForwardedPort {
    /// This port in the network that the group's containers share.
    InGroupNetwork(u16),
    /// A port in the task's own network.
    InOwnNetwork {
        /// Its number there.
        port: u16,
        /// A program listens on it, at an address that the engine reaches.
        has_listener: bool,
    },
}

/// A way to run tasks.
#[async_trait]
pub(crate) trait TaskDriver: Send + Sync {
    /// Returns true if its tasks see their folders as `/alloc`, `/local` and `/secrets`.
    fn has_own_root(&self) -> bool;

    /// Prepares one start of a task. Dropping the future ends the programs that it runs. A driver whose starts are
    /// expensive takes a turn at `place`, and returns with it.
    async fn prepare(
        &self,
        task: &TaskContext,
        resources: &AllocationResources,
        place: &StartPlace<'_>,
        progress: TaskProgress<'_>,
    ) -> Result<TaskLaunch, TaskSetupError>;

    /// Returns the confinement in which the supervisor starts `run`, and creates its cgroups. It blocks.
    fn confine(&self, _task: &TaskContext, _progress: TaskProgress<'_>) -> Result<TaskConfinement, String> {
        Ok(TaskConfinement::default())
    }

    /// Waits until the task of a launch runs, after its supervisor has started `run`. The caller drops the future when `run`
    /// ends.
    async fn started(&self, _task: &TaskContext, _launch: &TaskLaunch) {}

    /// Looks for the `HEALTHCHECK` of a running task's image, if its start has left no record of that.
    async fn unrecorded_image_check(&self, _task: &TaskContext) -> Option<ImageCheck> {
        None
    }

    /// Returns true if a task has not exited, although its supervisor may not know of an exit yet; false if that is unknown.
    async fn is_alive(&self, _task: &RunningTask) -> bool {
        true
    }

    /// Returns the command that runs a program inside a task, with the task's user, environment and limits. With `tty`, the
    /// caller gives it a terminal.
    async fn exec(&self, task: &RunningTask, command: &[String], tty: bool) -> Result<CommandLine, String>;

    /// Connects to a port on which a task listens. By default, tasks have the machine's network.
    async fn connect(&self, task: &RunningTask, port: u16) -> io::Result<Box<dyn ByteStream>> {
        crate::task_ports::connect_on_machine(&task.task.of, port).await
    }

    /// Looks behind a port of the task's allocation; none if that is not forwarded to the task, or nothing is known.
    async fn forwarded_port(&self, _task: &RunningTask, _port: &AllocatedPort) -> Option<ForwardedPort> {
        None
    }

    /// Measures a task.
    async fn usage(&self, task: &RunningTask) -> Option<TaskUsage>;
}
