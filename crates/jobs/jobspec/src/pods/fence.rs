//! The annotation with which a Pod asks to be exclusive. One that is misspelt or misplaced is refused.

use serde_json::Value;

use super::FENCE_ANNOTATION;
use super::reader::PodReader;
use crate::admission::is_zero;

/// Returns true if an annotation or a label is meant to make a Pod exclusive.
fn is_request(key: &str, value: &Value) -> bool {
    let key = key.to_lowercase();
    let is_about_fence = key.starts_with("revoada") && (key.contains("fenc") || key.contains("exclusiv"));
    is_about_fence && !is_zero(value) && value != "false"
}

impl PodReader<'_> {
    pub(super) fn add_fence(&mut self, group: &mut Value) {
        if self.metadata["annotations"][FENCE_ANNOTATION] == "true" {
            group["Meta"]["exclusive"] = "true".into();
            return;
        }
        let resource = self.resource;
        let places = [
            self.metadata,
            &resource["metadata"],
            &resource["spec"]["jobTemplate"]["metadata"],
        ];
        let maps = places
            .into_iter()
            .flat_map(|metadata| [&metadata["annotations"], &metadata["labels"]]);
        let mut entries = maps.filter_map(Value::as_object).flatten();
        if let Some((key, _)) = entries.find(|(key, value)| is_request(key, value)) {
            self.found.refuse(format_args!(
                "{key} would not keep the Pod from running twice: write {FENCE_ANNOTATION}: \"true\", with the quotes, in \
                 the annotations of the Pod or of its template"
            ));
        }
    }
}
