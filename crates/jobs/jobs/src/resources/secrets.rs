//! Takes the Secrets that users apply to the Pods that read them. The leader checks each one before it is stored.

use revoada_core::FeatureLevel;
use revoada_core::resource::Resource;
use revoada_jobspec::PodJob;
use revoada_scheduler::DEFAULT_NAMESPACE;
use revoada_store::StoreError;

use super::RunningBackend;
use crate::message::{SecretChange, encode, path, post, read_json, read_refusal};

impl RunningBackend {
    /// Returns the Secrets among resources that change what a job reads. A leader of 0.8.0 cannot be asked.
    pub(super) async fn try_secrets(&self, resources: &[Resource]) -> Result<Vec<SecretChange>, StoreError> {
        let mut changes = Vec::new();
        if self.settings.consensus.feature_level() < FeatureLevel::NEWEST {
            return Ok(changes);
        }
        for resource in resources {
            let reference = &resource.reference;
            if reference.kind != "Secret" || !reference.group.is_empty() {
                continue;
            }
            let namespace = match reference.namespace.as_str() {
                "" => DEFAULT_NAMESPACE,
                named => named,
            };
            let mut change = SecretChange {
                namespace: reference.namespace.clone(),
                values: PodJob::values_of_secret(&reference.name, &resource.content),
                has_host_access: self.host_access.is_granted(&self.settings.access, namespace).await?,
                is_trial: true,
            };
            if self.send_secret(&change).await? {
                change.is_trial = false;
                changes.push(change);
            }
        }
        Ok(changes)
    }

    /// Gives the jobs the values of Secrets that are stored now.
    pub(super) async fn deliver_secrets(&self, changes: &[SecretChange]) -> Result<(), StoreError> {
        for change in changes {
            self.send_secret(change).await.map_err(|error| {
                StoreError::outcome_unknown(format_args!(
                    "all resources are stored, but Pods may still have the old values of a Secret ({error}): apply it again"
                ))
            })?;
        }
        Ok(())
    }

    async fn send_secret(&self, change: &SecretChange) -> Result<bool, StoreError> {
        let body = encode(change);
        let mut request = || post(path::SECRET, body.clone());
        let answer = self.service.ask_leader(&mut request, true).await;
        if !answer.status().is_success() {
            return Err(read_refusal(answer).await);
        }
        Ok(read_json(answer.into_body()).await.unwrap_or(true))
    }
}
