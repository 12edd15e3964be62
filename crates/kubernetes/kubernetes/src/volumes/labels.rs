//! The labels that lead a Pod to the nodes with its data.
//!
//! The node affinity of a PersistentVolume cannot change, but its data moves. So the affinity selects a label, and the
//! leader moves the label.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{DRIVER, name_of};
use crate::volume_store::ListedVolume;

/// The longest name of a label after its prefix.
const NAME_BYTES_MAX: usize = 63;

/// Returns the label of the PersistentVolume with this name.
fn label_of(persistent_volume: &str) -> String {
    match persistent_volume.len() <= NAME_BYTES_MAX {
        true => format!("{DRIVER}/{persistent_volume}"),
        false => format!(
            "{DRIVER}/{}",
            &blake3::hash(persistent_volume.as_bytes()).to_hex()[..32]
        ),
    }
}

/// Returns the `nodeAffinity` of the PersistentVolume with this name.
pub(super) fn affinity_of(persistent_volume: &str) -> Value {
    let has_label = json!({"key": label_of(persistent_volume), "operator": "Exists"});
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [has_label]}]}})
}

/// Returns the patch that gives a Node the labels of its volumes and of no others; none if it has them.
pub(super) fn change(node: &Value, volumes: &[ListedVolume]) -> Option<Value> {
    let here = volumes.iter().filter(|volume| volume.nodes.contains(name_of(node)));
    let bindings = here.filter_map(|volume| volume.binding.as_ref());
    let wanted: BTreeSet<String> = bindings.map(|binding| label_of(&binding.persistent_volume)).collect();
    let labels = node["metadata"]["labels"].as_object().into_iter().flat_map(Map::keys);
    let is_ours = |label: &&String| label.split_once('/').is_some_and(|(prefix, _)| prefix == DRIVER);
    let present: BTreeSet<String> = labels.filter(is_ours).cloned().collect();
    let added = wanted.difference(&present).map(|label| (label.clone(), json!("")));
    let removed = present.difference(&wanted).map(|label| (label.clone(), Value::Null));
    let labels: Map<String, Value> = added.chain(removed).collect();
    (!labels.is_empty()).then(|| json!({"metadata": {"labels": labels}}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume_store::{GuardedPods, VolumeBinding, VolumeHandle};

    #[test]
    fn a_node_has_the_labels_of_its_copies_and_keeps_other_labels() {
        let volume = |name: &str, nodes: &[&str]| ListedVolume {
            handle: VolumeHandle::parse("n/v").unwrap(),
            binding: Some(VolumeBinding {
                persistent_volume: name.to_owned(),
                claim: String::new(),
            }),
            mirrored_bytes: None,
            guarded: GuardedPods::None,
            deserted: BTreeSet::new(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
        };
        let labels = json!({"zone": "a", "volumes.revoada.dev/kept": "", "volumes.revoada.dev/stale": ""});
        let node = json!({"metadata": {"name": "a", "labels": labels}});
        let volumes = [
            volume("kept", &["a"]),
            volume("stale", &["b"]),
            volume("new", &["a", "b"]),
        ];
        let expected = json!({"volumes.revoada.dev/new": "", "volumes.revoada.dev/stale": null});
        assert_eq!(change(&node, &volumes).unwrap()["metadata"]["labels"], expected);
        assert_eq!(change(&node, &[volume("kept", &["a"]), volume("stale", &["a"])]), None);
    }

    #[test]
    fn long_names_get_short_labels_that_differ() {
        let [a, b] = ["a", "b"].map(|end| label_of(&format!("{}{end}", "x".repeat(NAME_BYTES_MAX))));
        assert!(a != b && a.len() <= DRIVER.len() + 1 + NAME_BYTES_MAX, "{a} {b}");
    }
}
