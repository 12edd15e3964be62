//! The containers that can write to a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use revoada_scheduler::{BackupMethod, WorkId};
use serde_json::Value;

use super::VolumeBackupError;
use super::messages::{CopyMethod, OrderedVolume};
use super::store::VolumeStore;
use crate::checks::run_script;
use crate::containers::identity::container_name;
use crate::driver::RunningTask;
use crate::pod_volumes::pod_mounts::PodMount;
use crate::settings::AgentRole;

/// The time limit of a dump command.
const DUMP_TIME_MAX: Duration = Duration::from_secs(6 * 3_600);

/// A running container of an allocation, or a Pod of Kubernetes, that has a volume mounted.
pub(super) struct VolumeWriter {
    /// None for a Pod of Kubernetes.
    pub task: Option<RunningTask>,
    /// The engine's name for it, or the uid of the Pod.
    pub container: String,
    pub method: BackupMethod,
    /// The engine lists the volume among its mounts. It does not list one of which only a folder is mounted.
    pub is_listed: bool,
    /// The longest pause that it survives: until its lease runs out, or its probes fail.
    pub pause_max: Option<Duration>,
}

/// Returns true if a pause stops everything that is known to write to a volume.
pub(super) fn can_pause(volume: &OrderedVolume, writers: &[VolumeWriter]) -> bool {
    writers.iter().all(|writer| writer.method == BackupMethod::Pause)
        && !volume.host_path.as_ref().is_some_and(|path| path.has_remote_writers)
}

/// Joins the volumes that have a common container. `containers` has those of each volume.
pub(super) fn with_common_writers(containers: BTreeMap<usize, BTreeSet<String>>) -> Vec<Vec<usize>> {
    let mut groups: Vec<(Vec<usize>, BTreeSet<String>)> = Vec::new();
    for (volume, mut writers) in containers {
        let tied: Vec<_> = groups
            .extract_if(.., |(_, others)| !others.is_disjoint(&writers))
            .collect();
        let mut volumes = Vec::new();
        for (others, their_writers) in tied {
            volumes.extend(others);
            writers.extend(their_writers);
        }
        volumes.push(volume);
        groups.push((volumes, writers));
    }
    groups.into_iter().map(|(volumes, _)| volumes).collect()
}

/// Returns the containers of writers, each once.
pub(super) fn containers_of(writers: &[VolumeWriter]) -> Vec<&str> {
    Vec::from_iter(BTreeSet::from_iter(
        writers.iter().map(|writer| writer.container.as_str()),
    ))
}

/// Returns the bound of a pause. A paused process may not be killable, and exclusive work has to be dead when its lease has run out.
pub(super) fn pause_limit(writers: &[VolumeWriter], pause_max_ms: u64) -> Duration {
    let bounds = writers.iter().filter_map(|writer| writer.pause_max);
    bounds.fold(Duration::from_millis(pause_max_ms), Duration::min)
}

/// The dump commands that have succeeded. Each runs once in an allocation, however many volumes that has.
#[derive(Default)]
pub(super) struct DumpCommands(BTreeSet<(WorkId, String)>);

impl DumpCommands {
    /// Runs those of a volume's writers, and returns the method of a copy without a pause.
    pub async fn run(&mut self, mut writers: Vec<VolumeWriter>) -> Result<CopyMethod, VolumeBackupError> {
        let mut method = CopyMethod::Live;
        // The command of a Pod belongs into the container that has the volume.
        writers.sort_by_key(|writer| !writer.is_listed);
        for VolumeWriter {
            task, method: asked, ..
        } in &writers
        {
            let (BackupMethod::Dump(command), Some(task)) = (asked, task) else {
                continue;
            };
            let (allocation, script) = (&task.task.of.allocation, ["sh", "-c", command].map(str::to_owned));
            method = CopyMethod::Dump;
            if self.0.contains(&(allocation.id, command.clone())) {
                continue;
            }
            let reason = match run_script(task, &script, DUMP_TIME_MAX).await {
                Ok(exit) if exit.code == 0 => {
                    self.0.insert((allocation.id, command.clone()));
                    continue;
                }
                Ok(exit) => format!("it exited with {}: {:?}", exit.code, exit.output.trim()),
                Err(reason) => reason,
            };
            let task = allocation.name();
            return Err(VolumeBackupError::Dump { task, reason });
        }
        Ok(method)
    }
}

impl VolumeStore<'_> {
    fn writing_pods(&self, volume: &OrderedVolume) -> Vec<VolumeWriter> {
        let mounts = self.agent.volumes.pods.state().borrow().mounts.clone();
        let writing =
            (mounts.into_values()).filter(|one| one.engine_name == volume.engine_name && !one.of.is_read_only);
        let writer = |PodMount { of, .. }| VolumeWriter {
            task: None,
            container: of.uid,
            method: match of.is_never_paused {
                true => BackupMethod::Live,
                false => BackupMethod::Pause,
            },
            is_listed: true,
            // The Pod also needs a moment to answer again.
            pause_max: of.tolerated_pause_ms.map(|ms| Duration::from_millis(ms) * 4 / 5),
        };
        writing.map(writer).collect()
    }

    /// Returns the running containers of the allocations with a volume, except those that mount it read-only.
    pub async fn writers(&self, volume: &OrderedVolume) -> Vec<VolumeWriter> {
        if self.agent.settings.role == AgentRole::Volumes {
            return self.writing_pods(volume);
        }
        let mut allocations = BTreeSet::from_iter(volume.allocations.iter().copied());
        let report = self.agent.volumes.report().borrow().clone();
        let mounted = report.iter().flat_map(|report| &report.mounted);
        allocations.extend(
            mounted
                .filter(|one| one.engine_name == volume.engine_name)
                .map(|one| one.allocation),
        );
        let mirrored_files = self.agent.volumes.mirrors.files_of(&volume.engine_name).ok();
        let mut writers: Vec<VolumeWriter> = Vec::new();
        for runner in allocations.into_iter().filter_map(|id| self.agent.runner(id)) {
            let Some(of) = runner.with_folder() else { continue };
            let first = writers.len();
            for spec in &of.group.tasks {
                let is_container = matches!(spec.driver.as_str(), "docker" | "podman");
                let Some(task) = runner.running(&spec.name) else {
                    continue;
                };
                let method = BackupMethod::of(&of.version.job, &of.group, spec);
                let Some(engine) = self.engine.as_ref().filter(|_| is_container) else {
                    // Nothing pauses a process. If it writes to its host volume meanwhile, the change times show that.
                    if volume.host_path.is_some() && !spec.volume_mounts.is_empty() && method != BackupMethod::Pause {
                        writers.push(VolumeWriter {
                            task: Some(task),
                            container: String::new(),
                            method,
                            is_listed: true,
                            pause_max: None,
                        });
                    }
                    continue;
                };
                let container = container_name(&of, &spec.name);
                let question = ["container", "inspect", "--format={{json .Mounts}}", &container];
                let mounts = engine.ask(&question).await.unwrap_or_default();
                let mut mounts: Vec<Value> = serde_json::from_str(&mounts).unwrap_or_default();
                mounts.retain(|mount| match &volume.host_path {
                    Some(host_path) => mount["Source"] == host_path.path.as_str(),
                    None => {
                        let is_mirror = |files: &PathBuf| mount["Source"] == *files.to_string_lossy();
                        mount["Name"] == volume.engine_name.as_str() || mirrored_files.as_ref().is_some_and(is_mirror)
                    }
                });
                if mounts.is_empty() || mounts.iter().any(|mount| mount["RW"] != false) {
                    writers.push(VolumeWriter {
                        task: Some(task),
                        container,
                        method,
                        is_listed: !mounts.is_empty(),
                        pause_max: runner.lease_left(),
                    });
                }
            }
            // A sidecar that opts out must not switch the pause off for the container that mounts the volume.
            let of_allocation = &mut writers[first..];
            if of_allocation.iter().any(|writer| writer.is_listed) {
                let unlisted = of_allocation.iter_mut().filter(|writer| !writer.is_listed);
                unlisted.for_each(|writer| writer.method = BackupMethod::Pause);
            }
        }
        writers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_share_a_pause_if_a_chain_of_writers_joins_them() {
        let writers: [&[&str]; 6] = [&["db"], &[], &["web"], &["cache"], &["db", "web"], &[]];
        let writers = writers.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
        let groups = with_common_writers(writers.into_iter().enumerate().collect());
        assert_eq!(groups, [vec![1], vec![3], vec![0, 2, 4], vec![5]]);
    }
}
