//! What a version was made of: the text of a job file, or the names of Compose files and profiles.
//!
//! The latter are a [`JobSource`] without a text, whose flags are named after the files and profiles. Rejected: an entry of the job's
//! metadata, whose change would replace every allocation.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::StringMap;

const FORMAT: &str = "compose";
const FILE: &str = "file:";
const PROFILE: &str = "profile:";

/// The file of a job, Nomad's `Submission`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobSource {
    /// Its text.
    pub source: String,
    /// `hcl2`, `hcl1`, `json` or `compose`.
    pub format: String,
    /// The text of its variable files.
    pub variables: String,
    /// Its variables from flags.
    pub variable_flags: StringMap,
}

impl JobSource {
    /// Returns only the names of its Compose files and profiles, which hold no secret; none if it records no project.
    pub fn only_inputs(&self) -> Option<Self> {
        let is_input = |key: &&String| key.starts_with(FILE) || key.starts_with(PROFILE);
        let keys = self.variable_flags.keys().filter(is_input);
        (self.format == FORMAT).then(|| Self {
            format: FORMAT.to_owned(),
            variable_flags: keys.map(|key| (key.clone(), String::new())).collect(),
            ..Self::default()
        })
    }
}

/// The files and the enabled profiles of a Compose project.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProjectInputs {
    /// The paths from the project's folder; `-` for stdin and pipes.
    pub files: BTreeSet<String>,
    /// The names of the profiles; `*` stands for all.
    pub profiles: BTreeSet<String>,
}

impl ProjectInputs {
    /// Reads them from the JSON of a job's `Submission`. That of a job file has none.
    pub fn of_submission(submission: &serde_json::Value) -> Self {
        let flags = submission["VariableFlags"].as_object();
        let named = |prefix: &str| {
            let names = flags
                .into_iter()
                .flatten()
                .filter_map(|(key, _)| key.strip_prefix(prefix));
            names.map(str::to_owned).collect::<BTreeSet<String>>()
        };
        Self {
            files: named(FILE),
            profiles: named(PROFILE),
        }
    }

    /// Returns the JSON of the `Submission` that records them.
    pub fn to_submission(&self) -> serde_json::Value {
        let files = self.files.iter().map(|path| format!("{FILE}{path}"));
        let keys = files.chain(self.profiles.iter().map(|name| format!("{PROFILE}{name}")));
        let flags: StringMap = keys.map(|key| (key, String::new())).collect();
        serde_json::json!({"Format": FORMAT, "VariableFlags": flags})
    }

    /// Describes its files and profiles that `next` lacks.
    pub fn lacking_in(&self, next: &Self) -> Vec<String> {
        let files = self
            .files
            .difference(&next.files)
            .map(|path| format!("the file {path}"));
        let profiles = self.profiles.difference(&next.profiles);
        let profiles = profiles.filter(|_| !next.profiles.contains("*"));
        files
            .chain(profiles.map(|name| format!("the profile {name}")))
            .collect()
    }
}

/// Returns the source of a version that the scheduler makes of others. Their texts would be wrong, but their inputs stay.
pub(crate) fn inherited_source(origins: &[&Option<JobSource>]) -> Option<JobSource> {
    let sources = origins.iter().filter_map(|source| Option::as_ref(source));
    let records = sources.filter(|source| source.format == FORMAT && source.source.is_empty());
    records.cloned().reduce(|mut all, other| {
        all.variable_flags.extend(other.variable_flags);
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(files: &[&str], profiles: &[&str]) -> ProjectInputs {
        ProjectInputs {
            files: files.iter().map(|path| (*path).to_owned()).collect(),
            profiles: profiles.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    #[test]
    fn a_record_names_what_the_next_deploy_lacks() {
        let former = ProjectInputs::of_submission(&inputs(&["a.yaml", "b.yaml"], &["mail"]).to_submission());
        assert_eq!(
            former.lacking_in(&inputs(&["a.yaml", "c.yaml"], &[])),
            ["the file b.yaml", "the profile mail"]
        );
        assert!(former.lacking_in(&inputs(&["b.yaml", "a.yaml"], &["*"])).is_empty());
        assert_eq!(ProjectInputs::of_submission(&serde_json::Value::Null), inputs(&[], &[]));
    }
}
