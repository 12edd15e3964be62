//! The ports through which content learns about the other nodes, and about the work that needs images.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_mesh::transport::FramedStream;

use crate::{ContentError, ImageReference};

/// The trusted nodes of the cluster. Only the async methods wait.
#[async_trait]
pub trait ContentPeers: Send + Sync {
    /// Returns this node.
    fn me(&self) -> NodeId;

    /// Returns the nodes that belong to the cluster, this one too, whether they are alive or not.
    fn members(&self) -> Vec<NodeId>;

    /// Returns true if gossip reports a node alive.
    fn is_alive(&self, node: &NodeId) -> bool;

    /// Waits briefly after this node's start, while gossip has yet to report which members are alive.
    async fn wait_for_liveness(&self) {}

    /// Returns true if a member is about to be removed.
    fn is_leaving(&self, _node: &NodeId) -> bool {
        false
    }

    /// Returns true if a member is the witness of a pair. It gets no copies, but those that it has still count.
    fn is_witness(&self, _node: &NodeId) -> bool {
        false
    }

    /// Returns the members that get copies.
    fn keepers(&self) -> Vec<NodeId> {
        let mut members = self.members();
        members.retain(|node| !self.is_witness(node));
        members
    }

    /// Returns the name of a node, for messages.
    fn name(&self, node: &NodeId) -> String;

    /// Returns the zone of a node; empty if it has none.
    fn zone(&self, _node: &NodeId) -> String {
        String::new()
    }

    /// Returns the leader, if this node knows it.
    fn leader(&self) -> Option<NodeId>;

    /// Sends the leader a request, which it passes to [`answer_record_read`](crate::answer_record_read). Returns none if
    /// there is no answer.
    async fn ask_leader(&self, _request: Bytes) -> Option<Bytes> {
        None
    }

    /// Opens a connection, which the other node passes to [`ContentService::serve`](crate::ContentService::serve).
    async fn connect(&self, node: NodeId) -> io::Result<Box<dyn FramedStream>>;
}

/// An image that something declared or running names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NeededImage {
    /// Its repository in the cluster's registry: `shop`, or `docker.io/library/nginx`.
    pub repository: String,
    /// Its tag or digest.
    pub reference: ImageReference,
}

/// The work of the cluster, as far as it needs images.
#[async_trait]
pub trait ContentNeeds: Send + Sync {
    /// Returns every image that has to stay. The leader asks before it deletes anything, and deletes no image after an error.
    async fn images(&self) -> Result<Vec<NeededImage>, ContentError>;
}
