//! HTTPS requests to a CA, one connection for each.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::header::{HOST, HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use revoada_core::error::ErrorChain;
use revoada_net::dial;
use revoada_net::http_client::{HttpCause, exchange};
use revoada_net::tls::{ClientTls, ServerTrust, TlsRules};
use revoada_system::task;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio_rustls::TlsConnector;

use super::AcmeFailure;
use crate::CertificateSettings;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// RFC 8555 requires the name of the client in every request.
const CLIENT_NAME: &str = concat!("revoada/", env!("CARGO_PKG_VERSION"), " instant-acme");

#[derive(Debug, thiserror::Error)]
#[error("cannot reach the CA at {authority}")]
struct CaUnreachable {
    authority: String,
    source: HttpCause,
}

/// The client of one CA. Cloning it is cheap.
#[derive(Clone)]
pub(crate) struct CaClient {
    directory: Arc<str>,
    tls: TlsConnector,
    /// The pause that the CA has asked for when it last turned a request away.
    retry_after_ms: Arc<AtomicU64>,
}

impl CaClient {
    /// Reads the trusted certificates. It sends nothing.
    pub async fn open(settings: &CertificateSettings) -> Result<Self, AcmeFailure> {
        let directory = settings
            .directory()
            .ok_or_else(|| AcmeFailure::temporary("no CA is chosen"))?;
        let tls = ClientTls {
            shown: None,
            trust: settings.acme_ca.clone().map_or(ServerTrust::System, ServerTrust::Pem),
            rules: TlsRules::default(),
        };
        let config = task::blocking(move || tls.config(&[b"http/1.1"])).await;
        let config = config.map_err(|error| AcmeFailure::temporary(ErrorChain(&error).to_string()))?;
        Ok(Self {
            directory: directory.into(),
            tls: TlsConnector::from(config),
            retry_after_ms: Arc::default(),
        })
    }

    pub fn directory(&self) -> &str {
        &self.directory
    }

    pub fn retry_after_ms(&self) -> u64 {
        self.retry_after_ms.load(Ordering::Relaxed)
    }

    pub async fn read_directory(&self) -> Result<Value, Error> {
        let request = Request::get(self.directory()).body(BodyWrapper::default())?;
        Ok(serde_json::from_slice(self.send(request).await?.body())?)
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<Response<Bytes>, Error> {
        let authority = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let sent = tokio::time::timeout(REQUEST_TIMEOUT, self.connect_and_send(&authority, request)).await;
        let sent = sent.unwrap_or_else(|_| Err("it does not answer".into()));
        let response = sent.map_err(|source| Error::Other(Box::new(CaUnreachable { authority, source })))?;
        if let StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE = response.status() {
            let header = response.headers().get(RETRY_AFTER);
            let seconds = header.and_then(|value| value.to_str().ok()?.trim().parse::<u64>().ok());
            self.retry_after_ms
                .store(seconds.unwrap_or(0).saturating_mul(1_000), Ordering::Relaxed);
        }
        Ok(response)
    }

    async fn connect_and_send(
        &self,
        authority: &str,
        mut request: Request<BodyWrapper<Bytes>>,
    ) -> Result<Response<Bytes>, HttpCause> {
        let url = request.uri().clone();
        let host = url.host().filter(|_| url.scheme_str() == Some("https"));
        let host = host.ok_or("its URL is not one of HTTPS")?.trim_matches(['[', ']']);
        *request.uri_mut() = url.path_and_query().map_or("/", |target| target.as_str()).parse()?;
        request.headers_mut().insert(HOST, HeaderValue::from_str(authority)?);
        request
            .headers_mut()
            .insert(USER_AGENT, HeaderValue::from_static(CLIENT_NAME));
        let stream = dial::connect_to((host, url.port_u16().unwrap_or(443))).await?;
        let name = ServerName::try_from(host.to_owned())?;
        let stream = self.tls.connect(name, stream).await.map_err(|error| {
            match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(_)) => {
                    format!("{error}; --acme-ca names the root of a private CA").into()
                }
                _ => HttpCause::from(error),
            }
        })?;
        exchange(stream, request, ANSWER_BYTES_MAX).await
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
