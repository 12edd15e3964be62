//! The content of a build without it.

use std::sync::Arc;

use axum::Router;
use futures::future::BoxFuture;
use revoada_mesh::keyspace::RaftKeyspace;
use revoada_mesh::transport::ConnectionHandler;
use revoada_node::features::NodeFeatures;
use tokio_util::sync::CancellationToken;

use super::ContentDependencies;
use crate::boot::BootError;
use crate::served::unserved_content;

pub(crate) fn with_record_reads(features: &NodeFeatures, _: &Arc<RaftKeyspace>) -> NodeFeatures {
    features.clone()
}

/// A check that reports nothing.
#[derive(Default)]
pub(crate) struct NoContentHealth {}

impl NoContentHealth {
    pub fn added_to(&self, features: &NodeFeatures) -> NodeFeatures {
        features.clone()
    }

    pub fn observe(&self, _: &NoContent) {}
}

/// No value has this type.
pub(crate) enum NoContent {}

impl NoContent {
    pub async fn start(node: ContentDependencies<'_>) -> Result<Option<Self>, BootError> {
        if let Some(why) = unserved_content(node.cluster_file.declaration()) {
            tracing::warn!("{why}");
        }
        Ok(None)
    }

    pub fn handler(&self) -> ConnectionHandler {
        match *self {}
    }

    pub fn routes(&self) -> Router {
        match *self {}
    }

    pub fn run(&self, _: CancellationToken) -> BoxFuture<'static, ()> {
        match *self {}
    }
}
