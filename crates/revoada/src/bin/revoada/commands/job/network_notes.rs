//! The warnings of `apply` about Kubernetes' Services and NetworkPolicies, in a cluster that runs Pods as jobs.

use revoada_core::resource::Resource;
use revoada_jobspec::{PodSupport, is_service, service_of_resource};

fn is_policy(resource: &Resource) -> bool {
    let reference = &resource.reference;
    reference.kind == "NetworkPolicy" && matches!(&*reference.group, "" | "networking.k8s.io")
}

/// Returns true for the resources that [`warnings`] knows.
pub fn is_networking(resource: &Resource) -> bool {
    is_policy(resource) || is_service(&resource.content)
}

/// Returns the ways in which a resource has another effect than in Kubernetes.
pub fn warnings(resource: &Resource, support: PodSupport) -> Vec<String> {
    if is_policy(resource) {
        let warning =
            "it is stored, but not enforced: all Pods of a namespace reach each other, and none of another namespace";
        vec![warning.to_owned()]
    } else if !is_service(&resource.content) {
        Vec::new()
    } else if support == PodSupport::BeforeUpgrade {
        vec!["it is stored, but has no effect: apply it again after `revoada upgrade finish`".to_owned()]
    } else {
        // The node refuses one that is not valid.
        let translated = service_of_resource(&resource.content, &resource.reference.namespace);
        translated.map(|translated| translated.warnings).unwrap_or_default()
    }
}
