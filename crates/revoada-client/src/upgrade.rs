//! Upgrades an HTTP connection to another protocol.

use http_body_util::{BodyExt as _, Limited};
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONNECTION, HeaderValue, UPGRADE};
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;

use super::error::ClientError;
use super::http::{Client, SentBody, empty};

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
    let mut stream = client.transport().connect().await?;
    let signature = client.transport().sign(&mut stream).await?;
    let (mut sender, connection) = http1::handshake::<_, SentBody>(TokioIo::new(stream))
        .await
        .map_err(|error| ClientError::Connect {
            endpoint: client.endpoint().to_string(),
            source: error.into(),
        })?;
    // Unlike the connections of `http_client`, this one outlives HTTP.
    tokio::spawn(connection.with_upgrades());
    let mut request = Request::builder()
        .method(Method::GET)
        .uri(path)
        .body(empty())
        .map_err(|error| ClientError::Request(error.into()))?;
    client.sign(request.headers_mut())?;
    if let Some(signature) = signature {
        request.headers_mut().insert(AUTHORIZATION, signature);
    }
    request
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("upgrade"));
    request
        .headers_mut()
        .insert(UPGRADE, HeaderValue::from_static(protocol));
    let response = sender
        .send_request(request)
        .await
        .map_err(|error| client.no_answer(mutation, error))?;
    let status = response.status();
    if status != StatusCode::SWITCHING_PROTOCOLS {
        let body = Limited::new(response.into_body(), REFUSAL_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| client.no_answer(mutation, error))?;
        return Err(client.refused(status, &body.to_bytes(), mutation));
    }
    let upgraded = hyper::upgrade::on(response)
        .await
        .map_err(|error| client.no_answer(mutation, error))?;
    Ok(TokioIo::new(upgraded))
}
