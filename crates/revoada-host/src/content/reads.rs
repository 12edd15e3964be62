//! Carries the reads of a node that does not replicate to the leader, over their link.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use revoada_content::answer_record_read;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::keyspace::RaftKeyspace;
use revoada_mesh::runtime::Runtime;
use revoada_node::FEATURE_VERBS;
use revoada_node::features::{NodeFeature, NodeFeatures};

/// Number of these requests.
const RECORD_READ: u8 = FEATURE_VERBS[5];
/// The longest wait for the leader's answer.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);

struct RecordReads(Arc<RaftKeyspace>);

impl NodeFeature for RecordReads {
    fn answer(&self, verb: u8, body: &Bytes) -> Option<BoxFuture<'static, Bytes>> {
        if verb != RECORD_READ {
            return None;
        }
        let (keyspace, request) = (self.0.clone(), body.clone());
        Some(Box::pin(async move {
            answer_record_read(&*keyspace, keyspace.feature_level(), &request).await
        }))
    }
}

/// Adds the answers to a node's features.
pub(crate) fn with_record_reads(features: &NodeFeatures, keyspace: &Arc<RaftKeyspace>) -> NodeFeatures {
    let reads: Arc<dyn NodeFeature> = Arc::new(RecordReads(keyspace.clone()));
    features.iter().cloned().chain([reads]).collect()
}

/// Sends a read. Generic and boxed, because only then does the compiler see that the future is `Send`.
pub(super) fn ask_leader<R: Runtime>(consensus: Consensus<R>, request: Bytes) -> BoxFuture<'static, Option<Bytes>> {
    Box::pin(async move { consensus.ask_leader(RECORD_READ, request, ANSWER_WAIT_MAX).await.ok() })
}
