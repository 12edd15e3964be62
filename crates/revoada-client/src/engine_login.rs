//! The login of podman and docker to the cluster's registry.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use hyper::{Method, Request, header};
use revoada_net::http_client::{self, SentBody};
use serde::Deserialize;
use tokio::net::TcpStream;

use super::error::ClientError;
use super::http::Client;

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
    /// Engines try `::1` first, so a program that listens there has to prove it too.
    pub async fn is_for_port(&self, port: u16) -> bool {
        let checking = async {
            if let Ok(stream) = TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await
                && !self.is_proved_on(stream, port).await
            {
                return false;
            }
            match TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await {
                Ok(stream) => self.is_proved_on(stream, port).await,
                Err(_) => false,
            }
        };
        let checked = tokio::time::timeout(PROOF_WAIT_MAX, Box::pin(checking)).await;
        checked.unwrap_or(false)
    }

    async fn is_proved_on(&self, stream: TcpStream, port: u16) -> bool {
        let asking = async {
            let request = Request::get(format!("/revoada/proof/{}", self.challenge));
            let request = request
                .header(header::HOST, format!("localhost:{port}"))
                .body(SentBody::empty());
            http_client::exchange(stream, request.ok()?, PROOF_BYTES_MAX).await.ok()
        };
        asking.await.is_some_and(|answer| *answer.body() == self.proof)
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn answer_with(listener: TcpListener, text: &'static str) {
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{text}", text.len());
        while let Ok((mut stream, _)) = listener.accept().await {
            assert!(stream.read(&mut [0; 512]).await.unwrap() > 0);
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn another_program_at_the_port_of_ipv6_keeps_the_login_from_the_engines() {
        let login = EngineLogin {
            user: "ada".to_owned(),
            token: "token".to_owned(),
            expires_ms: 0,
            challenge: "challenge".to_owned(),
            proof: "proof".to_owned(),
        };
        for (text, is_proved) in [("proof", true), ("other", false)] {
            let registry = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            let port = registry.local_addr().unwrap().port();
            // The machine may have no IPv6.
            let Ok(second) = TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await else {
                continue;
            };
            tokio::spawn(answer_with(registry, "proof"));
            tokio::spawn(answer_with(second, text));
            assert_eq!(login.is_for_port(port).await, is_proved, "{text}");
        }
    }
}
