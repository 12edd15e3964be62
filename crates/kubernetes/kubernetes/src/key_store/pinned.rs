//! The records that the leader keeps for the nodes of Kubernetes, and its answers to them.

use super::*;
use crate::pinned_file::{PinnedFile, compare_pinned};

fn pin<T: Serialize + DeserializeOwned>(file: &mut PinnedFile, name: &str, value: &T) {
    let written = serde_json::to_vec(value).unwrap();
    let stored = file.written(name, &written);
    let read: T = serde_json::from_slice(&stored).unwrap();
    assert_eq!(serde_json::to_vec(&read).unwrap(), written, "{name}");
}

#[test]
fn the_bootstrap_data_of_kubernetes_nodes_is_pinned() {
    let sealed = || serde_json::from_str::<SealedSecret>(r#"{"boxes": {}}"#).unwrap();
    let text = |text: &str| text.to_owned();
    compare_pinned("kubernetes-nodes.txt", |file| {
        let stored = StoredKubernetesKeys {
            sealed: sealed(),
            changed_ms: 1,
            due_ms: Some(2),
            valid_until_ms: Some(3),
            former_holders: BTreeSet::new(),
        };
        pin(file, "kept keys", &stored);
        let admission = BootstrapCredentials {
            authority: text("a"),
            kubelet: text("k"),
            proxy: text("p"),
            dns: text("d"),
        };
        pin(file, "admission", &admission);
        let admissions = SealedBootstrapCredentials {
            made_ms: 1,
            by_changed_ms: 2,
            has_dns: true,
            sealed: sealed(),
        };
        pin(file, "admissions", &admissions);
        let update = KubernetesNodeUpdate {
            admission: Some((300, sealed())),
            addresses: BTreeMap::from([(NodeId::from_bytes([0xe1; 32]), IpAddr::from([10, 0, 0, 1]))]),
            numbers: BTreeMap::new(),
            version: Some(text("1.36")),
        };
        pin(file, "told", &update);
        for (name, key) in [
            ("keys", space::KUBERNETES_KEYS),
            ("nodes", space::KUBERNETES_NODES),
            ("version", space::KUBERNETES_VERSION),
        ] {
            file.written(&format!("key of {name}"), key);
        }
        file.written("number of kubernetes", &[KUBERNETES]);
    });
}
