//! The network that the containers of an allocation share.
//!
//! One more container holds it and publishes the group's ports, so that each task can restart without a new address. That
//! container has no image to download: it runs this program, with the machine's libraries mounted read-only. Rejected: podman's
//! pods, which Docker does not have.

mod forward;
pub(crate) mod holder;
mod listeners;
pub(crate) mod names;
pub(crate) mod nftables;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use revoada_net::backoff::Backoff;
use revoada_net::byte_stream::ByteStream;
use revoada_scheduler::{NodeAssignment, WorkId};
use tokio::sync::watch;

use self::forward::{PeerConnections, PeerRoutes};
use self::holder::{HolderAnswer, HolderRequest};
use self::names::GroupDirectory;
use self::nftables::PeerRule;
use super::{AllocationHook, HookError, HookedAllocation};
use crate::containers::arguments::{self, EngineFlags, HOST_GATEWAY};
use crate::containers::engine::{CHANGE_TIME, EngineClient, QUESTION_TIME};
use crate::containers::options::ContainerOptions;
use crate::containers::own_program::{self, EMPTY_IMAGE};
use crate::containers::{
    self, ContainerDrivers, blocking, host_gateway, identity, images, invalid, podman, recoverable, unwritable,
};
use crate::driver::{CommandLine, GroupNetwork, TaskSetupError};
use crate::task::{AllocationContext, TaskContext};

/// The folder with the holder's socket, in its container.
const SOCKET_FOLDER: &str = "/run/revoada";
/// The name of that socket.
const SOCKET_FILE: &str = "socket";
/// The name of a task's hosts file, among the agent's files about it.
const HOSTS_FILE: &str = "hosts";
/// The name of the file with the lines of that which never change.
const FIXED_HOSTS_FILE: &str = "hosts.fixed";
/// The line of a hosts file after which the groups' names stand. They win over the machine's names, which podman copies.
const MARK: &str = "# The groups of the job, and the engine's own names\n";
/// Time before the agent asks a holder again that gave no answer.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// Returns the socket of an allocation's holder.
fn socket_of(of: &AllocationContext) -> PathBuf {
    of.runtime.join("network").join(SOCKET_FILE)
}

/// Connects to a port inside an allocation's network.
pub(crate) async fn connect(of: &AllocationContext, port: u16) -> io::Result<Box<dyn ByteStream>> {
    forward::connect_inside(&socket_of(of), port).await
}

/// The hook that gives the containers of an allocation one network. The holder starts with the first task that joins,
/// because it has that task's settings.
pub(crate) struct NetworkHook {
    /// The way to the container engine.
    containers: Arc<ContainerDrivers>,
    assignment: watch::Receiver<Arc<NodeAssignment>>,
    /// The sockets of the holders on this node, by allocation.
    holders: Arc<Mutex<BTreeMap<WorkId, PathBuf>>>,
}

impl NetworkHook {
    /// Makes it, without asking the engine.
    pub fn new(containers: &Arc<ContainerDrivers>, assignment: watch::Receiver<Arc<NodeAssignment>>) -> Self {
        Self {
            containers: Arc::clone(containers),
            assignment,
            holders: Arc::default(),
        }
    }
}

#[async_trait]
impl AllocationHook for NetworkHook {
    fn name(&self) -> &'static str {
        "network"
    }

    async fn prepare(&self, allocation: &HookedAllocation<'_>) -> Result<(), HookError> {
        let of = allocation.context;
        if of.shares_network() {
            self.holders.lock().insert(of.allocation.id, socket_of(of));
            allocation.resources.lock().network = Some(Arc::new(SharedNetwork {
                socket: socket_of(of),
                containers: Arc::clone(&self.containers),
                assignment: self.assignment.clone(),
                routes: PeerRoutes {
                    holders: Arc::clone(&self.holders),
                    dialer: Arc::clone(&of.settings.peers),
                },
                applied: tokio::sync::Mutex::default(),
                starts: watch::Sender::default(),
                directory: watch::Sender::default(),
            }));
        }
        Ok(())
    }

    /// The holder has the allocation's label, so it was deleted with the containers of the tasks.
    async fn release(&self, allocation: &HookedAllocation<'_>) -> Result<(), HookError> {
        self.holders.lock().remove(&allocation.allocation().id);
        match tokio::fs::remove_file(socket_of(allocation.context)).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// The agent's side of a shared network.
struct SharedNetwork {
    /// The socket of its holder.
    socket: PathBuf,
    containers: Arc<ContainerDrivers>,
    assignment: watch::Receiver<Arc<NodeAssignment>>,
    routes: PeerRoutes,
    /// The rules and names that were last applied. Its lock covers every change of the holder.
    applied: tokio::sync::Mutex<Option<(Vec<PeerRule>, String)>>,
    /// Changes when a task is about to start.
    starts: watch::Sender<()>,
    directory: watch::Sender<GroupDirectory>,
}

#[async_trait]
impl GroupNetwork for SharedNetwork {
    async fn join(&self, task: &TaskContext) -> Result<PathBuf, TaskSetupError> {
        let engine = &self.containers.engine().await?;
        let extra = arguments::extra_hosts(ContainerOptions(&task.spec.config)).map_err(invalid)?;
        let mut applied = self.applied.lock().await;
        let description = match HolderRequest::Describe.send(&self.socket).await {
            Ok(answer) => answer.text,
            Err(error) if is_gone(&error) => Box::pin(self.start_holder(engine, task)).await?,
            Err(error) => return Err(recoverable(format!("The group's network is not responding: {error}"))),
        };
        let (folder, fixed) = (containers::task_files(task), fixed_hosts(engine, &description, &extra)?);
        let hosts = folder.join(HOSTS_FILE);
        blocking(move || {
            // A new file, because the task's last run may have changed the old one's mode.
            drop(std::fs::remove_file(folder.join(HOSTS_FILE)));
            containers::write_private(&folder.join(FIXED_HOSTS_FILE), &fixed)
                .and_then(|()| std::fs::write(folder.join(HOSTS_FILE), &fixed))
                .and_then(|()| std::fs::set_permissions(folder.join(HOSTS_FILE), Permissions::from_mode(0o644)))
                .map_err(unwritable)
        })
        .await?;
        *applied = None;
        self.starts.send_replace(());
        self.apply(&task.of, &mut applied).await?;
        Ok(hosts)
    }

    async fn keep(&self, of: &AllocationContext, listening: &watch::Sender<Vec<u16>>) {
        let (mut starts, mut connections) = (self.starts.subscribe(), PeerConnections::default());
        let publish = |ports: Vec<u16>| {
            listening.send_if_modified(|old| std::mem::replace(old, ports.clone()) != ports);
        };
        loop {
            starts.mark_unchanged();
            let following = async {
                let Err(error) = self.follow_holder(of, &mut connections, &publish).await else {
                    return;
                };
                if is_gone(&error) {
                    publish(Vec::new());
                    if self.clean_up(of).await {
                        return std::future::pending().await;
                    }
                }
                tokio::time::sleep(RETRY_TIME).await;
            };
            // A new request makes the holder check the ports often again.
            tokio::select! {
                () = Box::pin(following) => {}
                _ = starts.changed() => {}
            }
        }
    }
}

impl SharedNetwork {
    /// Starts the holder, and returns its description of the network.
    async fn start_holder(&self, engine: &Arc<EngineClient>, task: &TaskContext) -> Result<String, TaskSetupError> {
        let failed = "start the group's network";
        if self.socket.exists() {
            self.remove_members(engine, &task.of).await?;
        }
        let (own_engine, own_task) = (Arc::clone(engine), task.clone());
        let command = blocking(move || holder_command(&own_engine, &own_task)).await?;
        if !engine.is_podman && images::inspect(engine, EMPTY_IMAGE).await?.is_none() {
            let archive = task.of.runtime.join("empty.tar");
            tokio::fs::write(&archive, [0; 1_024]).await.map_err(unwritable)?;
            let import = engine.command(&["import", &archive.to_string_lossy(), EMPTY_IMAGE]);
            engine
                .call(&import, CHANGE_TIME)
                .await
                .map_err(|error| error.during(failed))?;
        }
        let name = identity::holder_name(&task.of);
        containers::create(engine, &command, &name, &task.of.allocation.ports, failed).await?;
        let answered = tokio::time::timeout(QUESTION_TIME, async {
            let mut backoff = Backoff::new(Duration::from_millis(2), RETRY_TIME);
            loop {
                match HolderRequest::Describe.send(&self.socket).await {
                    Ok(answer) => return answer.text,
                    Err(_) => backoff.wait().await,
                }
            }
        });
        answered.await.map_err(|_| {
            recoverable(format!(
                "Failed to {failed}: {} does not run in a container. The engine has to run on this machine and see its files",
                task.of.settings.program.display()
            ))
        })
    }

    /// Deletes a holder that has ended, and the containers that have lost their network with it. Their tasks restart.
    async fn remove_members(&self, engine: &EngineClient, of: &AllocationContext) -> Result<(), TaskSetupError> {
        let label = identity::member_label(of);
        // A machine that shuts down ends the holder at once, while a database may still be writing its files.
        if let Ok(members) = engine.labelled(&label).await
            && !members.is_empty()
        {
            engine.stop(&members.lines().collect::<Vec<_>>()).await;
        }
        let removed = engine.remove_labelled(&label).await;
        removed.map_err(|error| error.during("delete the group's old network"))?;
        drop(tokio::fs::remove_file(&self.socket).await);
        Ok(())
    }

    /// Brings the rules and the hosts files up to date with the assignment.
    async fn apply(
        &self,
        of: &AllocationContext,
        applied: &mut Option<(Vec<PeerRule>, String)>,
    ) -> Result<(), TaskSetupError> {
        if !of.has_group_names() {
            return Ok(());
        }
        let directory = GroupDirectory::of(of, &self.assignment.borrow());
        let (rules, names) = (directory.rules(), directory.hosts());
        self.directory.send_replace(directory);
        let old = applied.take();
        if !rules.is_empty() && old.as_ref().is_none_or(|(old, _)| *old != rules) {
            HolderRequest::Route(rules.clone()).send(&self.socket).await.map_err(|error| {
                recoverable(format!(
                    "Failed to connect the job's groups by name: {error}. The node's kernel needs nftables with NAT (the \
                     modules nf_tables, nft_chain_nat and nft_nat)"
                ))
            })?;
        }
        if old.is_none_or(|(_, old)| old != names) {
            let (folder, names) = (containers::allocation_files(of), names.clone());
            blocking(move || write_names(&folder, &names).map_err(unwritable)).await?;
        }
        *applied = Some((rules, names));
        Ok(())
    }

    /// Deletes the remains of a holder that has ended. Returns true if there is no holder and nothing is left.
    async fn clean_up(&self, of: &AllocationContext) -> bool {
        let _changing = self.applied.lock().await;
        match HolderRequest::Describe.send(&self.socket).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            Err(error) if is_gone(&error) => match self.containers.engine().await {
                Ok(engine) => self.remove_members(&engine, of).await.is_ok(),
                Err(_) => false,
            },
            _ => false,
        }
    }

    /// Reports the ports, forwards connections and follows the assignment, until the holder fails.
    async fn follow_holder(
        &self,
        of: &AllocationContext,
        connections: &mut PeerConnections,
        publish: &(dyn Fn(Vec<u16>) + Sync),
    ) -> io::Result<()> {
        let reports = HolderRequest::KeepAlive(of.has_group_names())
            .send(&self.socket)
            .await?;
        let reporting = async |mut reports: HolderAnswer| loop {
            publish(reports.ports().await?);
        };
        if !of.has_group_names() {
            return reporting(reports).await;
        }
        let listener = HolderRequest::Listen.send(&self.socket).await?.into_socket()?;
        let listener = tokio::net::TcpListener::from_std(listener.into())?;
        let following = async {
            let mut assignment = self.assignment.clone();
            loop {
                assignment.mark_unchanged();
                let applied = self.apply(of, &mut *self.applied.lock().await).await;
                applied.map_err(io::Error::other)?;
                assignment.changed().await.map_err(io::Error::other)?;
            }
        };
        tokio::select! {
            biased;
            result = following => result,
            result = reporting(reports) => result,
            () = connections.serve(&self.routes, listener, &self.directory) => Ok(()),
        }
    }
}

/// Returns true if an error says that no holder runs.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// Returns a hosts file with `extra_hosts`, and then the engine's own lines.
fn fixed_hosts(
    engine: &EngineClient,
    description: &str,
    extra: &[arguments::ExtraHost],
) -> Result<String, TaskSetupError> {
    let (_, of_engine) = description.split_once(' ').unwrap_or_default();
    let mut hosts = String::new();
    for arguments::ExtraHost { name, address } in extra {
        let address = match address == HOST_GATEWAY {
            true => host_gateway::address_in(engine, description)?,
            false => address,
        };
        hosts.extend([address, "\t", name, "\n"]);
    }
    Ok(hosts + MARK + of_engine)
}

/// Writes the groups' names into the hosts files of all tasks. The files are mounted, so they are changed in place.
fn write_names(folder: &Path, names: &str) -> io::Result<()> {
    for task in std::fs::read_dir(folder)? {
        let task = task?.path();
        let Ok(fixed) = std::fs::read_to_string(task.join(FIXED_HOSTS_FILE)) else {
            continue;
        };
        let text = fixed.replacen(MARK, &format!("{MARK}{names}"), 1);
        let file = std::fs::OpenOptions::new().write(true).open(task.join(HOSTS_FILE))?;
        std::os::unix::fs::FileExt::write_all_at(&file, text.as_bytes(), 0)?;
        file.set_len(text.len() as u64)?;
    }
    Ok(())
}

/// Returns the command that starts the holder, and creates its folders. It blocks.
fn holder_command(engine: &EngineClient, task: &TaskContext) -> Result<CommandLine, TaskSetupError> {
    let of = &task.of;
    let folder = of.runtime.join("network");
    // With `userns-remap`, the holder is not the machine's root. No other user reaches the folder above this one.
    let made = std::fs::create_dir_all(&folder);
    made.and_then(|()| std::fs::set_permissions(&folder, Permissions::from_mode(0o777)))
        .map_err(unwritable)?;
    let mut flags = identity::common_flags(of, engine, &identity::holder_name(of));
    flags.set("label", &identity::member_label(of));
    flags.publish(&of.allocation.ports);
    settings_flags(task, &mut flags).map_err(invalid)?;
    flags.set("ipc", "shareable");
    flags.set("cap-drop", "ALL");
    for capability in ["NET_ADMIN", "NET_BIND_SERVICE", "DAC_OVERRIDE"] {
        flags.set("cap-add", capability);
    }
    if engine.is_podman {
        podman::allow_low_ports(&mut flags);
        podman::allow_ping(engine, &mut flags);
    }
    containers::mounts::add_own(&folder, SOCKET_FOLDER, false, &mut flags).map_err(invalid)?;
    flags.0.push("--detach".to_owned());
    let socket = format!("{SOCKET_FOLDER}/{SOCKET_FILE}");
    let mut command = own_program::command(engine, of, "network-root", flags, &["network", &socket])?;
    if engine.is_podman {
        // podman's monitor may stay in the cgroup of its caller, and systemd kills that of the node at each restart.
        let program = std::mem::replace(&mut command.program, of.settings.program.clone());
        let wrapper = ["task", "detached", &program.to_string_lossy()].map(str::to_owned);
        command.arguments.splice(..0, wrapper);
    }
    Ok(command)
}

/// Adds the settings that all containers of the network share. Each comes from the first task that has it.
fn settings_flags(task: &TaskContext, flags: &mut EngineFlags) -> Result<(), String> {
    let mut first = serde_json::Map::new();
    for spec in &task.of.group.tasks {
        let spec = if spec.name == task.spec.name { &task.spec } else { spec };
        for (name, value) in spec.config.iter().filter(|(_, value)| !value.is_null()) {
            first.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
    let options = ContainerOptions(&first);
    let of_group = task.of.group.networks.first().map(|network| network.hostname.clone());
    let name = of_group.filter(|name| !name.is_empty()).or(options.text("hostname")?);
    flags.set(
        "hostname",
        &name.map_or_else(|| task.of.allocation.id.short(), |name| task.interpolate(&name)),
    );
    let mac_address = options.text("mac_address")?.or(options.text("static_mac")?);
    flags.set_each("mac-address", mac_address.as_slice());
    flags.resolver(task, options)
}

/// Runs `revoada task network SOCKET`, the holder of an allocation's network.
pub(crate) fn holder_main(arguments: &[OsString]) -> ExitCode {
    let [socket] = arguments else {
        eprintln!("usage: revoada task network SOCKET");
        return ExitCode::from(2);
    };
    match holder::serve(Path::new(socket)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot serve {}: {error}", socket.display());
            ExitCode::FAILURE
        }
    }
}
