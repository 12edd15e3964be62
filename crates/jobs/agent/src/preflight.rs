//! Finds the parts of a job that a node will refuse, before the job is submitted.
//!
//! It uses the readers that a node uses when it starts a task. A value with `${…}` is known only then, and is not judged.

use revoada_scheduler::JobSpec;

use crate::{containers, templates};

/// Describes each reason why a task of a job cannot start on any node.
pub fn refusals_of_nodes(job: &JobSpec) -> Vec<String> {
    let mut refusals = Vec::new();
    for task in job.task_groups.iter().flat_map(|group| &group.tasks) {
        let mut reasons: Vec<String> = task.templates.iter().filter_map(templates::syntax_error).collect();
        if matches!(&*task.driver, "docker" | "podman") {
            let errors = containers::option_errors(&task.config).into_iter();
            reasons.extend(errors.filter(|error| !error.contains("${")));
        }
        let described = |reason| format!("Task {:?} cannot start: {reason}", task.name);
        refusals.extend(reasons.into_iter().map(described));
    }
    refusals
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::SampleTask;

    fn refusals(template: &str, config: Value) -> String {
        let templates = json!([{"EmbeddedTmpl": template, "DestPath": "local/a"}]);
        let sample = SampleTask::new(json!({"Driver": "docker", "Config": config, "Templates": templates}));
        refusals_of_nodes(&sample.task.of.version.job).join("\n")
    }

    #[test]
    fn a_template_or_an_option_that_no_node_takes_is_named() {
        let late = json!({"image": "a:${meta.tag}", "extra_hosts": ["a:${attr.ip}"], "volumes": ["${meta.volume}"]});
        assert_eq!(refusals("{{ sprig_title \"a\" }}", late), "");
        for (template, config, expected) in [
            (
                "\n{{ sprig_uuidv4 }}",
                json!({}),
                "\"local/a\", line 2: function \"sprig_uuidv4\" not defined",
            ),
            ("{{ sockaddr \"GetPrivateIP\" }}", json!({}), "function \"sockaddr\""),
            ("{{ if 1 }}", json!({}), "template"),
            ("a", json!({"image": "a b"}), "not a valid image name"),
            ("a", json!({"tmpfs": ["/t:huge=always"]}), "\"huge=always\""),
            ("a", json!({"extra_hosts": ["a"]}), "not NAME:ADDRESS"),
        ] {
            let found = refusals(template, config);
            assert!(
                found.starts_with("Task \"t\" cannot start") && found.contains(expected),
                "{found}"
            );
        }
    }
}
