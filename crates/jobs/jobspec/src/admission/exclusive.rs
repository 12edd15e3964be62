//! Refuses a misspelt request for exclusive work, whose author would believe that the work never runs twice.

use revoada_scheduler::{JobSpec, TaskGroup};

use super::JobFindings;

const KEY: &str = "exclusive";

pub(super) fn check_group(group: &TaskGroup, job: &JobSpec, found: &mut JobFindings) {
    let metas = [job.meta.entries(), group.meta.entries()].into_iter();
    let metas = metas.chain(group.tasks.iter().map(|task| task.meta.entries()));
    for (key, value) in metas.flatten() {
        let is_request = key.trim().trim_start_matches("revoada.").eq_ignore_ascii_case(KEY);
        found.require(
            !is_request || (key == KEY && matches!(value.as_str(), "true" | "false")),
            format_args!(
                "meta {key} = {value:?} would not keep it from running twice; write {KEY} = \"true\" or \"false\""
            ),
        );
    }
}
