//! The leader's trial of the job of a resource, so that one which it would refuse is not stored, and fails a dry run.

use axum::body::Body;
use axum::response::Response;
use revoada_jobs_api::{JobsCluster as _, WorkFailure};
use revoada_scheduler::{WorkRefused, WorkState};
use revoada_system::task;

use super::term::TermState;
use crate::message::{ResourceJob, read_json};

impl TermState {
    pub(super) async fn try_resource(&self, body: Body) -> Result<Response, WorkFailure> {
        let read = read_json::<ResourceJob>(body).await;
        let mut request = read.map_err(|error| WorkRefused::Invalid(error.to_string()))?;
        // It has no revision yet, and an older one than the job's would pass unchecked.
        request.resource.revision = u64::MAX;
        let commands = self.commands_for_resource(request).await?;
        let (mut trial, now_ns) = (WorkState::clone(&*self.newest().await?), self.now_ns());
        let run = move |command| trial.execute(command, now_ns).map(drop);
        task::blocking(move || commands.into_iter().try_for_each(run)).await?;
        Ok(Response::default())
    }
}
