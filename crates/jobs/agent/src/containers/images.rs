//! Images: their names, and those that the engine has.
//!
//! The agent completes every name itself. Rejected: leaving short names to the engine, whose answer depends on the machine's
//! configuration and on the images of other jobs.

use revoada_core::image_name::RegistryAndPath;
use serde_json::Value;

use super::engine::EngineClient;
use super::invalid;
use super::private_images::MARK_PREFIX;
use crate::driver::TaskSetupError;
use crate::fingerprint::go_architecture;
use crate::image_check::ImageCheck;

/// The longest name of an image.
const NAME_BYTES_MAX: usize = 512;
/// The length of an image's id.
const ID_DIGITS: usize = 64;

/// The name of an image.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ImageName {
    /// The name as the job has it, without a scheme.
    pub given: String,
    /// Its registry.
    pub registry: String,
    /// The rest, with the digest or else the tag.
    pub path: String,
}

impl ImageName {
    /// Reads a name as Docker does. That excludes podman's transports, which read files of the machine.
    pub fn parse(text: &str) -> Result<Self, String> {
        let schemes = ["docker://", "https://", "http://"];
        let given = schemes.iter().find_map(|it| text.strip_prefix(it)).unwrap_or(text);
        let RegistryAndPath { registry, path } = RegistryAndPath::split(given);
        let is_word = |word: &str| {
            word.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
                && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        let (host, port) = registry.split_once(':').unwrap_or((registry, "443"));
        let (tagged, digest) = path.split_once('@').unwrap_or((path, "none"));
        let (repository, tag) = tagged.split_once(':').unwrap_or((tagged, "latest"));
        let mut words = repository.split('/').chain(digest.split(':')).chain([host, tag]);
        let is_mark = given.starts_with(MARK_PREFIX) || format!("localhost/{given}").starts_with(MARK_PREFIX);
        if is_mark || given.len() > NAME_BYTES_MAX || port.parse::<u16>().is_err() || !words.all(is_word) {
            return Err(format!(
                "{text:?} is not a valid image name, such as nginx:1.27 or registry.example.com/team/app:2"
            ));
        }
        // The digest decides, and podman refuses `docker://` with both.
        let path = match path.contains('@') {
            true => &format!("{repository}@{digest}"),
            false => path,
        };
        Ok(Self {
            given: given.to_owned(),
            registry: registry.to_owned(),
            path: RegistryAndPath { registry, path }.full_path(),
        })
    }

    /// Returns the name with its registry, which podman does not guess.
    pub fn full(&self) -> String {
        format!("{}/{}", self.registry, self.path)
    }

    /// Returns the name with its registry, and with the tag `latest` if it has neither a tag nor a digest.
    pub fn complete(&self) -> String {
        let tag = if self.path.contains(':') { "" } else { ":latest" };
        self.full() + tag
    }

    /// Returns the name with its registry, and without its tag and its digest. The mirror's name for an image has the
    /// same one.
    pub fn repository(&self) -> String {
        let path = self.path.split([':', '@']).next().unwrap_or_default();
        let has_prefix = path
            .split_once('/')
            .is_some_and(|(first, _)| first.contains(['.', '_']));
        match has_prefix && self.registry.starts_with("localhost:") {
            true => path.to_owned(),
            false => format!("{}/{path}", self.registry.replace(':', "_")),
        }
    }

    /// Returns true if the job has given the id of an image in place of a name.
    pub fn is_id(&self) -> bool {
        let digits = self.given.strip_prefix("sha256:").unwrap_or(&self.given);
        digits.len() == ID_DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
    }

    /// Returns true if the name can come to stand for another image: it is no id, and has no digest.
    pub fn is_tag(&self) -> bool {
        !self.is_id() && !self.path.contains('@')
    }
}

/// An image that the engine has.
#[derive(Debug, Clone)]
pub(crate) struct PresentImage {
    /// Its id.
    pub id: String,
    /// The architecture of its programs, by Go's name. Empty if it names none.
    pub architecture: String,
    /// The signal that stops its containers.
    pub stop_signal: String,
    /// Its user, with or without a group. Empty for root.
    pub user: String,
    /// Its names with tags, and then those with digests.
    pub tags: Vec<String>,
    /// The folders that it declares as volumes.
    pub data_folders: Vec<String>,
    /// Its `HEALTHCHECK`.
    pub check: Option<ImageCheck>,
    /// It was found under podman's name for an image that was built on the machine.
    pub is_built_here: bool,
}

impl PresentImage {
    /// Returns true if its programs are for this architecture, or it names none.
    pub fn runs_on(&self, architecture: &str) -> bool {
        self.architecture.is_empty() || go_architecture(&self.architecture) == go_architecture(architecture)
    }

    /// Returns the repositories of its names.
    pub fn repositories(&self) -> impl Iterator<Item = String> {
        let names = self.tags.iter().filter_map(|tag| ImageName::parse(tag).ok());
        names.map(|name| name.repository())
    }
}

/// Returns true if a message of the engine says that it lacks an image.
pub(crate) fn reports_absence(message: &str) -> bool {
    let message = message.to_lowercase();
    message.contains("no such image") || message.contains("image not known")
}

/// Returns an image if the engine has it.
pub(crate) async fn inspect(engine: &EngineClient, name: &str) -> Result<Option<PresentImage>, TaskSetupError> {
    let format = "--format={{.Id}} {{.Architecture}} {{json .RepoTags}} {{json .RepoDigests}} {{json .Config}}";
    // podman has the check beside the configuration, and Docker in it.
    let format = format.to_owned() + if engine.is_podman { " {{json .HealthCheck}}" } else { "" };
    let question = ["image", "inspect", format.as_str(), name];
    let answer = match engine.ask(&question).await {
        Ok(answer) => answer,
        Err(error) if reports_absence(&error.message) || error.mentions(&["no such object"]) => return Ok(None),
        Err(error) => return Err(error.during(&format!("look for the image {name}"))),
    };
    let mut parts = answer.splitn(5, ' ');
    let [id, architecture, tags, digests, config] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let names = |list| serde_json::from_str::<Vec<String>>(list).unwrap_or_default();
    let mut values = serde_json::Deserializer::from_str(config).into_iter::<Value>();
    let [config, check] = std::array::from_fn(|_| values.next().and_then(Result::ok).unwrap_or_default());
    let check = if check.is_null() {
        &config["Healthcheck"]
    } else {
        &check
    };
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
    let folders = config["Volumes"].as_object().into_iter().flatten();
    Ok(Some(PresentImage {
        id: id.to_owned(),
        architecture: architecture.to_owned(),
        stop_signal,
        user: config["User"].as_str().unwrap_or_default().to_owned(),
        tags: [names(tags), names(digests)].concat(),
        data_folders: folders.map(|(folder, _)| folder.clone()).collect(),
        check: ImageCheck::parse(check, &config["Shell"]),
        is_built_here: false,
    }))
}
