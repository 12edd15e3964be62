//! The socket by which the kubelet finds this node's CSI plugin, and calls it.
//!
//! The kubelet registers each socket that appears in its folder `plugins_registry`, and all of them again when it
//! restarts. One socket serves both the registration and the CSI services.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use revoada_core::limits;
use revoada_net::listener::Connections;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic_prost::ProstCodec;

use super::messages::{GetPluginInfoResponse, NodeGetInfoResponse, PluginInfo, RegistrationStatus};
use super::{DRIVER, classes, node_service};
use crate::api::KubernetesClient;
use crate::listeners::{self, BindSocket};
use crate::volume_store::VolumeStore;
use crate::{KubernetesHost, in_full, machine};

/// The `@` matters. The kubelet's registration sends the escaped path as the authority of its requests, and hyper accepts
/// escapes only in the part before an `@` (RFC 3986 §3.2.1).
pub(crate) const SOCKET: &str = "/var/lib/kubelet/plugins_registry/csi@volumes.revoada.dev.sock";
/// Names of the conditions that report that the socket is not open, and that the kubelet has not accepted it.
const CONDITION: &str = "volume-socket";
const REGISTRATION: &str = "volume-driver";
/// The kubelet opens a connection for each call.
const CONNECTIONS_MAX: usize = 512;
/// Interval at which a node checks if volumes were ever switched on, while they are off.
const DRIVER_POLL: Duration = Duration::from_secs(30);

/// Serves the socket, once this machine has a kubelet and the cluster has volumes. Never returns.
pub(super) async fn serve(host: &Arc<KubernetesHost>, store: &Arc<dyn VolumeStore>, bind: BindSocket) {
    let socket = Path::new(SOCKET);
    loop {
        until_needed(host, socket).await;
        let listener = listeners::open(host, CONDITION, || {
            bind(socket).map_err(|error| format!("Pods on this node cannot mount volumes: {}", in_full(&*error)))
        })
        .await;
        let deleted = async {
            while socket.exists() {
                sleep(limits::KUBERNETES_NODES_POLL).await;
            }
        };
        tokio::select! {
            () = accept(listener, host, store) => {}
            () = deleted => {}
        }
    }
}

/// Waits until the socket is needed. The volumes that exist can still be mounted after they were switched off.
async fn until_needed(host: &KubernetesHost, socket: &Path) {
    let has_driver = async || match KubernetesClient::of_kubelet(host) {
        Ok(Some(api)) => api.get(&format!("{}/{DRIVER}", classes::DRIVERS)).await.is_ok(),
        Ok(None) | Err(_) => false,
    };
    let mut waited = Duration::ZERO;
    loop {
        if machine::has_run_kubelet(host) && socket.parent().is_some_and(Path::exists) {
            let asks = waited.as_secs().is_multiple_of(DRIVER_POLL.as_secs());
            if host.has_volumes() || socket.exists() || asks && has_driver().await {
                return;
            }
            waited += limits::KUBERNETES_NODES_POLL;
        }
        sleep(limits::KUBERNETES_NODES_POLL).await;
    }
}

async fn accept(listener: UnixListener, host: &Arc<KubernetesHost>, store: &Arc<dyn VolumeStore>) {
    let mut connections = Connections::new(listener, CONNECTIONS_MAX, CancellationToken::new());
    let mut served = JoinSet::new();
    while let Some(connection) = connections.next().await {
        while served.try_join_next().is_some() {}
        let (host, store) = (host.clone(), store.clone());
        let service = hyper::service::service_fn(move |request| {
            let (host, store) = (host.clone(), store.clone());
            async move { Ok::<_, Infallible>(answer(&host, &*store, request).await) }
        });
        served.spawn(async move {
            let _place = connection.place;
            let builder = http2::Builder::new(TokioExecutor::new());
            if let Err(error) = builder
                .serve_connection(TokioIo::new(connection.accepted), service)
                .await
            {
                tracing::debug!(%error, "a connection of the kubelet to the CSI socket failed");
            }
        });
    }
}

async fn answer(host: &KubernetesHost, store: &dyn VolumeStore, call: Request<Incoming>) -> Response<Body> {
    let method = call.uri().path().to_owned();
    match method.as_str() {
        "/pluginregistration.Registration/GetInfo" => {
            let info = PluginInfo {
                kind: "CSIPlugin".to_owned(),
                name: DRIVER.to_owned(),
                supported_versions: vec!["1.0.0".to_owned()],
            };
            constant(call, info).await
        }
        "/pluginregistration.Registration/NotifyRegistrationStatus" => {
            unary(call, |status| async move {
                note_registration(host, &status);
                Ok(())
            })
            .await
        }
        "/csi.v1.Identity/GetPluginInfo" => {
            let info = GetPluginInfoResponse {
                name: DRIVER.to_owned(),
                vendor_version: env!("CARGO_PKG_VERSION").to_owned(),
            };
            constant(call, info).await
        }
        // Empty answers mean that there is no controller service, and that the plugin is ready.
        "/csi.v1.Identity/GetPluginCapabilities" | "/csi.v1.Identity/Probe" => constant(call, ()).await,
        "/csi.v1.Node/NodeGetInfo" => {
            let node_id = host.place.name.clone();
            constant(call, NodeGetInfoResponse { node_id }).await
        }
        "/csi.v1.Node/NodeGetCapabilities" => constant(call, node_service::capabilities()).await,
        "/csi.v1.Node/NodePublishVolume" => unary(call, |asked| node_service::publish(host, store, asked)).await,
        "/csi.v1.Node/NodeUnpublishVolume" => unary(call, |asked| node_service::unpublish(store, asked)).await,
        "/csi.v1.Node/NodeGetVolumeStats" => unary(call, node_service::statistics).await,
        _ => Status::unimplemented(format!("{DRIVER} does not have the method {method}")).into_http(),
    }
}

/// A registration fails if the kubelet has no certificate or no Node object yet. It tries again only for a new socket, so
/// this one is deleted, and [`serve`] opens the next.
fn note_registration(host: &KubernetesHost, status: &RegistrationStatus) {
    if status.plugin_registered {
        host.conditions.works(REGISTRATION);
        return;
    }
    let why = format!("the kubelet cannot register the driver of volumes: {}", status.error);
    host.conditions.fails_if_lasting(REGISTRATION, &why);
    if let Err(error) = std::fs::remove_file(SOCKET) {
        tracing::debug!(%error, "cannot delete the CSI socket");
    }
}

async fn constant<A: Message + Clone + 'static>(call: Request<Incoming>, answer: A) -> Response<Body> {
    unary(call, move |()| std::future::ready(Ok(answer.clone()))).await
}

/// Answers a gRPC call that has one request and one response.
async fn unary<Q, A, F>(call: Request<Incoming>, mut work: impl FnMut(Q) -> F) -> Response<Body>
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    F: Future<Output = Result<A, Status>>,
{
    let service = tower::service_fn(move |request: tonic::Request<Q>| {
        futures::TryFutureExt::map_ok(work(request.into_inner()), tonic::Response::new)
    });
    let mut grpc = tonic::server::Grpc::new(ProstCodec::<A, Q>::default());
    grpc.unary(service, call).await
}

#[cfg(test)]
mod tests {
    use hyper::http::uri::Authority;

    use super::*;

    #[test]
    fn the_escaped_path_of_the_socket_is_a_valid_authority() {
        let escaped = SOCKET.replace('/', "%2F");
        assert!(escaped.parse::<Authority>().is_ok());
        assert!(escaped.replace('@', ".").parse::<Authority>().is_err());
    }
}
