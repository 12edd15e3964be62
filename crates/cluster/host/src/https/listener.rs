//! Accepts the connections of the HTTPS API.

use std::net::IpAddr;
use std::sync::Arc;

use revoada_attest::Digest;
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_net::listener::{Connections, PlacedConnection};
use revoada_net::{handshake, tls};
use revoada_store::access::AccessControl;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::floating_listener::ApiSockets;
use super::names::CertificateNames;
use super::{HttpsCertificateError, KubernetesGateway, NodeCertificates};
use crate::bind::bind;
use crate::boot::BootError;
use crate::floating_address::KnownFloatingAddress;
use crate::listen::{
    ConnectionCredentials, HANDSHAKE_MAX, ListenerCaller, ListenerOrigins, ServiceSlot, answer, http_server,
};
use crate::options::NodeOptions;
use crate::page::PageSlot;

/// The HTTP API on TCP.
pub(crate) struct HttpsListener {
    listener: ApiSockets,
    acceptor: TlsAcceptor,
    origins: ListenerOrigins,
    pub certificates: Arc<NodeCertificates>,
}

impl HttpsListener {
    /// Binds the configured address, if there is one. Other nodes reach this one at `announced`.
    pub async fn bind(
        options: &NodeOptions,
        announced: IpAddr,
        origins: &ListenerOrigins,
    ) -> Result<Option<Self>, BootError> {
        let config = &options.config;
        let Some(http) = &config.http else { return Ok(None) };
        let floating = KnownFloatingAddress::of(&config.folder);
        let names = CertificateNames::validate(&config.name, http)?.with_floating(floating.clone());
        let certificates = NodeCertificates::open(&config.folder, names, announced, (options.clock_ms)());
        let certificates = Arc::new(certificates.map_err(|error| match error {
            HttpsCertificateError::Tls(error) => error.into(),
            other => BootError::Certificate {
                what: ErrorChain(&other).to_string(),
            },
        })?);
        let server = tls::server_with(certificates.clone(), http.client_ca.as_deref(), &[b"http/1.1"])?;
        let (address, hint) = (http.listen, "");
        let listener = bind(address).await;
        let listener = listener.map_err(|source| BootError::Listen { address, hint, source })?;
        Ok(Some(Self {
            listener: ApiSockets::new(listener, address, floating),
            acceptor: TlsAcceptor::from(server),
            origins: origins.on_https(address, certificates.clone()),
            certificates,
        }))
    }

    /// Serves the users of the cluster with this digest until `stop`. Connections for the cluster's Kubernetes go to `kubernetes`.
    pub async fn serve(
        self,
        slot: ServiceSlot,
        page: PageSlot,
        access: AccessControl,
        cluster: Digest,
        kubernetes: KubernetesGateway,
        stop: CancellationToken,
    ) {
        let mut connections = Connections::new(self.listener, limits::CONNECTIONS_MAX, stop.clone());
        while let Some(PlacedConnection { accepted, place }) = connections.next().await {
            let (stream, client) = accepted;
            // Otherwise the second part of an answer waits 40 ms for the client's delayed acknowledgement.
            drop(stream.set_nodelay(true));
            let (acceptor, access) = (self.acceptor.clone(), access.clone());
            let (slot, origins, stop) = (slot.clone(), self.origins.clone(), stop.clone());
            let (kubernetes, page) = (kubernetes.clone(), page.clone());
            tokio::spawn(async move {
                let Some(stream) = kubernetes.divert(stream).await else {
                    return;
                };
                if let Some(tls) = handshake::accept(&acceptor, stream, client, HANDSHAKE_MAX).await {
                    let credentials = ConnectionCredentials::of(access, cluster, client, tls.get_ref().1);
                    let service = answer(slot, origins, ListenerCaller::Remote(Arc::new(credentials)));
                    http_server::serve(tls, place, page.before(service), stop).await;
                }
            });
        }
    }
}
