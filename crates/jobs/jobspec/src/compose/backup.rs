//! `x-revoada.backup` of a service: a word, or `{ dump: COMMAND }`.

use revoada_scheduler::{BACKUP_METHODS, META_BACKUP, META_BACKUP_DUMP};
use serde_json::Value;

use super::fields::ComposeField;

/// Adds the option to the metadata of the service's task.
pub(super) fn add(option: &ComposeField<'_>, task: &mut Value) {
    if option.value.is_object() {
        if let Some(command) = option.section().get("dump").required() {
            task["Meta"][META_BACKUP_DUMP] = command.into();
        }
    } else if let Some(method) = option.parsed("pause, live, skip or { dump: COMMAND }", |text| {
        BACKUP_METHODS.into_iter().find(|method| *method == text)
    }) {
        task["Meta"][META_BACKUP] = method.into();
    }
}
