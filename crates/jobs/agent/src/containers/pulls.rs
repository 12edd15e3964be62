//! Pulls of images.
//!
//! An image that the engine has for the task's architecture is used as it is, so that a restart needs no registry. A tag that
//! is expected to move is pulled again, and the engine's copy is used if that fails. Tasks that need the same image wait for
//! one pull. Rejected: letting `create` pull, which has no progress and no time limit of its own.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::image_name::DOCKER_HUB;
use tokio::time::Instant;

use super::credentials::{self, PullCredentials, RegistryLogin};
use super::engine::{CHANGE_TIME, CallOutput, EngineCallError, EngineClient};
use super::images::{ImageName, PresentImage, inspect};
use super::options::ContainerOptions;
use super::private_images::{ImageClaim, PullIntent, UnmarkedPulls};
use super::pull_failure::{PullRefusal, pull_failure};
use super::pulled_images::EarlierImages;
use super::sources::ImageSource;
use super::{blocking, invalid, recoverable, trust_rules};
use crate::driver::{TaskProgress, TaskSetupError};
use crate::fingerprint::go_architecture;
use crate::task::TaskContext;

/// The default of `image_pull_timeout`, as in Nomad.
const PULL_TIME: Duration = Duration::from_secs(300);
/// The longest `image_pull_timeout`.
const PULL_TIME_MAX: Duration = Duration::from_secs(86_400);
/// Time between two events about a pull.
const PROGRESS_PERIOD: Duration = Duration::from_secs(60);
/// The most polls of the cluster's registry before a start fails. It may be starting, or moving to another node of
/// the machine.
const REGISTRY_POLLS_MAX: usize = 4;
/// Time between two of them.
const REGISTRY_POLL_INTERVAL: Duration = Duration::from_millis(700);

/// The last pull of an image that succeeded. A task holds the lock while it pulls.
type PullTurn = tokio::sync::Mutex<Option<FinishedPull>>;

/// The name of an image, and the credentials of the task that pulls it.
type PullKey = (String, Option<String>);

/// The pulls in progress.
#[derive(Default)]
pub(super) struct ImagePulls {
    turns: Mutex<BTreeMap<PullKey, Weak<PullTurn>>>,
}

/// A pull that has succeeded.
struct FinishedPull {
    began: Instant,
    ended: Instant,
    platform: Option<String>,
    image: PresentImage,
}

/// A task's place among those that need the same image.
struct PullTicket {
    turn: Arc<PullTurn>,
    asked: Instant,
    /// The registry has to name the image after `asked`, because its tag may have moved.
    needs_newest: bool,
    platform: Option<String>,
}

impl PullTicket {
    /// Returns true if another task's pull serves this one too.
    fn accepts(&self, pull: &FinishedPull) -> bool {
        let moment = if self.needs_newest { pull.began } else { pull.ended };
        self.asked < moment && self.platform == pull.platform
    }
}

/// The pull of one task.
struct TaskPull<'a> {
    engine: &'a Arc<EngineClient>,
    task: &'a TaskContext,
    source: ImageSource,
    /// The user and the password of the task's `auth` block.
    credentials: Option<String>,
    output: CallOutput,
}

impl ImagePulls {
    /// Returns a task's image, after a pull if that is needed. It calls `before_pull` before it waits for a registry.
    pub async fn ensure(
        &self,
        engine: &Arc<EngineClient>,
        task: &TaskContext,
        before_pull: &(dyn Fn() + Sync),
        progress: TaskProgress<'_>,
    ) -> Result<PresentImage, TaskSetupError> {
        let (asked, options) = (Instant::now(), ContainerOptions(&task.spec.config));
        let name = options.text("image").map_err(invalid)?.unwrap_or_default();
        let (image, registry) = (
            ImageName::parse(task.spec.recorded_image(&name).unwrap_or(&name)).map_err(invalid)?,
            task.of.settings.registry.clone(),
        );
        let pull = TaskPull {
            engine,
            task,
            source: blocking(move || Ok(ImageSource::of(image, registry.as_ref()))).await?,
            credentials: credentials::of_task(options).map_err(invalid)?,
            output: CallOutput::default(),
        };
        let (source, archive) = (&pull.source, options.text("load").map_err(invalid)?);
        // No registry has the images of `localhost`: they were built on this machine.
        let is_forced = source.name.registry != "localhost" && options.flag("force_pull").map_err(invalid)?;
        let is_from_registry = source.name.registry != "localhost" && !source.name.is_id() && archive.is_none();
        let may_have_moved = is_from_registry && pull.follows_tag();
        // Taken before the look for the image, so that the result of a pull that ends meanwhile is kept.
        let ticket = PullTicket {
            turn: self.turn(&pull),
            asked,
            needs_newest: is_forced || may_have_moved,
            platform: options.platform().map_err(invalid)?,
        };
        let present = Box::pin(pull.find()).await?;
        // A name stands for one image on a machine, which another task may have pulled for another architecture.
        let architecture = options.text("arch").map_err(invalid)?;
        let is_foreign = |present: &PresentImage| {
            is_from_registry && !present.runs_on(architecture.as_deref().unwrap_or(std::env::consts::ARCH))
        };
        if let Some(present) = present
            .as_ref()
            .filter(|present| !is_forced && (present.is_built_here || !(may_have_moved || is_foreign(present))))
        {
            return Ok(present.clone());
        }
        // Without `arch`, a foreign image may be the only one of its name, and run in an emulator.
        let present = present.filter(|present| architecture.is_none() || !is_foreign(present));
        // The rollout of a version that asks for a pull fails without one. A task that has started keeps the fallback.
        let is_required = is_forced && is_from_registry && task.of.allocation.requires_pull;
        let may_fall_back = !is_required || super::pulled_images::of_last_start(engine, task).await?.is_some();
        let present = present.filter(|_| may_fall_back);
        let limit = pull_time(options).map_err(invalid)?;
        if let Some(file) = archive {
            return Box::pin(pull.load(&file, limit)).await;
        }
        if task.spec.meta.never_pulls {
            return present.ok_or_else(|| super::protections::absent_image(&name));
        }
        before_pull();
        if present.is_none() {
            progress("Downloading image".to_owned());
        }
        let copy = present.clone();
        tokio::select! {
            result = Box::pin(Self::pull_in_turn(&pull, ticket, present, progress)) => result,
            never = report(&pull.output, progress) => match never {},
            () = tokio::time::sleep(limit) => {
                let (limit, registry) = (humantime::format_duration(limit), &source.name.registry);
                let advice = format!("check the node's connection to {registry}, or raise image_pull_timeout");
                match copy {
                    Some(copy) => Ok(keep(copy, &format!("the pull took over {limit}; {advice}"), progress)),
                    None => Err(recoverable(format!("Failed to pull `{name}` within {limit}; {advice}"))),
                }
            }
        }
    }

    /// Pulls, unless the ticket accepts another task's pull. Returns `present` if no registry can give a newer image.
    async fn pull_in_turn(
        pull: &TaskPull<'_>,
        ticket: PullTicket,
        present: Option<PresentImage>,
        progress: TaskProgress<'_>,
    ) -> Result<PresentImage, TaskSetupError> {
        let (source, name) = (&pull.source, &pull.source.name);
        let needs_registry = source.is_own() && present.is_none();
        let is_served = pull
            .is_served(if needs_registry { REGISTRY_POLLS_MAX } else { 1 })
            .await;
        if source.is_own() && !is_served {
            let why = format!("the cluster's registry is not responding at {}", name.registry);
            return match present {
                Some(present) => Ok(keep(present, &why, progress)),
                None => Err(recoverable(format!(
                    "Failed to pull `{}`: {why}; see `revoada status`, and stop any other program that uses its port",
                    name.given
                ))),
            };
        }
        let mut last = ticket.turn.lock().await;
        if let Some(last) = last.as_ref().filter(|last| ticket.accepts(last)) {
            return Ok(last.image.clone());
        }
        let began = Instant::now();
        let usual = || format!("linux/{}", go_architecture(std::env::consts::ARCH));
        let platform = ticket.platform.clone().unwrap_or_else(usual);
        let error = match pull.run(is_served).await? {
            Ok(image) => {
                if ticket.platform.is_none() && !image.runs_on(std::env::consts::ARCH) {
                    progress(format!(
                        "The image is built for {}, and this node needs {platform}; it runs only in an emulator",
                        image.architecture.escape_debug()
                    ));
                }
                *last = Some(FinishedPull {
                    began,
                    ended: Instant::now(),
                    platform: ticket.platform,
                    image: image.clone(),
                });
                return Ok(image);
            }
            Err(error) => error,
        };
        let may_stay = |present: &PresentImage| match PullRefusal::of(&error) {
            // Docker gives an image that was built on the machine a name at Docker Hub, which has none.
            PullRefusal::Missing | PullRefusal::Denied => !pull.claim().is_marked(present),
            PullRefusal::Forbidden => false,
            PullRefusal::RateLimited | PullRefusal::WrongPlatform | PullRefusal::DiskFull | PullRefusal::Other => true,
        };
        match present.filter(may_stay) {
            Some(present) => Ok(keep(present, &error.message, progress)),
            None => Err(pull_failure(source, &platform, &error)),
        }
    }

    fn turn(&self, pull: &TaskPull<'_>) -> Arc<PullTurn> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let entry = turns
            .entry((pull.source.name.full(), pull.credentials.clone()))
            .or_default();
        let turn = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&turn);
        turn
    }
}

impl TaskPull<'_> {
    fn claim(&self) -> ImageClaim<'_> {
        ImageClaim {
            name: &self.source.name,
            credentials: self.credentials.as_deref(),
        }
    }

    /// Returns true if the task's image is a tag for which the registry is asked although the engine has it.
    fn follows_tag(&self) -> bool {
        let (source, config) = (&self.source, &self.task.spec.config);
        // A Pod has this value for the policy `IfNotPresent`. In a job file it is the default, and `latest` is pulled.
        let prefers_copy = config.contains_key("pod") && config.get("force_pull").is_some_and(|value| value == false);
        let is_latest = source.name.complete().ends_with(":latest") && !self.task.of.has_group_names();
        source.name.is_tag() && !prefers_copy && (source.in_cluster.is_some() || is_latest)
    }

    /// Returns true if the cluster's registry has or mirrors the image, and answers within so many checks.
    async fn is_served(&self, looks: usize) -> bool {
        let (Some(_), Some(registry)) = (&self.source.in_cluster, &self.task.of.settings.registry) else {
            return false;
        };
        for _ in 1..looks {
            if registry.answers().await {
                return true;
            }
            tokio::time::sleep(REGISTRY_POLL_INTERVAL).await;
        }
        registry.answers().await
    }

    /// Returns the image if the engine has it, and the task may use it.
    ///
    /// The engine never gets a short name. podman would answer with an image of that name from any registry, and Docker with one
    /// whose id begins like it; any other job can have pulled those.
    async fn find(&self) -> Result<Option<PresentImage>, TaskSetupError> {
        let (engine, name, folder) = (self.engine, &self.source.name, &self.task.of.settings.folder);
        let unmarked = UnmarkedPulls::default().read(folder).await?;
        let mut present = inspect(engine, &if name.is_id() { name.given.clone() } else { name.full() }).await?;
        // A digest cannot be given another name, so it has that of the mirror.
        if let (None, Some(mirrored), false) =
            (&present, &self.source.in_cluster, name.is_tag() || self.source.is_own())
        {
            present = inspect(engine, &mirrored.full()).await?;
        }
        let is_short = name.registry == DOCKER_HUB && !name.given.contains("docker.io/");
        if present.is_none() && engine.is_podman && is_short {
            // podman gives this name to an image that was built on the machine.
            present = inspect(engine, &format!("localhost/{}", name.given)).await?;
            present.iter_mut().for_each(|image| image.is_built_here = true);
        }
        let (unmarked, claim) = (unmarked.read(folder).await?, self.claim());
        let may_lack_mark = |image: &PresentImage| !claim.is_marked(image) && unmarked.may_have_brought(name, image);
        Ok(present.filter(|image| claim.allows(image) && !may_lack_mark(image)))
    }

    /// Loads the image from an archive in the task's `local` folder.
    async fn load(&self, file: &str, limit: Duration) -> Result<PresentImage, TaskSetupError> {
        let (task, path) = (self.task.clone(), Path::new("local").join(file));
        let archive = blocking(move || super::mounts::resolve(&task, &path, false, "image").map_err(invalid)).await?;
        let command = self
            .engine
            .command(&["load", &format!("--input={}", archive.display())]);
        let loaded = self.engine.call(&command, limit).await;
        loaded.map_err(|error| error.during(&format!("load the image from {file:?}")))?;
        let missing = || invalid(format!("the archive {file:?} has no image {}", self.source.name.given));
        self.find().await?.ok_or_else(missing)
    }

    /// Pulls. With a task's credentials, an intent hides the image from other tasks until it has its mark.
    async fn run(&self, is_served: bool) -> Result<Result<PresentImage, EngineCallError>, TaskSetupError> {
        let Some(credentials) = &self.credentials else {
            return Box::pin(self.pull_and_mark(is_served)).await;
        };
        let before = self.present_ids().await;
        let intent = PullIntent::record(&self.task.of.settings.folder, &self.source.name, credentials).await?;
        let pulled = Box::pin(self.pull_and_mark(is_served)).await?;
        // A command that fails, or is killed, may have stored the image before.
        if pulled.is_ok() || (before.is_some() && before == self.present_ids().await) {
            intent.withdraw().await;
        }
        Ok(pulled)
    }

    /// Returns the ids of the images with the names that the task may pull; none if the engine does not answer.
    async fn present_ids(&self) -> Option<Vec<Option<String>>> {
        let mut ids = Vec::new();
        let names = [
            Some(self.source.name.full()),
            self.source.in_cluster.as_ref().map(ImageName::full),
        ];
        for name in names.into_iter().flatten() {
            let image = inspect(self.engine, &name).await.ok()?;
            ids.push(image.map(|image| image.id));
        }
        Some(ids)
    }

    /// Pulls with the credentials that apply, and without any after that if the task allows it.
    async fn pull_and_mark(&self, is_served: bool) -> Result<Result<PresentImage, EngineCallError>, TaskSetupError> {
        let (engine, name) = (Arc::clone(self.engine), self.source.name.clone());
        let login = match &self.credentials {
            Some(credentials) => RegistryLogin::Password(credentials.clone()),
            // A login of the node's user to the cluster is that of a person, and not for every job.
            None if self.source.is_own() => RegistryLogin::Anonymous,
            None => blocking(move || Ok(RegistryLogin::of_node(&engine, &name))).await?,
        };
        let earlier = EarlierImages::list(self.engine).await;
        let (mut claim, mut pulled) = (self.claim(), self.pull_from_any(&login, is_served).await?);
        if pulled.is_err()
            && ContainerOptions(&self.task.spec.config)
                .flag("auth_soft_fail")
                .map_err(invalid)?
        {
            claim.credentials = None;
            pulled = self.pull_from_any(&RegistryLogin::Anonymous, is_served).await?;
        }
        let (pulled, name) = match pulled {
            Ok(pulled) => (pulled, &self.source.name),
            Err(error) => return Ok(Err(error)),
        };
        let deleted = || recoverable(format!("The image `{}` was deleted right after its pull", name.given));
        let image = inspect(self.engine, &pulled.full()).await?.ok_or_else(deleted)?;
        let folder = &self.task.of.settings.folder;
        earlier.record(folder, &image, [pulled, name]).await;
        let unmarked = UnmarkedPulls::default().read(folder).await?;
        claim.mark(self.engine, &image, &unmarked).await?;
        if pulled != name && name.is_tag() {
            let command = self.engine.command(&["tag", &image.id, &name.full()]);
            let named = self.engine.call(&command, CHANGE_TIME).await;
            named.map_err(|error| error.during("name the image"))?;
        }
        Ok(Ok(image))
    }

    /// Pulls through the mirror, or else from the image's own registry. Returns the name that it has pulled.
    async fn pull_from_any(
        &self,
        login: &RegistryLogin,
        is_served: bool,
    ) -> Result<Result<&ImageName, EngineCallError>, TaskSetupError> {
        let (source, mut refusal) = (&self.source, None);
        let mirror = source.in_cluster.as_ref().filter(|_| is_served && !source.is_own());
        if let Some((mirror, login)) = mirror.zip(login.for_mirror())
            && !trust_rules::apply_to(self.engine, &source.name).await
        {
            match self.pull(mirror, login, false).await? {
                Ok(()) => return Ok(Ok(mirror)),
                // A rule for the mirror's name says nothing about the image.
                Err(error) if matches!(PullRefusal::of(&error), PullRefusal::Other | PullRefusal::Forbidden) => {}
                Err(error) => refusal = Some(error),
            }
        }
        let pulled = self.pull(&source.name, login.clone(), source.has_tls).await?;
        // The node may have no way of its own to the registry, and the mirror has its answer.
        Ok(pulled.map(|()| &source.name).map_err(|error| refusal.unwrap_or(error)))
    }

    async fn pull(
        &self,
        name: &ImageName,
        login: RegistryLogin,
        has_tls: bool,
    ) -> Result<Result<(), EngineCallError>, TaskSetupError> {
        let (engine, task, registry) = (Arc::clone(self.engine), self.task.clone(), name.registry.clone());
        let credentials = blocking(move || PullCredentials::write(&engine, &task, &registry, &login)).await?;
        let mut command = self.engine.command(&["pull"]);
        let platform = ContainerOptions(&self.task.spec.config).platform().map_err(invalid)?;
        command
            .arguments
            .extend(platform.map(|platform| format!("--platform={platform}")));
        // Docker has no such flag, and needs none on loopback.
        if self.engine.is_podman && !has_tls {
            command.arguments.push("--tls-verify=false".to_owned());
        }
        let scheme = if self.engine.is_podman { "docker://" } else { "" };
        command.arguments.push(format!("{scheme}{}", name.full()));
        if let Some(credentials) = &credentials {
            credentials.apply(self.engine, &mut command);
        }
        self.output.clear();
        Ok(self.output.run(&command).await.map(drop))
    }
}

/// Returns the image that a task uses for lack of a pull, and reports that.
fn keep(present: PresentImage, why: &str, progress: TaskProgress<'_>) -> PresentImage {
    let foreign = match present.runs_on(std::env::consts::ARCH) {
        true => String::new(),
        false => format!(" and is for {}", present.architecture.escape_debug()),
    };
    progress(format!(
        "Using this node's cached image, which may be old{foreign}: {why}"
    ));
    present
}

fn pull_time(options: ContainerOptions<'_>) -> Result<Duration, String> {
    let Some(text) = options.text("image_pull_timeout")? else {
        return Ok(PULL_TIME);
    };
    let limit = humantime::parse_duration(&text).map(|limit| limit.min(PULL_TIME_MAX));
    limit.map_err(|_| format!("image_pull_timeout is {text:?}, which is not a duration such as \"10m\""))
}

/// Reports the progress of a pull, until it is dropped.
async fn report(output: &CallOutput, progress: TaskProgress<'_>) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(PROGRESS_PERIOD).await;
        let line = output.last_line();
        progress(format!(
            "Image pull progress: {}",
            line.as_deref()
                .unwrap_or("waiting for the registry, or for another task's pull")
        ));
    }
}
