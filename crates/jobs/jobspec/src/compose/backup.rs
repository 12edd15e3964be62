//! `x-revoada.backup` of a service: a word, or `{ dump: COMMAND }`.

use revoada_scheduler::{BackupMethod, MetaEntry};
use serde_json::Value;

use super::fields::ComposeField;

/// Adds the option to the metadata of the service's task.
pub(super) fn add(option: &ComposeField<'_>, task: &mut Value) {
    if option.value.is_object() {
        if let Some(command) = option.section().get("dump").required() {
            MetaEntry::Backup(&BackupMethod::Dump(command.to_owned())).write_to(task);
        }
    } else if let Some(method) = option.parsed("pause, live, skip or { dump: COMMAND }", BackupMethod::named) {
        MetaEntry::Backup(&method).write_to(task);
    }
}
