//! The ports of a cluster of one node that runs no work.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use async_trait::async_trait;
use revoada_attest::NodeId;
use revoada_core::declaration::ContentStrategy;
use revoada_core::timestamp::milliseconds;
use revoada_mesh::transport::FramedStream;
use revoada_store::Keyspace;

use super::{ContentService, ContentSettings};
use crate::{ContentError, ContentNeeds, ContentPeers, NeededImage};

struct OnlyNode;

#[async_trait]
impl ContentPeers for OnlyNode {
    fn me(&self) -> NodeId {
        NodeId::default()
    }

    fn members(&self) -> Vec<NodeId> {
        vec![self.me()]
    }

    fn is_alive(&self, node: &NodeId) -> bool {
        *node == self.me()
    }

    fn name(&self, node: &NodeId) -> String {
        node.short()
    }

    fn leader(&self) -> Option<NodeId> {
        Some(self.me())
    }

    async fn connect(&self, _: NodeId) -> io::Result<Box<dyn FramedStream>> {
        Err(io::Error::other("the cluster has no other node"))
    }
}

#[async_trait]
impl ContentNeeds for OnlyNode {
    async fn images(&self) -> Result<Vec<NeededImage>, ContentError> {
        Ok(Vec::new())
    }
}

impl ContentService {
    /// Starts the content of a cluster of one node that runs no work, on any keyspace.
    pub async fn alone(
        folder: PathBuf,
        strategy: ContentStrategy,
        keyspace: Arc<dyn Keyspace>,
    ) -> Result<Self, ContentError> {
        Self::start(ContentSettings {
            folder,
            strategy,
            keyspace,
            peers: Arc::new(OnlyNode),
            needs: Arc::new(OnlyNode),
            clock_ms: Arc::new(|| milliseconds(UNIX_EPOCH.elapsed().unwrap_or_default())),
        })
        .await
    }
}
