//! Questions about the volumes of relative mounts: what deploys have put there.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::Method;
use futures::future::join_all;
use revoada_core::access::AccessVerb;
use revoada_scheduler::{
    DeployedFiles, EngineCopy, NamespacedName, VolumeRecord, VolumeStatus, WorkNode, WorkNodeStatus, WorkState,
};
use serde_json::json;

use crate::call::{NomadAnswer, NomadCall, read_body};
use crate::limits::{DEPLOYED_FILES_BYTES_MAX, DEPLOYED_FILES_WAIT_MAX};
use crate::permission::{NomadPermission, VOLUME_CONTENT};
use crate::transfer_runner::ask_about;

/// Asks the node of a volume; none if that cannot tell now.
async fn files_in(call: &NomadCall, state: &WorkState, record: &VolumeRecord) -> Option<DeployedFiles> {
    let node = state.get::<WorkNode>(&record.key.node);
    let copy = EngineCopy {
        node: node.filter(|node| node.status == WorkNodeStatus::Ready)?.id,
        node_name: record.node_name.clone(),
        engine_name: record.engine_name.clone(),
    };
    let asking = async {
        let asked = ask_about(call.cluster(), &copy, Method::GET, "deployed-files", Body::empty());
        let answer = asked.await.ok()?;
        let json = read_body(answer, DEPLOYED_FILES_BYTES_MAX).await.ok()?;
        serde_json::from_slice::<DeployedFiles>(&json).ok()
    };
    tokio::time::timeout(DEPLOYED_FILES_WAIT_MAX, asking).await.ok()?
}

/// Answers with the [`DeployedFiles`] of a volume, or with null if its node cannot tell.
pub(crate) async fn files(call: &mut NomadCall, name: &str) -> NomadAnswer {
    let volume = call.key_to_change(name)?;
    call.require(NomadPermission::on_volume(AccessVerb::Get, VOLUME_CONTENT, &volume))
        .await?;
    let state = call.newest().await?;
    let record = state.find_volume(&volume.namespace, name, call.query.get("node"))?;
    let found = files_in(call, &state, record).await;
    Ok(call.json(&json!(found)))
}

/// Returns the volumes of a job's relative mounts that are known to hold nothing but the files of deploys.
pub(crate) async fn untouched_volumes(call: &NomadCall, job: &NamespacedName) -> BTreeSet<String> {
    let state = call.committed();
    let newest = state.newest_version(job);
    let names = newest.map(|newest| newest.job.deployed_volumes()).unwrap_or_default();
    let mut records = Vec::new();
    for name in &names {
        records.extend(state.volumes_named(&job.namespace, name));
    }
    records.retain(|record| record.status == VolumeStatus::Active);
    let mut questions = Vec::new();
    for record in &records {
        questions.push(files_in(call, &state, record));
    }
    let answers = join_all(questions).await;
    // A global service has one on each node.
    let mut untouched: BTreeSet<String> = records.iter().map(|record| record.key.name.clone()).collect();
    for (record, files) in records.iter().zip(answers) {
        if files.is_none_or(|files| files.is_touched) {
            untouched.remove(&record.key.name);
        }
    }
    untouched
}
