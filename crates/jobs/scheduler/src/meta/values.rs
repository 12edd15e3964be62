//! The values of the entries, and their syntax.

use std::collections::BTreeMap;
use std::fmt;

use crate::{BackupMethod, InvalidMirrorOptions, MirrorOptions, parse_volume_size};

/// The value of a flag that is set.
pub(super) const TRUE: &str = "true";
/// The value with which a group discards the volumes of its images.
pub(super) const DISCARD: &str = "discard";
/// The value with which labels are left to another proxy.
pub(super) const IGNORE: &str = "ignore";

/// The kind of file that a job was made of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobOrigin {
    /// A Compose file. Its groups find each other by name.
    Compose,
    /// A job file, or a resource of Kubernetes, whose group has [`is_pod`](crate::GroupFields::is_pod).
    Other,
}

/// Reads items that commas separate.
pub(super) fn list<T>(text: Option<&str>, read: impl Fn(&str) -> T) -> Vec<T> {
    let items = text.unwrap_or_default().split(',').map(str::trim);
    items.filter(|item| !item.is_empty()).map(read).collect()
}

/// The state that a group or a task has to reach before another one starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartCondition {
    /// It has started.
    Started,
    /// Its checks pass.
    Healthy,
    /// It has exited with 0. Among the tasks of one group, this counts as `Started`.
    Completed,
}

impl StartCondition {
    const fn word(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Healthy => "healthy",
            Self::Completed => "completed",
        }
    }
}

/// A group or a task that another one waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartDependency {
    /// The name of the group or the task.
    pub name: String,
    /// The state that it has to reach.
    pub condition: StartCondition,
}

impl StartDependency {
    /// Reads `NAME:CONDITION`. A missing or unknown condition counts as `started`.
    pub(super) fn read(text: &str) -> Self {
        let (name, word) = text.rsplit_once(':').unwrap_or((text, ""));
        let mut stricter = [StartCondition::Healthy, StartCondition::Completed].into_iter();
        Self {
            name: name.to_owned(),
            condition: stricter
                .find(|one| one.word() == word)
                .unwrap_or(StartCondition::Started),
        }
    }

    pub(super) fn text(&self) -> String {
        format!("{}:{}", self.name, self.condition.word())
    }
}

/// The exits after which a task restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartedExits {
    /// All.
    Always,
    /// Those with another code than 0.
    OnFailure,
    /// None.
    Never,
}

impl RestartedExits {
    /// Reads a word. An unknown one counts as `always`.
    pub(super) fn read(word: &str) -> Self {
        let mut fewer = [Self::OnFailure, Self::Never].into_iter();
        fewer.find(|exits| exits.word() == word).unwrap_or(Self::Always)
    }

    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::OnFailure => "on-failure",
            Self::Never => "never",
        }
    }
}

/// An image with the digest that its tag had when the job was submitted: `NAME:TAG@DIGEST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedImage(pub(super) String);

impl RecordedImage {
    /// Records the digest of an image.
    pub fn new(image: &str, digest: &str) -> Self {
        Self(format!("{image}@{digest}"))
    }

    /// Returns true if it is the record of this image.
    pub fn is_of(&self, image: &str) -> bool {
        self.0.rsplit_once('@').is_some_and(|(name, _)| name == image)
    }

    /// Returns the digest.
    pub fn digest(&self) -> &str {
        self.0.rsplit('@').next().unwrap_or_default()
    }

    /// Returns the reference with which an engine pulls this build.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl BackupMethod {
    /// Returns the method `pause`, `live` or `skip`. Job files, Compose files and Pods have the same words.
    pub fn named(word: &str) -> Option<Self> {
        let mut methods = [Self::Pause, Self::Live, Self::Skip].into_iter();
        methods.find(|method| method.text() == word)
    }

    /// Returns its word, or the command of a dump.
    pub(super) fn text(&self) -> &str {
        match self {
            Self::Pause => "pause",
            Self::Live => "live",
            Self::Skip => "skip",
            Self::Dump(command) => command.as_str(),
        }
    }
}

/// Reads the two entries for backups. The command of a dump wins, and an unknown word counts as `pause`.
pub(super) fn backup(word: Option<&str>, dump: Option<&str>) -> Option<BackupMethod> {
    match dump {
        Some(command) => Some(BackupMethod::Dump(command.to_owned())),
        None => word.map(|word| BackupMethod::named(word).unwrap_or(BackupMethod::Pause)),
    }
}

/// Reads mirrored volumes that semicolons separate. Each is a name and its options, as in `db size=10GiB copies=2 min_copies=1`.
pub(super) fn mirrors(text: &str) -> Result<BTreeMap<String, MirrorOptions>, InvalidMirrorOptions> {
    let mut declared = BTreeMap::new();
    for item in text.split(';') {
        let mut words = item.split_whitespace();
        if let Some(name) = words.next()
            && declared.insert(name.to_owned(), mirror_options(words)?).is_some()
        {
            return Err(InvalidMirrorOptions::Twice(name.to_owned()));
        }
    }
    Ok(declared)
}

fn mirror_options<'a>(words: impl Iterator<Item = &'a str>) -> Result<MirrorOptions, InvalidMirrorOptions> {
    let (mut size_bytes, mut copies, mut min_copies) = (None, None, None);
    for word in words {
        let unknown = || InvalidMirrorOptions::Unknown(word.chars().take(80).collect());
        match word.split_once('=').ok_or_else(unknown)? {
            ("size", text) => size_bytes = Some(parse_volume_size(text).ok_or_else(unknown)?),
            ("copies", text) => copies = Some(text.parse().map_err(|_| unknown())?),
            ("min_copies", text) => min_copies = Some(text.parse().map_err(|_| unknown())?),
            _ => return Err(unknown()),
        }
    }
    MirrorOptions::validate(size_bytes, copies, min_copies)
}

/// Writes the words that follow the name of a mirrored volume.
impl fmt::Display for MirrorOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (size_mib, copies, min_copies) = (self.size_bytes >> 20, self.copies, self.min_copies);
        if !self.is_thin() {
            write!(f, "size={size_mib}MiB ")?;
        }
        write!(f, "copies={copies} min_copies={min_copies}")
    }
}
