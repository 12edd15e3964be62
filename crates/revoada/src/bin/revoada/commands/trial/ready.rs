//! Waits until a cluster on this machine can commit a write.

use std::time::Duration;

use futures::future::join_all;
use revoada::client::message::ListResources;
use revoada::client::{Client, ClientError};
use revoada_core::error::ErrorKind;
use revoada_core::payloads::{KUBE_APISERVER, ProgramState};
use revoada_store::admin::{ClusterStatus, NodeStatus, QuorumState};
use tokio::time::Instant;

use super::process::has_not_booted;
use crate::connect::{CandidateNode, CommandContext, RespondingNode, probe};
use crate::failure::CliError;
use crate::local::process::LocalNodeProcess;
use crate::local::spawn::log_tail;
use crate::local::trial::folder::LocalClusterFolder;
use crate::local::trial::record::LocalClusterRecord;
use crate::node_client::{NodeProbeFailure, on_one_line, options};

/// Time limit for a node to report why it could not start.
const START_ERROR_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for reaching a backend that is another system, once the cluster is bootstrapped.
const BACKEND_LIMIT: Duration = Duration::from_secs(10);
/// Polling interval.
const PAUSE: Duration = Duration::from_millis(20);

/// Waits until a write can be committed, for `limit` at most; fails sooner if no node is left that could do so.
pub async fn wait(
    context: &CommandContext,
    folder: &LocalClusterFolder,
    record: &LocalClusterRecord,
    limit: Duration,
) -> Result<ClusterStatus, CliError> {
    let deadline = Instant::now() + limit;
    let candidates = context.candidates()?;
    let serves_kubernetes = record.nodes.iter().any(|node| node.kubernetes.is_some());
    let mut bootstrapped = None;
    loop {
        let why = match probe(&candidates).await {
            Ok(RespondingNode { client, status }) => match is_ready(&client, &status).await {
                // With a Kubernetes, one of its API servers has to be ready too.
                Ok(true) if serves_kubernetes && !has_api(&status) => unready_components(&status),
                Ok(true) => {
                    let since = *bootstrapped.get_or_insert_with(Instant::now);
                    let is_reached = status.backend.as_ref().is_none_or(|backend| backend.ok);
                    if is_reached || since.elapsed() >= BACKEND_LIMIT {
                        return Ok(status);
                    }
                    Vec::new()
                }
                Ok(false) => vec![status.cluster.state.sentence().to_owned()],
                Err(error) => vec![error.to_string()],
            },
            Err(failures) => {
                let why = failures
                    .iter()
                    .map(|NodeProbeFailure { name, error }| describe(folder, name, error))
                    .collect();
                let hopeless = failures.iter().all(|NodeProbeFailure { name, error }| {
                    has_not_booted(error) || LocalNodeProcess::find(folder, name).is_none()
                });
                // A process that has just begun has no socket yet, and is found by its pid.
                if hopeless && !failures.is_empty() {
                    return Err(not_ready(folder, record, "no node could start".to_owned(), why));
                }
                why
            }
        };
        if Instant::now() >= deadline {
            let what = match serves_kubernetes {
                true => "no Kubernetes API server was ready",
                false => "no write could be committed",
            };
            let message = format!("{what} within {} s", limit.as_secs());
            let errors = start_errors(folder, &candidates).await;
            return Err(not_ready(folder, record, message, [why, errors].concat()));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the errors of the nodes that could not start or have exited. The nodes that wait for them do not know these.
async fn start_errors(folder: &LocalClusterFolder, candidates: &[CandidateNode]) -> Vec<String> {
    let asked = candidates.iter().map(async |CandidateNode { name, endpoint }| {
        let client = Client::new(endpoint.clone(), options()).ok()?;
        let answer = tokio::time::timeout(START_ERROR_TIMEOUT, client.status()).await.ok()?;
        let error = answer.err()?;
        let has_failed = has_not_booted(&error) || LocalNodeProcess::find(folder, name).is_none();
        has_failed.then(|| describe(folder, name, &error))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Returns true if a write can be committed: there is a leader, and a majority confirms it for a linearizable read.
/// With resources in another system, a bootstrapped cluster is enough: its status reports the state of that system.
async fn is_ready(client: &Client, status: &ClusterStatus) -> Result<bool, ClientError> {
    if status.cluster.state != QuorumState::Formed || status.cluster.leader.is_none() {
        return Ok(false);
    }
    if status.backend.is_some() {
        return Ok(true);
    }
    let request = ListResources {
        kind: "ConfigMap".to_owned(),
        namespace: Some(String::new()),
        limit: Some(1),
        ..ListResources::default()
    };
    client.list(&request).await.map(|_| true)
}

fn has_api(status: &ClusterStatus) -> bool {
    let mut programs = status.nodes.iter().flat_map(|node| &node.programs);
    programs.any(|seen| seen.name == KUBE_APISERVER && seen.state == ProgramState::Ready)
}

/// Lists the components that are not ready, as the nodes report them.
fn unready_components(status: &ClusterStatus) -> Vec<String> {
    let of_node = |node: &NodeStatus| {
        let unready = node.programs.iter().filter(|seen| seen.state != ProgramState::Ready);
        let unready_components =
            unready.map(|seen| format!("{}: {} is {}: {}", node.name, seen.name, seen.state, seen.detail));
        unready_components.collect::<Vec<_>>()
    };
    status.nodes.iter().flat_map(of_node).collect()
}

fn describe(folder: &LocalClusterFolder, name: &str, error: &ClientError) -> String {
    if LocalNodeProcess::find(folder, name).is_none() {
        let tail = log_tail(&folder.log(name));
        let last_line = tail.last().map_or_else(String::new, |line| format!(": {line}"));
        return format!("{name} has exited{last_line}");
    }
    format!("{name}: {}", on_one_line(error))
}

fn not_ready(folder: &LocalClusterFolder, record: &LocalClusterRecord, message: String, why: Vec<String>) -> CliError {
    let mut error = CliError::new(ErrorKind::Unavailable, message);
    error.failure.causes = why;
    let running = record
        .nodes
        .iter()
        .filter(|node| LocalNodeProcess::find(folder, &node.name).is_some())
        .count();
    error.hint(format!(
        "{running} of {} nodes are running (`revoada down` stops them); their logs are {}/NAME/node.log",
        record.nodes.len(),
        folder.nodes().display()
    ))
}
