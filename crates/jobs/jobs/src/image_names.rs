//! The images that jobs name.
//!
//! A name may have variables, which are replaced as far as the job and the node's record decide them. Rejected: asking the agent
//! for the name. An untrusted one could ask for any image that way.

use std::collections::BTreeSet;

use revoada_scheduler::{
    Allocation, DesiredStatus, JobDocument, JobVersion, TaskGroup, TaskSpec, WorkId, WorkNode, WorkState,
};

use crate::limits::{IMAGE_NAME_BYTES_MAX, IMAGE_VARIABLES_MAX};

/// A task, with everything that its variables come from.
struct PlacedTask<'a> {
    job: &'a JobDocument,
    group: &'a TaskGroup,
    task: &'a TaskSpec,
    node: Option<&'a WorkNode>,
}

impl PlacedTask<'_> {
    /// Returns its image; none if it has none, or if a variable in the name is unknown here.
    fn image(&self) -> Option<String> {
        let mut name = self.task.config.get("image")?.as_str()?.to_owned();
        for _ in 0..IMAGE_VARIABLES_MAX {
            let Some((before, rest)) = name.split_once("${") else {
                return Some(name);
            };
            let (variable, after) = rest.split_once('}')?;
            let value = self.value(variable)?;
            if self.node.is_some_and(|node| !node.trusted) && lets_node_choose(before, variable, value) {
                return None;
            }
            name = [before, value, after].concat();
            if name.len() > IMAGE_NAME_BYTES_MAX {
                break;
            }
        }
        None
    }

    fn value(&self, variable: &str) -> Option<&str> {
        let machine = self.node.map(|node| &node.fingerprint);
        let value = if let Some(value) = self.task.env.get(variable) {
            value
        } else if let Some(key) = variable.strip_prefix("NOMAD_META_") {
            let mut meta = [
                self.task.meta.entries(),
                self.group.meta.entries(),
                self.job.meta.entries(),
            ]
            .into_iter()
            .flatten();
            meta.find(|(name, _)| *name == key || name.to_uppercase() == key)?.1
        } else if let Some(key) = variable.strip_prefix("meta.") {
            machine?.meta.get(key)?
        } else if let Some(key) = variable.strip_prefix("attr.") {
            machine?.attributes.get(key)?
        } else {
            match variable {
                "NOMAD_JOB_ID" => &self.job.id,
                "NOMAD_JOB_NAME" => &self.job.name,
                "NOMAD_NAMESPACE" => &self.job.namespace,
                "NOMAD_GROUP_NAME" => &self.group.name,
                "NOMAD_TASK_NAME" => &self.task.name,
                "NOMAD_DC" | "node.datacenter" => &machine?.datacenter,
                "node.class" => &machine?.class,
                "node.pool" => &machine?.pool,
                "node.unique.name" => &self.node?.name,
                _ => return None,
            }
        };
        Some(value)
    }
}

/// Returns true if a value that a node reports about itself does more than continue a word or fill in a tag. `before` is the
/// name up to the variable.
fn lets_node_choose(before: &str, variable: &str, value: &str) -> bool {
    let sources = ["meta.", "attr.", "node.", "NOMAD_DC"];
    let is_reported = variable != "node.unique.name" && sources.iter().any(|source| variable.starts_with(source));
    let is_word = value.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    is_reported && (!is_word || before.is_empty() || before.ends_with('/'))
}

/// Returns the image of a task as far as its job decides it; none if it has none, or if the name depends on its node.
pub(crate) fn image_of(job: &JobDocument, group: &TaskGroup, task: &TaskSpec) -> Option<String> {
    let node = None;
    PlacedTask { job, group, task, node }.image()
}

/// Adds the images of a group's tasks: their names, and the digests that the version records for those.
fn add_group(
    job: &JobDocument,
    group: &TaskGroup,
    node: Option<&WorkNode>,
    counts: &dyn Fn(&TaskSpec) -> bool,
    images: &mut BTreeSet<String>,
) {
    for task in group.tasks.iter().filter(|task| counts(task)) {
        if let Some(image) = (PlacedTask { job, group, task, node }).image() {
            images.extend(task.recorded_image(&image).map(str::to_owned));
            images.insert(image);
        }
    }
}

/// Returns true if a task of an allocation may still be started. After a stop, only one with the hook `poststop` is.
fn may_start(allocation: &Allocation, task: &TaskSpec) -> bool {
    let is_poststop = task
        .lifecycle
        .as_ref()
        .is_some_and(|lifecycle| lifecycle.hook == "poststop");
    allocation.desired == DesiredStatus::Run || is_poststop
}

fn add_allocation(
    state: &WorkState,
    allocation: &Allocation,
    counts: &dyn Fn(&TaskSpec) -> bool,
    images: &mut BTreeSet<String>,
) {
    if !allocation.state.status.is_terminal()
        && let Some(version) = state.version_of(allocation)
        && let Some(group) = version.job.group(&allocation.group)
    {
        let node = state.get::<WorkNode>(&allocation.node).map(|node| &**node);
        add_group(&version.job, group, node, counts, images);
    }
}

/// Returns the images of the tasks that a node may still start. It cannot keep others by withholding the report of their end.
pub(crate) fn images_of_node(state: &WorkState, node: WorkId) -> BTreeSet<String> {
    let mut images = BTreeSet::new();
    for allocation in state.allocations_of_node(node) {
        add_allocation(state, allocation, &|task| may_start(allocation, task), &mut images);
    }
    images
}

/// Returns the images of all kept versions of all jobs, and of their allocations.
pub(crate) fn all_images(state: &WorkState) -> BTreeSet<String> {
    let mut images = BTreeSet::new();
    for version in state.all::<JobVersion>() {
        for group in &version.job.task_groups {
            add_group(&version.job, group, None, &|_| true, &mut images);
        }
    }
    for allocation in state.all::<Allocation>() {
        add_allocation(state, allocation, &|_| true, &mut images);
    }
    images
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_variables_of_a_name_are_replaced_and_a_name_with_unknown_ones_is_left_out() {
        let task = |image: &str| json!({"Name": "web", "Config": {"image": image}, "Env": {"A": "${A}", "TAG": "v${NOMAD_META_v}"}});
        let images = ["${NOMAD_TASK_NAME}:${TAG}", "plain", "${meta.rack}", "${A}", "${"];
        let job = json!({"Meta": {"v": "2"}, "TaskGroups": [{"Name": "g", "Tasks": images.map(task)}]});
        let (job, mut images) = (JobDocument::parse(job).unwrap(), BTreeSet::new());
        add_group(&job, &job.task_groups[0], None, &|_| true, &mut images);
        assert_eq!(Vec::from_iter(images), ["plain", "web:v2"]);
    }

    #[test]
    fn a_stopped_allocation_needs_only_the_images_of_its_poststop_tasks() {
        let task = |name: &str, lifecycle| json!({"Name": name, "Config": {"image": name}, "Lifecycle": lifecycle});
        let tasks = [
            task("after", json!({"Hook": "poststop"})),
            task("before", json!({"Hook": "prestart"})),
            task("main", json!(null)),
        ];
        let job = JobDocument::parse(json!({"TaskGroups": [{"Name": "g", "Tasks": tasks}]})).unwrap();
        for (desired, expected) in [
            (DesiredStatus::Run, "after before main"),
            (DesiredStatus::Stop, "after"),
        ] {
            let allocation = Allocation {
                desired,
                ..Allocation::default()
            };
            let mut images = BTreeSet::new();
            add_group(
                &job,
                &job.task_groups[0],
                None,
                &|task| may_start(&allocation, task),
                &mut images,
            );
            assert_eq!(Vec::from_iter(images).join(" "), expected);
        }
    }

    #[test]
    fn a_node_may_report_the_end_of_a_word_or_a_tag_but_no_repository() {
        for (before, variable, value, is_chosen) in [
            ("localhost:5555/shop:", "attr.cpu.arch", "arm64", false),
            ("localhost:5555/shop-", "meta.rack", "a", false),
            ("localhost:5555/", "node.unique.name", "rack-1", false),
            ("", "NOMAD_META_image", "localhost:5555/shop:1", false),
            ("", "meta.image", "payroll", true),
            ("localhost:5555/", "node.class", "payroll", true),
            ("localhost:5555/team", "NOMAD_DC", "/payroll", true),
            ("localhost:5555/shop:1-", "attr.cpu.arch", "x@sha256:12", true),
        ] {
            assert_eq!(lets_node_choose(before, variable, value), is_chosen, "{before}{value}");
        }
    }
}
