//! What a PersistentVolumeClaim asks for, and the PersistentVolume that it gets.

use revoada_core::quantity;
use serde_json::{Map, Value, json};

use super::{DRIVER, items, labels, name_of, text};
use crate::volume_store::{MirrorRequest, VolumeBinding, VolumeHandle};

/// The annotation by which upstream leaves the deletion of a PersistentVolume to its provisioner.
pub(super) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The parameters of a class.
const PARAMETERS: [&str; 3] = ["mirrored", "copies", "minCopies"];

/// The reason why a claim gets no volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ClaimRefusal {
    #[error("the access mode {0} is not supported, because only one node can mount a volume: use ReadWriteOnce")]
    AccessMode(String),
    #[error("volumeMode Block is not supported: use Filesystem")]
    Block,
    #[error("spec.{0} is not supported: create the claim without it")]
    Field(&'static str),
    #[error(
        "a volume cannot be filled from a dataSource: create the claim without it, and use `revoada volume import`"
    )]
    DataSource,
    #[error("spec.resources.requests.storage is not a size that a volume can have")]
    Size,
    #[error("{0} must be a whole number")]
    Count(String),
    #[error("the claim or its StorageClass asks for copies, but the class is not mirrored: use the class `mirrored`")]
    NotMirrored,
    #[error(
        "the StorageClass needs `volumeBindingMode: WaitForFirstConsumer`, because a volume is made where its Pod runs"
    )]
    Immediate,
    #[error("the StorageClass has mountOptions, which are not supported")]
    MountOptions,
    #[error("the StorageClass has the unknown parameter {0:?}: the known ones are mirrored, copies and minCopies")]
    Parameter(String),
    #[error("the parameter `mirrored` of the StorageClass must be \"true\" or \"false\"")]
    Mirrored,
    #[error("volumes are switched off: set face.services.volumes to true in the declaration, and run `revoada apply`")]
    SwitchedOff,
}

/// The volume that a claim gets.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct NewVolume {
    pub handle: VolumeHandle,
    pub binding: VolumeBinding,
    pub mirror: Option<MirrorRequest>,
    pub persistent_volume: Value,
}

/// Returns the name of a claim's volume and of its PersistentVolume. A new claim of the same name gets another one.
pub(super) fn volume_name(claim: &Value) -> String {
    format!("pvc-{}", text(&claim["metadata"]["uid"]))
}

/// Returns the volume for a claim of this class, which has this driver as its provisioner.
pub(super) fn validate(claim: &Value, class: &Value) -> Result<NewVolume, ClaimRefusal> {
    let spec = &claim["spec"];
    let is_shared = |mode: &&str| !matches!(*mode, "ReadWriteOnce" | "ReadWriteOncePod");
    if let Some(mode) = items(&spec["accessModes"]).map(text).find(is_shared) {
        return Err(ClaimRefusal::AccessMode(mode.to_owned()));
    }
    if spec["volumeMode"] == "Block" {
        return Err(ClaimRefusal::Block);
    }
    let has = |field: &&str| !spec[field].is_null() && spec[field] != "";
    if ["dataSource", "dataSourceRef"].iter().any(has) {
        return Err(ClaimRefusal::DataSource);
    }
    if let Some(field) = ["selector", "volumeAttributesClassName"].into_iter().find(has) {
        return Err(ClaimRefusal::Field(field));
    }
    if class["volumeBindingMode"] != "WaitForFirstConsumer" {
        return Err(ClaimRefusal::Immediate);
    }
    if items(&class["mountOptions"]).next().is_some() {
        return Err(ClaimRefusal::MountOptions);
    }
    let handle = VolumeHandle {
        namespace: text(&claim["metadata"]["namespace"]).to_owned(),
        name: volume_name(claim),
    };
    Ok(NewVolume {
        mirror: mirror_of(claim, class)?,
        persistent_volume: persistent_volume(&handle, claim, class),
        binding: VolumeBinding {
            persistent_volume: handle.name.clone(),
            claim: name_of(claim).to_owned(),
        },
        handle,
    })
}

/// Reads the options of a mirror. The annotations of the claim take precedence over the parameters of the class.
fn mirror_of(claim: &Value, class: &Value) -> Result<Option<MirrorRequest>, ClaimRefusal> {
    let parameters = &class["parameters"];
    let mut names = parameters.as_object().into_iter().flat_map(Map::keys);
    if let Some(unknown) = names.find(|name| !PARAMETERS.contains(&name.as_str())) {
        return Err(ClaimRefusal::Parameter(unknown.clone()));
    }
    let count = |annotation: &str, parameter: &str| {
        let (given, what) = match claim["metadata"]["annotations"][annotation].as_str() {
            Some(given) => (Some(given), format!("the annotation {annotation}")),
            None => (
                parameters[parameter].as_str(),
                format!("the parameter {parameter} of the StorageClass"),
            ),
        };
        given.map(str::parse).transpose().map_err(|_| ClaimRefusal::Count(what))
    };
    let copies = count("revoada.dev/copies", "copies")?;
    let min_copies = count("revoada.dev/min-copies", "minCopies")?;
    match parameters["mirrored"].as_str() {
        Some("true") => Ok(Some(MirrorRequest {
            size_bytes: quantity::whole(&claim["spec"]["resources"]["requests"]["storage"])
                .ok_or(ClaimRefusal::Size)?,
            copies,
            min_copies,
        })),
        None | Some("false") if copies.or(min_copies).is_some() => Err(ClaimRefusal::NotMirrored),
        None | Some("false") => Ok(None),
        Some(_) => Err(ClaimRefusal::Mirrored),
    }
}

fn persistent_volume(handle: &VolumeHandle, claim: &Value, class: &Value) -> Value {
    let (metadata, spec) = (&claim["metadata"], &claim["spec"]);
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": handle.name, "annotations": {PROVISIONED_BY: DRIVER}},
        "spec": {
            "csi": {"driver": DRIVER, "volumeHandle": handle.to_string()},
            "claimRef": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"],
            },
            "storageClassName": name_of(class),
            "persistentVolumeReclaimPolicy": class["reclaimPolicy"],
            "capacity": {"storage": spec["resources"]["requests"]["storage"]},
            "accessModes": spec["accessModes"],
            "volumeMode": "Filesystem",
            "nodeAffinity": labels::affinity_of(&handle.name),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim() -> Value {
        json!({
            "metadata": {"namespace": "shop", "name": "db", "uid": "7"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        })
    }

    fn class(parameters: Value) -> Value {
        json!({"volumeBindingMode": "WaitForFirstConsumer", "reclaimPolicy": "Retain", "parameters": parameters})
    }

    #[test]
    fn a_volume_is_reserved_for_its_claim_and_has_the_policy_of_its_class() {
        let new = validate(&claim(), &class(Value::Null)).unwrap();
        let spec = &new.persistent_volume["spec"];
        assert_eq!((new.mirror, text(&spec["csi"]["volumeHandle"])), (None, "shop/pvc-7"));
        assert_eq!(spec["claimRef"]["uid"], "7");
        assert_eq!(spec["persistentVolumeReclaimPolicy"], "Retain");
    }

    #[test]
    fn the_annotations_of_a_claim_override_the_copies_of_its_class() {
        let mut claim = claim();
        claim["metadata"]["annotations"] = json!({"revoada.dev/copies": "4"});
        let mirrored = class(json!({"mirrored": "true", "copies": "3", "minCopies": "2"}));
        let expected = MirrorRequest {
            size_bytes: 1 << 30,
            copies: Some(4),
            min_copies: Some(2),
        };
        assert_eq!(validate(&claim, &mirrored).unwrap().mirror, Some(expected));
        assert_eq!(validate(&claim, &class(Value::Null)), Err(ClaimRefusal::NotMirrored));
    }

    #[test]
    fn what_a_volume_cannot_do_is_refused() {
        for (field, value, named) in [
            (
                "accessModes",
                json!(["ReadWriteOnce", "ReadWriteMany"]),
                "ReadWriteMany",
            ),
            ("accessModes", json!(["ReadOnlyMany"]), "ReadOnlyMany"),
            ("volumeMode", json!("Block"), "Block"),
            ("dataSource", json!({"name": "other"}), "dataSource"),
            ("selector", json!({}), "spec.selector"),
        ] {
            let mut claim = claim();
            claim["spec"][field] = value;
            let refusal = validate(&claim, &class(Value::Null)).unwrap_err().to_string();
            assert!(refusal.contains(named), "{refusal}");
        }
        for (field, value, named) in [
            ("volumeBindingMode", json!("Immediate"), "WaitForFirstConsumer"),
            ("mountOptions", json!(["noexec"]), "mountOptions"),
            ("parameters", json!({"mirror": "true"}), "\"mirror\""),
            ("parameters", json!({"mirrored": "yes"}), "`mirrored`"),
            (
                "parameters",
                json!({"mirrored": "true", "copies": "two"}),
                "whole number",
            ),
        ] {
            let mut class = class(Value::Null);
            class[field] = value;
            let refusal = validate(&claim(), &class).unwrap_err().to_string();
            assert!(refusal.contains(named), "{refusal}");
        }
    }
}
