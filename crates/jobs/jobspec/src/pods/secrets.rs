//! The values of a Secret by themselves, for the jobs that already read it.

use revoada_scheduler::StringMap;
use serde_json::Value;

use super::reader::{PodDataSource, PodReader};
use super::{DocumentReference, PodJob, ReferencedDocuments};

impl PodJob {
    /// Returns the text values of a Secret, by the keys that they have in [`Self::secrets`].
    pub fn values_of_secret(name: &str, secret: &Value) -> StringMap {
        let (kind, no_resource) = ("Secret", Value::Null);
        let referenced = ReferencedDocuments::from([(DocumentReference::new(kind, name), secret.clone())]);
        let mut reader = PodReader::new(&no_resource, &referenced);
        let source = PodDataSource {
            kind,
            name,
            is_optional: true,
        };
        for key in reader.keys(source, "") {
            reader.entry(source, key, "");
        }
        reader.secrets
    }
}
