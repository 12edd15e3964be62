//! The checks of the nodes' machines: for `revoada doctor`, and before a volume moves.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::Request;
use futures::StreamExt as _;
use revoada_core::access::AccessVerb;
use revoada_core::access::cluster_resource::NODES;
use revoada_scheduler::{
    MachineCheck, MachineCheckState, MachineReport, WorkId, WorkNode, WorkNodeStatus, WorkRefused,
};
use serde_json::json;

use crate::call::{NomadAnswer, NomadCall, ask, with_index};
use crate::limits::{ENGINE_CHECK_WAIT_MAX, ENGINE_REPORT_WAIT_MAX, MACHINE_CHECKS_NODES_MAX, MACHINE_CHECKS_WAIT_MAX};
use crate::permission::NomadPermission;
use crate::refusal::NomadRefusal;

async fn ask_node(call: &NomadCall, node: WorkId, query: &str) -> Option<Vec<MachineCheck>> {
    let request = Request::get(format!("/v1/client/machine-checks?{query}"));
    ask(call, node, request.body(Body::empty()).ok()?).await
}

/// Returns true for a node that is up, and of a version that has checks.
fn can_be_asked(node: &WorkNode) -> bool {
    node.status == WorkNodeStatus::Ready && !node.fingerprint.checks().is_empty()
}

/// Lists the recorded checks of all nodes, or of `?node=`. With `?ask=true` it asks the nodes, and with `?repeat=true` they
/// also begin to repeat the checks that have failed.
pub(crate) async fn list(call: &mut NomadCall) -> NomadAnswer {
    call.require(NomadPermission::on_cluster(AccessVerb::Get, NODES))
        .await?;
    let (call, state) = (&*call, call.newest().await?);
    let nodes: Vec<&WorkNode> = match call.query.get("node") {
        Some(name) => vec![crate::read::node_named(&state, name)?],
        None => state
            .all::<WorkNode>()
            .map(|node| &**node)
            .filter(|node| !node.purged)
            .collect(),
    };
    let should_repeat = call.query.flag("repeat")?;
    let should_ask = should_repeat || call.query.flag("ask")?;
    let asked = nodes.iter().filter(|node| should_ask && can_be_asked(node));
    let (asked, query) = (
        Vec::from_iter(asked.map(|node| node.id)),
        &format!("repeat={should_repeat}"),
    );
    let answers = futures::stream::iter(asked).map(|node| async move { (node, ask_node(call, node, query).await) });
    let answers = answers.buffer_unordered(MACHINE_CHECKS_NODES_MAX);
    let mut answers: BTreeMap<_, _> = answers
        .take_until(tokio::time::sleep(MACHINE_CHECKS_WAIT_MAX))
        .collect()
        .await;
    let reports = nodes.into_iter().map(|node| {
        let answer = answers.remove(&node.id).flatten();
        let is_silent = should_ask && can_be_asked(node) && answer.is_none();
        let mut checks = answer.unwrap_or_else(|| node.fingerprint.checks());
        for check in checks.iter_mut().filter(|_| node.witness) {
            *check = MachineCheck::new(&check.name, MachineCheckState::Skipped, "a witness runs no work");
        }
        MachineReport {
            node: node.name.clone(),
            node_id: node.id,
            is_reachable: node.status == WorkNodeStatus::Ready && !is_silent,
            checks,
        }
    });
    let mut reports: Vec<MachineReport> = reports.collect();
    reports.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(with_index(call.json(&json!(reports)), state.index()))
}

/// Brings the record of a node's container engine up to date before a move, and refuses a node that does not answer. The
/// record may be half a minute old, and the services would stop before anybody notices.
pub(crate) async fn confirm_destination(call: &NomadCall, node: &WorkNode) -> Result<(), NomadRefusal> {
    if !can_be_asked(node) {
        return Ok(());
    }
    let query = format!("repeat=true&await={}", MachineCheck::ENGINE);
    let answer = tokio::time::timeout(ENGINE_CHECK_WAIT_MAX, ask_node(call, node.id, &query)).await;
    let name = &node.name;
    let silent = || WorkRefused::Invalid(format!("the node {name} or its container engine is not responding"));
    let mut checks = answer.ok().flatten().ok_or_else(silent)?.into_iter();
    let Some(engine) = checks.find(|check| check.name == MachineCheck::ENGINE) else {
        return Ok(());
    };
    let mut states = call.cluster().states();
    let is_recorded = states.wait_for(|state| {
        let recorded = state
            .get::<WorkNode>(&node.id)
            .and_then(|node| node.fingerprint.check(&engine.name));
        recorded.is_none_or(|recorded| recorded.state == engine.state)
    });
    if tokio::time::timeout(ENGINE_REPORT_WAIT_MAX, is_recorded).await.is_err() && engine.has_failed() {
        return Err(silent().into());
    }
    Ok(())
}
