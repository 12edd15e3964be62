//! The leader's answer about the images of a node's work.
//!
//! The leader has the allocations in memory, by node. Rejected: reading them from the keyspace on the node that asks, which has
//! no such index.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use revoada_jobs_api::{JobsCluster as _, WorkFailure};
use revoada_scheduler::WorkRefused;

use super::term::TermState;
use crate::image_names::images_of_node;
use crate::message::{encode, read_json};

impl TermState {
    pub(super) async fn images(&self, body: Body) -> Result<Response, WorkFailure> {
        let node = read_json(body).await;
        let node = node.map_err(|error| WorkRefused::Invalid(error.to_string()))?;
        Ok(encode(&images_of_node(&*self.newest().await?, node)).into_response())
    }
}
