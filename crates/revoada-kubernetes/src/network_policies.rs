//! Warns about NetworkPolicies. The API server accepts them, and the built-in Pod network does not enforce them.

use std::sync::Arc;

use tokio::time::timeout;

use super::api::KubernetesClient;
use super::events::{self, EventRecorder, EventType};
use super::watched::WatchedObjects;
use super::{KubernetesHost, leading};

const PATH: &str = "/apis/networking.k8s.io/v1/networkpolicies";
const MESSAGE: &str = "The built-in Pod network of revoada does not enforce this policy, so its Pods are not \
                       isolated. Declare ownPodNetwork, and install a network plugin that enforces policies.";

/// While this node leads: records an Event on each policy.
pub(super) async fn keep(host: Arc<KubernetesHost>) {
    leading::while_leading(&host, warn).await;
}

async fn warn(api: Arc<KubernetesClient>) {
    let mut policies = WatchedObjects::start(api.clone(), PATH);
    let events = EventRecorder::new(api);
    loop {
        for policy in policies.current().unwrap_or_default().values() {
            events.record(policy, EventType::Warning, "NotEnforced", MESSAGE).await;
        }
        drop(timeout(events::REPEATED_AFTER, policies.changed()).await);
    }
}
