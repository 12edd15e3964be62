//! An allocation and its tasks, as drivers, templates, artifacts and checks see them.

use std::path::PathBuf;
use std::sync::Arc;

use revoada_scheduler::{Allocation, JobVersion, StringMap, TaskGroup, TaskSpec};

use crate::settings::AgentSettings;

/// The length of a text from which on no more variables are replaced in it.
const INTERPOLATED_BYTES_MAX: usize = 1 << 20;
/// The longest name of a variable, with its closing brace.
const NAME_BYTES_MAX: usize = 512;

/// An allocation on this node. An update in place makes a new one.
pub(crate) struct AllocationContext {
    /// The agent's settings.
    pub settings: Arc<AgentSettings>,
    /// The allocation.
    pub allocation: Arc<Allocation>,
    /// Its job.
    pub version: Arc<JobVersion>,
    /// Its group.
    pub group: TaskGroup,
    /// Its folder, with `alloc/{data,logs,tmp}` and one for each task. Tasks can write in those, and make links.
    pub folder: PathBuf,
    /// The folder for the agent's own files about it, which no task and no user reaches.
    pub runtime: PathBuf,
}

impl AllocationContext {
    /// Returns true if the groups of its job reach each other by name, as the services of a Compose file do.
    pub fn has_group_names(&self) -> bool {
        self.version.job.is_from_compose()
    }

    /// Returns true if its containers share a network.
    pub fn shares_network(&self) -> bool {
        self.has_group_names() || self.group.networks.iter().any(|network| network.mode == "bridge")
    }
}

/// A task of an allocation.
#[derive(Clone)]
pub(crate) struct TaskContext {
    /// Its allocation.
    pub of: Arc<AllocationContext>,
    /// The task, with `${…}` in its `config` replaced.
    pub spec: TaskSpec,
    /// Its folder, with `local`, `secrets`, `private` and `tmp`.
    pub folder: PathBuf,
    /// Its environment, with paths as the task sees them.
    pub env: StringMap,
    /// The node's values, by names such as `attr.kernel.name`, `meta.rack` and `node.unique.name`.
    pub node_values: Arc<StringMap>,
}

impl TaskContext {
    /// Replaces each `${NAME}` that the environment or the node has, and leaves the others.
    pub fn interpolate(&self, mut text: &str) -> String {
        let mut result = String::with_capacity(text.len());
        while let Some((before, rest)) = text.split_once("${") {
            result.push_str(before);
            let end = rest.bytes().take(NAME_BYTES_MAX).position(|byte| byte == b'}');
            let known = end.and_then(|end| {
                let (name, after) = (&rest[..end], &rest[end + 1..]);
                Some((
                    self.env.get(name).or_else(|| self.node_values.get(name))?.as_str(),
                    after,
                ))
            });
            let known = known.filter(|(value, _)| result.len() + value.len() <= INTERPOLATED_BYTES_MAX);
            let (value, after) = known.unwrap_or(("${", rest));
            result.push_str(value);
            text = after;
        }
        result + text
    }
}
