//! HTTPS requests to a CA, one connection for each.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::header::{HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use revoada_core::timestamp::milliseconds;
use revoada_net::http_body::read_within;
use revoada_net::http_client::HttpCause;
use revoada_net::outbound_url::WebUrl;
use revoada_net::proxy_settings::ProxySettings;
use revoada_net::tls::ServerTrust;
use revoada_net::web_client::{WebClient, WebError, WebRequest};
use serde_json::Value;

use super::AcmeFailure;
use crate::CertificateSettings;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const BODY_BYTES_MAX: usize = 1 << 20;
/// RFC 8555 requires the name of the client in every request.
const CLIENT_NAME: &str = concat!("revoada/", env!("CARGO_PKG_VERSION"), " instant-acme");

#[derive(Debug, thiserror::Error)]
#[error("cannot reach the CA at {authority}")]
struct CaUnreachable {
    authority: String,
    source: HttpCause,
}

/// An answer of a gateway in front of the CA.
#[derive(Debug, thiserror::Error)]
#[error("the CA at {authority} is unavailable: it answers with {status}")]
struct CaUnavailable {
    authority: String,
    status: StatusCode,
}

/// Reads `Retry-After`, which has a number of seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(response: &Response<Bytes>) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim();
    match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => (httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now())).ok(),
    }
}

/// The client of one CA. Cloning it is cheap.
#[derive(Clone)]
pub(crate) struct CaClient {
    directory: Arc<str>,
    web: Arc<WebClient>,
    /// The pause that the CA has asked for when it last turned a request away.
    retry_after_ms: Arc<AtomicU64>,
    /// The pause that its last answer has asked for.
    poll_after_ms: Arc<AtomicU64>,
}

impl CaClient {
    /// Makes the client of the chosen CA. It sends nothing.
    pub fn of(settings: &CertificateSettings, proxies: ProxySettings) -> Result<Self, AcmeFailure> {
        let directory = settings
            .directory()
            .ok_or_else(|| AcmeFailure::temporary("no CA is chosen"))?;
        let trust = settings.acme_ca.clone().map_or(ServerTrust::System, ServerTrust::Pem);
        Ok(Self {
            directory: directory.into(),
            web: Arc::new(WebClient::new(proxies, trust)),
            retry_after_ms: Arc::default(),
            poll_after_ms: Arc::default(),
        })
    }

    pub fn directory(&self) -> &str {
        &self.directory
    }

    pub fn retry_after_ms(&self) -> u64 {
        self.retry_after_ms.load(Ordering::Relaxed)
    }

    /// Returns the pause that the CA wants before the next look at an order; zero if it has named none.
    pub fn poll_after(&self) -> Duration {
        Duration::from_millis(self.poll_after_ms.load(Ordering::Relaxed))
    }

    pub async fn read_directory(&self) -> Result<Value, Error> {
        let request = Request::get(self.directory()).body(BodyWrapper::default())?;
        Ok(serde_json::from_slice(self.send(request).await?.body())?)
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<Response<Bytes>, Error> {
        let authority = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let response = match self.exchange(request).await {
            Ok(response) => response,
            Err(source) => return Err(Error::Other(Box::new(CaUnreachable { authority, source }))),
        };
        let (status, pause_ms) = (response.status(), retry_after(&response).map_or(0, milliseconds));
        self.poll_after_ms.store(pause_ms, Ordering::Relaxed);
        if status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() {
            self.retry_after_ms.store(pause_ms, Ordering::Relaxed);
            if !serde_json::from_slice(response.body()).is_ok_and(|problem: Value| problem["type"].is_string()) {
                return Err(Error::Other(Box::new(CaUnavailable { authority, status })));
            }
        }
        Ok(response)
    }

    async fn exchange(&self, request: Request<BodyWrapper<Bytes>>) -> Result<Response<Bytes>, HttpCause> {
        let (mut head, body) = request.into_parts();
        let url = WebUrl::of(&head.uri).ok().filter(|url| url.has_tls);
        let url = url.ok_or("its URL is not one of HTTPS")?;
        head.headers.insert(USER_AGENT, HeaderValue::from_static(CLIENT_NAME));
        let body = read_within(body, BODY_BYTES_MAX, REQUEST_TIMEOUT).await?;
        let request = WebRequest {
            method: head.method,
            headers: head.headers,
            body,
            // A private CA may run on this machine.
            allows_loopback: true,
            ..WebRequest::get(url, REQUEST_TIMEOUT)
        };
        let answer = self.web.send(&request).await.map_err(with_remedy)?;
        let mut response = Response::new(read_within(answer.body, BODY_BYTES_MAX, REQUEST_TIMEOUT).await?);
        *response.status_mut() = answer.status;
        *response.headers_mut() = answer.headers;
        Ok(response)
    }
}

fn with_remedy(error: WebError) -> HttpCause {
    match error.tls_cause() {
        Some(cause @ rustls::Error::InvalidCertificate(_)) => {
            format!("{cause}; --acme-ca names the root of a private CA").into()
        }
        _ => error.into(),
    }
}

impl HttpClient for CaClient {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.clone();
        Box::pin(async move {
            let (parts, body) = client.send(request).await?.into_parts();
            Ok(BytesResponse {
                parts,
                body: Box::new(body),
            })
        })
    }
}
