//! Keeps an image that was pulled with a task's credentials from the tasks that lack them.
//!
//! After such a pull the image gets a further tag, a *mark*, with hashes of its repository and of the credentials. A task may
//! use a marked image only with a mark of its own, which it gets when the registry allows its pull. Rejected: a list in the
//! node's folder. Nodes on one machine share their engine, and would not see each other's lists.
//!
//! An engine cannot pull and mark at once, so the node records an *intent* before the pull, as the kubelet does (KEP-2535). While
//! a repository has one, its images without marks count as private.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use revoada_system::durable_file::{self, FileReaders};

use super::engine::{CHANGE_TIME, EngineClient};
use super::images::{ImageName, PresentImage};
use super::{blocking, recoverable, unwritable};
use crate::driver::TaskSetupError;

/// The beginning of a mark: `REPOSITORY/HOLDER:ID` follows.
pub(super) const MARK_PREFIX: &str = "localhost/revoada-access/";
/// The holder for a pull without a task's credentials, which every task could repeat.
const EVERYONE: &str = "all";
/// The folder of the intents, in that of the agent. Each is an empty file, `REPOSITORY-PULL`.
const INTENTS_FOLDER: &str = "private-pulls";
/// The length of the hashes in a mark.
const HASH_DIGITS: usize = 32;

fn hash(first: &str, second: &str) -> String {
    let hash = blake3::keyed_hash(blake3::hash(first.as_bytes()).as_bytes(), second.as_bytes());
    hash.to_hex()[..HASH_DIGITS].to_owned()
}

/// A task's right to an image.
pub(super) struct ImageClaim<'a> {
    /// The image.
    pub name: &'a ImageName,
    /// The user and the password of the task's `auth` block.
    pub credentials: Option<&'a str>,
}

fn repository_hash(repository: &str) -> String {
    hash("repository", repository)
}

impl ImageClaim<'_> {
    fn repository(&self) -> String {
        repository_hash(&self.name.repository())
    }

    fn holder(&self, repository: &str) -> String {
        let own = self.credentials.map(|credentials| hash(repository, credentials));
        own.unwrap_or_else(|| EVERYONE.to_owned())
    }

    /// Returns the repositories and holders of the marks that count. An engine finds a digest or an id in any repository.
    fn marks<'a>(&self, image: &'a PresentImage) -> Vec<(&'a str, &'a str)> {
        let read = |tag: &'a String| tag.strip_prefix(MARK_PREFIX)?.split(':').next()?.split_once('/');
        let (own, is_exact) = (self.repository(), self.name.is_tag());
        let marks = image.tags.iter().filter_map(read);
        marks
            .filter(|(repository, _)| !is_exact || *repository == own)
            .collect()
    }

    /// Returns true if the image came with the credentials of some task.
    pub fn is_marked(&self, image: &PresentImage) -> bool {
        !self.marks(image).is_empty()
    }

    /// Returns true if the task may use the image without asking its registry.
    pub fn allows(&self, image: &PresentImage) -> bool {
        let marks = self.marks(image);
        let is_own = |(repository, holder): &(&str, &str)| *holder == EVERYONE || *holder == self.holder(repository);
        marks.is_empty() || marks.iter().any(is_own)
    }

    /// Records that the registry has allowed the pull.
    pub async fn mark(
        &self,
        engine: &EngineClient,
        image: &PresentImage,
        unmarked: &UnmarkedPulls,
    ) -> Result<(), TaskSetupError> {
        let repository = self.repository();
        let id = image.id.trim_start_matches("sha256:");
        let mark = format!("{MARK_PREFIX}{repository}/{}:{id}", self.holder(&repository));
        let is_public =
            self.credentials.is_none() && !self.is_marked(image) && !unmarked.may_have_brought(self.name, image);
        if is_public || image.tags.contains(&mark) {
            return Ok(());
        }
        let marked = engine.call(&engine.command(&["tag", id, &mark]), CHANGE_TIME).await;
        marked
            .map(drop)
            .map_err(|error| error.during("mark the image as private"))
    }
}

/// The record of a pull with credentials. It stays unless it is withdrawn, also after a crash.
pub(super) struct PullIntent {
    path: PathBuf,
    /// An interrupted pull has left the same record. Its image may be another one than that of this pull.
    is_inherited: bool,
}

impl PullIntent {
    /// Records a pull durably, in the agent's folder. Only one pull of a name with the same credentials may run at a time.
    pub async fn record(agent: &Path, name: &ImageName, credentials: &str) -> Result<Self, TaskSetupError> {
        let (agent, repository) = (agent.to_owned(), repository_hash(&name.repository()));
        let file = format!("{repository}-{}", hash(&name.full(), credentials));
        blocking(move || Self::write(&agent, &file).map_err(unwritable)).await
    }

    fn write(agent: &Path, file: &str) -> io::Result<Self> {
        let folder = agent.join(INTENTS_FOLDER);
        let path = folder.join(file);
        let is_inherited = path.try_exists()?;
        fs::create_dir_all(&folder)?;
        durable_file::sync_folder(agent)?;
        durable_file::write(&path, &[], FileReaders::Owner)?;
        Ok(Self { path, is_inherited })
    }

    /// Deletes the record, after a pull that has left no image without its mark.
    pub async fn withdraw(self) {
        if !self.is_inherited {
            // One that stays costs other tasks a pull.
            drop(tokio::fs::remove_file(self.path).await);
        }
    }
}

/// The hashes of the repositories with pulls with credentials that are in progress or were interrupted.
#[derive(Default)]
pub(super) struct UnmarkedPulls(Vec<String>);

impl UnmarkedPulls {
    /// Adds those that the agent's folder has now.
    pub async fn read(mut self, agent: &Path) -> Result<Self, TaskSetupError> {
        let folder = agent.join(INTENTS_FOLDER);
        blocking(move || match self.add_from(&folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(recoverable(format!("Failed to read {}: {error}", folder.display())))
            }
            _ => Ok(self),
        })
        .await
    }

    fn add_from(&mut self, folder: &Path) -> io::Result<()> {
        for entry in fs::read_dir(folder)? {
            let file = entry?.file_name().to_string_lossy().into_owned();
            self.0.extend(file.get(..HASH_DIGITS).map(str::to_owned));
        }
        Ok(())
    }

    /// Returns true if an image that was found by this name may come from one of them.
    pub fn may_have_brought(&self, name: &ImageName, image: &PresentImage) -> bool {
        let has = |repository: String| self.0.contains(&repository_hash(&repository));
        match name.is_tag() {
            true => !image.is_built_here && has(name.repository()),
            // An image loses its name when its tag moves on.
            false if image.tags.is_empty() => !self.0.is_empty(),
            false => image.repositories().any(has),
        }
    }
}
