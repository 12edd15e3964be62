//! The requests between nodes, in JSON.

use std::io;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::StreamExt as _;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_net::http_body::{BodyError, read_within};
use revoada_scheduler::{JobResource, StringMap};
use revoada_store::StoreError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::limits::{DISCARDED_BYTES_MAX, REQUEST_BODY_WAIT_MAX, REQUEST_BYTES_MAX};

/// The paths of the requests.
pub mod path {
    /// A [`Heartbeat`](revoada_failover::Heartbeat), to the leader.
    pub const HEARTBEAT: &str = "/heartbeat";
    /// The stream of the sender's assignment, from the leader.
    pub const ASSIGNMENT: &str = "/assignment";
    /// Asks any member for the leader that it knows.
    pub const LEADER: &str = "/leader";
    /// A [`ResourceJob`](super::ResourceJob), to the leader.
    pub const RESOURCE: &str = "/resource";
    /// The same for a resource that is not stored yet. The leader only says whether it would accept the job.
    pub const RESOURCE_TRIAL: &str = "/resource-trial";
    /// A [`ServicesRequest`](super::ServicesRequest), to the leader.
    pub const SERVICES: &str = "/services";
    /// A [`SecretChange`](super::SecretChange), to the leader.
    pub const SECRET: &str = "/secret";
    /// A Kubernetes Ingress, to the leader.
    pub const INGRESS: &str = "/ingress-resource";
    /// Asks the leader for the node of the allocation in the body, to which the sender may connect directly.
    pub const LOCATE: &str = "/locate";
    /// Asks the leader for the images of the work of the node in the body.
    pub const IMAGES: &str = "/images";
    /// Asks the leader whether the volume in the body exists.
    pub const HAS_VOLUME: &str = "/has-volume";
    /// Prefix of a request of Nomad's API, to the leader.
    pub const API: &str = "/api";
    /// Prefix of a connection to an allocation, which the leader relays.
    pub const RELAY: &str = "/relay";
    /// Start of the paths of an agent.
    pub const AGENT: &str = "/v1/client/";
}

/// The job of a resource that a user has applied. The sender has checked the user's permissions.
#[derive(Debug, Serialize, Deserialize)]
pub struct ResourceJob {
    pub job: revoada_scheduler::JobDocument,
    pub secrets: StringMap,
    pub resource: JobResource,
    pub author: String,
    /// The author has host access. It is determined only for a job with host options or with secrets.
    pub has_host_access: bool,
}

/// A Secret that a user applies. The leader answers whether a job has other values of it.
#[derive(Debug, Serialize, Deserialize)]
pub struct SecretChange {
    /// Its namespace as it is stored, which may be empty.
    pub namespace: String,
    /// Its values, by their keys in the variables of jobs.
    pub values: StringMap,
    pub has_host_access: bool,
    /// The leader only checks it.
    pub is_trial: bool,
}

/// The Services that a user applies. The sender has checked the user's permissions.
#[derive(Debug, Serialize, Deserialize)]
pub struct ServicesRequest {
    pub services: Vec<revoada_scheduler::PodService>,
    /// The leader only checks them.
    pub is_trial: bool,
}

/// The status with which a node that does not lead answers. The body is the leader's key, or `null`.
pub const NOT_LEADER: StatusCode = StatusCode::MISDIRECTED_REQUEST;

/// Answers that this node does not lead. It has done nothing with the request.
pub fn not_leader(leader: Option<NodeId>) -> Response {
    (NOT_LEADER, encode(&leader)).into_response()
}

/// Returns a refusal as Nomad's API does, with its kind for revoada's own commands.
pub fn nomad_refusal(kind: ErrorKind, message: &str) -> Response {
    let (status, message) = match kind {
        ErrorKind::Unauthenticated | ErrorKind::Denied => (StatusCode::FORBIDDEN, "Permission denied"),
        ErrorKind::Invalid => (StatusCode::BAD_REQUEST, message),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, message),
    };
    (status, [("x-revoada-error", kind.name())], message.to_owned()).into_response()
}

/// Reads the leader's refusal of a part of the resources that a user applies.
pub async fn read_refusal(answer: Response) -> StoreError {
    let status = answer.status();
    let why = read_body(answer.into_body()).await.unwrap_or_default();
    let why = String::from_utf8_lossy(&why).into_owned();
    match status {
        StatusCode::BAD_REQUEST => StoreError::invalid(why),
        _ => StoreError::unavailable(why),
    }
}

pub fn encode(message: &impl Serialize) -> Bytes {
    let encoded = serde_json::to_vec(message);
    encoded
        .unwrap_or_else(|_| unreachable!("all keys of maps are strings"))
        .into()
}

pub fn post(path: &'static str, body: Bytes) -> Request {
    let mut request = Request::new(Body::from(body));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(path);
    request
}

/// Reads a whole body, within the limits of size and time.
pub async fn read_body(body: Body) -> io::Result<Bytes> {
    Ok(read_within(body, REQUEST_BYTES_MAX, REQUEST_BODY_WAIT_MAX).await?)
}

/// As [`read_body`], for a user's request. Most clients read no answer before they have sent their whole body, so the rest of
/// one that is too large is read and dropped, up to a limit.
pub async fn read_request_body(mut body: Body) -> io::Result<Bytes> {
    let read = read_within(&mut body, REQUEST_BYTES_MAX, REQUEST_BODY_WAIT_MAX).await;
    if matches!(read, Err(BodyError::TooLarge(_))) {
        let discard = async {
            let (mut chunks, mut bytes) = (body.into_data_stream(), 0);
            while bytes < DISCARDED_BYTES_MAX
                && let Some(Ok(chunk)) = chunks.next().await
            {
                bytes += chunk.len();
            }
        };
        let _ = tokio::time::timeout(REQUEST_BODY_WAIT_MAX, discard).await;
    }
    Ok(read?)
}

pub async fn read_json<T: DeserializeOwned>(body: Body) -> io::Result<T> {
    Ok(serde_json::from_slice(&read_body(body).await?)?)
}

/// Replaces the prefix `from` of a request's path by `to`.
pub fn reroot(uri: &Uri, from: &str, to: &str) -> Uri {
    let rest = uri.path_and_query().map_or("/", |rest| rest.as_str());
    let moved = format!("{to}{}", rest.strip_prefix(from).unwrap_or(rest));
    moved.parse().unwrap_or_default()
}
