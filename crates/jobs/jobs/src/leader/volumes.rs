//! The leader's answer to a node that checks a claim.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use revoada_jobs_api::{JobsCluster as _, WorkFailure};
use revoada_scheduler::{NamespacedName, WorkRefused};

use super::term::TermState;
use crate::message::{encode, read_json};

impl TermState {
    pub(super) async fn has_volume(&self, body: Body) -> Result<Response, WorkFailure> {
        let volume = read_json(body).await;
        let NamespacedName { namespace, name } = volume.map_err(|error| WorkRefused::Invalid(error.to_string()))?;
        Ok(encode(&self.newest().await?.has_volume(&namespace, &name)).into_response())
    }
}
