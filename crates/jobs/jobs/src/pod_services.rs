//! Makes the Services that users apply take effect.
//!
//! The leader first tries the Services of a request on a copy of its records, so that one whose node port is taken is refused
//! before anything is stored. It deletes the record of a Service whose resource is gone.

use revoada_core::resource::Resource;
use revoada_jobspec::{host_options_of_service, service_of_resource};
use revoada_scheduler::PodService;
use revoada_store::{ApplyAction, ApplyResult, StoreError};

use crate::message::{ServicesRequest, encode, path, post, read_json, read_refusal};
use crate::service::JobsService;

/// The Services of one request to apply resources.
#[derive(Default)]
pub struct AppliedServices {
    /// The position of each in the request.
    positions: Vec<usize>,
    services: Vec<PodService>,
}

impl AppliedServices {
    /// Translates the Service at a position of the request. Returns its namespace, and its options that reach the host.
    pub fn add(&mut self, position: usize, resource: &Resource) -> Result<(String, Vec<String>), StoreError> {
        let reference = &resource.reference;
        let translated = service_of_resource(&resource.content, &reference.namespace);
        let service = translated
            .map_err(|invalid| StoreError::invalid(format_args!("{reference}: {}", invalid.problems.join("; "))))?
            .service;
        let access = (service.key.namespace.clone(), host_options_of_service(&service));
        self.positions.push(position);
        // It has no revision until it is stored, and has to count as the newest in a trial.
        self.services.push(PodService {
            revision: u64::MAX,
            ..service
        });
        Ok(access)
    }

    /// Returns an error if the leader would refuse one of them.
    pub async fn check(&self, jobs: &JobsService) -> Result<(), StoreError> {
        self.send(jobs, true).await.map(drop)
    }

    /// Submits them after their resources were stored, and marks those that only now take effect as updated.
    pub async fn submit(mut self, jobs: &JobsService, results: &mut [ApplyResult]) -> Result<(), StoreError> {
        for (position, service) in self.positions.iter().zip(&mut self.services) {
            service.revision = results[*position].revision;
        }
        let changes = self.send(jobs, false).await.map_err(|error| {
            StoreError::outcome_unknown(format_args!(
                "all resources are stored, but the Services and jobs may not have taken effect ({error}): apply them again"
            ))
        })?;
        for (position, is_changed) in self.positions.into_iter().zip(changes) {
            if is_changed && results[position].action == ApplyAction::Unchanged {
                results[position].action = ApplyAction::Updated;
            }
        }
        Ok(())
    }

    /// Returns for each Service whether it has changed the leader's record.
    async fn send(&self, jobs: &JobsService, is_trial: bool) -> Result<Vec<bool>, StoreError> {
        if self.services.is_empty() {
            return Ok(Vec::new());
        }
        let services = self.services.clone();
        let body = encode(&ServicesRequest { services, is_trial });
        let answer = jobs.ask_leader(&mut || post(path::SERVICES, body.clone()), true).await;
        if answer.status().is_success() {
            let changes = read_json(answer.into_body()).await;
            return changes
                .map_err(|error| StoreError::unavailable_because("the leader's answer is not complete", error));
        }
        Err(read_refusal(answer).await)
    }
}
