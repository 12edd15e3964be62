//! The annotations with which a Pod chooses how its volumes are backed up.

use revoada_scheduler::{BackupMethod, MetaEntry};
use serde_json::Value;

use super::reader::PodReader;

const METHOD_ANNOTATION: &str = "revoada.dev/backup";
const DUMP_ANNOTATION: &str = "revoada.dev/backup-dump";
const SKIP_ANNOTATION: &str = "revoada.dev/backup-skip";

impl PodReader<'_> {
    /// Adds the annotations to the metadata of the Pod's group, and of its tasks.
    pub(super) fn add_backup_options(&mut self, group: &mut Value, tasks: &mut [Value]) {
        let annotations = &self.metadata["annotations"];
        match annotations[METHOD_ANNOTATION].as_str().and_then(BackupMethod::named) {
            Some(method) => MetaEntry::Backup(&method).write_to(group),
            None if annotations[METHOD_ANNOTATION].is_null() => {}
            None => self.found.refuse(format_args!(
                "the annotation {METHOD_ANNOTATION} must be pause, live or skip"
            )),
        }
        if let Some(command) = annotations[DUMP_ANNOTATION].as_str() {
            MetaEntry::Backup(&BackupMethod::Dump(command.to_owned())).write_to(group);
        }
        if let Some(targets) = annotations[SKIP_ANNOTATION].as_str() {
            let targets: Vec<&str> = targets.split(',').map(str::trim).collect();
            for task in tasks {
                MetaEntry::BackupSkips(&targets).write_to(task);
            }
        }
    }
}
