//! The registry of an untrusted node, which stores nothing and forwards each request to a trusted one.
//!
//! The trusted node decides by the allocations that the leader has placed on the asking one. Rejected: giving untrusted nodes
//! blobs by their hashes. A hash is no secret, so they would get every image whose manifest they have ever seen.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method, Uri, header};
use axum::response::{IntoResponse as _, Response};
use futures::future::BoxFuture;
use revoada_core::Digest;
use revoada_core::declaration::UpstreamRegistry;
use revoada_jobs::JobsService;
use revoada_registry::{ImageRegistry, RegistryCode, RegistryError};
use revoada_rpc::{AskingNode, NodeRpc};
use tokio_util::sync::CancellationToken;

use super::image_names::needed;
use super::listener;
use crate::options::NodeOptions;

/// The prefix of the forwarded requests.
const FORWARDED_PATH: &str = "/content/registry";
/// Carries the client's `Host`, in whose place HTTP/2 has the authority of the link.
const HOST_HEADER: HeaderName = HeaderName::from_static("x-revoada-host");
/// The other headers of a client that a trusted node receives.
const FORWARDED_HEADERS: [HeaderName; 6] = [
    header::ACCEPT,
    header::AUTHORIZATION,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::RANGE,
    header::USER_AGENT,
];

fn unavailable(why: impl std::fmt::Display) -> Response {
    let message = format!("this untrusted node cannot get images from the cluster now: {why}");
    RegistryError::new(RegistryCode::Unavailable, message).into_response()
}

/// Returns the task that serves the registry of an untrusted node until `stop`.
pub(crate) fn forward_registry(
    options: &NodeOptions,
    cluster: Digest,
    rpc: &NodeRpc,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let address = options.config.registry.clone().unwrap_or_default().address();
    let (origins, rpc) = (options.listener_origins(), rpc.clone());
    let answer: listener::RegistryHandler =
        Arc::new(move |client, request| Box::pin(forward(rpc.clone(), client, request)));
    Box::pin(async move {
        if let Some(address) = address {
            // Open connections end with this task, also when the node goes on as a trusted one.
            let stop = stop.child_token();
            let _ends_connections = stop.clone().drop_guard();
            listener::serve(address, cluster, &origins, answer, stop).await;
        }
    })
}

/// No body is forwarded: pulls have none, and the trusted node refuses everything else.
async fn forward(rpc: NodeRpc, client: listener::LoopbackClient, request: Request) -> Response {
    if !client.is_own_account {
        let why = "an untrusted node serves images only to root and to its own user: use a trusted node";
        return RegistryError::new(RegistryCode::Denied, why).into_response();
    }
    let (mut parts, _) = request.into_parts();
    let mut headers = HeaderMap::new();
    for (name, value) in parts
        .headers
        .iter()
        .filter(|(name, _)| FORWARDED_HEADERS.contains(name))
    {
        headers.append(name, value.clone());
    }
    headers.extend(parts.headers.remove(header::HOST).map(|host| (HOST_HEADER, host)));
    let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
    parts.uri = format!("{FORWARDED_PATH}{path}").parse().unwrap_or_default();
    parts.headers = headers;
    parts.extensions.clear();
    let mut request = || Request::from_parts(parts.clone(), Body::empty());
    Box::pin(rpc.ask_trusted(&mut request))
        .await
        .unwrap_or_else(unavailable)
}

/// The registry of a trusted node, as it answers for the work of untrusted ones.
#[derive(Clone)]
pub(super) struct WorkRegistry {
    pub registry: ImageRegistry,
    pub jobs: JobsService,
    pub upstreams: Vec<UpstreamRegistry>,
}

impl WorkRegistry {
    /// Answers from now on, until the node stops.
    pub fn register(self, rpc: &NodeRpc) {
        let handler =
            move |node, request| -> BoxFuture<'static, Response> { Box::pin(self.clone().answer(node, request)) };
        rpc.route(FORWARDED_PATH, Arc::new(handler));
    }

    async fn answer(self, node: AskingNode, request: Request) -> Response {
        let (mut parts, _) = request.into_parts();
        let is_head = parts.method == Method::HEAD;
        let path = parts
            .uri
            .path_and_query()
            .and_then(|path| path.as_str().strip_prefix(FORWARDED_PATH));
        parts.uri = path.and_then(|path| path.parse::<Uri>().ok()).unwrap_or_default();
        let host = parts.headers.remove(HOST_HEADER);
        parts.headers.extend(host.map(|host| (header::HOST, host)));
        let mut response = Box::pin(self.answer_pull(&node, Request::from_parts(parts, Body::empty()))).await;
        // HTTP/1 would do both by itself.
        if let Some(bytes) = response.body().size_hint().exact() {
            response
                .headers_mut()
                .entry(header::CONTENT_LENGTH)
                .or_insert(bytes.into());
        }
        response.map(|body| if is_head { Body::empty() } else { body })
    }

    async fn answer_pull(&self, node: &AskingNode, request: Request) -> Response {
        let names = match self.jobs.images_of(node.id).await {
            Ok(names) => names,
            Err(error) => return unavailable(error),
        };
        let images: Vec<_> = names.iter().filter_map(|name| needed(name, &self.upstreams)).collect();
        self.registry
            .answer_for_work(&node.standing.name, &images, request)
            .await
    }
}
