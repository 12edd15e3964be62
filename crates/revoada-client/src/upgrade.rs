//! Upgrades an HTTP connection to another protocol.

use http_body_util::{BodyExt as _, Limited};
use hyper::header::{AUTHORIZATION, CONNECTION, HeaderMap, HeaderValue};
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use revoada_net::http_client::{self, SentBody};

use super::error::ClientError;
use super::http::Client;

/// The largest refusal of an upgrade that is read, in bytes.
const REFUSAL_BYTES_MAX: usize = 64 * 1024;

/// Upgrades a new connection to `protocol`. An error of the node is returned as such. With `mutation` the upgrade
/// itself changes something: after an error once the request was sent, the outcome is unknown, and the request must not
/// be repeated.
pub(super) async fn upgrade(
    client: &Client,
    path: &str,
    protocol: &'static str,
    mutation: bool,
) -> Result<TokioIo<Upgraded>, ClientError> {
    let refused = |status, _: &HeaderMap, body: &[u8]| client.refused(status, body, mutation);
    upgrade_with(client, path, &[("upgrade", protocol)], mutation, &refused).await
}

/// The same with these headers, which name the protocol. `refused` reads any other answer than 101.
pub(super) async fn upgrade_with(
    client: &Client,
    path: &str,
    headers: &[(&'static str, &str)],
    mutation: bool,
    refused: &(dyn Fn(StatusCode, &HeaderMap, &[u8]) -> ClientError + Sync),
) -> Result<TokioIo<Upgraded>, ClientError> {
    let mut stream = client.transport().connect().await?;
    let signature = client.transport().sign(&mut stream).await?;
    let mut sender = http_client::open(stream, std::future::pending())
        .await
        .map_err(|error| ClientError::Connect {
            endpoint: client.endpoint().to_string(),
            source: error.into(),
        })?;
    let mut request = Request::builder()
        .method(Method::GET)
        .uri(path)
        .body(SentBody::empty())
        .map_err(|error| ClientError::Request(error.into()))?;
    client.sign(request.headers_mut())?;
    if let Some(signature) = signature {
        request.headers_mut().insert(AUTHORIZATION, signature);
    }
    request
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("upgrade"));
    for (name, value) in headers {
        let value = HeaderValue::from_str(value).map_err(|error| ClientError::Request(error.into()))?;
        request.headers_mut().insert(*name, value);
    }
    let switching = async {
        let response = sender.send_request(request).await;
        let response = response.map_err(|error| client.no_answer(mutation, error))?;
        let status = response.status();
        if status != StatusCode::SWITCHING_PROTOCOLS {
            let (head, body) = response.into_parts();
            let body = Limited::new(body, REFUSAL_BYTES_MAX).collect().await;
            let body = body.map_err(|error| client.no_answer(mutation, error))?;
            return Err(refused(status, &head.headers, &body.to_bytes()));
        }
        let upgraded = hyper::upgrade::on(response).await;
        upgraded.map_err(|error| client.no_answer(mutation, error))
    };
    // The node's own error says more, so this waits longer than the 60 s that a node gives an agent or a container engine.
    let within = client.options().answer_timeout.saturating_mul(3);
    let upgraded = tokio::time::timeout(within, switching).await;
    upgraded
        .map_err(|_| client.too_late(mutation, within))?
        .map(TokioIo::new)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use revoada_core::error::ErrorKind;
    use tokio::net::UnixListener;

    use super::*;
    use crate::{ClientOptions, Endpoint};

    #[tokio::test]
    async fn a_node_that_never_answers_an_upgrade_ends_in_an_unknown_outcome() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("control.sock");
        let _frozen = UnixListener::bind(&socket).unwrap();
        let options = ClientOptions {
            answer_timeout: Duration::from_millis(50),
            ..ClientOptions::default()
        };
        let client = Client::new(Endpoint::socket(socket), options).unwrap();
        let upgraded = tokio::time::timeout(Duration::from_secs(20), upgrade(&client, "/exec", "exec", true)).await;
        assert_eq!(upgraded.unwrap().unwrap_err().kind(), ErrorKind::OutcomeUnknown);
    }
}
