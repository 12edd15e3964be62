//! `x-revoada.backup` of a service: a word, or a mapping with `method` or `dump`, and `skip`.

use revoada_scheduler::{BackupMethod, MetaEntry};
use serde_json::Value;

use super::fields::ComposeField;

fn target(item: &ComposeField<'_>) -> Option<String> {
    let is_target = |text: &str| (text.starts_with('/') && !text.contains(',')).then(|| text.to_owned());
    item.parsed("the target of a mount, such as /media", is_target)
}

/// Adds the option to the metadata of the service's task.
pub(super) fn add(option: &ComposeField<'_>, task: &mut Value) {
    if !option.value.is_object() {
        if let Some(method) = option.parsed("pause, live, skip or { dump: COMMAND }", BackupMethod::named) {
            MetaEntry::Backup(&method).write_to(task);
        }
        return;
    }
    let section = option.section();
    let (method, dump, skip) = (section.get("method"), section.get("dump"), section.get("skip"));
    if method.is_set() && dump.is_set() {
        method.refuse("cannot be set beside dump");
    } else if let Some(method) = method.parsed("pause, live or skip", BackupMethod::named) {
        MetaEntry::Backup(&method).write_to(task);
    } else if (dump.is_set() || !(skip.is_set() || method.is_set()))
        && let Some(command) = dump.required()
    {
        MetaEntry::Backup(&BackupMethod::Dump(command.to_owned())).write_to(task);
    }
    let targets: Vec<String> = skip.items().iter().filter_map(target).collect();
    MetaEntry::BackupSkips(&Vec::from_iter(targets.iter().map(String::as_str))).write_to(task);
}
