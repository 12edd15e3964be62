//! The drivers `docker` and `podman`, which are one: containers by whichever engine answers on the machine.
//!
//! A start takes four calls of the engine's command: a check of the image and `create`, then `start` and `inspect` by the task's
//! supervisor. None of them stays. Rejected: a single `run`, before which no file can be put into the container.

pub(crate) mod arguments;
mod bind_copies;
mod connections;
mod control;
mod credentials;
pub(crate) mod engine;
mod environment;
pub(crate) mod files_program;
pub(crate) mod host_gateway;
pub(crate) mod identity;
pub(crate) mod image_checks;
pub(crate) mod images;
pub(crate) mod interruption;
pub(crate) mod kept_copies;
mod leftovers;
mod listeners;
mod lost_exits;
mod memory_volumes;
pub(crate) mod mounts;
pub(crate) mod options;
pub(crate) mod own_program;
pub(crate) mod podman;
mod ports;
mod private_images;
mod protections;
mod pull_failure;
pub(crate) mod pulled_images;
mod pulls;
pub(crate) mod root_access;
mod shares;
mod sources;
mod standby_images;
mod subpaths;
#[cfg(test)]
mod tests;
mod trust_rules;
mod usage;
mod volume_files;
pub(crate) mod volume_folders;
mod volume_references;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use revoada_net::backoff::Backoff;
use revoada_net::byte_stream::ByteStream;
use revoada_scheduler::{AllocatedPort, DriverHealth, StringMap};
use tokio::sync::OnceCell;

use self::engine::{CHANGE_TIME, EngineCallError, EngineClient};
use self::environment::EngineVariables;
use self::images::PresentImage;
use self::kept_copies::MountedCopies;
use self::options::ContainerOptions;
use self::pulled_images::ImageUses;
use self::pulls::ImagePulls;
use self::standby_images::StandbyImages;
use crate::driver::{
    AllocationResources, CommandLine, ContainerControl, ForwardedPort, RunningTask, StartedContainer, TaskDriver,
    TaskLaunch, TaskProgress, TaskSetupError, TaskUsage, WantedVolume,
};
use crate::image_check::ImageCheck;
use crate::process_table::ProcessRow;
use crate::settings::{AgentRole, AgentSettings};
use crate::start_queue::{StartPlace, StartQueue};
use crate::task::{AllocationContext, TaskContext};

/// The names of the driver.
const DRIVER_NAMES: [&str; 2] = ["docker", "podman"];
/// The file with a task's environment, among the agent's files about it. It exists only during `create`.
const ENV_FILE: &str = "env";
/// The file there with the first process and the id of the task's container.
const PROCESS_FILE: &str = "process";
/// The folder with the agent's files about the containers of an allocation, in the allocation's runtime folder.
const CONTAINERS_FOLDER: &str = "containers";

/// The question whether an engine answers. No container has its label, so the answer is short however many there are.
const PING: [&str; 3] = ["ps", "--quiet", "--filter=label=dev.revoada.none"];

/// The first and the longest pause of a task that waits for the engine.
const ENGINE_RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(3));

/// The most attempts of one start that may pass a time limit of the engine before that counts as a failure of the task.
const LATE_ATTEMPTS_MAX: usize = 3;

/// The drivers `docker` and `podman` of a node.
pub(crate) struct ContainerDrivers {
    pub settings: Arc<AgentSettings>,
    /// The environment of the engine's command.
    env: StringMap,
    /// The first engine that answers stays, because it has the containers.
    engine: OnceCell<Arc<EngineClient>>,
    /// The order in which containers start.
    pub starts: StartQueue,
    pulls: ImagePulls,
    image_uses: ImageUses,
    /// The images that were pulled for a failover.
    pub standby_images: StandbyImages,
    /// The containers of an allocation could not be deleted, so a sweep is due.
    pub has_strays: AtomicBool,
    /// Held while leftovers are deleted.
    cleaning: tokio::sync::Mutex<()>,
}

/// An image that was pulled before any task needs it.
pub(crate) struct PulledImage {
    /// Its id.
    pub id: String,
    /// The folders for which its task would get volumes of the image.
    pub kept_folders: Vec<String>,
}

/// The result of a check of the engine.
#[derive(Debug, Clone, Default)]
pub(crate) struct EngineFingerprint {
    /// Both drivers; empty without an engine.
    pub drivers: BTreeMap<String, DriverHealth>,
    /// Such as `driver.docker.version`.
    pub attributes: StringMap,
}

impl ContainerDrivers {
    /// Makes them, without asking the engine.
    pub fn new(settings: Arc<AgentSettings>) -> Arc<Self> {
        Self::with_environment(settings, engine::inherited_environment())
    }

    fn with_environment(settings: Arc<AgentSettings>, env: StringMap) -> Arc<Self> {
        Arc::new(Self {
            settings,
            env,
            engine: OnceCell::new(),
            starts: StartQueue::for_this_machine(),
            pulls: ImagePulls::default(),
            image_uses: ImageUses::default(),
            standby_images: StandbyImages::default(),
            has_strays: AtomicBool::new(false),
            cleaning: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the engine. The error has the reason why none answers, and nothing if none is installed.
    async fn find_engine(&self) -> Result<&Arc<EngineClient>, Option<String>> {
        if self.settings.role == AgentRole::Volumes {
            return Err(Some("Kubernetes runs its containers".to_owned()));
        }
        let finding = || async {
            let found = EngineClient::find(self.settings.engine.as_deref(), &self.settings.folder, &self.env);
            Box::pin(found).await?.map(Arc::new).ok_or(None)
        };
        self.engine.get_or_try_init(finding).await
    }

    /// Returns the engine, for a task.
    pub async fn engine(&self) -> Result<Arc<EngineClient>, TaskSetupError> {
        self.find_engine().await.cloned().map_err(|reason| {
            let reason = reason.as_deref().unwrap_or("install podman or docker");
            recoverable(format!("No container engine is available on this node: {reason}"))
        })
    }

    /// Finds the engine, or checks that it still answers. It has a time limit. Call it at the start, and now and then.
    pub async fn fingerprint(&self) -> EngineFingerprint {
        let mut fingerprint = EngineFingerprint::default();
        let was_found = self.engine.initialized();
        let problem = match self.find_engine().await {
            Err(None) => return fingerprint,
            Err(reason) => reason,
            Ok(engine) => {
                for name in DRIVER_NAMES {
                    for (suffix, value) in [("", "1"), (".version", &engine.version), (".engine", engine.kind())] {
                        fingerprint
                            .attributes
                            .insert(format!("driver.{name}{suffix}"), value.to_owned());
                    }
                }
                let problem = if was_found { self.problem_of(engine).await } else { None };
                problem.or_else(|| engine.confinement_problem(&self.settings.folder))
            }
        };
        let health = DriverHealth {
            healthy: problem.is_none(),
            description: problem.unwrap_or_else(|| "Healthy".to_owned()),
        };
        fingerprint.drivers = DRIVER_NAMES.map(|name| (name.to_owned(), health.clone())).into();
        fingerprint
    }

    async fn problem_of(&self, engine: &EngineClient) -> Option<String> {
        let answer = ping(engine).await;
        let has_hung = engine.has_hung.swap(false, Ordering::Relaxed);
        let late = || format!("{} timed out", engine.program.display());
        answer.err().map(|error| error.message).or_else(|| has_hung.then(late))
    }

    /// Returns true if the engine runs as root. Until it has answered, its record counts. It blocks.
    pub fn has_root_engine(&self) -> bool {
        match self.engine.get() {
            Some(engine) => !engine.is_rootless,
            None => EngineClient::recorded(&self.settings.folder).is_some_and(|engine| !engine.is_rootless),
        }
    }

    /// Returns true if this agent has had containers, in an engine that has not answered since its start.
    pub fn awaits_engine(&self) -> bool {
        !self.engine.initialized() && EngineClient::recorded(&self.settings.folder).is_some()
    }

    /// Waits until an engine that is installed answers. Returns true if it did not at first.
    async fn wait_for_engine(&self, place: &StartPlace<'_>, progress: TaskProgress<'_>) -> bool {
        let (mut pauses, mut has_waited) = (ENGINE_RETRY, false);
        loop {
            let problem = match self.find_engine().await {
                Ok(engine) => ping(engine).await.err().map(|error| error.message),
                Err(reason) => reason,
            };
            let Some(problem) = problem else { return has_waited };
            place.give_back();
            progress(format!("Waiting for the container engine: {problem}"));
            has_waited = true;
            pauses.wait().await;
        }
    }

    /// Returns the driver for both names.
    pub fn driver(self: &Arc<Self>) -> Arc<dyn TaskDriver> {
        Arc::clone(self) as _
    }

    /// Deletes the containers of an allocation whose tasks have ended. Returns false if some may be left.
    pub async fn release(&self, allocation: &AllocationContext) -> bool {
        let files = allocation_files(allocation);
        let has_containers = blocking(move || {
            let tasks = std::fs::read_dir(files).map_err(unwritable)?;
            tasks.flatten().for_each(|task| mounts::unpin(&task.path()));
            Ok(())
        });
        if has_containers.await.is_err() {
            return true;
        }
        let Ok(engine) = self.engine().await else { return false };
        let removed = engine.remove_labelled(&identity::allocation_label(allocation)).await;
        if let Err(error) = &removed {
            let id = allocation.allocation.id;
            tracing::warn!(allocation = %id, %error, "cannot delete the containers of an allocation yet");
        }
        removed.is_ok()
    }

    /// Returns the image for a start of a task. A service of a Compose file keeps that of its first start.
    async fn image_of(
        &self,
        engine: &Arc<EngineClient>,
        task: &TaskContext,
        place: &StartPlace<'_>,
        progress: TaskProgress<'_>,
    ) -> Result<PresentImage, TaskSetupError> {
        let earlier = match pulled_images::has_begun(task).await {
            true if task.of.has_group_names() => pulled_images::of_last_start(engine, task).await?,
            true => None,
            false => self.standby_images.for_replacement(task),
        };
        let image = match earlier {
            Some(image) => image,
            None => Box::pin(self.pulls.ensure(engine, task, &|| place.give_back(), progress)).await?,
        };
        place.take_turn().await;
        self.image_uses.note(task, &image).await?;
        Ok(image)
    }

    /// Pulls the image of a task that may start here later.
    pub async fn pull_in_advance(&self, task: &TaskContext) -> Result<PulledImage, TaskSetupError> {
        let engine = self.engine().await?;
        let image = Box::pin(self.pulls.ensure(&engine, task, &|| (), &drop)).await?;
        self.note_image_use(&image.id);
        self.standby_images.remember(task, &image);
        Ok(PulledImage {
            kept_folders: mounts::kept_folders(task, &image.data_folders).map_err(invalid)?,
            id: image.id,
        })
    }

    /// Counts an image as used now, so that it is not deleted.
    pub fn note_image_use(&self, id: &str) {
        self.image_uses.touch(id);
    }

    async fn create_container(
        &self,
        task: &TaskContext,
        resources: &AllocationResources,
        place: &StartPlace<'_>,
        progress: TaskProgress<'_>,
    ) -> Result<TaskLaunch, TaskSetupError> {
        let engine = self.engine().await?;
        let mut flags = arguments::container_flags(task, &engine).map_err(invalid)?;
        if let Some(message) = crate::cgroups::unenforced(&arguments::lacking_controllers(task, &engine)) {
            progress(message);
        }
        let variables = EngineVariables::of(&task.env).map_err(invalid)?;
        if !variables.skipped.is_empty() {
            progress(format!(
                "The engine does not accept variables named {:?}",
                variables.skipped
            ));
        }
        let (own_engine, own_task) = (Arc::clone(&engine), task.clone());
        blocking(move || begin_files(&own_engine, &own_task).map_err(unwritable)).await?;
        place.take_turn().await;
        let image = self.image_of(&engine, task, place, progress).await?;
        protections::check_user(task, &image.user)?;
        image_checks::record(task, &image).await?;
        let kept = mounts::kept_folders(task, &image.data_folders).map_err(invalid)?;
        if !kept.is_empty() {
            progress(format!(
                "The image keeps data in {kept:?}; `revoada volume list` shows those volumes"
            ));
        }
        let files = match &resources.network {
            Some(network) if arguments::joins_group(task).map_err(invalid)? => network.join(task).await?,
            _ => Vec::new(),
        };
        let (mut volumes, mut mirrored) = (BTreeMap::new(), BTreeMap::new());
        if let Some(provider) = &resources.volumes {
            let named = mounts::named_volumes(task).map_err(invalid)?.into_iter();
            let of_image = kept.into_iter().map(WantedVolume::OfImage);
            for volume in named.map(WantedVolume::Named).chain(of_image).collect::<Vec<_>>() {
                // A volume may have to wait for the leader, or for another node.
                place.give_back();
                let engine_name = provider.provide(task, &volume, progress).await?;
                if let Some(place) = provider.mirrored(task, &engine_name).await {
                    mirrored.insert(engine_name.clone(), place);
                }
                volumes.insert(volume, engine_name);
            }
            if task.of.allocation.guarded {
                place.give_back();
                let names = Vec::from_iter(mirrored.keys());
                flags.0.extend(provider.guard(task, &names, progress).await?);
            }
        }
        place.take_turn().await;
        let mut for_user = Box::pin(volume_folders::prepare(
            &engine, task, &volumes, &mirrored, &mut flags, progress,
        ))
        .await?;
        let shares = Box::pin(shares::TaskShares::prepare(&engine, task, &mut flags)).await?;
        let copies = bind_copies::BindCopies::parse(task).map_err(invalid)?;
        Box::pin(copies.write(task)).await?;
        let MountedCopies { places, roots, names } = match &resources.volumes {
            Some(provider) => Box::pin(kept_copies::mount(&engine, task, provider.as_ref(), progress)).await?,
            None => MountedCopies::default(),
        };
        for_user.extend(roots);
        let mut unseen = volume_references::mounted_in_part(task, &volumes, &mirrored)?;
        unseen.extend(names);
        Box::pin(volume_references::hold(&engine, task, &image.id, &unseen)).await?;
        for (engine_name, place) in &mirrored {
            flags.set("label", &identity::mirror_label(engine_name));
            if place.is_direct {
                let sources = volumes.values_mut().filter(|source| *source == engine_name);
                sources.for_each(|source| *source = place.files.to_string_lossy().into_owned());
            }
        }
        if engine.is_podman {
            Box::pin(podman::add_defaults(&engine, task, &image, &mut flags)).await?;
        }
        let (own_engine, own_task, image_id) = (Arc::clone(&engine), task.clone(), image.id.clone());
        let command = blocking(move || {
            mounts::add_flags(&own_task, own_engine.is_podman, files, &volumes, &places, &mut flags)
                .map_err(invalid)?;
            creation(&own_engine, &own_task, flags, variables, &image_id)
        })
        .await?;
        let name = identity::container_name(&task.of, &task.spec.name);
        let ports = arguments::own_ports(task).map_err(invalid)?;
        let created = Box::pin(create(&engine, &command, &name, &ports, "create container")).await;
        let created = Box::pin(shares.confirm(&engine, created)).await;
        drop(tokio::fs::remove_file(task_files(task).join(ENV_FILE)).await);
        let id = created?;
        if let Some(provider) = &resources.volumes {
            Box::pin(volume_folders::confirm_mirrored(
                &engine,
                provider.as_ref(),
                &mirrored,
                &id,
            ))
            .await?;
        }
        Box::pin(copies.give_to_user(&engine, task, &id, progress)).await?;
        Box::pin(volume_folders::give_to_user(&engine, task, &id, &for_user)).await?;
        if engine.is_podman {
            Box::pin(podman::create_working_directory(&engine, task, &image, &id)).await?;
        }
        Ok(TaskLaunch {
            run: control::start(&engine, task, &id),
            stop_signal: image.stop_signal,
            container: Some(ContainerControl {
                copies: mirrored.into_values().map(|mirror| mirror.copy).collect(),
                ..control::control(&engine, task, id)
            }),
        })
    }

    /// As [`Self::process_of`], without a call of the engine if they are recorded.
    async fn recorded_process_of(&self, task: &TaskContext) -> Option<String> {
        match tokio::fs::read_to_string(task_files(task).join(PROCESS_FILE)).await {
            Ok(process) => Some(process),
            Err(_) => self.process_of(task).await,
        }
    }

    /// Returns the status, the first process and the id of a task's container, separated by spaces.
    async fn state_of(&self, task: &TaskContext) -> Option<String> {
        let name = identity::container_name(&task.of, &task.spec.name);
        let question = [
            "container",
            "inspect",
            "--format={{.State.Status}} {{.State.Pid}} {{.Id}}",
            &name,
        ];
        self.engine().await.ok()?.ask(&question).await.ok()
    }

    /// Returns the first process and the id of a task's container, and records them. Returns none before it has started.
    async fn process_of(&self, task: &TaskContext) -> Option<String> {
        let answer = self.state_of(task).await?;
        let (status, process) = answer.split_once(' ')?;
        if matches!(status, "configured" | "created" | "initialized") {
            return None;
        }
        drop(tokio::fs::write(task_files(task).join(PROCESS_FILE), process).await);
        Some(process.to_owned())
    }
}

#[async_trait]
impl TaskDriver for ContainerDrivers {
    fn has_own_root(&self) -> bool {
        true
    }

    /// A failure of an engine that is late or down is none of the task, so it uses up no restart.
    async fn prepare(
        &self,
        task: &TaskContext,
        resources: &AllocationResources,
        place: &StartPlace<'_>,
        progress: TaskProgress<'_>,
    ) -> Result<TaskLaunch, TaskSetupError> {
        let mut late_attempts = 0;
        loop {
            if !self.engine.initialized() {
                self.wait_for_engine(place, progress).await;
            }
            let mut created = Box::pin(self.create_container(task, resources, place, progress)).await;
            // A node that shares the engine may have deleted the image as unused just now.
            if created
                .as_ref()
                .is_err_and(|error| images::reports_absence(&error.message))
            {
                created = Box::pin(self.create_container(task, resources, place, progress)).await;
            }
            let error = match created {
                Err(error) if error.is_recoverable => error,
                created => return created,
            };
            if self.wait_for_engine(place, progress).await {
                continue;
            }
            if !engine::reports_timeout(&error.message) || late_attempts == LATE_ATTEMPTS_MAX {
                return Err(error);
            }
            late_attempts += 1;
            progress(format!("Trying again: {error}"));
            place.give_back();
        }
    }

    async fn started(&self, task: &TaskContext, container: Option<StartedContainer>) {
        let files = task_files(task);
        if let Some(StartedContainer { id, pid }) = container {
            drop(tokio::fs::write(files.join(PROCESS_FILE), format!("{pid} {id}")).await);
        } else {
            // A supervisor of 0.8.0 does not report the start.
            let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));
            while self.process_of(task).await.is_none() {
                backoff.wait().await;
            }
        }
        drop(tokio::task::spawn_blocking(move || mounts::unpin(&files)).await);
    }

    async fn unrecorded_image_check(&self, task: &TaskContext) -> Option<ImageCheck> {
        if !image_checks::lacks_record(task).await {
            return None;
        }
        let engine = self.engine().await.ok()?;
        image_checks::inspect(&engine, task).await
    }

    async fn is_alive(&self, task: &RunningTask) -> bool {
        let process = self.recorded_process_of(&task.task).await.unwrap_or_default();
        let is_seen = tokio::task::spawn_blocking(move || {
            let (pid, id) = process.split_once(' ')?;
            ProcessRow::read(pid.parse().ok()?).filter(|row| !row.has_exited && row.is_in_container(id))
        });
        if matches!(is_seen.await, Ok(Some(_))) {
            return true;
        }
        // The engine's processes may be in another PID namespace.
        let state = self.state_of(&task.task).await.unwrap_or_default();
        matches!(state.split(' ').next(), Some("running" | "paused"))
    }

    async fn exec(&self, task: &RunningTask, command: &[String], tty: bool) -> Result<CommandLine, String> {
        let engine = self.engine().await.map_err(|error| error.message)?;
        let name = identity::container_name(&task.task.of, &task.task.spec.name);
        let (terminal, mark) = (format!("--tty={tty}"), crate::subprocess::SESSION_VARIABLE);
        let mut line = engine.attached_command("exec", &[&terminal, "--env", mark, &name]);
        line.arguments.extend_from_slice(command);
        Ok(line)
    }

    async fn connect(&self, task: &RunningTask, port: u16) -> io::Result<Box<dyn ByteStream>> {
        self.connect_to(&task.task, port).await
    }

    async fn forwarded_port(&self, task: &RunningTask, port: &AllocatedPort) -> Option<ForwardedPort> {
        if arguments::joins_group(&task.task).ok()? {
            return Some(ForwardedPort::InGroupNetwork(listeners::inside(port)));
        }
        let own = arguments::own_ports(&task.task).ok()?;
        let port = listeners::inside(own.iter().find(|own| own.label == port.label)?);
        let process = self.recorded_process_of(&task.task).await?;
        let looking = tokio::task::spawn_blocking(move || {
            let (pid, id) = process.split_once(' ')?;
            listeners::has_listener(pid.parse().ok()?, id, port)
        });
        let has_listener = looking.await.ok()??;
        Some(ForwardedPort::InOwnNetwork { port, has_listener })
    }

    async fn usage(&self, task: &RunningTask) -> Option<TaskUsage> {
        let process = self.recorded_process_of(&task.task).await?;
        let measuring = tokio::task::spawn_blocking(move || {
            let (pid, id) = process.split_once(' ')?;
            usage::measure(pid.parse().ok()?, id)
        });
        measuring.await.ok()?
    }
}

/// Returns the mistakes in the options of a task that depend neither on the node nor on the allocation.
pub(crate) fn option_errors(config: &serde_json::Map<String, serde_json::Value>) -> Vec<String> {
    let options = ContainerOptions(config);
    let image = options.text("image").ok().flatten();
    let mut errors = Vec::from_iter(image.and_then(|name| images::ImageName::parse(&name).err()));
    errors.extend(arguments::extra_hosts(options).err());
    errors.extend(mounts::option_errors(options));
    errors
}

/// Checks that an engine answers.
async fn ping(engine: &EngineClient) -> Result<String, EngineCallError> {
    engine.ask(&PING).await
}

/// Records that the engine is about to have a container of this task. It blocks.
fn begin_files(engine: &EngineClient, task: &TaskContext) -> io::Result<()> {
    let files = task_files(task);
    mounts::unpin(&files);
    drop(std::fs::remove_file(files.join(PROCESS_FILE)));
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&files)?;
    control::begin_files(&files)?;
    engine.record(&task.of.settings.folder)
}

/// Returns the command that creates a task's container, and writes its environment. It blocks.
fn creation(
    engine: &EngineClient,
    task: &TaskContext,
    mut flags: arguments::EngineFlags,
    variables: EngineVariables,
    image_id: &str,
) -> Result<CommandLine, TaskSetupError> {
    let program = arguments::program_arguments(ContainerOptions(&task.spec.config), image_id, engine.is_podman);
    let program = program.map_err(invalid)?;
    let file = task_files(task).join(ENV_FILE);
    write_private(&file, &variables.file).map_err(unwritable)?;
    flags.set("env-file", &file.to_string_lossy());
    variables.forwarded.keys().for_each(|name| flags.set("env", name));
    let mut command = engine.command(&["create"]);
    command.arguments.extend(flags.0.into_iter().chain(program));
    command.env.extend(variables.forwarded);
    Ok(command)
}

/// Runs a command that creates a container with these published ports, and returns its id. A container that a crash has left
/// with this name is deleted.
pub(crate) async fn create(
    engine: &EngineClient,
    command: &CommandLine,
    name: &str,
    ports: &[AllocatedPort],
    action: &str,
) -> Result<String, TaskSetupError> {
    if ports::taken_port(ports).is_some() {
        engine.remove(&[name]).await.map_err(|error| error.during(action))?;
        ports::taken_port(ports).map_or(Ok(()), Err)?;
    }
    let mut created = engine.call(command, CHANGE_TIME).await;
    if created
        .as_ref()
        .is_err_and(|error| error.mentions(&["already in use by"]))
    {
        engine.remove(&[name]).await.map_err(|error| error.during(action))?;
        created = engine.call(command, CHANGE_TIME).await;
    }
    let output = created.map_err(|error| error.during(action))?;
    Ok(output.lines().next_back().unwrap_or(name).to_owned())
}

/// Returns the folder with the agent's files about the containers of an allocation.
fn allocation_files(of: &AllocationContext) -> PathBuf {
    of.runtime.join(CONTAINERS_FOLDER)
}

/// Returns the folder with the agent's files about a task's container.
pub(crate) fn task_files(task: &TaskContext) -> PathBuf {
    allocation_files(&task.of).join(identity::digest(task.spec.name.as_bytes()))
}

/// Writes a file that only the node's user reads, and that is of no use after a restart of the machine.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path)?.write_all(text.as_bytes())
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, TaskSetupError> + Send + 'static,
) -> Result<T, TaskSetupError> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| recoverable(error.to_string()))?
}

/// Returns the error of a task that no further attempt can start.
pub(crate) fn invalid(reason: String) -> TaskSetupError {
    TaskSetupError {
        message: format!("Failed to create container configuration: {reason}"),
        is_recoverable: false,
    }
}

pub(crate) fn recoverable(message: String) -> TaskSetupError {
    TaskSetupError {
        message,
        is_recoverable: true,
    }
}

pub(crate) fn unwritable(error: io::Error) -> TaskSetupError {
    recoverable(format!(
        "Failed to write the container's files in the node's folder: {error}"
    ))
}

/// Deletes all containers of the agent with this folder, without a runtime: for [`crate::kill_tasks`].
pub(crate) fn remove_all(folder: &Path) -> io::Result<()> {
    let Some(engine) = EngineClient::recorded(folder) else {
        return Ok(());
    };
    let label = identity::agent_label(folder);
    run_apart(Box::pin(async move { engine.remove_labelled(&label).await }))
}

/// Waits for calls of the engine in a thread of their own, because the caller's may have a runtime already.
pub(crate) fn run_apart(calls: BoxFuture<'static, Result<(), EngineCallError>>) -> io::Result<()> {
    let calling = std::thread::Builder::new().spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(calls).map_err(io::Error::other)
    });
    calling?
        .join()
        .map_err(|_| io::Error::other("a call to the container engine panicked"))?
}
