//! Runs a controller of Kubernetes objects on the cluster's leader.
//!
//! Two nodes can both believe for a moment that they lead, so a controller's writes must be safe to repeat.

use std::sync::Arc;

use revoada_core::limits;
use tokio::time::{Instant, sleep};

use super::api::{KubernetesClient, KubernetesClientError};
use super::{KubernetesHost, in_full};
use crate::key_store;

impl KubernetesClient {
    /// Creates an administrator's client, on a node that can decrypt the keys.
    pub fn of_host(host: &KubernetesHost) -> Result<Self, KubernetesClientError> {
        Self::new(&key_store::keys(host)?, host.servers.clone(), host.now())
    }
}

/// Runs `work` with an administrator's client whenever this node leads. Never returns.
///
/// The future is dropped when the node stops leading, when the keys change, and before the client's certificate
/// expires. It is started again after that, and also after it has returned.
pub(super) async fn while_leading<F>(host: &KubernetesHost, work: impl Fn(Arc<KubernetesClient>) -> F)
where
    F: Future<Output = ()>,
{
    host.leadership.while_leading(|_| keep_running(host, &work)).await;
}

async fn keep_running<F: Future<Output = ()>>(host: &KubernetesHost, work: &impl Fn(Arc<KubernetesClient>) -> F) {
    let mut servers = host.servers.clone();
    while servers.wait_for(|servers| !servers.ready.is_empty()).await.is_ok() {
        let (keys_at, since) = (key_store::written_at(&host.consensus), Instant::now());
        let is_current = || {
            key_store::written_at(&host.consensus) == keys_at && since.elapsed() < limits::KUBERNETES_LEADER_VALID / 2
        };
        let outdated = async {
            while is_current() {
                sleep(limits::COMPONENTS_POLL).await;
            }
        };
        match KubernetesClient::of_host(host) {
            Ok(api) => tokio::select! {
                () = work(Arc::new(api)) => {}
                () = outdated => {}
            },
            // The updater of the Node objects reports the same error as a condition.
            Err(error) => tracing::debug!(error = in_full(&error), "the leader has no Kubernetes client"),
        }
        sleep(limits::KUBERNETES_NODES_POLL).await;
    }
}
