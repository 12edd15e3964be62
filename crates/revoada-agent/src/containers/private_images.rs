//! Keeps an image that was pulled with a task's credentials from the tasks that lack them.
//!
//! After such a pull the image gets a further tag, a *mark*, with hashes of its repository and of the credentials. A task may
//! use a marked image only with a mark of its own, which it gets when the registry allows its pull. Rejected: a list in the
//! node's folder. Nodes on one machine share their engine, and would not see each other's lists.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::engine::{CHANGE_TIME, EngineClient};
use super::images::{ImageName, PresentImage};
use crate::driver::TaskSetupError;

/// The beginning of a mark: `REPOSITORY/HOLDER:ID` follows.
pub(super) const MARK_PREFIX: &str = "localhost/revoada-access/";
/// The holder for a pull without a task's credentials, which every task could repeat.
const EVERYONE: &str = "all";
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

impl ImageClaim<'_> {
    fn repository(&self) -> String {
        hash("repository", &self.name.repository())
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
    pub async fn mark(&self, engine: &EngineClient, image: &PresentImage) -> Result<(), TaskSetupError> {
        let repository = self.repository();
        let id = image.id.trim_start_matches("sha256:");
        let mark = format!("{MARK_PREFIX}{repository}/{}:{id}", self.holder(&repository));
        if image.tags.contains(&mark) || (self.credentials.is_none() && !self.is_marked(image)) {
            return Ok(());
        }
        let marked = engine.call(&engine.command(&["tag", id, &mark]), CHANGE_TIME).await;
        marked
            .map(drop)
            .map_err(|error| error.during("mark the image as private"))
    }
}

/// The repositories of the pulls with credentials that are in progress. Their images may lack their marks.
#[derive(Default)]
pub(super) struct UnmarkedPulls(Mutex<Vec<Weak<String>>>);

impl UnmarkedPulls {
    /// Adds a repository until the result is dropped.
    pub fn begin(&self, repository: String) -> Arc<String> {
        let (repository, mut pulls) = (Arc::new(repository), self.0.lock());
        pulls.retain(|pull| pull.strong_count() > 0);
        pulls.push(Arc::downgrade(&repository));
        repository
    }

    /// Returns them.
    pub fn repositories(&self) -> Vec<String> {
        let pulls = self.0.lock();
        let live = pulls.iter().filter_map(Weak::upgrade);
        live.map(|repository| String::clone(&repository)).collect()
    }
}
