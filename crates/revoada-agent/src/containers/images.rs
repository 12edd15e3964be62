//! Images: their names, and pulls.
//!
//! An image that is present is used as it is unless the job forces a pull, so that a restart needs no registry. Tasks that need
//! the same image wait for one pull. Rejected: letting `create` pull, which has no progress and no time limit of its own.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::credentials::PullCredentials;
use super::engine::{CallOutput, EngineCallError, EngineClient};
use super::options::ContainerOptions;
use super::{blocking, invalid, recoverable};
use crate::driver::{TaskProgress, TaskSetupError};
use crate::task::TaskContext;

/// The default of `image_pull_timeout`, as in Nomad.
const PULL_TIME: Duration = Duration::from_secs(300);
/// The longest `image_pull_timeout`.
const PULL_TIME_MAX: Duration = Duration::from_secs(86_400);
/// Time between two events about a pull.
const PROGRESS_PERIOD: Duration = Duration::from_secs(60);
/// The longest name of an image.
const NAME_BYTES_MAX: usize = 512;
/// The length of an image's id.
const ID_DIGITS: usize = 64;
/// The registry of names that have none.
pub(super) const DOCKER_HUB: &str = "docker.io";

/// The name of an image.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ImageName {
    /// The name as the job has it, without a scheme.
    pub given: String,
    /// Its registry.
    pub registry: String,
    /// The rest, with the tag and the digest.
    pub path: String,
}

impl ImageName {
    /// Reads a name as Docker does. That excludes podman's transports, which read files of the machine.
    pub fn parse(text: &str) -> Result<Self, String> {
        let schemes = ["docker://", "https://", "http://"];
        let given = schemes.iter().find_map(|it| text.strip_prefix(it)).unwrap_or(text);
        let (registry, path) = match given.split_once('/') {
            Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
            _ => (DOCKER_HUB, given),
        };
        let is_word = |word: &str| {
            word.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
                && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        let (host, port) = registry.split_once(':').unwrap_or((registry, "443"));
        let (tagged, digest) = path.split_once('@').unwrap_or((path, "none"));
        let (repository, tag) = tagged.split_once(':').unwrap_or((tagged, "latest"));
        let mut words = repository.split('/').chain(digest.split(':')).chain([host, tag]);
        if given.len() > NAME_BYTES_MAX || port.parse::<u16>().is_err() || !words.all(is_word) {
            return Err(format!(
                "{text:?} is not the name of an image, such as nginx:1.27 or registry.example.com/team/app:2"
            ));
        }
        let registry = if registry == "index.docker.io" {
            DOCKER_HUB
        } else {
            registry
        };
        let is_official = registry == DOCKER_HUB && !repository.contains('/');
        Ok(Self {
            given: given.to_owned(),
            registry: registry.to_owned(),
            path: format!("{}{path}", if is_official { "library/" } else { "" }),
        })
    }

    /// Returns the name with its registry, which podman does not guess.
    pub fn full(&self) -> String {
        format!("{}/{}", self.registry, self.path)
    }
}

/// An image that the engine has.
#[derive(Debug)]
pub(super) struct PresentImage {
    /// Its id.
    pub id: String,
    /// The signal that stops its containers.
    pub stop_signal: String,
}

/// Returns the image that a job names, if the engine has it.
///
/// The engine never gets a short name. podman would answer with an image of that name from any registry, and Docker with one
/// whose id begins like it; any other job can have pulled those.
async fn find(engine: &EngineClient, image: &ImageName) -> Result<Option<PresentImage>, TaskSetupError> {
    let digits = image.given.strip_prefix("sha256:").unwrap_or(&image.given);
    let is_id = digits.len() == ID_DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let present = inspect(engine, &if is_id { image.given.clone() } else { image.full() }).await?;
    if present.is_none() && engine.is_podman && !image.given.starts_with(&format!("{}/", image.registry)) {
        // podman gives this name to an image that was built on the machine.
        return inspect(engine, &format!("localhost/{}", image.given)).await;
    }
    Ok(present)
}

/// Returns an image if the engine has it.
pub(super) async fn inspect(engine: &EngineClient, name: &str) -> Result<Option<PresentImage>, TaskSetupError> {
    let question = ["image", "inspect", "--format={{.Id}} {{json .Config}}", name];
    let answer = match engine.ask(&question).await {
        Ok(answer) => answer,
        Err(error) if error.mentions(&["no such image", "image not known", "no such object"]) => return Ok(None),
        Err(error) => return Err(error.during(&format!("look for the image {name}"))),
    };
    let (id, config) = answer.split_once(' ').unwrap_or((&answer, ""));
    let config: Value = serde_json::from_str(config).unwrap_or_default();
    // podman would fill in such a variable, or with `*` all of them, from the node's environment.
    let mut variables = config["Env"].as_array().into_iter().flatten().filter_map(Value::as_str);
    if let Some(variable) = variables.find(|variable| engine.is_podman && !variable.contains('=')) {
        return Err(invalid(format!(
            "the image {name} has the variable {variable:?} without a value; build it with ENV NAME=VALUE"
        )));
    }
    let signal = config["StopSignal"].as_str().filter(|signal| !signal.is_empty());
    let mut stop_signal = signal.unwrap_or("SIGTERM").to_uppercase();
    if !stop_signal.starts_with("SIG") && stop_signal.parse::<u8>().is_err() {
        stop_signal.insert_str(0, "SIG");
    }
    Ok(Some(PresentImage {
        id: id.to_owned(),
        stop_signal,
    }))
}

/// The pulls in progress, each with the time at which the last one of its image succeeded.
#[derive(Default)]
pub(super) struct ImagePulls(Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<Option<Instant>>>>>);

impl ImagePulls {
    /// Returns a task's image, after a pull if that is needed.
    pub async fn ensure(
        &self,
        engine: &Arc<EngineClient>,
        task: &TaskContext,
        progress: TaskProgress<'_>,
    ) -> Result<PresentImage, TaskSetupError> {
        let asked = Instant::now();
        let options = ContainerOptions(&task.spec.config);
        let name = options.text("image").map_err(invalid)?.unwrap_or_default();
        let image = ImageName::parse(&name).map_err(invalid)?;
        // No registry has the images of `localhost`: they were built on this machine.
        let is_local = image.registry == "localhost";
        if (is_local || !options.flag("force_pull").map_err(invalid)?)
            && let Some(present) = find(engine, &image).await?
        {
            return Ok(present);
        }
        let limit = pull_time(options).map_err(invalid)?;
        if let Some(file) = options.text("load").map_err(invalid)? {
            return Box::pin(load(engine, task, &file, &image, limit)).await;
        }
        progress("Downloading image".to_owned());
        let (turn, output) = (self.turn(&image), CallOutput::default());
        let pulling = async {
            let mut pulled = turn.lock().await;
            if pulled.is_none_or(|time| time < asked) {
                pull(engine, task, &image, &output).await?;
                *pulled = Some(Instant::now());
            }
            Ok(())
        };
        tokio::select! {
            result = Box::pin(pulling) => result?,
            () = report(&output, progress) => {}
            () = tokio::time::sleep(limit) => return Err(recoverable(format!(
                "Failed to pull `{name}` within {}; check the node's way to {}, or raise image_pull_timeout",
                humantime::format_duration(limit),
                image.registry
            ))),
        }
        let present = inspect(engine, &image.full()).await?;
        present.ok_or_else(|| recoverable(format!("The image `{name}` was deleted right after its pull")))
    }

    fn turn(&self, image: &ImageName) -> Arc<tokio::sync::Mutex<Option<Instant>>> {
        let mut pulls = self.0.lock();
        pulls.retain(|_, turn| turn.strong_count() > 0);
        let entry = pulls.entry(image.full()).or_default();
        let turn = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&turn);
        turn
    }
}

/// Loads an image from an archive in the task's `local` folder.
async fn load(
    engine: &EngineClient,
    task: &TaskContext,
    file: &str,
    image: &ImageName,
    limit: Duration,
) -> Result<PresentImage, TaskSetupError> {
    let (own_task, path) = (task.clone(), Path::new("local").join(file));
    let archive = blocking(move || super::mounts::resolve(&own_task, &path, false, "image").map_err(invalid)).await?;
    let command = engine.command(&["load", &format!("--input={}", archive.display())]);
    let loaded = engine.call(&command, limit).await;
    loaded.map_err(|error| error.during(&format!("load the image from {file:?}")))?;
    let present = find(engine, image).await?;
    present.ok_or_else(|| invalid(format!("the archive {file:?} has no image {}", image.given)))
}

/// Returns the platform that the options `os`, `arch` and `variant` ask for.
fn platform(options: ContainerOptions<'_>) -> Result<Option<String>, String> {
    let system = options.text("os")?.unwrap_or_else(|| "linux".to_owned());
    let variant = options
        .text("variant")?
        .map(|variant| format!("/{variant}"))
        .unwrap_or_default();
    Ok(options.text("arch")?.map(|arch| format!("{system}/{arch}{variant}")))
}

fn pull_time(options: ContainerOptions<'_>) -> Result<Duration, String> {
    let Some(text) = options.text("image_pull_timeout")? else {
        return Ok(PULL_TIME);
    };
    let limit = humantime::parse_duration(&text).map(|limit| limit.min(PULL_TIME_MAX));
    limit.map_err(|_| format!("image_pull_timeout is {text:?}, which is no duration such as \"10m\""))
}

/// Reports the progress of a pull, until it is dropped.
async fn report(output: &CallOutput, progress: TaskProgress<'_>) {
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

async fn pull(
    engine: &Arc<EngineClient>,
    task: &TaskContext,
    image: &ImageName,
    output: &CallOutput,
) -> Result<(), TaskSetupError> {
    let reference = if engine.is_podman {
        format!("docker://{}", image.full())
    } else {
        image.full()
    };
    let options = ContainerOptions(&task.spec.config);
    let platform = platform(options).map_err(invalid)?;
    let attempt = async |is_anonymous: bool| {
        let (own_engine, task, image) = (Arc::clone(engine), task.clone(), image.clone());
        let written = blocking(move || PullCredentials::write(&own_engine, &task, &image, is_anonymous));
        let credentials = written.await?;
        let mut command = engine.command(&["pull", &reference]);
        command
            .arguments
            .splice(1..1, platform.iter().map(|platform| format!("--platform={platform}")));
        if let Some(credentials) = &credentials {
            credentials.apply(engine, &mut command);
        }
        Ok::<_, TaskSetupError>(output.run(&command).await.map(drop))
    };
    let mut result = attempt(false).await?;
    if result.is_err() && options.flag("auth_soft_fail").map_err(invalid)? {
        result = attempt(true).await?;
    }
    result.map_err(|error| pull_failure(image, &error))
}

fn pull_failure(image: &ImageName, error: &EngineCallError) -> TaskSetupError {
    let is_missing = error.mentions(&["manifest unknown", "name unknown", "not found: manifest", ": not found"]);
    let advice = if is_missing {
        "the image does not exist; check its name and tag".to_owned()
    } else if error.mentions(&["no space left"]) {
        "the node's disk is full; free some space, for example by pruning images".to_owned()
    } else if error.mentions(&[
        "denied: ",
        "access denied",
        "is denied",
        "unauthorized",
        "auth",
        "invalid username",
    ]) {
        let registry = &image.registry;
        format!(
            "the image does not exist or is private; check its name, and add an auth block or log in to {registry} on the node"
        )
    } else if image.registry == "localhost" {
        "this node does not have the image; build or load it there".to_owned()
    } else {
        format!("check the image's name, and the node's way to {}", image.registry)
    };
    TaskSetupError {
        message: format!("Failed to pull `{}`: {advice} ({error})", image.given),
        is_recoverable: !is_missing,
    }
}
