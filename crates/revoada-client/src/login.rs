//! Logins: a user's credentials, and the cluster information that a node returns.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Request;
use hyper::header::WWW_AUTHENTICATE;
use revoada_core::Digest;
use revoada_net::http_client::{self, SentBody};
use revoada_net::tls::{self, ServerTrust};
use revoada_store::access::login::{LOGIN_PATH, LoginInfo};

pub use super::credential::{ClusterLogin, LoginCredential};
use super::endpoint::Endpoint;
use super::error::ClientError;
use super::http::{Client, ClientOptions};
use super::transport::NodeStream;

/// The largest answer to a greeting, in bytes.
const GREETING_BYTES_MAX: usize = 64 * 1024;

/// A certificate that a node has shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShownCertificate {
    /// The certificate in PEM.
    pub pem: String,
    /// Its SHA-256, in lower-case hex.
    pub sha256: String,
}

/// The claims of a node before a login. None of them is verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeGreeting {
    /// Its certificate, followed by those above it. The last one is the cluster's CA, if the cluster has one.
    pub chain: Vec<ShownCertificate>,
    /// The digest of its cluster file; none if its version has no logins.
    pub cluster: Option<Digest>,
}

impl NodeGreeting {
    /// Asks the node at `url`, without trusting it and without a credential.
    pub async fn fetch(url: &str, options: ClientOptions) -> Result<Self, ClientError> {
        let login = ClusterLogin {
            trust: ServerTrust::Anyone,
            is_cluster_ca: true,
            credential: LoginCredential::Anonymous,
        };
        let endpoint = Endpoint::with_login(url, Arc::new(login)).map_err(ClientError::Endpoint)?;
        let client = Client::new(endpoint, options)?;
        let stream = client.transport().connect().await?;
        let shown = match &stream {
            NodeStream::Tls(stream) => stream.get_ref().1.peer_certificates(),
            NodeStream::Unix(_) => None,
        };
        let chain = shown.unwrap_or_default().iter().map(|der| ShownCertificate {
            pem: pem(der),
            sha256: tls::fingerprint(der),
        });
        let chain = chain.collect();
        let request = Request::get(LOGIN_PATH).body(SentBody::empty());
        let mut request = request.map_err(|error| ClientError::Request(error.into()))?;
        client.sign(request.headers_mut())?;
        let answer = http_client::exchange(stream, request, GREETING_BYTES_MAX);
        let answer = tokio::time::timeout(options.answer_timeout, answer).await;
        let answer = answer.map_err(|late| client.no_answer(false, late))?;
        let answer = answer.map_err(|error| client.no_answer(false, error))?;
        let challenge = answer.headers().get(WWW_AUTHENTICATE);
        let cluster = challenge.and_then(|value| cluster_in(value.to_str().ok()?));
        Ok(Self { chain, cluster })
    }
}

/// Reads the digest in a `WWW-Authenticate` header.
fn cluster_in(challenge: &str) -> Option<Digest> {
    let (_, rest) = challenge.split_once("SSHSIG cluster=\"")?;
    rest.split_once('"')?.0.parse().ok()
}

/// Encodes a certificate in PEM.
pub fn pem(der: &[u8]) -> String {
    // 48 bytes are the 64 characters of a line (RFC 7468).
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

impl Client {
    /// Reads the caller's name, and the CA and the endpoints of the cluster.
    pub async fn login_info(&self) -> Result<LoginInfo, ClientError> {
        self.json(self.read(LOGIN_PATH)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_challenge_of_a_node_with_logins_names_its_cluster() {
        let digest = Digest::from_bytes([7; 32]);
        assert_eq!(
            cluster_in(&format!("Bearer, SSHSIG cluster=\"{digest}\"")),
            Some(digest)
        );
        assert_eq!(cluster_in("Bearer"), None);
        assert_eq!(cluster_in("SSHSIG cluster=\"07\""), None);
    }
}
