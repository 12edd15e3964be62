//! The leader's decisions about claims and PersistentVolumes, without I/O.
//!
//! Only one state deletes data: a PersistentVolume that this driver has provisioned, that its volume's record names, and that
//! Kubernetes has released with the policy `Delete`. An object or a record that is missing deletes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use super::claims::{self, ClaimRefusal, NewVolume, PROVISIONED_BY};
use super::{DRIVER, classes, labels, name_of, text};
use crate::fencing::{ASKS, GUARDED};
use crate::volume_store::{ListedVolume, VolumeBinding, VolumeHandle};
use crate::watched::Objects;

pub(super) const PERSISTENT_VOLUMES: &str = "/api/v1/persistentvolumes";
/// The annotation of a claim with the node that the scheduler has chosen for its first Pod.
pub(super) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The objects of Kubernetes and the volumes of the cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct StorageState {
    /// The switch of the declaration. While it is off, existing volumes still follow their data.
    pub is_enabled: bool,
    pub drivers: Arc<Objects>,
    pub classes: Arc<Objects>,
    pub claims: Arc<Objects>,
    pub persistent_volumes: Arc<Objects>,
    pub nodes: Arc<Objects>,
    pub volumes: Vec<ListedVolume>,
}

/// Something that the leader has to do. Each step may be repeated.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum StorageStep {
    /// Creates an object in a collection, unless it exists.
    Create { collection: &'static str, object: Value },
    /// Changes an object.
    Patch { path: String, change: Value },
    /// Records a warning about an object.
    Warn {
        object: Arc<Value>,
        reason: &'static str,
        message: String,
    },
    /// Creates a volume on a node, and then its PersistentVolume.
    Provision {
        claim: Arc<Value>,
        node: String,
        volume: Box<NewVolume>,
    },
    /// Notes the PersistentVolume of a volume.
    Bind {
        handle: VolumeHandle,
        binding: VolumeBinding,
    },
    /// Forgets a PersistentVolume that no longer exists.
    Release {
        handle: VolumeHandle,
        persistent_volume: String,
    },
    /// Deletes the Pods of a node that have only the claims with these paths.
    Desert { node: String, claims: BTreeSet<String> },
    /// Deletes a released PersistentVolume, and its volume if the record names it.
    Reclaim {
        persistent_volume: Arc<Value>,
        data: Option<VolumeHandle>,
    },
}

/// Returns the path of the claim that a claim's metadata or a `claimRef` names.
pub(super) fn claim_path(named: &Value) -> String {
    let (namespace, name) = (text(&named["namespace"]), text(&named["name"]));
    format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}")
}

/// Returns the patch that has the Pods of a mirrored claim guarded or else fenced, whatever becomes of its class; none if the
/// claim says that already.
pub(super) fn fence_patch(claim: &Value, volume: &ListedVolume) -> Option<Value> {
    let (annotations, guarded) = (&claim["metadata"]["annotations"], json!(volume.guarded.annotation()));
    let is_due = volume.mirrored_bytes.is_some() && (annotations[ASKS] != "true" || annotations[GUARDED] != guarded);
    is_due.then(
        || json!({"metadata": {"uid": claim["metadata"]["uid"], "annotations": {ASKS: "true", GUARDED: guarded}}}),
    )
}

/// Returns true if Kubernetes asks this driver to delete a PersistentVolume.
pub(super) fn is_reclaimable(persistent_volume: &Value) -> bool {
    persistent_volume["status"]["phase"] == "Released"
        && persistent_volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
        && persistent_volume["metadata"]["annotations"][PROVISIONED_BY] == DRIVER
}

/// Returns the volume of a PersistentVolume of this driver.
fn handle_of(persistent_volume: &Value) -> Option<VolumeHandle> {
    let csi = &persistent_volume["spec"]["csi"];
    VolumeHandle::parse(text(&csi["volumeHandle"])).filter(|_| csi["driver"] == DRIVER)
}

/// Returns everything that has to be done now.
pub(super) fn plan(state: &StorageState) -> Vec<StorageStep> {
    let mut steps = Vec::new();
    if state.is_enabled {
        let driver = (!state.drivers.contains_key(DRIVER)).then(|| (classes::DRIVERS, classes::driver()));
        let missing = classes::missing(&state.classes).into_iter();
        let missing = driver.into_iter().chain(missing.map(|class| (classes::CLASSES, class)));
        steps.extend(missing.map(|(collection, object)| StorageStep::Create { collection, object }));
    }
    steps.extend(
        state
            .nodes
            .iter()
            .filter_map(|(name, node)| for_node(state, name, node)),
    );
    let waiting = || state.claims.values().filter(|claim| is_waiting(claim));
    steps.extend(waiting().filter_map(|claim| for_claim(state, claim)));
    let volumes: BTreeMap<_, _> = state.volumes.iter().map(|volume| (&volume.handle, volume)).collect();
    for persistent_volume in state.persistent_volumes.values() {
        if persistent_volume["spec"]["csi"]["driver"] == DRIVER {
            let volume = handle_of(persistent_volume).and_then(|handle| volumes.get(&handle).copied());
            steps.extend(for_persistent_volume(state, persistent_volume, volume));
        }
    }
    let awaited: BTreeSet<String> = waiting().map(|claim| claims::volume_name(claim)).collect();
    steps.extend(state.volumes.iter().filter_map(|volume| {
        let name = &volume.binding.as_ref()?.persistent_volume;
        (owner_of(state, volume).is_none() && !awaited.contains(name)).then(|| StorageStep::Release {
            handle: volume.handle.clone(),
            persistent_volume: name.clone(),
        })
    }));
    steps
}

/// The labels move before the Pods are deleted, so that no new one is placed on the same node.
fn for_node(state: &StorageState, name: &str, node: &Value) -> Option<StorageStep> {
    if let Some(change) = labels::change(node, &state.volumes) {
        let path = format!("/api/v1/nodes/{name}");
        return Some(StorageStep::Patch { path, change });
    }
    let lost = state.volumes.iter().filter(|volume| volume.deserted.contains(name));
    let objects = lost.filter_map(|volume| state.persistent_volumes.get(owner_of(state, volume)?));
    let claims = BTreeSet::from_iter(objects.map(|object| claim_path(&object["spec"]["claimRef"])));
    let node = name.to_owned();
    (!claims.is_empty()).then_some(StorageStep::Desert { node, claims })
}

fn is_waiting(claim: &Value) -> bool {
    text(&claim["spec"]["volumeName"]).is_empty() && claim["metadata"]["deletionTimestamp"].is_null()
}

/// Returns the name of the PersistentVolume that a volume's record names, if that exists and uses the volume.
fn owner_of<'a>(state: &StorageState, volume: &'a ListedVolume) -> Option<&'a str> {
    let name = &volume.binding.as_ref()?.persistent_volume;
    (handle_of(state.persistent_volumes.get(name)?)? == volume.handle).then_some(name)
}

/// A bad claim is reported at once. A good one waits for its first Pod.
fn for_claim(state: &StorageState, claim: &Arc<Value>) -> Option<StorageStep> {
    let annotations = &claim["metadata"]["annotations"];
    // Upstream still prefers this annotation to the field.
    let class = annotations["volume.beta.kubernetes.io/storage-class"].as_str();
    let class = state
        .classes
        .get(class.or(claim["spec"]["storageClassName"].as_str())?)?;
    if class["provisioner"] != DRIVER || state.persistent_volumes.contains_key(&claims::volume_name(claim)) {
        return None;
    }
    let validated = match state.is_enabled {
        true => claims::validate(claim, class),
        false => Err(ClaimRefusal::SwitchedOff),
    };
    Some(match validated {
        Ok(volume) => StorageStep::Provision {
            claim: claim.clone(),
            node: annotations[SELECTED_NODE].as_str()?.to_owned(),
            volume: Box::new(volume),
        },
        Err(refusal) => StorageStep::Warn {
            object: claim.clone(),
            reason: "ProvisioningFailed",
            message: refusal.to_string(),
        },
    })
}

fn for_persistent_volume(
    state: &StorageState,
    object: &Arc<Value>,
    volume: Option<&ListedVolume>,
) -> Option<StorageStep> {
    let (name, spec) = (name_of(object), &object["spec"]);
    let owner = volume.and_then(|volume| owner_of(state, volume));
    if is_reclaimable(object) {
        // Another one that names the volume takes it over.
        let is_shared = |handle: &VolumeHandle| {
            let mut others = state.persistent_volumes.values().filter(|other| name_of(other) != name);
            others.any(|other| !is_reclaimable(other) && handle_of(other).as_ref() == Some(handle))
        };
        return state.is_enabled.then(|| StorageStep::Reclaim {
            persistent_volume: object.clone(),
            data: handle_of(object).filter(|handle| owner == Some(name) && !is_shared(handle)),
        });
    }
    // A copy of an old object names a claim that does not exist, and goes from `Pending` to `Released`. It must not
    // become the owner of the data in between.
    if !matches!(text(&object["status"]["phase"]), "Available" | "Bound") {
        return None;
    }
    let warn = |reason, message| {
        let object = object.clone();
        Some(StorageStep::Warn {
            object,
            reason,
            message,
        })
    };
    let handle = text(&spec["csi"]["volumeHandle"]);
    let Some(volume) = volume else {
        let remedy = "restore it with `revoada volume restore`, or delete this PersistentVolume";
        return warn(
            "VolumeMissing",
            format!("the cluster has no volume {handle:?}: {remedy}"),
        );
    };
    if let Some(owner) = owner.filter(|owner| *owner != name) {
        let message = format!("the volume {handle} belongs to the PersistentVolume {owner}: delete one of the two");
        return warn("VolumeTaken", message);
    }
    let binding = VolumeBinding {
        persistent_volume: name.to_owned(),
        claim: text(&spec["claimRef"]["name"]).to_owned(),
    };
    let claim = format!("{}/{}", text(&spec["claimRef"]["namespace"]), binding.claim);
    let claim = (state.claims.get(&claim)).filter(|claim| claim["spec"]["volumeName"] == name);
    if spec["nodeAffinity"].is_null() {
        Some(StorageStep::Patch {
            path: format!("{PERSISTENT_VOLUMES}/{name}"),
            change: json!({"spec": {"nodeAffinity": labels::affinity_of(name)}}),
        })
    } else if let Some(claim) = claim
        && let Some(change) = fence_patch(claim, volume)
    {
        let path = claim_path(&claim["metadata"]);
        Some(StorageStep::Patch { path, change })
    } else {
        let handle = volume.handle.clone();
        (volume.binding.as_ref() != Some(&binding)).then_some(StorageStep::Bind { handle, binding })
    }
}

#[cfg(test)]
mod tests;
