//! The listeners of Nomad's API: plain HTTP on loopback, as Nomad's tools expect, and TLS anywhere else.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, header};
use axum::response::Response;
use revoada_core::access::{bearer_token, token_digest};
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_jobs::{JobsService, nomad_refusal};
use revoada_net::listener::{Connections, PlacedConnection};
use revoada_net::{handshake, tls};
use revoada_store::access::{AccessControl, CallerApi, Credential};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::bind::bind;
use crate::boot::BootError;
use crate::https::NodeCertificates;
use crate::listen::{HANDSHAKE_MAX, ListenerOrigins, http_server, take_over};
use crate::options::NodeOptions;

/// The addresses at which a node serves Nomad's API.
pub(super) struct NomadListeners {
    own: Option<(TcpListener, NomadGateway)>,
    shared: Option<NomadGateway>,
}

#[derive(Clone)]
struct NomadGateway {
    address: SocketAddr,
    acceptor: Option<TlsAcceptor>,
    origins: ListenerOrigins,
    access: AccessControl,
}

impl NomadListeners {
    pub async fn bind(
        options: &NodeOptions,
        access: AccessControl,
        certificates: Option<Arc<NodeCertificates>>,
    ) -> Result<Self, BootError> {
        let gateway = |address: SocketAddr| {
            let (origins, access) = (options.listener_origins(), access.clone());
            let (acceptor, origins) = match &certificates {
                _ if address.ip().is_loopback() => (None, origins.on(address, None)),
                Some(certificates) => {
                    let server = tls::server_with(certificates.clone(), None, &[b"http/1.1"])?;
                    (
                        Some(TlsAcceptor::from(server)),
                        origins.on_https(address, certificates.clone()),
                    )
                }
                None => {
                    let what = format!(
                        "Nomad's API on {address} needs TLS, because it is not on loopback: add `http` to the node's \
                         configuration, whose certificate it uses"
                    );
                    return Err(BootError::Certificate { what });
                }
            };
            Ok(NomadGateway {
                address,
                acceptor,
                origins,
                access,
            })
        };
        let config = options.config.jobs.clone().unwrap_or_default();
        let mut own = None;
        if let Some(address) = config.listen {
            let (gateway, hint) = (gateway(address)?, "");
            let listener = bind(address).await;
            own = Some((
                listener.map_err(|source| BootError::Listen { address, hint, source })?,
                gateway,
            ));
        }
        let shared = config.shared_address().map(gateway).transpose()?;
        Ok(Self { own, shared })
    }

    pub async fn serve(self, service: &JobsService, stop: CancellationToken) {
        let has_own = self.own.is_some();
        let own = async {
            if let Some((listener, gateway)) = self.own {
                gateway.serve(listener, service, &stop).await;
            }
        };
        let shared = async {
            let Some(gateway) = self.shared else { return };
            let address = gateway.address;
            let waits = |error: &std::io::Error| {
                if !has_own {
                    tracing::warn!(%error, "this node will serve Nomad's API on {address} once the address is free; \
                                            `jobs.listen` sets another address");
                } else if error.kind() != std::io::ErrorKind::AddrInUse {
                    tracing::warn!(%error, "cannot listen on {address}, which `jobs.shared_listen` names");
                }
            };
            if let Some(listener) = stop.run_until_cancelled(take_over(address, waits)).await {
                gateway.serve(listener, service, &stop).await;
            }
        };
        futures::join!(own, shared);
    }
}

impl NomadGateway {
    async fn serve(self, listener: TcpListener, service: &JobsService, stop: &CancellationToken) {
        let gateway = Arc::new(self);
        let mut connections = Connections::new(listener, limits::CONNECTIONS_MAX, stop.clone());
        while let Some(PlacedConnection { accepted, place }) = connections.next().await {
            let (stream, client) = accepted;
            drop(stream.set_nodelay(true));
            let (gateway, service, stop) = (gateway.clone(), service.clone(), stop.clone());
            let (acceptor, address): (_, Arc<str>) = (gateway.acceptor.clone(), client.to_string().into());
            let answer = move |request: Request<_>| {
                let (gateway, service, address) = (gateway.clone(), service.clone(), address.clone());
                async move { gateway.answer(&service, address, request.map(Body::new)).await }
            };
            tokio::spawn(async move {
                let Some(acceptor) = acceptor else {
                    return http_server::serve(stream, place, answer, stop).await;
                };
                if let Some(tls) = handshake::accept(&acceptor, stream, client, HANDSHAKE_MAX).await {
                    http_server::serve(tls, place, answer, stop).await;
                }
            });
        }
    }

    async fn answer(&self, service: &JobsService, client: Arc<str>, request: Request) -> Result<Response, Infallible> {
        let cors = match self.origins.check(&request) {
            Ok(cors) => cors.unwrap_or_default(),
            Err(answer) => return Ok(answer),
        };
        if (request.method(), request.uri().path()) == (&Method::GET, "/v1/status/leader") {
            return Ok(cors.on(service.answer_leader().await));
        }
        let Some(token) = token_of(request.headers()) else {
            return Ok(cors.on(nomad_refusal(ErrorKind::Unauthenticated, "")));
        };
        Ok(
            cors.on(match self.access.authenticate(token, client, CallerApi::Nomad).await {
                Ok(caller) => Box::pin(service.answer(&caller, request)).await,
                Err(error) => nomad_refusal(error.kind(), &error.to_string()),
            }),
        )
    }
}

fn token_of(headers: &HeaderMap) -> Option<Credential> {
    let text = |name| headers.get(name)?.to_str().ok().filter(|text| !text.is_empty());
    let token = text("x-nomad-token").or_else(|| bearer_token(text(header::AUTHORIZATION.as_str())?))?;
    Some(Credential::Token(token_digest(token.trim())))
}
