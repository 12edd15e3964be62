//! The warnings of `apply` about Kubernetes' resources that are no work themselves, in a cluster that runs Pods as jobs.

use revoada_core::resource::Resource;
use revoada_jobspec::{is_service, service_of_resource};

/// Returns the warning about a resource that has no effect, or not the one that matters most.
fn missing_effect(resource: &Resource) -> Option<String> {
    let reference = &resource.reference;
    let warning = match (&*reference.group, &*reference.kind) {
        ("" | "networking.k8s.io", "NetworkPolicy") => {
            "it is stored, but not enforced: all Pods of a namespace reach each other, and none of another namespace"
        }
        ("autoscaling", "HorizontalPodAutoscaler") => "it is stored, but scales nothing",
        ("policy", "PodDisruptionBudget") => "it is stored, but drains do not obey it",
        ("", "PersistentVolume") => {
            "it is stored, but no Pod gets its data: a claim gets the volume of its own name, which `revoada volume import` \
             fills"
        }
        _ => return None,
    };
    Some(warning.to_owned())
}

/// Returns true for the resources that [`warnings`] knows.
pub fn is_known(resource: &Resource) -> bool {
    missing_effect(resource).is_some() || is_service(&resource.content)
}

/// Returns the ways in which a resource has another effect than in Kubernetes.
pub fn warnings(resource: &Resource) -> Vec<String> {
    if !is_service(&resource.content) {
        missing_effect(resource).into_iter().collect()
    } else {
        // The node refuses one that is not valid.
        let translated = service_of_resource(&resource.content, &resource.reference.namespace);
        translated.map(|translated| translated.warnings).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::resource::parse_documents;
    use serde_json::json;

    use super::*;

    #[test]
    fn resources_that_do_nothing_get_a_warning() {
        let claim = "PersistentVolumeClaim";
        for (version, kind, spec, part) in [
            ("v1", "PersistentVolume", json!({}), Some("no Pod gets its data")),
            ("v1", claim, json!({"accessModes": ["ReadWriteOnce"]}), None),
            ("autoscaling/v2", "HorizontalPodAutoscaler", json!({}), Some("scales")),
            ("policy/v1", "PodDisruptionBudget", json!({}), Some("drains")),
            ("example.org/v1", "PersistentVolume", json!({}), None),
        ] {
            let text =
                json!({"apiVersion": version, "kind": kind, "metadata": {"name": "a"}, "spec": spec}).to_string();
            let resource = &parse_documents(text.as_bytes(), None, "test").unwrap()[0];
            let found = warnings(resource).concat();
            assert_eq!(is_known(resource), part.is_some(), "{text}");
            assert!(part.map_or(found.is_empty(), |part| found.contains(part)), "{found}");
        }
    }
}
