//! The single files that both a service and the user have changed.

use revoada_jobspec::compose::{JobMount, RelativeFile};
use revoada_scheduler::{DeployedFiles, SINGLE_FILE, deployed_volume, kept_copy_name};
use revoada_volume_archive::{file_digest, listed_digest};

use super::questions::Answer;
use super::steps::{ImportSource, PlannedImport};
use super::{RelativePlan, deployed_files};
use crate::failure::CliError;

/// Returns true if the file in a volume and the user's both differ from the one that was deployed last, and from each other.
fn is_conflict(files: &DeployedFiles, own_digest: &str) -> bool {
    let digests = files.written.get(SINGLE_FILE).zip(files.present.get(SINGLE_FILE));
    digests.is_some_and(|(written, present)| present != written && written != own_digest && present != own_digest)
}

/// Returns the names of the volumes that the replicas of a service may have for a mount.
pub(super) fn kept_names(job: &str, mount: JobMount<'_>) -> Vec<String> {
    let count = mount.group["Count"]
        .as_u64()
        .and_then(|count| u32::try_from(count).ok());
    let name = |index| kept_copy_name(job, mount.group_name(), index, mount.task, mount.target());
    (0..count.unwrap_or(1).max(1)).map(name).collect()
}

impl RelativePlan<'_> {
    pub(super) async fn plan_files(&mut self) -> Result<(), CliError> {
        for file in self.prepared.relative.files.clone() {
            let own_digest = listed_digest(SINGLE_FILE, &file_digest(&file.content));
            let mut conflicts = Vec::new();
            for name in self.volumes_of(&file) {
                for listed in self.volumes_named(&name) {
                    let files = deployed_files(self.context, &self.prepared.named, &listed).await?;
                    if files.is_some_and(|files| is_conflict(&files, &own_digest)) {
                        conflicts.push(listed);
                    }
                }
            }
            if conflicts.is_empty() || !self.replaces_file(&file).await? {
                continue;
            }
            // The replica restarts with the stored version first, which must not put its own file back.
            let submit_ns = self.stored["SubmitTime"].as_u64().map_or(0, |ns| ns + 1);
            for listed in conflicts {
                self.steps.add(PlannedImport {
                    volume: listed.name,
                    replaced: Some(listed.node_id),
                    source: ImportSource::File(file.clone(), submit_ns),
                });
            }
        }
        Ok(())
    }

    /// Returns the names of the volumes in which a file may be kept.
    fn volumes_of(&self, file: &RelativeFile) -> Vec<String> {
        let Some(mount) = JobMount::at(&self.prepared.job, &file.task, &file.target) else {
            return Vec::new();
        };
        match deployed_volume(mount.block) {
            Some(volume) => vec![volume.to_owned()],
            None => kept_names(&self.prepared.named.name, mount),
        }
    }

    async fn replaces_file(&mut self, file: &RelativeFile) -> Result<bool, CliError> {
        let answers = self.options.answers;
        let keep = Answer {
            word: "keep",
            flag: "--keep-changed-files",
            effect: "keep the service's version",
            is_given: answers.keep_changed_files,
        };
        let replace = Answer {
            word: "replace",
            flag: "--replace-changed-files",
            effect: "replace it by yours",
            is_given: answers.replace_changed_files,
        };
        let situation = format!("the service {} has changed {}, and so have you", file.task, file.source);
        self.is_replaced(&situation, keep, replace).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_different_changes_of_a_file_are_a_conflict() {
        let conflicts = |written: &str, present: &str, own: &str| {
            let files = DeployedFiles {
                written: [(SINGLE_FILE.to_owned(), written.to_owned())].into(),
                present: [(SINGLE_FILE.to_owned(), present.to_owned())].into(),
                ..DeployedFiles::default()
            };
            is_conflict(&files, own)
        };
        assert!(conflicts("a", "b", "c"));
        assert!(!conflicts("a", "a", "c") && !conflicts("a", "b", "a") && !conflicts("a", "b", "b"));
    }
}
