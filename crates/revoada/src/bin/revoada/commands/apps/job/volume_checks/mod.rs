//! Keeps `deploy` and `apply` from starting a service on an empty volume while its data exists.
//!
//! The data may be in a volume that the file expects to exist, in the volume that the service has had so far, or in the
//! container engine of this machine. Everything is asked or refused here, before anything is built or changed.

mod mounts;
mod stored;

use revoada_core::text::enumerated;
use revoada_jobspec::compose::ComposeModel;
use revoada_scheduler::missing_volume_advice;

use self::mounts::VolumeMount;
use self::stored::StoredVolumes;
use super::input::PreparedJob;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The checks of one command.
pub struct VolumeChecks<'a> {
    pub context: &'a CommandContext,
}

impl VolumeChecks<'_> {
    /// Checks the job of a Compose project in `folder`, and notes in it what its submission has to import and to require.
    pub async fn of_project(&self, prepared: &mut PreparedJob, model: &ComposeModel) -> Result<(), CliError> {
        let stored = StoredVolumes::read(self.context, &prepared.named, false).await?;
        let (mounts, declared) = (VolumeMount::all_of(&prepared.job), model.declared_volumes());
        let external = declared.iter().filter(|volume| volume.is_external);
        let mounted = external.filter(|volume| mounts.iter().any(|mount| mount.source == volume.name));
        prepared.external_volumes = mounted.map(|volume| volume.name.clone()).collect();
        require_external(prepared, &stored)
    }
}

/// Refuses a job whose external volumes neither exist nor will be imported. For a user who may not list them, the leader does.
fn require_external(prepared: &PreparedJob, stored: &StoredVolumes) -> Result<(), CliError> {
    let mut missing = prepared.external_volumes.clone();
    missing.retain(|name| stored.is_listed && !stored.has(name));
    let (Some(first), namespace) = (missing.first(), &prepared.named.namespace) else {
        return Ok(());
    };
    let message = format!(
        "the Compose file needs external volumes that the namespace {namespace:?} does not have: {}",
        enumerated(&missing)
    );
    Err(CliError::invalid(message).hint(missing_volume_advice(namespace, first)))
}
