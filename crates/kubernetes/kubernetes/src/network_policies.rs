//! Warns about NetworkPolicies that nothing enforces. The API server accepts them in any case.
//!
//! Kubernetes does not record who enforces them, so the images of the DaemonSets decide. An own Pod network that is not
//! known here gets no warning.

use std::sync::Arc;

use revoada_core::text::counted;
use serde_json::Value;
use tokio::time::sleep;

use super::api::KubernetesClient;
use super::conditions::LeaderCondition;
use super::events::{self, EventRecorder, EventType};
use super::watched::{Objects, WatchedObjects};
use super::{KubernetesHost, leading};

/// Name of the warning.
const NETWORK_POLICY: &str = "network-policy";
/// Parts of the names of images that enforce policies, and of the Pod network that is known not to.
const ENFORCERS: [&str; 7] = [
    "antrea",
    "calico",
    "cilium",
    "kube-network-policies",
    "kube-ovn",
    "kube-router",
    "weave-npc",
];
const FLANNEL: &str = "flannel";
const REMEDY: &str = "install a controller for policies, such as kube-network-policies";

/// While this node leads: records an Event on each such policy, and warns in `health`.
pub(super) async fn keep(host: Arc<KubernetesHost>) {
    leading::while_leading(&host, |api| warn(&host, api)).await;
}

async fn warn(host: &KubernetesHost, api: Arc<KubernetesClient>) {
    let mut policies = WatchedObjects::start(api.clone(), "/apis/networking.k8s.io/v1/networkpolicies");
    let mut daemon_sets = WatchedObjects::start(api.clone(), "/apis/apps/v1/daemonsets");
    let (events, warning) = (
        EventRecorder::new(api),
        LeaderCondition(&host.conditions, NETWORK_POLICY),
    );
    let message = format!("Nothing enforces this policy, so its Pods are not isolated: {REMEDY}.");
    loop {
        let is_ignored = daemon_sets
            .current()
            .is_some_and(|sets| ignores_policies(&sets, host.has_own_pod_network()));
        let ignored = policies.current().filter(|_| is_ignored).unwrap_or_default();
        match summary(&ignored) {
            Some(summary) => warning.0.warn(NETWORK_POLICY, &summary),
            None => warning.0.works(NETWORK_POLICY),
        }
        for policy in ignored.values() {
            events.record(policy, EventType::Warning, "NotEnforced", &message).await;
        }
        tokio::select! {
            () = policies.changed() => {}
            () = daemon_sets.changed() => {}
            () = sleep(events::REPEATED_AFTER / 10) => {}
        }
    }
}

fn ignores_policies(daemon_sets: &Objects, has_own_pod_network: bool) -> bool {
    let runs = |name: &str| {
        let pods = daemon_sets.values().map(|set| &set["spec"]["template"]["spec"]);
        let mut containers = pods.filter_map(|pod| pod["containers"].as_array()).flatten();
        containers.any(|container: &Value| container["image"].as_str().is_some_and(|image| image.contains(name)))
    };
    !ENFORCERS.into_iter().any(runs) && (!has_own_pod_network || runs(FLANNEL))
}

/// Names no policy, because every user may read the cluster's health.
fn summary(ignored: &Objects) -> Option<String> {
    let count = counted(ignored.len() as u64, "NetworkPolicy", "NetworkPolicies");
    (!ignored.is_empty())
        .then(|| format!("nothing enforces the cluster's {count} (`kubectl get networkpolicies -A`): {REMEDY}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn policies_are_ignored_by_the_built_in_network_and_by_flannel_unless_a_controller_runs() {
        let ignores = |images: &[&str], has_own_pod_network| {
            let set = |image| json!({"spec": {"template": {"spec": {"containers": [{"image": image}]}}}});
            let sets = images.iter().map(|image| ((*image).to_owned(), Arc::new(set(image))));
            ignores_policies(&sets.collect(), has_own_pod_network)
        };
        assert!(ignores(&[], false) && ignores(&["flannel/flannel:1"], true));
        assert!(!ignores(&["networking/kube-network-policies:1"], false));
        assert!(!ignores(&["flannel/flannel:1", "calico/node:3"], true) && !ignores(&["unknown"], true));
    }
}
