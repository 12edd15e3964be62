//! The routes of volumes, below `/v1/revoada/`, because Nomad's own are those of CSI.

mod conversions;
pub(crate) mod creation;
pub(crate) mod deployed;
mod mirror_questions;
pub(crate) mod mirror_switch;
pub(crate) mod mirrors;
pub(crate) mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use futures::StreamExt as _;
use revoada_core::access::AccessVerb;
use revoada_scheduler::{
    NamespacedName, VolumeAdoption, VolumeCommand, VolumeRecord, VolumeSizes, VolumeSummary, WorkCommand, WorkId,
    WorkNodeStatus, WorkState,
};
use serde_json::json;

use crate::call::{AuditedChange, NomadAnswer, NomadCall, read_body, with_index};
use crate::limits::{VOLUME_SIZES_BYTES_MAX, VOLUME_SIZES_NODES_MAX, VOLUME_SIZES_WAIT_MAX};
use crate::permission::{NomadPermission, VOLUMES};
use crate::query::ALL_NAMESPACES;
use crate::refusal::NomadRefusal;

/// Names a change of a volume for the audit log, which always has it.
pub(crate) fn audited(verb: &'static str, volume: &NamespacedName) -> AuditedChange {
    AuditedChange::of_cluster(verb, &format!("Volume {}/{}", volume.namespace, volume.name))
}

/// Lists the volumes of a namespace, or of all that the caller may list.
pub(crate) async fn list(call: &mut NomadCall) -> NomadAnswer {
    let in_namespace =
        |namespace: &str| NomadPermission::on_volume(AccessVerb::List, VOLUMES, &NamespacedName::new(namespace, ""));
    let named = Some(call.query.namespace()).filter(|namespace| *namespace != ALL_NAMESPACES);
    let standing = call.require_all(named.map(in_namespace).as_slice()).await?;
    let state = call.newest().await?;
    let listed = state.all::<VolumeRecord>().filter(|volume| {
        call.query.covers(&volume.key.namespace) && in_namespace(&volume.key.namespace).is_granted(&standing)
    });
    answer(call, &state, listed.cloned().collect()).await
}

/// Lists the volumes of one name.
pub(crate) async fn inspect(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let key = call.key_to_change(name)?;
    call.require(NomadPermission::on_volume(AccessVerb::Get, VOLUMES, &key))
        .await?;
    let state = call.newest().await?;
    let found = state.find_volumes(&key.namespace, name, call.query.get("node"))?;
    answer(call, &state, found.into_iter().cloned().collect()).await
}

/// Answers as a deletion would, without deleting.
pub(crate) async fn check_deletion(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let key = call.key_to_change(name)?;
    call.require(NomadPermission::on_volume(AccessVerb::Delete, VOLUMES, &key))
        .await?;
    let state = call.newest().await?;
    let (mut trial, command, now_ns) = (
        WorkState::clone(&state),
        deletion(call, &state, &key)?,
        call.cluster().now_ns(),
    );
    call.server
        .offload(Box::new(move || Ok(trial.execute(command, now_ns)?)))
        .await?;
    Ok(with_index(call.json(&json!({})), state.index()))
}

fn deletion(call: &NomadCall, state: &WorkState, key: &NamespacedName) -> Result<WorkCommand, NomadRefusal> {
    let volume = state.find_volume(&key.namespace, &key.name, call.query.get("node"))?;
    Ok(WorkCommand::Volume(VolumeCommand::Delete(volume.key.clone())))
}

pub(crate) async fn delete(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let key = call.key_to_change(name)?;
    let needed = NomadPermission::on_volume(AccessVerb::Delete, VOLUMES, &key);
    call.authorize(audited("delete", &key), needed).await?;
    let state = call.newest().await?;
    let outcome = call.execute(deletion(call, &state, &key)?).await?;
    call.written(&outcome, json!({}))
}

/// Only an administrator may adopt, because a node's engine has the data of all namespaces, and of other clusters.
pub(crate) async fn adopt(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let key = call.key_to_change(name)?;
    call.authorize(audited("adopt", &key), NomadPermission::everything())
        .await?;
    let parameter = |name: &str| call.query.get(name).map(str::to_owned);
    let adoption = VolumeAdoption {
        volume: key,
        from: parameter("node"),
        to: parameter("to").ok_or_else(|| NomadRefusal::bad_request("the parameter `to` has to name a node"))?,
        engine_name: parameter("engine_name"),
    };
    let outcome = call
        .execute(WorkCommand::Volume(VolumeCommand::Adopt(adoption)))
        .await?;
    call.written(&outcome, json!({}))
}

/// Answers with the summaries of volumes. With `?sizes=true`, it asks their nodes for their sizes.
async fn answer(call: &NomadCall, state: &Arc<WorkState>, volumes: Vec<Arc<VolumeRecord>>) -> NomadAnswer {
    let own = Arc::clone(state);
    let mut summaries = call
        .server
        .offload(Box::new(move || Ok(own.volume_summaries(&volumes))))
        .await?;
    summaries.sort_by(|a, b| (&a.namespace, &a.name, &a.node).cmp(&(&b.namespace, &b.name, &b.node)));
    if call.query.flag("sizes")? {
        add_sizes(call, &mut summaries).await;
        mirror_questions::add_progress(call, &mut summaries).await;
    }
    Ok(with_index(call.json(&json!(summaries)), state.index()))
}

async fn add_sizes(call: &NomadCall, summaries: &mut [VolumeSummary]) {
    let reachable = summaries
        .iter()
        .filter(|volume| volume.node_status == Some(WorkNodeStatus::Ready));
    let nodes: BTreeSet<WorkId> = reachable.map(|volume| volume.node_id).collect();
    let answers = futures::stream::iter(nodes).map(|node| async move { (node, sizes_on(call, node).await) });
    let answers = answers.buffer_unordered(VOLUME_SIZES_NODES_MAX);
    let sizes: BTreeMap<_, _> = answers
        .take_until(tokio::time::sleep(VOLUME_SIZES_WAIT_MAX))
        .collect()
        .await;
    for volume in summaries {
        let of_node = sizes.get(&volume.node_id).and_then(Option::as_ref);
        volume.size_bytes = of_node.and_then(|sizes| sizes.get(&volume.engine_name)).copied();
    }
}

async fn sizes_on(call: &NomadCall, node: WorkId) -> Option<VolumeSizes> {
    let request = Request::get("/v1/client/volumes").body(Body::empty()).ok()?;
    let response = call.cluster().ask_agent(node, request).await.ok()?;
    serde_json::from_slice(&read_body(response.into_body(), VOLUME_SIZES_BYTES_MAX).await.ok()?).ok()
}
