//! The jobs of a build without them.

use std::sync::Arc;

use axum::Router;
use futures::future::BoxFuture;
use revoada_mesh::addresses::OwnAddress;
use revoada_mesh::transport::{ConnectionHandler, NodeTransport};
use revoada_node::untrusted::UntrustedNode;
use revoada_store::versions::ResourceVersions;
use tokio_util::sync::CancellationToken;

use super::{JobsDependencies, MirroredRegistries};
use crate::boot::BootError;
use crate::config::NodeConfig;

/// No value has this type.
pub(crate) enum NoJobs {}

impl NoJobs {
    pub async fn start(_: JobsDependencies<'_>) -> Result<Option<Self>, BootError> {
        Ok(None)
    }

    pub async fn start_untrusted(
        _: &NodeConfig,
        _: revoada_core::Digest,
        _: &str,
        _: &OwnAddress,
        _: MirroredRegistries,
        _: Arc<UntrustedNode>,
        _: Arc<NodeTransport>,
    ) -> Result<Self, BootError> {
        let what = "an untrusted node only runs jobs, which this build does not support".to_owned();
        Err(BootError::Unsupported { what })
    }

    pub fn handler(&self) -> ConnectionHandler {
        match *self {}
    }

    pub fn routes(&self) -> Router {
        match *self {}
    }

    pub fn running_resources_of(&self, _: Arc<dyn ResourceVersions>) -> Arc<dyn ResourceVersions> {
        match *self {}
    }

    pub fn run(&mut self, _: CancellationToken) -> BoxFuture<'static, ()> {
        match *self {}
    }

    pub async fn stop(self, _has_left: bool) {
        match self {}
    }
}
