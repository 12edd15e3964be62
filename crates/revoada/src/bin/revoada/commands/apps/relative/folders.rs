//! The relative folders that are volumes: which files a deploy deletes, and when it imports a folder.

use std::collections::BTreeSet;

use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::enumerated;
use revoada_jobspec::compose::{
    DeployedPaths, JobMount, RelativeFolder, keep_stored_files, mirror_size, set_mirror_size, stream_folder,
};
use revoada_scheduler::{DeployedFiles, VolumeSummary, deployed_volume};
use revoada_system::task;
use revoada_volume_archive::{ArchiveError, FolderSurvey, read_folder, stamp_folder};

use super::questions::Answer;
use super::steps::{ImportSource, PlannedImport};
use super::{RelativePlan, deployed_files, is_global, local_writers};
use crate::commands::resources::content::progress_bar;
use crate::failure::CliError;

/// The most files that a question names.
const NAMED_FILES_MAX: usize = 10;
/// The size of a mirrored volume for which its file system has one inode.
const BYTES_PER_INODE: u64 = 16 << 10;

/// Returns the error of a folder that cannot be read or sent.
pub(super) fn unsendable(source: &str, error: &ArchiveError) -> CliError {
    let hint = match error {
        ArchiveError::Changed(_) | ArchiveError::NoInstant => {
            "stop the program that writes to it, and run the command again"
        }
        _ => "run the command as a user who can read all of it, such as root",
    };
    CliError::because(ErrorKind::Invalid, format!("{source} cannot be sent"), error).hint(hint)
}

/// Reads a folder. Without `reads_files`, it only looks at their sizes and times.
async fn survey(folder: &RelativeFolder, reads_files: bool) -> Result<FolderSurvey, CliError> {
    let path = folder.path.clone();
    let found = task::blocking(move || {
        if !reads_files {
            return stamp_folder(&path, u64::MAX);
        }
        let bar = progress_bar("reading", None);
        read_folder(&path, &|bytes| bar.inc(bytes))
    });
    found.await.map_err(|error| unsendable(&folder.source, &error))
}

/// Returns the size of a mirrored volume that has room for twice this data.
fn size_for(bytes: u64, names: u64) -> u64 {
    (2 * (bytes + names * BYTES_PER_INODE)).next_multiple_of(1 << 20)
}

impl RelativePlan<'_> {
    pub(super) async fn plan_folders(&mut self) -> Result<(), CliError> {
        for (volume, folder) in self.prepared.relative.folders.clone() {
            if !folder.has_content {
                keep_stored_files(&mut self.prepared.job, &self.stored, &volume);
                continue;
            }
            let files = self.files_in(&volume).await?;
            let was_sent = files.as_ref().is_some_and(|files| !files.sent_stamp.is_empty());
            if folder.is_streamed || was_sent {
                stream_folder(&mut self.prepared.job, &volume);
                Box::pin(self.plan_import(&volume, &folder, files)).await?;
            } else {
                Box::pin(self.plan_merge(&volume, &folder, files)).await?;
            }
        }
        Ok(())
    }

    /// Returns what deploys have put into a volume by the time of the submission; none if that is not known.
    async fn files_in(&self, volume: &str) -> Result<Option<DeployedFiles>, CliError> {
        if !self.has_volume(volume) || self.steps.fills(volume) {
            return Ok(Some(DeployedFiles::default()));
        }
        let mut all: Option<DeployedFiles> = None;
        for listed in self.volumes_named(volume) {
            let Some(files) = deployed_files(self.context, &self.prepared.named, &listed).await? else {
                return Ok(None);
            };
            let deletable = files.deletable.clone();
            all.get_or_insert(files).deletable.extend(deletable);
        }
        Ok(all)
    }

    /// Refuses a folder that a container of this machine may write. A dry run only names that: it comes before the old project
    /// is stopped.
    async fn refuse_local_writers(&mut self, folder: &RelativeFolder) -> Result<(), CliError> {
        let checked = local_writers::refuse(self.options.engine, &self.prepared.relative.project, folder).await;
        match checked {
            Err(obstacle) if self.options.is_dry_run => {
                self.warn(format!("this would be refused now: {}", obstacle.failure.message));
                Ok(())
            }
            other => other,
        }
    }

    /// Plans a folder whose files travel in the job.
    async fn plan_merge(
        &mut self,
        volume: &str,
        folder: &RelativeFolder,
        files: Option<DeployedFiles>,
    ) -> Result<(), CliError> {
        let files_of = |job| Vec::from_iter(JobMount::of_volume(job, volume).iter().map(JobMount::files));
        if files_of(&self.prepared.job) != files_of(&self.stored) {
            self.refuse_local_writers(folder).await?;
        }
        let paths = DeployedPaths::of(&self.prepared.job, volume);
        // Without an answer of the node, all files of the stored job may be unchanged.
        let mut deleted = files.map_or_else(
            || DeployedPaths::of(&self.stored, volume).files,
            |files| files.deletable,
        );
        deleted.retain(|path| paths.lacks(path));
        if deleted.is_empty() {
            return Ok(());
        }
        let named = deleted.iter().take(NAMED_FILES_MAX);
        let mut names: Vec<String> = named.map(|path| format!("{path:?}")).collect();
        names.extend((deleted.len() > NAMED_FILES_MAX).then(|| format!("{} more", deleted.len() - NAMED_FILES_MAX)));
        let what = format!(
            "the volume {volume} will lose {}, which {} no longer has",
            enumerated(&names),
            folder.source
        );
        let is_given = self.options.answers.delete_files;
        self.confirm(&what, "--delete-files", is_given).await
    }

    /// Plans a folder that is sent once.
    async fn plan_import(
        &mut self,
        volume: &str,
        folder: &RelativeFolder,
        files: Option<DeployedFiles>,
    ) -> Result<(), CliError> {
        let found = if self.has_volume(volume) || self.steps.fills(volume) {
            let Some(found) = self.replacement(volume, folder, files).await? else {
                return Ok(());
            };
            self.refuse_local_writers(folder).await?;
            found
        } else {
            self.refuse_local_writers(folder).await?;
            survey(folder, true).await?
        };
        if let Some(link) = &found.outward_link {
            let message = format!("{} cannot be sent: its link {link:?} leads out of it", folder.source);
            return Err(
                CliError::invalid(message).hint("replace the link by the files, or delete it and mount them too")
            );
        }
        self.steps.add(PlannedImport {
            volume: volume.to_owned(),
            replaced: self.volumes_named(volume).pop().map(|listed| listed.node_id),
            source: ImportSource::Folder(folder.clone(), found),
        });
        Ok(())
    }

    /// Returns the files of a folder if they are to replace those of its volume.
    async fn replacement(
        &mut self,
        volume: &str,
        folder: &RelativeFolder,
        files: Option<DeployedFiles>,
    ) -> Result<Option<FolderSurvey>, CliError> {
        let (answers, source) = (self.options.answers, &folder.source);
        if answers.keep_volumes {
            return Ok(None);
        }
        let Some(files) = files else {
            self.warn(format!(
                "the volume {volume} stays as it is: its node cannot tell now whether {source} has changed since it was sent"
            ));
            return Ok(None);
        };
        let or_keep = |error: CliError| error.hint("run the command as a user who can read it, or pass --keep-volumes");
        if survey(folder, false).await.map_err(or_keep)?.identity.stamp == files.sent_stamp {
            return Ok(None);
        }
        let found = survey(folder, true).await.map_err(or_keep)?;
        if found.identity.digest == files.sent_digest {
            return Ok(None);
        }
        let situation = match files.sent_digest.is_empty() {
            true => format!("{source} can be sent only as a whole, and its volume {volume} has other files"),
            false => format!("{source} has changed since it was sent to the volume {volume}"),
        };
        let keep = Answer {
            word: "keep",
            flag: "--keep-volumes",
            effect: "keep the volume as it is",
            is_given: false,
        };
        let import = Answer {
            word: "import",
            flag: "--import-folders",
            effect: "replace all its files, also those that services wrote, by the folder",
            is_given: answers.import_folders,
        };
        Ok(self.is_replaced(&situation, keep, import).await?.then_some(found))
    }

    /// Asks before the replicas of a service, which run on several nodes, begin to share a volume.
    pub(super) async fn ask_before_gathering(&mut self) -> Result<(), CliError> {
        let (mut questions, mut asked) = (Vec::new(), BTreeSet::new());
        for (volume, folder) in &self.prepared.relative.folders {
            let former = JobMount::of_volume(&self.stored, volume);
            for mount in JobMount::of_volume(&self.prepared.job, volume) {
                let service = mount.group_name();
                let replicas = self.replicas.iter().filter(|one| one.task_group == service);
                let nodes: BTreeSet<String> = replicas.map(|one| one.node_name.clone()).collect();
                let is_gathered = nodes.len() > 1
                    && mount.group["Count"].as_u64() > Some(1)
                    && !is_global(&self.prepared.job, mount.group)
                    && former.iter().all(|before| before.group_name() != service);
                if is_gathered && asked.insert(service.to_owned()) {
                    questions.push(format!(
                        "the replicas of {service} run on {}, and will all run on the node of the volume of {}; `:ro` \
                         keeps a service free to move",
                        enumerated(&Vec::from_iter(nodes)),
                        folder.source
                    ));
                }
            }
        }
        let is_given = self.options.answers.gather_replicas;
        for what in questions {
            self.confirm(&what, "--gather-replicas", is_given).await?;
        }
        Ok(())
    }

    /// Gives the volumes that are mirrored beside another one room for their files, and keeps the sizes of those that exist.
    pub(super) async fn size_mirrors(&mut self) -> Result<(), CliError> {
        let volumes: BTreeSet<String> = JobMount::all(&self.prepared.job)
            .iter()
            .filter_map(|mount| deployed_volume(mount.block).map(str::to_owned))
            .collect();
        for volume in volumes {
            let Some(least) = mirror_size(&self.prepared.job, &volume) else {
                continue;
            };
            let listed = self.volumes_named(&volume).pop();
            let mirrored = listed.as_ref().and_then(|listed| listed.mirror.as_ref());
            let present = mirror_size(&self.stored, &volume).or(mirrored.map(|mirror| mirror.size_bytes));
            let size_bytes = match (present, self.steps.folder_for(&volume)) {
                (Some(present), _) => present,
                (None, Some(found)) => least.max(size_for(found.bytes, found.identity.files + found.folders)),
                (None, None) if listed.is_some() => least.max(size_for(self.measure(&volume).await?, 0)),
                (None, None) => least,
            };
            set_mirror_size(&mut self.prepared.job, &volume, size_bytes);
        }
        Ok(())
    }

    /// Returns the space that a volume takes; 0 if that is not known.
    async fn measure(&self, volume: &str) -> Result<u64, CliError> {
        let request = NomadRequest::get(&["revoada", "volume", volume]).with("sizes", "true");
        let listed: Vec<VolumeSummary> = self.prepared.named.call(self.context, request).await?;
        Ok(listed.iter().filter_map(|one| one.size_bytes).max().unwrap_or(0))
    }
}
