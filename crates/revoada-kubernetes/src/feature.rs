//! The part of Kubernetes that each node has, whatever API its cluster declares: answers to other nodes, a warning about
//! the CA, and the end of keys that nobody can open any more.

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use revoada_attest::NodeKey;
use revoada_mesh::consensus::{Consensus, ProposeError};
use revoada_store::HealthCheck;

use super::forwarding::{self, ForwardedCallRoutes, PASSED_ON};
use super::health::KubernetesApiHealth;
use super::keeper::{self, BootstrapCredentialsCache, KUBERNETES};
use revoada_node::features::{ComponentApi, NodeFeature};

/// Kubernetes, as a member of the cluster sees it.
pub struct KubernetesFeature {
    /// The node's key.
    pub key: NodeKey,
    /// Its consensus.
    pub consensus: Consensus,
    /// Routes for the calls that other nodes forward to this one.
    pub passed_on: ForwardedCallRoutes,
    /// The cluster declares the Kubernetes API.
    pub is_declared: bool,
    /// The credentials that it hands out while it leads.
    pub admissions: BootstrapCredentialsCache,
}

#[async_trait]
impl NodeFeature for KubernetesFeature {
    fn answer(&self, verb: u8, body: &Bytes) -> Option<BoxFuture<'static, Bytes>> {
        match verb {
            KUBERNETES => Some(ready(keeper::encode_update(&self.consensus, &self.admissions, body)).boxed()),
            PASSED_ON => Some(forwarding::answer(&self.passed_on, body)),
            _ => None,
        }
    }

    fn warning(&self, now_ms: u64) -> Option<HealthCheck> {
        let detail = keeper::expiry_warning(&self.consensus, now_ms)?;
        Some(HealthCheck {
            name: "certificates".to_owned(),
            ok: false,
            detail,
        })
    }

    fn lost(&self) -> Option<&'static str> {
        let is_locked_out = keeper::is_locked_out(&self.consensus, &self.key);
        is_locked_out.then_some("it could not decrypt the keys of Kubernetes, so new ones are generated")
    }

    async fn forget_lost(&self) -> Result<(), ProposeError> {
        keeper::forget_keys(&self.consensus).await
    }

    fn api(&self) -> Option<&dyn ComponentApi> {
        self.is_declared.then_some(&KubernetesApiHealth)
    }
}
