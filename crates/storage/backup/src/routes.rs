//! The way of an operation: from the native API of any node to the leader, and back as lines of JSON.
//!
//! The native API lets only administrators reach these routes, except `new-host-paths`, which needs host access.
//! An operation goes on if its client leaves.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Router};
use bytes::Bytes;
use futures::stream;
use revoada_core::access::{AccessRequest, AccessVerb, GROUP, HOST_ACCESS};
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_net::http_body::read_within;
use revoada_node::leadership::LeaderTerm;
use revoada_rpc::RpcLane;
use revoada_store::access::AuthenticatedCaller;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::error::to_json;
use crate::node::{BackupNode, LEADER_POLL_INTERVAL, LEADER_WAIT_MAX, ProgressReporter};
use crate::records::BackupRecords;
use crate::{BackupEvent, BackupFailure, NewHostPaths};

/// The prefix of all calls between nodes.
const PREFIX: &str = "/backup/";
/// The prefix of an operation, to the leader.
const OPERATION: &str = "/backup/operation/";
/// The path of a [`NodeProbe`](crate::node_probe::NodeProbe).
pub(crate) const PROBE: &str = "/backup/probe";
const OPERATIONS: &[&str] = &[
    "setup",
    "disable",
    "password",
    "passwords",
    "now",
    "now-job",
    "check",
    "list",
    "inspect",
    "host-paths",
    "new-host-paths",
    "restore",
    "restore-volume",
    "restore-job",
];
/// The largest request, and the longest wait for it.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256 << 10;
pub(crate) const MESSAGE_WAIT_MAX: Duration = Duration::from_secs(10);
/// The interval between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which an answer is held back, so that an early failure gets its status and its line in the audit log.
const EARLY_FAILURE_WAIT: Duration = Duration::from_secs(2);

type RunningOperation = JoinHandle<Result<Value, BackupFailure>>;

impl IntoResponse for BackupFailure {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.kind.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, axum::Json(json!({ "error": self }))).into_response()
    }
}

pub(crate) fn of_api(node: Arc<BackupNode>) -> Router {
    Router::new()
        .route("/v1/backup/{operation}", post(forward))
        .with_state(node)
}

/// Makes a request for another node.
pub(crate) fn request_to(path: &str, body: impl Into<Body>) -> Result<Request, BackupFailure> {
    let request = Request::post(path).body(body.into());
    request.map_err(|error| BackupFailure::invalid(error.to_string()))
}

async fn read_body(body: Body) -> Result<Bytes, BackupFailure> {
    let read = read_within(body, MESSAGE_BYTES_MAX, MESSAGE_WAIT_MAX).await;
    read.map_err(|error| BackupFailure::invalid(ErrorChain(&error).to_string()))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, BackupFailure> {
    // The parser's own message could quote a credential.
    let invalid = |error: serde_json::Error| {
        format!(
            "the request is not valid at line {}, column {}",
            error.line(),
            error.column()
        )
    };
    serde_json::from_slice(body).map_err(|error| BackupFailure::invalid(invalid(error)))
}

async fn forward(
    State(node): State<Arc<BackupNode>>,
    Path(operation): Path<String>,
    Extension(caller): Extension<AuthenticatedCaller>,
    body: Body,
) -> Result<Response, BackupFailure> {
    if !OPERATIONS.contains(&operation.as_str()) {
        return Err(BackupFailure::new(
            ErrorKind::NotFound,
            format!("there is no operation {operation:.40?}"),
        ));
    }
    let (body, deadline) = (read_body(body).await?, Instant::now() + LEADER_WAIT_MAX);
    if operation == "new-host-paths" {
        let NewHostPaths { job, .. } = parse(&body)?;
        let needed = AccessRequest {
            verb: AccessVerb::Create,
            group: GROUP,
            resource: HOST_ACCESS,
            namespace: &job.namespace,
            name: "",
        };
        caller.require(&needed).await?;
    }
    while Instant::now() < deadline {
        if let Some(leader) = node.parts.roster.leader() {
            let request = request_to(&format!("{OPERATION}{operation}"), body.clone())?;
            let answer = node.rpc.send(RpcLane::Users, leader, request).await.map_err(|error| {
                BackupFailure::unavailable(format!("the leader does not answer: {}", ErrorChain(&error)))
            })?;
            if answer.headers().contains_key(header::CONTENT_TYPE) && answer.status() != StatusCode::MISDIRECTED_REQUEST
            {
                return Ok(answer);
            } else if answer.status() != StatusCode::MISDIRECTED_REQUEST {
                let message = "the leader runs a version without such backups: upgrade all nodes";
                return Err(BackupFailure::new(ErrorKind::Unsupported, message));
            }
        }
        tokio::time::sleep(LEADER_POLL_INTERVAL).await;
    }
    Err(BackupFailure::unavailable(
        "the cluster has no leader; see `revoada status`",
    ))
}

/// Answers the calls of trusted nodes.
pub(crate) fn answer_nodes(node: &Arc<BackupNode>) {
    let own = Arc::clone(node);
    let handler: revoada_rpc::RpcHandler = Arc::new(move |asking, request| {
        let node = Arc::clone(&own);
        Box::pin(async move {
            if !asking.standing.trusted {
                return StatusCode::FORBIDDEN.into_response();
            }
            answer(node, request).await.into_response()
        })
    });
    node.rpc.route(PREFIX, handler);
}

async fn answer(node: Arc<BackupNode>, request: Request) -> Result<Response, BackupFailure> {
    let (head, body) = request.into_parts();
    let body = read_body(body).await?;
    let Some(operation) = head.uri.path().strip_prefix(OPERATION).map(str::to_owned) else {
        return Ok(axum::Json(node.answer_probe(parse(&body)?).await).into_response());
    };
    let Some(term) = node.leadership.term() else {
        return Ok(StatusCode::MISDIRECTED_REQUEST.into_response());
    };
    let progress = ProgressReporter::default();
    let steps = progress.0.subscribe();
    let mut running = tokio::spawn(async move {
        let operation = Box::pin(run(&node, &term, &operation, &body, &progress));
        node.run_in(&term, operation).await
    });
    let line = |event: &BackupEvent| [to_json(event), b"\n".to_vec()].concat();
    let body = match end_within(&mut running, EARLY_FAILURE_WAIT).await {
        Some(BackupEvent::Failed(failure)) => return Err(failure),
        Some(done) => Body::from(line(&done)),
        None => Body::from_stream(stream::unfold(Some((running, steps)), move |open| async move {
            let (mut running, steps) = open?;
            Some(match end_within(&mut running, PROGRESS_INTERVAL).await {
                Some(end) => (Ok::<_, Infallible>(line(&end)), None),
                None => {
                    let progress = BackupEvent::Progress(steps.borrow().clone());
                    (Ok(line(&progress)), Some((running, steps)))
                }
            })
        })),
    };
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

async fn end_within(running: &mut RunningOperation, limit: Duration) -> Option<BackupEvent> {
    Some(match timeout(limit, running).await.ok()? {
        Ok(Ok(result)) => BackupEvent::Done(result),
        Ok(Err(failure)) => BackupEvent::Failed(failure),
        Err(error) => BackupEvent::Failed(BackupFailure::new(ErrorKind::OutcomeUnknown, error.to_string())),
    })
}

async fn run(
    node: &BackupNode,
    term: &LeaderTerm,
    operation: &str,
    body: &[u8],
    progress: &ProgressReporter,
) -> Result<Value, BackupFailure> {
    let _turn = match operation {
        "password" | "passwords" | "list" | "inspect" | "host-paths" | "new-host-paths" => None,
        _ => Some(node.take_turn(progress).await),
    };
    progress.step("opening the repository");
    Ok(match operation {
        "setup" => json!(Box::pin(node.set_up(term, parse(body)?, progress)).await?),
        "disable" => json!(Box::pin(node.disable(term)).await?),
        "passwords" => json!(BackupRecords::read(&*node.keyspace).await?.passwords()),
        "password" => json!(BackupRecords::read(&*node.keyspace).await?.own_repository()?.password),
        "now" => json!(Box::pin(node.back_up(term, None, progress)).await?),
        "now-job" => json!(Box::pin(node.back_up_job(term, parse(body)?, progress)).await?),
        "check" => json!(Box::pin(node.check(term, progress)).await?),
        "list" => json!(Box::pin(node.list(parse(body)?)).await?),
        "inspect" => json!(Box::pin(node.inspect(parse(body)?)).await?),
        "host-paths" => json!(Box::pin(node.host_path_sizes(None, progress)).await?),
        "new-host-paths" => json!(Box::pin(node.host_path_sizes(Some(parse(body)?), progress)).await?),
        "restore" => json!(Box::pin(node.restore_cluster(term, parse(body)?, progress)).await?),
        "restore-volume" => json!(Box::pin(node.restore_volume(parse(body)?, progress)).await?),
        "restore-job" => json!(Box::pin(node.restore_job(parse(body)?, progress)).await?),
        _ => {
            return Err(BackupFailure::new(
                ErrorKind::Unsupported,
                "the leader does not know this operation",
            ));
        }
    })
}
