//! Logs of the components of a node, for operators. Those of this node are read from its folder, and those of another
//! one are requested from it part by part.

use std::io;
use std::path;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use revoada_attest::NodeId;
use revoada_core::access::{AccessRequest, AccessVerb, cluster_resource};
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_store::access::AuthenticatedCaller;
use revoada_store::admin::kubernetes::KUBERNETES_NODES_PATH;
use revoada_supervise::{LogPart, LogPosition, log_begin, log_part};
use serde::Deserialize;
use tokio::time::sleep;

use super::KubernetesHost;
use super::refusal::refused;

/// Path at which nodes request parts of each other's logs.
const PARTS_PATH: &str = "/v1/kubernetes/logs";

/// Parameters of an operator's request for a log.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
struct ComponentLogQuery {
    /// Maximum number of existing lines; the last ones are returned.
    tail: Option<usize>,
    /// The response continues with lines as they are written.
    #[serde(default)]
    follow: bool,
}

/// Parameters of a request for a part of a log: what follows a position, or the end of the newest file.
#[derive(Debug, Clone, Copy, Deserialize)]
struct LogPartQuery {
    tail: Option<usize>,
    from: Option<u64>,
    #[serde(default)]
    offset: u64,
}

/// Routes for operators.
pub(super) fn routes() -> Router<Arc<KubernetesHost>> {
    Router::new().route(&format!("{KUBERNETES_NODES_PATH}/{{node}}/logs/{{program}}"), get(log))
}

/// Routes for other nodes.
pub(super) fn parts() -> Router<Arc<KubernetesHost>> {
    Router::new().route(&format!("{PARTS_PATH}/{{program}}"), get(part))
}

async fn log(
    State(host): State<Arc<KubernetesHost>>,
    Path((node, program)): Path<(String, String)>,
    Query(wanted): Query<ComponentLogQuery>,
    Extension(caller): Extension<AuthenticatedCaller>,
) -> Response {
    let named = host.consensus.read(|state| {
        let roles = state.roles();
        let by_key = || node.parse().ok().and_then(|id| roles.get(&id));
        roles.by_name(&node).or_else(by_key).map(|record| record.id)
    });
    // Most nodes of a large cluster do not have the log.
    let initial = host.cluster_file.initial_members().iter();
    let mut initial = initial.filter(|(id, member)| member.name == node || id.to_string() == node);
    let Some(node) = named.or_else(|| initial.next().map(|(id, _)| *id)) else {
        return refused(ErrorKind::NotFound, &format!("no node is named {node}"));
    };
    let begin = LogPartQuery {
        tail: wanted.tail,
        from: None,
        offset: 0,
    };
    let first = match host.part(node, &program, begin).await {
        Ok(first) => first,
        Err(refusal) => return refusal,
    };
    let reader = ComponentLogStream {
        node,
        host: host.clone(),
        program,
        follow: wanted.follow,
        at: first.next,
        first: first.bytes,
    };
    let asked = AccessRequest::of_cluster(AccessVerb::Get, cluster_resource::NODE_LOGS);
    let revoked = async move { caller.lost(move |standing| standing.require(&asked)).await };
    let body = Body::from_stream(stream::try_unfold(reader, ComponentLogStream::next).take_until(revoked));
    ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response()
}

/// State of a response that streams a log.
struct ComponentLogStream {
    host: Arc<KubernetesHost>,
    node: NodeId,
    program: String,
    follow: bool,
    at: LogPosition,
    /// Bytes that were read but not sent yet.
    first: Vec<u8>,
}

impl ComponentLogStream {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let first = std::mem::take(&mut self.first);
        if !first.is_empty() {
            return Ok(Some((first.into(), self)));
        }
        loop {
            let asked = LogPartQuery {
                tail: None,
                from: Some(self.at.file),
                offset: self.at.offset,
            };
            let part = self.host.part(self.node, &self.program, asked).await;
            let part = part.map_err(|refusal| io::Error::other(format!("the node answers {}", refusal.status())))?;
            self.at = part.next;
            if !part.bytes.is_empty() {
                return Ok(Some((part.bytes.into(), self)));
            }
            if !self.follow {
                return Ok(None);
            }
            tokio::select! {
                () = self.host.stopping.cancelled() => return Ok(None),
                () = sleep(limits::COMPONENT_LOG_POLL) => {}
            }
        }
    }
}

/// Answers with the position after a part, on a line of its own, and the part.
async fn part(
    State(host): State<Arc<KubernetesHost>>,
    Path(program): Path<String>,
    Query(asked): Query<LogPartQuery>,
) -> Response {
    match host.part_here(program, asked).await {
        Ok(LogPart { bytes, next }) => {
            let next = format!("{} {}\n", next.file, next.offset);
            [next.as_bytes(), &bytes].concat().into_response()
        }
        Err(refusal) => refusal,
    }
}

impl KubernetesHost {
    async fn part(&self, node: NodeId, program: &str, asked: LogPartQuery) -> Result<LogPart, Response> {
        if node == self.me {
            return self.part_here(program.to_owned(), asked).await;
        }
        if !is_name(program) {
            return Err(no_log(program, &[]));
        }
        let which = match (asked.from, asked.tail) {
            (Some(from), _) => format!("?from={from}&offset={}", asked.offset),
            (None, Some(tail)) => format!("?tail={tail}"),
            (None, None) => String::new(),
        };
        let uri = format!("{PARTS_PATH}/{program}{which}");
        let answer = self
            .pass_on(node, &Method::GET, &uri, limits::COMPONENT_PROBE_TIMEOUT)
            .await;
        if answer.status() != StatusCode::OK {
            return Err(answer);
        }
        let body = to_bytes(answer.into_body(), limits::LINK_FRAME_BYTES_MAX).await;
        let part = body.ok().and_then(|body| read_part(&body));
        part.ok_or_else(|| refused(ErrorKind::Unavailable, "the node's response is not a log"))
    }

    async fn part_here(&self, program: String, asked: LogPartQuery) -> Result<LogPart, Response> {
        let folder = self.folder.clone();
        if !is_name(&program) {
            return Err(no_log(&program, &[]));
        }
        let read = move || {
            let log = folder.join(format!("{program}.log"));
            let from = match asked.from {
                Some(file) => Ok(LogPosition {
                    file,
                    offset: asked.offset,
                }),
                None => log_begin(&log, asked.tail),
            };
            let part = from.and_then(|from| log_part(&log, from));
            part.map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => no_log(&program, &programs_with_logs(&folder)),
                _ => refused(
                    ErrorKind::Unavailable,
                    &format!("cannot read {}: {error}", log.display()),
                ),
            })
        };
        let read = tokio::task::spawn_blocking(read).await;
        read.unwrap_or_else(|error| Err(refused(ErrorKind::Unavailable, &error.to_string())))
    }
}

fn read_part(body: &[u8]) -> Option<LogPart> {
    let end = body.iter().position(|byte| *byte == b'\n')?;
    let (file, offset) = std::str::from_utf8(&body[..end]).ok()?.split_once(' ')?;
    Some(LogPart {
        next: LogPosition {
            file: file.parse().ok()?,
            offset: offset.parse().ok()?,
        },
        bytes: body[end + 1..].to_vec(),
    })
}

/// Returns true if this can be the name of a component. Nothing else may become part of a path.
fn is_name(program: &str) -> bool {
    program.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

fn no_log(program: &str, there: &[String]) -> Response {
    let has = match there {
        [] => "it has not run any Kubernetes component".to_owned(),
        there => format!("it has run {}", there.join(", ")),
    };
    refused(ErrorKind::NotFound, &format!("the node has no log of {program}: {has}"))
}

/// Returns the names of the components that have logs in a folder.
pub fn programs_with_logs(folder: &path::Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().to_str()?.strip_suffix(".log").map(str::to_owned));
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}
