//! The login of podman and docker to the cluster's registry.

use std::net::Ipv4Addr;
use std::time::Duration;

use hyper::{Method, Request, header};
use revoada_net::http_client;
use serde::Deserialize;
use tokio::net::TcpStream;

use super::error::ClientError;
use super::http::{Client, empty};

const ENGINE_LOGIN_PATH: &str = "/v1/content/registry/login";
/// The longest wait for a registry's proof.
const PROOF_WAIT_MAX: Duration = Duration::from_secs(10);
/// The longest answer to a challenge.
const PROOF_BYTES_MAX: usize = 4 << 10;

/// A token that is valid only at the registry.
#[derive(Deserialize)]
pub struct EngineLogin {
    /// Its user.
    pub user: String,
    /// The password for the user name `revoada`.
    pub token: String,
    /// Its expiry, in milliseconds since 1970.
    pub expires_ms: u64,
    challenge: String,
    proof: String,
}

impl EngineLogin {
    /// Returns true if the program at this port of loopback proves to be a registry of the token's cluster.
    pub async fn is_for_port(&self, port: u16) -> bool {
        let asking = async {
            let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.ok()?;
            let request = Request::get(format!("/revoada/proof/{}", self.challenge));
            let request = request.header(header::HOST, format!("localhost:{port}")).body(empty());
            http_client::exchange(stream, request.ok()?, PROOF_BYTES_MAX).await.ok()
        };
        let answer = tokio::time::timeout(PROOF_WAIT_MAX, asking).await;
        matches!(answer, Ok(Some(answer)) if *answer.body() == self.proof)
    }
}

impl Client {
    /// Returns the port of the node's registry; none if that is off.
    pub async fn registry_port(&self) -> Result<Option<u16>, ClientError> {
        #[derive(Deserialize)]
        struct RegistryPortAnswer {
            port: Option<u16>,
        }
        let RegistryPortAnswer { port } = self.json(self.read(ENGINE_LOGIN_PATH)).await?;
        Ok(port)
    }

    /// Asks for a token of the caller for the registry.
    pub async fn engine_login(&self) -> Result<EngineLogin, ClientError> {
        self.json(self.change(Method::POST, ENGINE_LOGIN_PATH.to_owned())).await
    }
}
