//! The way back from a mirrored volume to an ordinary one.
//!
//! It is a move on the writer's node: the users stop, the files are copied into an ordinary volume and verified, and one commit
//! makes that the volume and retires the copies. Until then nothing has changed, so a failure only has to delete the target.

use crate::volumes::data_claims::GroupData;
use crate::{MirroredVolume, NamespacedName, VolumeKey, WorkRefused, WorkState};

impl WorkState {
    /// Returns the volumes that have to become ordinary with one, because its services mount them too. It is the first.
    ///
    /// # Errors
    /// One of them cannot become ordinary now.
    pub fn plan_unmirroring(&self, volume: &NamespacedName) -> Result<Vec<VolumeKey>, WorkRefused> {
        let companions = self.companions_of(volume);
        let volumes = std::iter::once(volume).chain(companions.iter().map(|one| &one.volume));
        volumes.map(|volume| self.check_unmirroring(volume)).collect()
    }

    /// Returns the key of a volume that can become ordinary now.
    pub(crate) fn check_unmirroring(&self, volume: &NamespacedName) -> Result<VolumeKey, WorkRefused> {
        self.require_finished_upgrade("making a mirrored volume ordinary")?;
        let mirror = self.mirror_to_change(volume)?;
        let (record, writer) = (self.volume_record_of(volume), mirror.writer());
        let of_node = || self.member_node(writer?.node)?.engine_obstacle();
        let reason = match (self.unmirroring_obstacle(volume).or_else(of_node), record) {
            (None, Some(record)) if mirror.is_mounted() => return Ok(record.key.clone()),
            (None, _) => "it is not mounted; `revoada volume list` shows its state".to_owned(),
            (Some(reason), _) => reason,
        };
        Err(WorkRefused::Invalid(format!(
            "the volume {:?} stays mirrored: {reason}",
            volume.name
        )))
    }

    /// Returns the reason why a volume can neither begin to become ordinary nor go on.
    pub(crate) fn unmirroring_obstacle(&self, volume: &NamespacedName) -> Option<String> {
        let Some(mirror) = self.mirror_named(&volume.namespace, &volume.name) else {
            return Some("it was deleted or replaced".to_owned());
        };
        let is_current = |writer| mirror.is_in_sync(writer) && !mirror.awaits_files();
        if self.get::<crate::BoundVolume>(volume).is_some() {
            Some(
                "it is a PersistentVolume of the class mirrored; copy its files into a claim of another class"
                    .to_owned(),
            )
        } else if let Some(job) = self.job_that_asks_for(volume) {
            Some(format!(
                "the job {job:?} asks for that, and would mirror it again; first remove `x-revoada` from its volumes, or the \
                 class or the entry that mirrors them, and apply the file"
            ))
        } else if let Some(reason) = self.unavailability(mirror) {
            Some(reason)
        } else if !mirror.record.writer.is_some_and(is_current) {
            Some("its writer does not have all its files yet".to_owned())
        } else if mirror.relocation.is_some() {
            Some("it is being moved".to_owned())
        } else {
            self.users_that_would_part(mirror)
        }
    }

    /// Returns the reason why some users would start on empty volumes. In a job file, each job and each node has its own
    /// ordinary volume of a name.
    fn users_that_would_part(&self, mirror: &MirroredVolume) -> Option<String> {
        let record = self.volume_record_of(&mirror.volume)?;
        let mut users = self.mounts_in(&mirror.volume.namespace);
        users.retain(|user| user.uses(record));
        let parting = users.iter().find(|user| {
            let has_replicas = user.group.count > 1 && (0..2).all(|index| user.instance_uses(index, record));
            let has_other_jobs = users.iter().any(|other| other.job.id != user.job.id);
            (has_replicas || has_other_jobs) && !GroupData::new(self, user.job, user.group).is_translated
        })?;
        Some(format!(
            "{:?} of the job {:?} shares it with other replicas or jobs, which a job file cannot do with an ordinary volume; \
             first leave it to one replica of one job",
            parting.group.name, parting.job.id
        ))
    }
}
