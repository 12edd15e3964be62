//! A client of the container runtime, for the few calls of the Container Runtime Interface that a node makes itself.
//!
//! The messages have only the fields that are used, with their numbers in `runtime/v1/api.proto` of k8s.io/cri-api.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use http_body_util::{BodyExt as _, Limited};
use hyper::Request;
use hyper::client::conn::http2::SendRequest;
use hyper::header::{CONTENT_TYPE, TE};
use prost::Message;
use revoada_core::limits;
use revoada_net::http_client::{self, Http2Settings, HttpCause, SentBody};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// The bytes before a gRPC message: a flag for compression, and its length.
const PREFIX_BYTES: usize = 5;
const CONNECTION: Http2Settings = Http2Settings {
    // gRPC servers close a connection that pings more often.
    ping: Duration::from_secs(600),
    stream_window_bytes: 1 << 20,
    connection_window_bytes: 1 << 20,
};
/// The longest time between SIGTERM and SIGKILL for a container, which is upstream's default.
const GRACE_MAX_S: u32 = 30;
/// Time limit of a call.
const CALL_MAX: Duration = Duration::from_secs(GRACE_MAX_S as u64 + 15);
/// The kubelet's annotation of a container with its Pod's `terminationGracePeriodSeconds`.
const GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {
    #[prost(bool, tag = "1")]
    verbose: bool,
}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(btree_map = "string, string", tag = "2")]
    info: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct ListContainersResponse {
    #[prost(message, repeated, tag = "1")]
    containers: Vec<Container>,
}

#[derive(Clone, PartialEq, Message)]
struct Container {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(btree_map = "string, string", tag = "9")]
    annotations: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct StopContainerRequest {
    #[prost(string, tag = "1")]
    container_id: String,
    #[prost(int64, tag = "2")]
    timeout: i64,
}

#[derive(Clone, PartialEq, Message)]
struct ListPodSandboxResponse {
    #[prost(message, repeated, tag = "1")]
    items: Vec<PodSandbox>,
}

/// A Pod in a list, and also the request to stop or to remove it.
#[derive(Clone, PartialEq, Message)]
struct PodSandbox {
    #[prost(string, tag = "1")]
    id: String,
}

/// A call to the container runtime failed.
#[derive(Debug, thiserror::Error)]
#[error("the container runtime failed to {task}")]
pub(super) struct RuntimeCallError {
    task: &'static str,
    source: HttpCause,
}

/// A connection to a container runtime.
pub(super) struct RuntimeClient(SendRequest<SentBody>);

impl RuntimeClient {
    pub async fn connect(socket: &Path) -> Result<Self, RuntimeCallError> {
        let opened = async { Ok(http_client::open_http2(UnixStream::connect(socket).await?, CONNECTION).await?) };
        within_time("accept a connection", opened).await.map(Self)
    }

    /// Returns what the runtime reports about itself. The keys depend on the runtime, and the values are JSON.
    pub async fn info(&self) -> Result<BTreeMap<String, String>, RuntimeCallError> {
        let status = self.call::<StatusResponse>("Status", StatusRequest { verbose: true });
        Ok(within_time("report its status", status).await?.info)
    }

    /// Stops all Pods within their grace periods, and removes them with their containers and network links. One that
    /// fails does not keep the others running.
    pub async fn remove_pods(&self) -> Result<(), RuntimeCallError> {
        let containers = self.call::<ListContainersResponse>("ListContainers", ());
        let containers = within_time("list the containers", containers).await?.containers;
        let stops = containers.into_iter().map(|container| {
            let grace_s = container.annotations.get(GRACE).and_then(|text| text.parse().ok());
            let request = StopContainerRequest {
                container_id: container.id,
                timeout: grace_s.unwrap_or(GRACE_MAX_S).min(GRACE_MAX_S).into(),
            };
            within_time("stop a container", self.call::<()>("StopContainer", request))
        });
        // To stop its Pod kills a container that is left.
        join_all(stops).await;
        let pods = self.call::<ListPodSandboxResponse>("ListPodSandbox", ());
        let pods = within_time("list the Pods", pods).await?.items;
        let removals = pods.into_iter().map(|pod| async move {
            within_time("stop a Pod", self.call::<()>("StopPodSandbox", pod.clone())).await?;
            within_time("remove a Pod", self.call::<()>("RemovePodSandbox", pod)).await
        });
        join_all(removals).await.into_iter().collect()
    }

    async fn call<A: Message + Default>(&self, method: &str, request: impl Message) -> Result<A, HttpCause> {
        let message = request.encode_to_vec();
        let length = u32::try_from(message.len())?.to_be_bytes();
        let request = Request::post(format!("http://localhost/runtime.v1.RuntimeService/{method}"))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(SentBody::whole([&[0][..], &length, &message].concat().into()))?;
        let (head, body) = self.0.clone().send_request(request).await?.into_parts();
        let body = Limited::new(body, limits::KUBERNETES_ANSWER_BYTES_MAX)
            .collect()
            .await?;
        // A call that fails at once has its status in the head.
        let outcome = body.trailers().unwrap_or(&head.headers);
        let field = |name| outcome.get(name).and_then(|value| value.to_str().ok());
        if field("grpc-status") != Some("0") {
            return Err(field("grpc-message").unwrap_or("it does not speak gRPC").into());
        }
        Ok(A::decode(body.to_bytes().get(PREFIX_BYTES..).unwrap_or_default())?)
    }
}

async fn within_time<T>(
    task: &'static str,
    call: impl Future<Output = Result<T, HttpCause>>,
) -> Result<T, RuntimeCallError> {
    let answer = timeout(CALL_MAX, call).await.unwrap_or_else(|late| Err(late.into()));
    answer.map_err(|source| RuntimeCallError { task, source })
}
