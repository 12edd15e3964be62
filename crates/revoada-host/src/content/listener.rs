//! The listener of the registry: plain HTTP on loopback, which the nodes of one machine take over from each other.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use revoada_core::limits;
use revoada_net::listener::Connections;
use tokio_util::sync::CancellationToken;

use crate::listen::{ListenerOrigins, http_server, take_over};

/// Interval at which a node looks whether its cluster can have a registry.
pub(super) const LEVEL_LOOK_EVERY: Duration = Duration::from_millis(500);

/// Answers the request of the client at an address.
pub(super) type RegistryHandler = Arc<dyn Fn(Arc<str>, Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// Serves the registry as soon as its address is free, until `stop`.
pub(super) async fn serve(
    address: SocketAddr,
    origins: &ListenerOrigins,
    answer: RegistryHandler,
    stop: CancellationToken,
) {
    let waits = |error: &std::io::Error| {
        tracing::info!(%error, "this node serves the registry on {address} once that is free");
    };
    let Some(listener) = stop.run_until_cancelled(take_over(address, waits)).await else {
        return;
    };
    let origins = origins.on(address, None);
    let mut connections = Connections::new(listener, limits::CONNECTIONS_MAX, stop.clone());
    while let Some(((stream, client), place)) = connections.next().await {
        let (origins, answer, client) = (origins.clone(), answer.clone(), Arc::<str>::from(client.to_string()));
        let service = move |request: Request<_>| {
            let checked = origins.check(&request);
            let answer = checked.map(|cors| (cors.unwrap_or_default(), answer(client.clone(), request.map(Body::new))));
            async move {
                Ok::<_, Infallible>(match answer {
                    Ok((cors, answer)) => cors.on(answer.await),
                    Err(refusal) => refusal,
                })
            }
        };
        tokio::spawn(http_server::serve(stream, place, service, stop.clone()));
    }
}
