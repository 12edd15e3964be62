//! The private copies that running replicas have written, and that the new version of their job no longer has.
//!
//! Version 0.8.0 gave each replica its own copy of a writable folder. Its node first keeps a changed one in a volume of that
//! replica. One of those then fills the volume of the folder, and all of them stay as released volumes.

use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::Allocation;
use revoada_jobspec::compose::JobMount;
use revoada_scheduler::{SINGLE_FILE, WritableCopyState, deployed_volume, writable_copy_target};
use serde_json::Value;

use super::files::kept_names;
use super::questions::Answer;
use super::steps::{ImportSource, PlannedImport};
use super::{RelativePlan, is_global};
use crate::commands::apps::job::api::NamedJob;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The copy of one replica.
#[derive(Clone)]
pub(super) struct ReplicaCopy {
    /// The id of its allocation; empty if only its volume is left.
    pub allocation: String,
    /// The replica or the volume, for messages.
    pub holder: String,
    /// The name of its node.
    pub node: String,
    pub state: WritableCopyState,
}

impl ReplicaCopy {
    /// Returns true if a job has a private copy in its place too.
    pub fn goes_on_in(&self, job: &Value) -> bool {
        has_copy(job, &self.state.task, &self.state.target)
    }
}

fn has_copy(job: &Value, task: &str, target: &str) -> bool {
    JobMount::at(job, task, target).is_some_and(|mount| writable_copy_target(mount.block).is_some())
}

/// Asks the nodes for the copies of the replicas of these groups.
pub(super) async fn read(
    context: &CommandContext,
    named: &NamedJob,
    replicas: &[Allocation],
    groups: &[String],
) -> Result<Vec<ReplicaCopy>, CliError> {
    let mut copies = Vec::new();
    for replica in replicas.iter().filter(|one| groups.contains(&one.task_group)) {
        let request = NomadRequest::get(&["client", "allocation", &replica.id, "copies"]);
        let states = named.call::<Vec<WritableCopyState>>(context, request).await;
        let unknown = format!("cannot tell what {} has written into its mounts", replica.instance());
        let states = states.map_err(|error| CliError::new(error.kind(), unknown).with_causes_of(error))?;
        copies.extend(states.into_iter().map(|state| ReplicaCopy {
            allocation: replica.id.clone(),
            holder: replica.instance(),
            node: replica.node_name.clone(),
            state,
        }));
    }
    Ok(copies)
}

/// Has the nodes save the changed ones among these copies in their volumes.
pub(super) async fn keep(
    context: &CommandContext,
    named: &NamedJob,
    copies: &[ReplicaCopy],
    only_files: bool,
) -> Result<(), CliError> {
    let changed = copies.iter().filter(|copy| copy.state.is_changed);
    let mut allocations: Vec<String> = changed.map(|copy| copy.allocation.clone()).collect();
    allocations.dedup();
    for id in &allocations {
        let request = NomadRequest::put(&["client", "allocation", id, "keep-copies"], &Value::Null);
        let request = request.with("only_files", &only_files.to_string()).repeatable();
        named.call::<Vec<WritableCopyState>>(context, request).await?;
    }
    Ok(())
}

/// Returns the changed copy with the newest change, and whether any other differs from it.
fn newest(copies: &[ReplicaCopy]) -> Option<(&ReplicaCopy, bool)> {
    let changed = copies.iter().filter(|copy| copy.state.is_changed);
    let newest = changed.rev().max_by_key(|copy| copy.state.modified_s)?;
    let digest = &newest.state.digest;
    let are_equal = !digest.is_empty() && copies.iter().all(|copy| copy.state.digest == *digest);
    Some((newest, copies.len() > 1 && !are_equal))
}

impl RelativePlan<'_> {
    /// Reads the copies of the running replicas. The files among them get their volumes now, which the questions need.
    pub(super) async fn read_copies(&mut self) -> Result<Vec<ReplicaCopy>, CliError> {
        let mut mounts = JobMount::all(&self.stored);
        mounts.retain(|mount| writable_copy_target(mount.block).is_some());
        self.steps.groups_with_copies = mounts.iter().map(|mount| mount.group_name().to_owned()).collect();
        let (context, named) = (self.context, &self.prepared.named);
        let copies = read(context, named, &self.replicas, &self.steps.groups_with_copies).await?;
        if !self.options.is_dry_run {
            let mut files = copies.clone();
            files.retain(|copy| copy.goes_on_in(&self.prepared.job));
            keep(context, named, &files, true).await?;
        }
        Ok(copies)
    }

    pub(super) async fn plan_former_copies(&mut self, running: &[ReplicaCopy]) -> Result<(), CliError> {
        let stored = self.stored.clone();
        for mount in JobMount::all(&stored) {
            let (task, target) = (mount.task, mount.target());
            if writable_copy_target(mount.block).is_none() || has_copy(&self.prepared.job, task, target) {
                continue;
            }
            let mut copies = running.to_vec();
            copies.retain(|copy| copy.state.task == task && copy.state.target == target);
            self.add_volumes_without_replica(mount, &mut copies);
            if let Some((chosen, differ)) = newest(&copies) {
                self.steps.decided.push((task.to_owned(), target.to_owned()));
                Box::pin(self.plan_former_copy(mount, chosen, differ)).await?;
            }
        }
        Ok(())
    }

    /// Adds the copies that are kept although no replica runs with them, as after an interrupted deploy.
    fn add_volumes_without_replica(&self, mount: JobMount<'_>, copies: &mut Vec<ReplicaCopy>) {
        for name in kept_names(&self.prepared.named.name, mount) {
            for listed in self.volumes_named(&name) {
                if copies
                    .iter()
                    .all(|copy| copy.state.volume != name || copy.node != listed.node)
                {
                    copies.push(ReplicaCopy {
                        allocation: String::new(),
                        holder: name.clone(),
                        node: listed.node,
                        state: WritableCopyState {
                            volume: name.clone(),
                            is_changed: true,
                            ..WritableCopyState::default()
                        },
                    });
                }
            }
        }
    }

    /// Plans the fate of the copies of one mount. `differ` says that not all of them equal the `chosen` one.
    async fn plan_former_copy(
        &mut self,
        former: JobMount<'_>,
        chosen: &ReplicaCopy,
        differ: bool,
    ) -> Result<(), CliError> {
        let (task, target) = (former.task, former.target());
        let (job, answers) = (self.prepared.job.clone(), self.options.answers);
        let released = format!(
            "{task} goes on without what it has written to {target}; that is kept as a released volume, such as {}",
            chosen.state.volume
        );
        let Some(mount) = JobMount::at(&job, task, target).filter(|mount| mount.block["readonly"] != true) else {
            self.warn(released);
            return Ok(());
        };
        let is_folder = |volume: &str| self.prepared.relative.folders.contains_key(volume);
        // An import fills a whole volume. A file cannot fill the folder that it becomes if the project lacks it.
        let volume = deployed_volume(mount.block)
            .filter(|volume| is_folder(volume) != former.is_copy_of_file())
            .filter(|volume| mount.subpath() == if is_folder(volume) { "" } else { SINGLE_FILE })
            .filter(|volume| !self.steps.fills(volume));
        let Some(volume) = volume else {
            return self
                .confirm(&released, "--release-copies", answers.release_copies)
                .await;
        };
        let place = format!("{} on {}", chosen.holder, chosen.node);
        if self.has_volume(volume) {
            let keep = Answer {
                word: "keep",
                flag: "--release-copies",
                effect: "keep the volume as it is, and the copy as a released volume",
                is_given: answers.release_copies,
            };
            let replace = Answer {
                word: "replace",
                flag: "--keep-newest-copy",
                effect: "replace all its files by that copy",
                is_given: answers.keep_newest_copy,
            };
            let situation = format!("{place} has written its own copy of {target}, and the volume {volume} exists too");
            if !self.is_replaced(&situation, keep, replace).await? {
                return Ok(());
            }
        } else if differ {
            let what = format!(
                "the replicas of {task} have different files in {target}; the copy of {place} becomes the volume {volume}, \
                 and the others are kept as released volumes"
            );
            self.confirm(&what, "--keep-newest-copy", answers.keep_newest_copy)
                .await?;
        }
        self.warn(format!(
            "the job stops once, so that the volume {volume} gets all that {place} has written to {target}"
        ));
        self.steps.add(PlannedImport {
            volume: volume.to_owned(),
            replaced: self.volumes_named(volume).pop().map(|listed| listed.node_id),
            source: ImportSource::Copy {
                volume: chosen.state.volume.clone(),
                node: chosen.node.clone(),
                stays: is_global(&job, mount.group),
            },
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_changed_copy_is_chosen_and_any_other_content_is_a_difference() {
        let choice = |states: &[(bool, &str, i64)]| {
            let copy = |(at, (is_changed, digest, modified_s)): (usize, &(bool, &str, i64))| ReplicaCopy {
                allocation: String::new(),
                holder: at.to_string(),
                node: String::new(),
                state: WritableCopyState {
                    is_changed: *is_changed,
                    digest: (*digest).to_owned(),
                    modified_s: *modified_s,
                    ..WritableCopyState::default()
                },
            };
            let copies: Vec<ReplicaCopy> = states.iter().enumerate().map(copy).collect();
            newest(&copies).map(|(chosen, differ)| format!("{} {differ}", chosen.holder))
        };
        assert_eq!(choice(&[(false, "", 0)]), None);
        assert_eq!(choice(&[(true, "", 0)]).unwrap(), "0 false");
        assert_eq!(choice(&[(true, "a", 1), (true, "a", 1)]).unwrap(), "0 false");
        assert_eq!(choice(&[(true, "a", 1), (true, "b", 2)]).unwrap(), "1 true");
        assert_eq!(choice(&[(false, "", 0), (true, "a", 1)]).unwrap(), "1 true");
    }
}
