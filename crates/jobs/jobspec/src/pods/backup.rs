//! The annotations with which a Pod chooses how its volumes are backed up.

use revoada_scheduler::{BACKUP_METHODS, META_BACKUP, META_BACKUP_DUMP};
use serde_json::Value;

use super::reader::PodReader;

const METHOD_ANNOTATION: &str = "revoada.dev/backup";
const DUMP_ANNOTATION: &str = "revoada.dev/backup-dump";

impl PodReader<'_> {
    /// Adds the annotations to the metadata of the Pod's group.
    pub(super) fn add_backup_options(&mut self, meta: &mut Value) {
        let annotations = &self.metadata["annotations"];
        match annotations[METHOD_ANNOTATION].as_str() {
            Some(method) if BACKUP_METHODS.contains(&method) => meta[META_BACKUP] = method.into(),
            None if annotations[METHOD_ANNOTATION].is_null() => {}
            _ => self.found.refuse(format_args!(
                "the annotation {METHOD_ANNOTATION} must be pause, live or skip"
            )),
        }
        if let Some(command) = annotations[DUMP_ANNOTATION].as_str() {
            meta[META_BACKUP_DUMP] = command.into();
        }
    }
}
