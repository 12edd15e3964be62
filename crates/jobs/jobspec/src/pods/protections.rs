//! Resources beside the Pods that promise a protection which a cluster of jobs cannot give.

use serde_json::Value;

use super::DocumentReference;
use crate::admission::{is_zero, items, text};

/// The annotation with which a NetworkPolicy is stored although nothing enforces it.
const UNENFORCED_ANNOTATION: &str = "revoada.dev/unenforced";

/// Returns the reason to refuse a resource whose protection would be ignored.
pub fn unmet_protection(resource: &Value) -> Option<String> {
    let (api_version, kind) = (text(&resource["apiVersion"]), text(&resource["kind"]));
    if (api_version, kind) == ("v1", DocumentReference::CLAIM) {
        return unmet_access_mode(resource).map(str::to_owned);
    }
    // Those of Calico and Cilium have rules of other forms.
    let is_upstream = matches!(api_version, "v1" | "networking.k8s.io/v1" | "extensions/v1beta1");
    let restricts = kind.ends_with("NetworkPolicy") && (!is_upstream || restricts_traffic(&resource["spec"]));
    let is_accepted = resource["metadata"]["annotations"][UNENFORCED_ANNOTATION] == "true";
    (restricts && !is_accepted).then(|| {
        format!(
            "nothing enforces it here, and all Pods of a namespace reach each other; keep Pods apart by namespaces, or \
             store it unenforced with the annotation {UNENFORCED_ANNOTATION}: \"true\""
        )
    })
}

/// Returns the reason to refuse a claim, or the template of one, for its `accessModes`.
pub(super) fn unmet_access_mode(claim: &Value) -> Option<&'static str> {
    let mut modes = items(&claim["spec"]["accessModes"]).iter();
    modes.any(|mode| mode == "ReadWriteOncePod").then_some(
        "the access mode ReadWriteOncePod is not supported by revoada, because any Pod on the volume's node can mount it; \
         write ReadWriteOnce, and mount the claim in one Pod only",
    )
}

/// Returns true unless each direction that a NetworkPolicy governs has a rule that allows everything.
fn restricts_traffic(spec: &Value) -> bool {
    let is_open = |rules: &str, peers: &str| {
        let mut rules = items(&spec[rules]).iter();
        rules.any(|rule| rule.is_object() && is_zero(&rule[peers]) && is_zero(&rule["ports"]))
    };
    let (ingress, egress) = (is_open("ingress", "from"), is_open("egress", "to"));
    match items(&spec["policyTypes"]) {
        [] => !(ingress && (egress || is_zero(&spec["egress"]))),
        types => !types.iter().all(|kind| match text(kind) {
            "Ingress" => ingress,
            "Egress" => egress,
            _ => false,
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_policy_that_restricts_anything_needs_the_annotation() {
        for (spec, is_refused) in [
            (json!({"podSelector": {}}), true),
            (json!({"policyTypes": ["Ingress"]}), true),
            (json!({"ingress": [{"ports": [{"port": 80}]}]}), true),
            (json!({"ingress": [{"from": [{"podSelector": {}}]}]}), true),
            (json!({"ingress": [{}], "policyTypes": ["Ingress", "Egress"]}), true),
            (
                json!({"ingress": [{}], "egress": [{"to": [{"podSelector": {}}]}]}),
                true,
            ),
            (json!({"ingress": [{"ports": [{"port": 80}]}, {}]}), false),
            (json!({"egress": [{}], "policyTypes": ["Egress"]}), false),
        ] {
            let mut policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "spec": spec});
            assert_eq!(unmet_protection(&policy).is_some(), is_refused, "{policy}");
            policy["metadata"]["annotations"][UNENFORCED_ANNOTATION] = "true".into();
            assert_eq!(unmet_protection(&policy), None);
        }
    }

    #[test]
    fn a_claim_for_one_pod_is_refused() {
        for (mode, is_refused) in [("ReadWriteOncePod", true), ("ReadWriteOnce", false)] {
            let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {"accessModes": [mode]}});
            assert_eq!(unmet_protection(&claim).is_some(), is_refused);
        }
    }
}
