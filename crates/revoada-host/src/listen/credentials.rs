//! Authenticates the requests of one HTTPS connection.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, header};
use revoada_attest::Digest;
use revoada_store::StoreError;
use revoada_store::access::{AccessControl, AuthenticatedCaller, CallerApi, Credential};

/// The facts of a connection by which its requests are authenticated.
pub(crate) struct ConnectionCredentials {
    access: AccessControl,
    address: Arc<str>,
    cluster: Digest,
}

impl ConnectionCredentials {
    /// Reads them after the handshake. `cluster` is the digest of the cluster file.
    pub fn of(access: AccessControl, cluster: Digest, client: SocketAddr, _: &rustls::ServerConnection) -> Self {
        let address = client.to_string().into();
        Self {
            access,
            address,
            cluster,
        }
    }

    /// Returns the `WWW-Authenticate` header of a refusal, with the digest that an SSH key has to sign.
    pub fn challenge(&self) -> String {
        format!("Bearer, SSHSIG cluster=\"{}\"", self.cluster)
    }

    /// Returns the caller of a request with these headers.
    pub async fn authenticate(&self, headers: &HeaderMap) -> Result<AuthenticatedCaller, StoreError> {
        let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let Some(token) = authorization.and_then(|value| value.strip_prefix("Bearer ")) else {
            return Err(StoreError::unauthenticated(
                "a token is needed: Authorization: Bearer TOKEN",
            ));
        };
        let credential = Credential::Token(Digest::from_bytes(*blake3::hash(token.trim().as_bytes()).as_bytes()));
        self.access
            .authenticate(credential, Arc::clone(&self.address), CallerApi::Https)
            .await
    }
}
