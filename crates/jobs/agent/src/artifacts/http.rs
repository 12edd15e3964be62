//! Downloads over HTTP and HTTPS.

use std::fs::File;

use http_body_util::BodyExt as _;
use hyper::HeaderMap;
use hyper::body::Body as _;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use revoada_core::error::ErrorChain;
use revoada_net::web_client::{RedirectRules, WebBody, WebClient, WebRequest};
use revoada_scheduler::StringMap;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::ArtifactError;
use super::limits::{DOWNLOAD_BYTES_MAX, REDIRECTS_MAX, SILENCE_MAX};
use super::source::WebAddress;
use crate::outbound;

/// The size of the writes to the disk.
const WRITE_BYTES: usize = 256 << 10;

/// Writes the resource at an address to a file. Only the first server gets the headers and the password.
pub(super) async fn fetch(
    client: &WebClient,
    address: &WebAddress,
    headers: &StringMap,
    allows_loopback: bool,
    file: File,
) -> Result<(), ArtifactError> {
    let request = WebRequest {
        credentials: private_headers(address, headers)?,
        allows_loopback,
        ..WebRequest::get(address.url.clone(), SILENCE_MAX)
    };
    let rules = RedirectRules {
        most: REDIRECTS_MAX,
        may_leave_tls: true,
    };
    let answer = client.follow(request, rules).await?;
    if !answer.status.is_success() {
        let code = answer.status.as_u16();
        return Err(ArtifactError::failed(format!("bad response code: {code}")));
    }
    save(answer.body, file).await
}

fn private_headers(address: &WebAddress, headers: &StringMap) -> Result<HeaderMap, ArtifactError> {
    let login = address
        .authorization
        .iter()
        .map(|value| (AUTHORIZATION.as_str(), value));
    let mut all = HeaderMap::new();
    for (name, value) in login.chain(headers.iter().map(|(name, value)| (name.as_str(), value))) {
        let header = HeaderName::try_from(name)
            .ok()
            .zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        let added = header.and_then(|(name, value)| all.try_insert(name, value).ok());
        added.filter(|_| all.len() <= outbound::HEADERS_MAX).ok_or_else(|| {
            ArtifactError::refused(format!(
                "the header {name:?} is not valid, or there are too many headers"
            ))
        })?;
    }
    Ok(all)
}

fn silent() -> ArtifactError {
    ArtifactError::failed(format!("the server sent nothing for {SILENCE_MAX:?}"))
}

async fn save(mut body: WebBody, file: File) -> Result<(), ArtifactError> {
    let mut file = tokio::io::BufWriter::with_capacity(WRITE_BYTES, tokio::fs::File::from_std(file));
    let mut saved = 0_u64;
    loop {
        if saved.saturating_add(body.size_hint().lower()) > DOWNLOAD_BYTES_MAX {
            return Err(ArtifactError::refused(format!(
                "it is larger than {} GiB",
                DOWNLOAD_BYTES_MAX >> 30
            )));
        }
        let Some(frame) = timeout(SILENCE_MAX, body.frame()).await.map_err(|_| silent())? else {
            return Ok(file.flush().await?);
        };
        let frame = frame.map_err(|error| ArtifactError::failed(ErrorChain(&error).to_string()))?;
        if let Some(bytes) = frame.data_ref() {
            saved += bytes.len() as u64;
            file.write_all(bytes).await?;
        }
    }
}
