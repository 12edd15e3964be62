//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use revoada_core::fencing::{BootTime, FenceTiming};
use revoada_plan::{AllocationState, HostVolume, NodeAssignment, NodeFingerprint, StringMap, WorkId};
use tokio::sync::watch;

use crate::checks::CheckResult;
use crate::task::{AllocationContext, RunningTask};

/// Sends a request to the agent of an allocation of the same job: its path is `/v1/client/allocation/ID/connect?port=N`.
pub type PeerDialer =
    Arc<dyn Fn(axum::extract::Request) -> BoxFuture<'static, io::Result<axum::response::Response>> + Send + Sync>;

/// The settings of an agent.
#[derive(Clone)]
pub struct AgentSettings {
    /// The node's id.
    pub node: WorkId,
    /// The node's name.
    pub name: String,
    /// The cluster's region.
    pub region: String,
    /// The folder of its allocations, which the agent creates and owns. It is absolute.
    pub folder: PathBuf,
    /// The program whose hidden command `task ARGUMENTS…` calls [`helper_main`].
    pub program: PathBuf,
    /// The address of its allocations' ports.
    pub address: IpAddr,
    /// Its datacenter.
    pub datacenter: String,
    /// Its node pool.
    pub pool: String,
    /// Its node class.
    pub class: String,
    /// Its metadata.
    pub meta: StringMap,
    /// The folders that it offers to jobs.
    pub volumes: BTreeMap<String, HostVolume>,
    /// Processor time for tasks, instead of the machine's.
    pub cpu_mhz: Option<u64>,
    /// Memory for tasks, instead of the machine's.
    pub memory_mb: Option<u64>,
    /// The container engine; by default docker if it answers, otherwise podman.
    pub engine: Option<PathBuf>,
    /// The device that resets the machine if exclusive work cannot be killed.
    pub watchdog: Option<PathBuf>,
    /// The way to other allocations.
    pub peers: PeerDialer,
}

/// The leader's permission to run exclusive allocations.
#[derive(Debug, Clone)]
pub struct TaskLease {
    /// Time at which the node sent the heartbeat that the leader answered.
    pub sent: BootTime,
    /// The deadlines after that.
    pub timing: FenceTiming,
    /// The allocations that it is for.
    pub allocations: Vec<WorkId>,
}

/// The agent of a node. Cloning it is cheap.
#[derive(Clone)]
pub struct NodeAgent {}

impl NodeAgent {
    /// Detects the drivers, and adopts the tasks that still run. It starts no task before the first assignment.
    pub async fn start(settings: AgentSettings) -> io::Result<Self> {
        unimplemented!()
    }
    /// Returns the time on the clock of leases.
    pub fn boot_time() -> BootTime {
        unimplemented!()
    }
    /// Replaces the node's work.
    pub fn assign(&self, assignment: NodeAssignment) {}
    /// Renews the lease of exclusive allocations. Those start only with one, and never run again once it has run out.
    pub fn grant(&self, lease: &TaskLease) {}
    /// Returns the description of the machine.
    pub fn fingerprint(&self) -> watch::Receiver<NodeFingerprint> {
        unimplemented!()
    }
    /// Returns the states of all allocations that it has. An assigned allocation that should stop and that it does not have
    /// counts as complete.
    pub fn states(&self) -> watch::Receiver<BTreeMap<WorkId, Arc<AllocationState>>> {
        unimplemented!()
    }
    /// Ends the agent's own tasks. The supervisors keep their tasks for [`revoada_plan::limits::TASKS_OUTLIVE_NODE`].
    pub async fn detach(&self) {}
    /// Stops all tasks as their jobs say, and then detaches: for a node that leaves the cluster.
    pub async fn stop_tasks(&self) {}

    /// Returns its settings.
    pub(crate) fn settings(&self) -> &AgentSettings {
        unimplemented!()
    }
    /// Returns an allocation that has a folder here.
    pub(crate) fn allocation(&self, id: WorkId) -> Option<Arc<AllocationContext>> {
        unimplemented!()
    }
    /// Returns a task that runs now.
    pub(crate) fn running(&self, id: WorkId, task: &str) -> Option<RunningTask> {
        unimplemented!()
    }
    /// Restarts a task, or the tasks that run, or with `all` also those that have ended.
    pub(crate) async fn restart(&self, id: WorkId, task: Option<&str>, all: bool) -> Result<(), String> {
        unimplemented!()
    }
    /// Sends a signal such as `SIGHUP` to a task, or to all that run.
    pub(crate) async fn signal(&self, id: WorkId, task: Option<&str>, signal: &str) -> Result<(), String> {
        unimplemented!()
    }
    /// Returns the last results of an allocation's checks.
    pub(crate) fn checks(&self, id: WorkId) -> Vec<CheckResult> {
        unimplemented!()
    }
    /// Deletes the folder of an allocation that has ended, or of all those.
    pub(crate) async fn collect(&self, id: Option<WorkId>) -> Result<(), String> {
        unimplemented!()
    }
    /// Connects to a port inside an allocation's network, for a peer.
    pub(crate) async fn connect(&self, id: WorkId, port: u16) -> io::Result<Box<dyn crate::duplex::ByteStream>> {
        unimplemented!()
    }
}

/// Runs the hidden command `revoada task`: a supervisor or another process of the agent. Call it before any thread is started.
pub fn helper_main(arguments: &[OsString]) -> std::process::ExitCode {
    unimplemented!()
}

/// Ends all tasks, containers and supervisors of the agent with this folder, whose node does not run, and waits for that:
/// as their jobs say if `gently`, otherwise as a power loss does. Returns their number; 0 without the folder.
pub fn kill_tasks(folder: &Path, gently: bool) -> io::Result<usize> {
    unimplemented!()
}
