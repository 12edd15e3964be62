//! PersistentVolumes that are the cluster's own volumes, without a container image.
//!
//! Each node is the CSI plugin of its kubelet ([`socket`]). The leader does the work of upstream's sidecars: it turns
//! claims into volumes, and labels the nodes that have their data ([`provisioner`]). The data itself is behind
//! [`VolumeStore`].
//!
//! Rejected: local PersistentVolumes. Their node cannot change, and nothing tells the node when to mount.

mod claims;
mod classes;
mod deserted;
mod labels;
mod messages;
mod node_service;
mod plan;
mod pods;
mod provisioner;
pub(crate) mod socket;

use std::sync::Arc;

use serde_json::Value;

use super::listeners::BindSocket;
use super::volume_store::VolumeStore;
use super::{KubernetesHost, leading};

/// The name of the CSI driver, and the provisioner of its classes.
const DRIVER: &str = super::fencing::VOLUME_DRIVER;

/// Serves the volumes of this machine, and those of the cluster while this node leads. Never returns.
pub(super) async fn keep(host: Arc<KubernetesHost>, store: Arc<dyn VolumeStore>, bind: BindSocket) {
    tokio::join!(
        socket::serve(&host, &store, bind),
        pods::delete_displaced(&host, &*store),
        leading::while_leading(&host, |api| provisioner::run(&host, &*store, api)),
    );
}

/// Returns a string of an object; empty if it is absent.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Returns the items of a list; none if it is absent.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
