//! The protections of containers that an agent of 0.8.0 would ignore, and the mounts that it would refuse.

use crate::volumes::shares::share_mounts;
use crate::{JobSpec, TaskSpec, WorkRefused, WorkState};

impl JobSpec {
    /// Returns the name of a protection that the job asks for, and that needs a finished upgrade.
    pub fn protection_after_upgrade(&self) -> Option<&'static str> {
        let of_task = |task: &TaskSpec| {
            let all = [
                (task.meta.is_non_root, "runAsNonRoot without runAsUser"),
                (task.meta.never_pulls, "a policy that forbids pulls"),
                (!task.meta.memory_volumes.is_empty(), "an emptyDir in memory"),
                (share_mounts(&task.config).next().is_some(), "a volume on NFS or CIFS"),
            ];
            all.into_iter().find_map(|(is_set, name)| is_set.then_some(name))
        };
        self.task_groups.iter().flat_map(|group| &group.tasks).find_map(of_task)
    }
}

impl WorkState {
    /// Refuses a protection while a node may ignore it.
    pub(crate) fn admit_protections(&self, job: &JobSpec) -> Result<(), WorkRefused> {
        let protection = job.protection_after_upgrade();
        protection.map_or(Ok(()), |name| self.require_finished_upgrade(name))
    }
}
