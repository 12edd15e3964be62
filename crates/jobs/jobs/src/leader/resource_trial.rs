//! The leader's trial of the job of a resource, so that one which it would refuse is not stored, and fails a dry run.

use axum::body::Body;
use axum::response::Response;
use revoada_jobs_api::{JobsCluster as _, WorkFailure, survey_host_paths};
use revoada_scheduler::{JobRegistration, WorkCommand, WorkRefused, WorkState};
use revoada_system::task;

use super::term::TermState;
use crate::message::{ResourceJob, read_json};

impl TermState {
    pub(super) async fn try_resource(&self, body: Body) -> Result<Response, WorkFailure> {
        let read = read_json::<ResourceJob>(body).await;
        let ResourceJob { job, mut resource, .. } = read.map_err(|error| WorkRefused::Invalid(error.to_string()))?;
        // It has no revision yet, and an older one than the job's would pass unchecked.
        resource.revision = u64::MAX;
        let job = self.with_image_digests(job).await?;
        let host_paths = Some(survey_host_paths(self, &job).await);
        let registration = JobRegistration {
            job,
            host_paths,
            resource: Some(resource),
            create_namespace: true,
            ..JobRegistration::default()
        };
        let (mut trial, now_ns) = (WorkState::clone(&*self.newest().await?), self.now_ns());
        task::blocking(move || trial.execute(WorkCommand::Register(registration), now_ns).map(drop)).await?;
        Ok(Response::default())
    }
}
