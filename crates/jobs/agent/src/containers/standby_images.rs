//! The descriptions of images that were pulled for a failover.
//!
//! With one, a replacement asks neither the engine nor a registry. So it also gets the image of its job's deployment, and not
//! whatever the tag has come to stand for.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use revoada_scheduler::NamespacedName;

use super::credentials;
use super::images::PresentImage;
use super::options::ContainerOptions;
use crate::task::TaskContext;

/// Everything that decides which image a task gets.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ImageRequest {
    job: NamespacedName,
    /// The index of the job's version.
    version_index: u64,
    name: String,
    credentials: Option<String>,
    platform: Option<String>,
}

impl ImageRequest {
    /// Returns none for a task that asks for a pull or loads an archive at each start.
    fn of(task: &TaskContext) -> Option<Self> {
        let options = ContainerOptions(&task.spec.config);
        if options.flag("force_pull").ok()? || options.text("load").ok()?.is_some() {
            return None;
        }
        Some(Self {
            job: task.of.allocation.job.clone(),
            version_index: task.of.version.indexes.create,
            name: options.text("image").ok()??,
            credentials: credentials::of_task(options).ok()?,
            platform: options.platform().ok()?,
        })
    }
}

/// The images of a node's pulls in advance.
#[derive(Default)]
pub(crate) struct StandbyImages(Mutex<BTreeMap<ImageRequest, PresentImage>>);

impl StandbyImages {
    pub(super) fn remember(&self, task: &TaskContext, image: &PresentImage) {
        if let Some(request) = ImageRequest::of(task) {
            self.0.lock().insert(request, image.clone());
        }
    }

    /// Returns the image for a task that replaces another outside of a rollout. The engine may have lost it.
    pub(super) fn for_replacement(&self, task: &TaskContext) -> Option<PresentImage> {
        let allocation = &task.of.allocation;
        let is_replacement = allocation.previous.is_some() && allocation.deployment.is_none();
        let request = ImageRequest::of(task).filter(|_| is_replacement)?;
        self.0.lock().get(&request).cloned()
    }

    /// Forgets the images of all but some versions of jobs, which `is_wanted` gets by their indexes.
    pub fn retain(&self, is_wanted: impl Fn(&NamespacedName, u64) -> bool) {
        (self.0.lock()).retain(|request, _| is_wanted(&request.job, request.version_index));
    }
}
