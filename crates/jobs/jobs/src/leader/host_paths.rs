//! The leader's trial of the host paths of a resource, so that one which it would refuse is not stored.

use axum::body::Body;
use axum::response::Response;
use revoada_jobs_api::{JobsCluster as _, WorkFailure, survey_host_paths};
use revoada_scheduler::{JobDocument, WorkRefused};
use revoada_system::task;

use super::term::TermState;
use crate::message::read_json;

impl TermState {
    pub(super) async fn try_host_paths(&self, body: Body) -> Result<Response, WorkFailure> {
        let job = read_json::<JobDocument>(body).await;
        let job = job.map_err(|error| WorkRefused::Invalid(error.to_string()))?;
        let answers = survey_host_paths(self, &job).await;
        let state = self.newest().await?;
        task::blocking(move || state.with_host_paths(&job, Some(&answers)).map(drop)).await?;
        Ok(Response::default())
    }
}
