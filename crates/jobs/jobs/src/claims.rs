//! Refuses a claim that names existing data which the cluster does not have.
//!
//! A claim gets the volume of its own name. If it has `volumeName`, `selector` or `dataSource`, that volume has to exist: a
//! new one would start empty, where Kubernetes leaves the Pod pending.

use revoada_core::resource::ResourceRef;
use revoada_jobspec::{DocumentReference, data_source_of_claim};
use revoada_scheduler::{DEFAULT_NAMESPACE, NamespacedName, missing_volume_advice};
use revoada_store::StoreError;
use serde_json::Value;

use crate::message::{encode, path, post, read_json};
use crate::service::JobsService;

impl JobsService {
    /// Returns an error if a resource is a claim whose data no volume has.
    pub(crate) async fn check_claim(&self, reference: &ResourceRef, content: &Value) -> Result<(), StoreError> {
        let is_claim = reference.group.is_empty() && reference.kind == DocumentReference::CLAIM;
        let Some(field) = data_source_of_claim(content).filter(|_| is_claim) else {
            return Ok(());
        };
        let namespace = Some(&*reference.namespace).filter(|namespace| !namespace.is_empty());
        let volume = NamespacedName::new(namespace.unwrap_or(DEFAULT_NAMESPACE), &reference.name);
        let body = encode(&volume);
        let answer = self
            .ask_leader(&mut || post(path::HAS_VOLUME, body.clone()), true)
            .await;
        if !answer.status().is_success() {
            return Err(StoreError::unavailable(format!(
                "the leader cannot tell whether the volume of {reference} exists; try again, or after the cluster's upgrade"
            )));
        }
        let exists: Result<bool, _> = read_json(answer.into_body()).await;
        if exists.map_err(|error| StoreError::unavailable_because("the leader's answer is not complete", error))? {
            return Ok(());
        }
        Err(StoreError::invalid(format!(
            "{reference} asks for existing data in spec.{field}, but a claim gets the volume of its own name, which does not \
             exist; {}",
            missing_volume_advice(&volume.namespace, &volume.name)
        )))
    }
}
