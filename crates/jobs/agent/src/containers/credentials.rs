//! Credentials for a pull.
//!
//! They come from the task's `auth` block, or from the files of `podman login` and `docker login`, whichever engine runs. The
//! one entry that applies is written to a private file for the time of the pull. Rejected: `--creds`, which shows the password
//! in the process list, and a login, which every later job would profit from.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoada_core::image_name::DOCKER_HUB;
use revoada_scheduler::StringMap;
use serde_json::{Value, json};

use super::engine::EngineClient;
use super::images::ImageName;
use super::options::ContainerOptions;
use super::{unwritable, write_private};
use crate::driver::{CommandLine, TaskSetupError};
use crate::task::TaskContext;

/// The name under which Docker keeps the credentials of its own registry.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";
/// The user without a password, whom the cluster's registry takes for a client without a login.
const NOBODY: &str = "revoada:";
/// The file with credentials, in Docker's folder.
const CONFIG_FILE: &str = "config.json";

/// A file with the credentials of one pull, which is deleted when this is dropped.
pub(super) struct PullCredentials {
    folder: PathBuf,
}

/// The credentials that apply to a pull.
#[derive(Clone)]
pub(super) enum RegistryLogin {
    /// The files have no entry, and the engine may have other ways.
    Unknown,
    /// The pull shows none, whatever the files have.
    Anonymous,
    /// `USER:PASSWORD` in base64.
    Password(String),
    /// A configuration for the engine with a helper or an identity token, which are of use only at their own registry.
    Bound(Value),
}

impl RegistryLogin {
    /// Returns the login of the node's user for an image. It blocks.
    pub fn of_node(engine: &EngineClient, image: &ImageName) -> Self {
        let key = key_of(engine, &image.registry);
        let Some(config) = files(&engine.env)
            .iter()
            .find_map(|file| select(&read(file), image, key))
        else {
            return Self::Unknown;
        };
        let entry = &config["auths"][key];
        match entry["auth"].as_str() {
            Some(auth) if entry["identitytoken"].as_str().is_none_or(str::is_empty) => Self::Password(auth.to_owned()),
            _ => Self::Bound(config),
        }
    }

    /// Returns the login to show to the mirror, which passes it on; none if that would not work.
    pub fn for_mirror(&self) -> Option<Self> {
        match self {
            Self::Unknown | Self::Anonymous => Some(Self::Anonymous),
            Self::Password(_) => Some(self.clone()),
            Self::Bound(_) => None,
        }
    }
}

/// Returns the key of a registry in the engine's file.
fn key_of<'a>(engine: &EngineClient, registry: &'a str) -> &'a str {
    match registry == DOCKER_HUB && !engine.is_podman {
        true => DOCKER_HUB_KEY,
        false => registry,
    }
}

impl PullCredentials {
    /// Writes a login for a registry. Returns none if nothing is known about it. It blocks.
    pub fn write(
        engine: &EngineClient,
        task: &TaskContext,
        registry: &str,
        login: &RegistryLogin,
    ) -> Result<Option<Self>, TaskSetupError> {
        let key = key_of(engine, registry);
        let own = task.of.settings.registry.as_ref();
        let is_own = own.is_some_and(|own| registry == format!("localhost:{}", own.port));
        let mut config = match login {
            RegistryLogin::Unknown => return Ok(None),
            // After an empty entry, podman goes on to the files of the node's user.
            RegistryLogin::Anonymous if is_own && engine.is_podman => {
                json!({"auths": {key: {"auth": STANDARD.encode(NOBODY)}}})
            }
            RegistryLogin::Anonymous => json!({"auths": {key: {}}}),
            RegistryLogin::Password(auth) => json!({"auths": {key: {"auth": auth}}}),
            RegistryLogin::Bound(config) => config.clone(),
        };
        let folder = super::task_files(task).join("registry");
        // Docker's folder also says which engine the command talks to.
        let usual = docker_folder(&engine.env).filter(|_| !engine.is_podman);
        if let Some(context) = usual
            .as_ref()
            .and_then(|usual| read(&usual.join(CONFIG_FILE)).get("currentContext").cloned())
        {
            config["currentContext"] = context;
        }
        write_private(&folder.join(CONFIG_FILE), &config.to_string()).map_err(unwritable)?;
        if let Some(usual) = usual {
            for name in ["contexts", "ca.pem", "cert.pem", "key.pem"] {
                drop(std::os::unix::fs::symlink(usual.join(name), folder.join(name)));
            }
        }
        Ok(Some(Self { folder }))
    }

    /// Makes a command use them.
    pub fn apply(&self, engine: &EngineClient, command: &mut CommandLine) {
        if engine.is_podman {
            let file = self.folder.join(CONFIG_FILE);
            command.arguments.insert(1, format!("--authfile={}", file.display()));
        }
        // podman falls back to Docker's file.
        let folder = self.folder.to_string_lossy().into_owned();
        command.env.insert("DOCKER_CONFIG".to_owned(), folder);
    }
}

impl Drop for PullCredentials {
    fn drop(&mut self) {
        drop(std::fs::remove_file(self.folder.join(CONFIG_FILE)));
    }
}

/// Returns the user and the password of the `auth` block, as the files have them.
pub(super) fn of_task(options: ContainerOptions<'_>) -> Result<Option<String>, String> {
    let Some(auth) = options.block("auth")? else {
        return Ok(None);
    };
    let password = auth.text("password")?.unwrap_or_default();
    Ok(auth
        .text("username")?
        .map(|user| STANDARD.encode(format!("{user}:{password}"))))
}

/// Returns the home of the node's user. systemd sets no `HOME` for a service of root.
pub(super) fn home(env: &StringMap) -> Option<PathBuf> {
    env.get("HOME").map(PathBuf::from).or_else(std::env::home_dir)
}

fn docker_folder(env: &StringMap) -> Option<PathBuf> {
    let usual = || Some(home(env)?.join(".docker"));
    env.get("DOCKER_CONFIG").map(PathBuf::from).or_else(usual)
}

/// Returns the files with credentials, in podman's order.
pub(super) fn files(env: &StringMap) -> Vec<PathBuf> {
    let below = |variable: &str, path: &str| Some(Path::new(env.get(variable)?).join(path));
    let user = rustix::process::getuid().as_raw();
    let of_user = || format!("/run/containers/{user}/auth.json").into();
    // A service has no `XDG_RUNTIME_DIR`, but the session in which its user ran `podman login` has.
    let of_session = || format!("/run/user/{user}/containers/auth.json").into();
    let files = [
        env.get("REGISTRY_AUTH_FILE").map(PathBuf::from),
        Some(below("XDG_RUNTIME_DIR", "containers/auth.json").unwrap_or_else(of_user)),
        (!env.contains_key("XDG_RUNTIME_DIR")).then(of_session),
        below("XDG_CONFIG_HOME", "containers/auth.json")
            .or_else(|| Some(home(env)?.join(".config/containers/auth.json"))),
        docker_folder(env).map(|folder| folder.join(CONFIG_FILE)),
    ];
    files.into_iter().flatten().collect()
}

fn read(file: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(file).unwrap_or_default()).unwrap_or_default()
}

/// Returns the registry or the repository that a key of such a file stands for.
fn scope(key: &str) -> &str {
    let scope = match key.split_once("://") {
        Some((_, rest)) => rest.split('/').next().unwrap_or(rest),
        None => key.trim_end_matches('/'),
    };
    match scope {
        "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB,
        _ => scope,
    }
}

/// Returns a configuration with the entry of a file that applies to an image, under the engine's `key` for its registry.
pub(super) fn select(file: &Value, image: &ImageName, key: &str) -> Option<Value> {
    let path = image.path.split([':', '@']).next().unwrap_or_default();
    let repository = Path::new(&image.registry).join(path);
    let best = |section: &str| {
        let entries = file[section].as_object()?.iter();
        // Docker's browser login keeps its OAuth tokens below the key of Docker Hub. They are no passwords.
        let logins = entries.filter(|(name, _)| name.strip_prefix(DOCKER_HUB_KEY).is_none_or(str::is_empty));
        let matching = logins.filter(|(name, _)| !scope(name).is_empty() && repository.starts_with(scope(name)));
        // Of several spellings of one registry, the engine's own comes first, and then one that a login writes.
        let rank = |name: &str| {
            (
                scope(name).len(),
                name == key,
                name == DOCKER_HUB_KEY || name == scope(name),
            )
        };
        matching.max_by_key(|(name, _)| rank(name)).map(|(_, entry)| entry)
    };
    if let Some(helper) = best("credHelpers") {
        return Some(json!({"credHelpers": {key: helper}}));
    }
    let entry = best("auths")?;
    if entry.get("auth").or_else(|| entry.get("identitytoken")).is_some() {
        return Some(json!({"auths": {key: entry}}));
    }
    file.get("credsStore")
        .map(|helper| json!({"credHelpers": {key: helper}}))
}
