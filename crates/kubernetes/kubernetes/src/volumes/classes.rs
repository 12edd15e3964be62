//! The CSIDriver object, and the StorageClasses `local` and `mirrored`.
//!
//! They are created when they are missing, and never changed. So a user can choose another default, and keeps a class that
//! had one of these names before.

use serde_json::{Value, json};

use super::DRIVER;
use crate::fencing::{ASKS, MIRRORED_CLASS};
use crate::watched::Objects;

pub(super) const DRIVERS: &str = "/apis/storage.k8s.io/v1/csidrivers";
pub(super) const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
/// The annotation of a default class, and its former name, which upstream still reads.
const IS_DEFAULT: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];

pub(super) fn driver() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": DRIVER},
        "spec": {
            // The call that mounts a volume waits for its former node.
            "attachRequired": false,
            "podInfoOnMount": true,
            "fsGroupPolicy": "File",
            "volumeLifecycleModes": ["Persistent"],
        },
    })
}

/// Returns the classes that have to be created beside these.
pub(super) fn missing(classes: &Objects) -> Vec<Value> {
    let is_default = |class: &Value| {
        IS_DEFAULT
            .iter()
            .any(|key| class["metadata"]["annotations"][key] == "true")
    };
    let of_local = match classes.values().any(|class| is_default(class)) {
        true => json!({}),
        false => json!({IS_DEFAULT[0]: "true"}),
    };
    let ours = [
        ("local", of_local, json!({})),
        (MIRRORED_CLASS, json!({ASKS: "true"}), json!({"mirrored": "true"})),
    ];
    let absent = ours.into_iter().filter(|(name, ..)| !classes.contains_key(*name));
    let class = |(name, annotations, parameters): (&str, Value, Value)| {
        json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
            "metadata": {"name": name, "annotations": annotations},
            "provisioner": DRIVER, "parameters": parameters,
            "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer",
        })
    };
    absent.map(class).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_is_the_default_only_where_none_exists_and_no_class_is_replaced() {
        let is_default = |class: &Value| class["metadata"]["annotations"][IS_DEFAULT[0]] == "true";
        assert_eq!(
            missing(&Objects::new()).iter().map(is_default).collect::<Vec<_>>(),
            [true, false]
        );
        for key in IS_DEFAULT {
            let theirs = json!({"metadata": {"annotations": {key: "true"}}});
            let classes = Objects::from([("mirrored".to_owned(), theirs.into())]);
            let created = missing(&classes);
            assert!(created.len() == 1 && !is_default(&created[0]), "{created:?}");
            assert_eq!(created[0]["metadata"]["name"], "local");
        }
    }
}
