//! Features that the host of a member adds to it. Each answers requests of other nodes, reports its problems, and takes
//! part in a recovery.
//!
//! The admin port, the health checks and the recovery ask all features and name none, so a feature can be a crate that
//! depends on this one. Rejected: a registry for each of the three, with which a feature could be added in part.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use revoada_mesh::consensus::ProposeError;
use revoada_store::HealthCheck;
use revoada_store::admin::NodeStatus;

/// The features of a node. Their warnings are reported in this order.
pub type NodeFeatures = Arc<[Arc<dyn NodeFeature>]>;

/// A feature of a node, as its member sees it.
#[async_trait]
pub trait NodeFeature: Send + Sync {
    /// Answers a request of another node; none if the number `verb` is not one of this feature's.
    fn answer(&self, verb: u8, body: &Bytes) -> Option<BoxFuture<'static, Bytes>>;

    /// Returns a problem of the cluster as a whole, as opposed to one of this node.
    fn warning(&self, _now_ms: u64) -> Option<HealthCheck> {
        None
    }

    /// Returns what this node lacks because other nodes are lost for good, as a clause for the history; none if it lacks
    /// nothing.
    fn lost(&self) -> Option<&'static str> {
        None
    }

    /// Deletes what is useless without that, after the loss is recorded. The feature then creates it again.
    async fn forget_lost(&self) -> Result<(), ProposeError> {
        Ok(())
    }

    /// Returns the API that the cluster declares, if this feature serves it.
    fn api(&self) -> Option<&dyn ComponentApi> {
        None
    }
}

/// An API that components of a feature serve. All others are served by the nodes themselves.
pub trait ComponentApi: Send + Sync {
    /// Checks the components on all nodes.
    fn check(&self, nodes: &[NodeStatus]) -> HealthCheck;

    /// Returns true if clients are answered.
    fn is_served(&self, nodes: &[NodeStatus]) -> bool;

    /// Warns that the keyspace nears its quota, or that it accepts no writes because it `is_full`. `taken` is the part
    /// that is used, in words.
    fn room(&self, taken: &str, is_full: bool) -> String;
}
