//! One Compose file, as it is written.

use serde_json::Value;

use super::{one_problem, yaml};
use crate::InvalidJob;

/// The mappings at the top of a Compose file.
const SECTIONS: [&str; 5] = ["services", "volumes", "networks", "configs", "secrets"];

/// A Compose file that is valid YAML.
#[derive(Debug, Clone)]
pub struct ComposeSource {
    /// Its name in messages.
    pub(super) name: String,
    /// Each document overrides those before it.
    pub(super) documents: Vec<Value>,
}

impl ComposeSource {
    /// The size of the longest file.
    pub const BYTES_MAX: usize = super::limits::FILE_BYTES_MAX;

    /// Parses a file. Messages call it `name`.
    ///
    /// # Errors
    /// The first mistake in its YAML, with the line and the column.
    pub fn parse(name: &str, text: &str) -> Result<Self, InvalidJob> {
        let documents = yaml::parse(text).map_err(|why| one_problem(format!("{name}, {why}")))?;
        let name = name.to_owned();
        Ok(Self { name, documents })
    }

    /// Returns its documents, whose scalars are all strings or null.
    pub fn into_documents(self) -> Vec<Value> {
        self.documents
    }

    /// Returns its `name`, with its variables.
    pub fn project_name(&self) -> Option<&str> {
        let mut names = self.documents.iter().filter_map(|document| document["name"].as_str());
        names.rfind(|name| !name.is_empty())
    }

    /// Returns the names of its services.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        let sections = self.documents.iter().filter_map(|one| one["services"].as_object());
        sections.flatten().map(|(name, _)| name.as_str())
    }

    /// Returns true if it cannot run without another file: it has no service, or one without an image.
    pub fn is_fragment(&self) -> bool {
        let has = |service: &str, key: &str| {
            let mut documents = self.documents.iter();
            documents.any(|document| !document["services"][service][key].is_null())
        };
        let has_image = |service: &str| ["image", "build", "extends"].iter().any(|key| has(service, key));
        let includes = self.documents.iter().any(|document| !document["include"].is_null());
        !includes && (self.services().next().is_none() || !self.services().all(has_image))
    }
}

/// Returns true if a text that is no resource looks like a Compose file.
pub fn is_compose_file(text: &str) -> bool {
    let has = |key: &str| text.split(['\n', '\r']).any(|line| line.starts_with(key));
    if has("services:") {
        return !has("kind:");
    }
    let is_compose = |document: &Value| {
        let has_content = SECTIONS.iter().any(|key| document[key].is_object()) || document["include"].is_array();
        has_content && document.get("kind").is_none() && document.get("metadata").is_none()
    };
    yaml::parse(text).is_ok_and(|documents| documents.first().is_some_and(is_compose))
}
