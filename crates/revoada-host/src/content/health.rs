//! Warns in `status` and `health` of files and images without a copy.
//!
//! The warning has only numbers, because every user may read it. Rejected: a failed check, with which one lost file would stop
//! each rolling restart, and make all nodes answer probes with 503.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use revoada_content::ContentLosses;
use revoada_core::text::counted;
use revoada_node::features::{NodeFeature, NodeFeatures};
use revoada_store::HealthCheck;
use tokio::sync::watch;

use super::NodeContent;

/// The check `content`. It exists before the node's content starts, and reports nothing until then.
#[derive(Clone, Default)]
pub(crate) struct ContentHealth(Arc<OnceLock<watch::Receiver<ContentLosses>>>);

impl ContentHealth {
    /// Adds the check to a node's features.
    pub fn added_to(&self, features: &NodeFeatures) -> NodeFeatures {
        let own: Arc<dyn NodeFeature> = Arc::new(self.clone());
        features.iter().cloned().chain([own]).collect()
    }

    /// Reports the losses of this content from now on.
    pub fn observe(&self, content: &NodeContent) {
        self.0.get_or_init(|| content.service().losses());
    }
}

impl NodeFeature for ContentHealth {
    fn answer(&self, _: u8, _: &Bytes) -> Option<BoxFuture<'static, Bytes>> {
        None
    }

    fn warning(&self, _now_ms: u64) -> Option<HealthCheck> {
        let losses = self.0.get()?.borrow();
        if losses.is_empty() {
            return None;
        }
        let problem = format!(
            "{} and {} have no complete copy on the reachable nodes (see the leader's log): start the nodes that are \
             down, upload the content again, or remove it",
            counted(losses.files.len() as u64, "file", "files"),
            counted(losses.images.len() as u64, "pushed image", "pushed images"),
        );
        Some(HealthCheck::warning("content", &problem))
    }
}
