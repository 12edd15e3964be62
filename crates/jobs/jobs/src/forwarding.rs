//! Forwards the requests of Nomad's API to the leader, with their callers' credentials.
//!
//! The leader decides about each credential again, so a node with an old copy of the users grants nothing. The node that has
//! the client also does the handshake of a WebSocket, whose bytes then travel in the bodies of an ordinary request.

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures::StreamExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_jobs_api::NomadApi;
use revoada_rpc::{RpcError, RpcLane};
use revoada_scheduler::WorkId;
use revoada_store::access::AuthenticatedCaller;
use tokio::io::{AsyncWriteExt as _, DuplexStream};
use tokio::time::Instant;

use crate::caller::{CALLER_HEADER, ForwardedCaller};
use crate::limits::{LEADER_POLL_INTERVAL, LEADER_WAIT_MAX};
use crate::message::{NOT_LEADER, nomad_refusal, path, read_request_body, reroot};
use crate::service::JobsService;

/// The prefix under which the listeners of the native API serve Nomad's.
pub const NOMAD_PATH: &str = "/v1/nomad";

const NODE_HEADER: &str = "x-revoada-node";
/// The only headers of a client that the leader receives.
const FORWARDED_HEADERS: [header::HeaderName; 2] = [header::ACCEPT, header::CONTENT_TYPE];
/// The ends of the paths that take a WebSocket.
const WEBSOCKET_ROUTES: [&str; 3] = ["/exec", "/run", "/port-forward"];
/// The constant of RFC 6455 §1.3.
const WEBSOCKET_GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The buffer between a client's WebSocket and the request that carries it.
const WEBSOCKET_BUFFER_BYTES: usize = 32 << 10;

impl JobsService {
    /// Answers `/v1/status/leader`, which needs no token.
    pub async fn answer_leader(&self) -> Response {
        let deadline = Instant::now() + LEADER_WAIT_MAX;
        while Instant::now() < deadline {
            if let Some(address) = self.roster().leader().and_then(|leader| self.roster().address(&leader)) {
                return axum::Json(address.to_string()).into_response();
            }
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
        no_leader()
    }

    /// Answers a request of Nomad's API, whose path begins with `/v1/`.
    pub async fn answer(&self, caller: &AuthenticatedCaller, request: Request) -> Response {
        let (mut parts, body) = request.into_parts();
        let upgrade = parts.extensions.remove::<OnUpgrade>();
        let websocket = upgrade.zip(parts.headers.remove(header::SEC_WEBSOCKET_KEY));
        let sent = std::mem::take(&mut parts.headers);
        for name in FORWARDED_HEADERS {
            parts
                .headers
                .extend(sent.get(&name).map(|value| (name.clone(), value.clone())));
        }
        // The cluster keeps only the digests of tokens, and this answer has the token itself.
        if parts.uri.path() == "/v1/acl/token/self" {
            for name in [header::AUTHORIZATION, header::HeaderName::from_static("x-nomad-token")] {
                parts
                    .headers
                    .extend(sent.get(&name).map(|value| (name.clone(), value.clone())));
            }
        }
        let node = WorkId::of_bytes(self.links().me().as_bytes()).to_string().parse().ok();
        for (name, value) in [(CALLER_HEADER, ForwardedCaller::header(caller)), (NODE_HEADER, node)] {
            parts
                .headers
                .extend(value.map(|value| (header::HeaderName::from_static(name), value)));
        }
        parts.extensions.clear();
        parts.uri = reroot(&parts.uri, "", path::API);
        let has_websocket = WEBSOCKET_ROUTES.iter().any(|end| parts.uri.path().ends_with(end));
        if let Some((upgrade, key)) = websocket.filter(|_| has_websocket) {
            return self.open_websocket(&parts, upgrade, &key).await;
        }
        if NomadApi::is_stale_read(&parts.method, &reroot(&parts.uri, path::API, ""))
            && let Some(response) = Box::pin(self.read_stale(caller, &parts)).await
        {
            return response;
        }
        if NomadApi::is_upload(reroot(&parts.uri, path::API, "").path()) {
            // A second attempt has no body, and the import fails.
            let mut body = Some(body);
            let mut request = || Request::from_parts(parts.clone(), body.take().unwrap_or_default());
            return self.ask_leader(&mut request, false).await;
        }
        match read_request_body(body).await {
            Ok(body) => {
                let mut request = || Request::from_parts(parts.clone(), Body::from(body.clone()));
                let is_read = parts.method == Method::GET && !parts.uri.path().ends_with("/gc");
                self.ask_leader(&mut request, is_read).await
            }
            Err(error) => nomad_refusal(ErrorKind::Invalid, &error.to_string()),
        }
    }

    /// Asks the leader once, and otherwise answers from this node's own state; none if it has none.
    async fn read_stale(&self, caller: &AuthenticatedCaller, parts: &Parts) -> Option<Response> {
        let request = Request::from_parts(parts.clone(), Body::empty());
        if let Some(leader) = self.roster().leader()
            && let Ok(response) = self.send_to_leader(leader, request, true).await
            && response.status() != NOT_LEADER
            && !has_lost_lead(&response)
        {
            return Some(response);
        }
        self.answer_stale(caller, parts.clone()).await
    }

    /// Sends a request to the leader, and waits for one if necessary. A request that may have arrived is sent again only if
    /// it `is_repeatable`.
    pub(crate) async fn ask_leader(
        &self,
        request: &mut (dyn FnMut() -> Request + Send),
        is_repeatable: bool,
    ) -> Response {
        let mut deadline = Instant::now() + LEADER_WAIT_MAX;
        while Instant::now() < deadline {
            if let Some(leader) = self.leader() {
                let began = Instant::now();
                match self.send_to_leader(leader, request(), is_repeatable).await {
                    Ok(response) if response.status() != NOT_LEADER && !(is_repeatable && has_lost_lead(&response)) => {
                        return response;
                    }
                    Err(RpcError::Broken(_)) if !is_repeatable => {
                        let message =
                            "the outcome is unknown: the connection to the leader was lost before it responded";
                        return nomad_refusal(ErrorKind::OutcomeUnknown, message);
                    }
                    Err(RpcError::Replaced) => deadline = Instant::now() + LEADER_WAIT_MAX,
                    // A blocking query has had a leader until now.
                    _ if is_repeatable && began.elapsed() > LEADER_WAIT_MAX => {
                        deadline = Instant::now() + LEADER_WAIT_MAX
                    }
                    _ => {}
                }
            }
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
        no_leader()
    }

    /// Sends a request. A repeatable one fails as soon as another node leads, because a machine without power ends no connection.
    async fn send_to_leader(
        &self,
        leader: NodeId,
        request: Request,
        is_repeatable: bool,
    ) -> Result<Response, RpcError> {
        tokio::select! {
            biased;
            () = self.replaced(leader), if is_repeatable => Err(RpcError::Replaced),
            sent = self.links().send(RpcLane::Users, leader, request) => sent,
        }
    }

    async fn open_websocket(&self, parts: &Parts, upgrade: OnUpgrade, key: &HeaderValue) -> Response {
        let mut to_agent = None;
        let mut request = || {
            let (near, far) = tokio::io::duplex(WEBSOCKET_BUFFER_BYTES);
            to_agent = Some(near);
            Request::from_parts(parts.clone(), revoada_agent::body_of(Box::new(far)))
        };
        let response = self.ask_leader(&mut request, false).await;
        let Some(to_agent) = to_agent.filter(|_| response.status() == StatusCode::OK) else {
            return response;
        };
        tokio::spawn(carry_websocket(upgrade, to_agent, response.into_body()));
        let digest = ring::digest::digest(
            &ring::digest::SHA1_FOR_LEGACY_USE_ONLY,
            &[key.as_bytes(), WEBSOCKET_GUID].concat(),
        );
        let headers = [
            (header::CONNECTION, "Upgrade".to_owned()),
            (header::UPGRADE, "websocket".to_owned()),
            (header::SEC_WEBSOCKET_ACCEPT, BASE64_STANDARD.encode(digest)),
        ];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }
}

/// Copies bytes in both directions until the agent's end, or until the client leaves.
async fn carry_websocket(upgrade: OnUpgrade, mut to_agent: DuplexStream, from_agent: Body) {
    let Ok(client) = upgrade.await else { return };
    let (mut from_client, mut to_client) = tokio::io::split(TokioIo::new(client));
    let input = async {
        // The agent may have stopped reading, and still have output on its way.
        if tokio::io::copy(&mut from_client, &mut to_agent).await.is_err() {
            drop(to_agent);
            drop(tokio::io::copy(&mut from_client, &mut tokio::io::sink()).await);
        }
    };
    let output = async {
        let mut chunks = from_agent.into_data_stream();
        while let Some(Ok(chunk)) = chunks.next().await {
            to_client.write_all(&chunk).await?;
            to_client.flush().await?;
        }
        to_client.shutdown().await?;
        // Closing with unread input would reset the connection before the client has read the end.
        tokio::time::sleep(LEADER_WAIT_MAX).await;
        std::io::Result::Ok(())
    };
    tokio::select! {
        () = input => {}
        _ = output => {}
    }
}

fn has_lost_lead(response: &Response) -> bool {
    let kind = response.headers().get("x-revoada-error");
    response.status() == StatusCode::INTERNAL_SERVER_ERROR
        && kind.is_some_and(|kind| kind == ErrorKind::Unavailable.name())
        && response.headers().contains_key(crate::leader::DEPOSED_HEADER)
}

fn no_leader() -> Response {
    nomad_refusal(ErrorKind::Unavailable, "No cluster leader")
}
