//! Requests from web pages, for every HTTP API of a node.
//!
//! A browser sends requests of any page to any address that it reaches, also with the user's certificate, and names the
//! page's origin in `Origin`. Only pages of the listener itself and those that the configuration names are served; what
//! other programs send has no origin. A page that makes its own host name point to this listener (DNS rebinding) has an
//! origin with that name, which neither the configuration nor the certificate has. Rejected: to compare with `Host`,
//! which such a page controls.

use std::convert::Infallible;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use revoada_net::tls::certificates;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use super::refused;
use crate::config::NodeConfig;
use crate::web_origin::{AllowedOrigins, WebOrigin, host};
use revoada_store::StoreError;

/// The origins that one listener serves.
#[derive(Debug, Clone, Default)]
pub(crate) struct ListenerOrigins {
    allowed: AllowedOrigins,
    /// Names and addresses of the node, from its configuration.
    hosts: Arc<[String]>,
    /// The listener's port, and true if it has TLS. None for a Unix socket, of which there are no pages.
    place: Option<(u16, bool)>,
    /// Its certificate, which is read again for each page, because it may be renewed.
    certificate: Option<ListenerCertificate>,
}

/// The source of a listener's certificate.
#[derive(Debug, Clone)]
enum ListenerCertificate {
    File(PathBuf),
    Https(Arc<dyn ServedChain>),
}

/// The certificates of a listener that renews them in memory.
pub(crate) trait ServedChain: fmt::Debug + Send + Sync {
    /// Returns the chain for a client that names no server.
    fn served_chain(&self) -> Vec<CertificateDer<'static>>;
}

/// The headers that let a page read the response.
#[derive(Debug, Default)]
pub(crate) struct CorsHeaders(HeaderMap);

impl ListenerOrigins {
    /// Returns the origins of a node's Unix sockets. `client_urls` are those that it advertises as a member of etcd.
    pub fn of(config: &NodeConfig, client_urls: &[String]) -> Self {
        let addresses = [
            Some(config.listen),
            config.advertise,
            config.http.as_ref().map(|http| http.listen),
            config.etcd.as_ref().map(|etcd| etcd.listen),
        ];
        let urls = config.etcd.iter().filter_map(|etcd| etcd.advertise.as_ref());
        let urls = urls.chain(client_urls);
        let hosts = addresses.into_iter().flatten().map(|address| address.ip().to_string());
        let hosts = hosts.chain([host(&config.name)]);
        let hosts = hosts.chain(urls.filter_map(|url| Some(WebOrigin::parse(url)?.host)));
        Self {
            allowed: config.cors.clone(),
            hosts: hosts.collect(),
            place: None,
            certificate: None,
        }
    }

    /// Returns the origins of the same node's listener on this address, with its certificate if it has TLS.
    #[must_use]
    pub fn on(&self, address: SocketAddr, certificate: Option<PathBuf>) -> Self {
        let mut hosts = self.hosts.to_vec();
        hosts.push(address.ip().to_string());
        if address.ip().is_loopback() {
            // Browsers resolve it to a loopback address themselves (RFC 6761 §6.3).
            hosts.push("localhost".to_owned());
        }
        Self {
            allowed: self.allowed.clone(),
            hosts: hosts.into(),
            place: Some((address.port(), certificate.is_some())),
            certificate: certificate.map(ListenerCertificate::File),
        }
    }

    /// Returns the origins of the same node's HTTPS API on this address.
    #[must_use]
    pub fn on_https(&self, address: SocketAddr, certificates: Arc<dyn ServedChain>) -> Self {
        Self {
            place: Some((address.port(), true)),
            certificate: Some(ListenerCertificate::Https(certificates)),
            ..self.on(address, None)
        }
    }

    /// Decides about a request: returns the headers for its response, or the response.
    #[allow(clippy::result_large_err, reason = "a response is returned once and moved once")]
    pub fn check<B>(&self, request: &Request<B>) -> Result<Option<CorsHeaders>, Response> {
        let origin = request.headers().get(header::ORIGIN);
        let is_options = request.method() == Method::OPTIONS;
        if origin.is_none() && !is_options {
            return Ok(None);
        }
        let page = origin.and_then(|origin| WebOrigin::parse(origin.to_str().ok()?));
        let cors = origin
            .filter(|_| self.allowed.has(page.as_ref()))
            .map(|origin| self.headers(origin));
        if is_options {
            // A browser asks before it sends a request. Without the headers it does not send it.
            let answer = StatusCode::OK.into_response();
            return Err(match cors {
                Some(headers) => headers.on(answer),
                None => answer,
            });
        }
        if cors.is_some() || page.is_some_and(|page| self.is_own(&page)) {
            return Ok(cors);
        }
        let why = "cross-origin requests are refused: add this origin to `cors` (etcd: `--cors`)";
        Err(refused(&StoreError::denied(why)))
    }

    /// Refuses requests of all web pages, for an API that only other nodes use.
    pub async fn refuse_pages(request: axum::extract::Request, next: Next) -> Response {
        match Self::default().check(&request) {
            Ok(_) => next.run(request).await,
            Err(answer) => answer,
        }
    }

    /// Returns true for pages that this listener itself serves.
    fn is_own(&self, page: &WebOrigin) -> bool {
        self.place == Some((page.port, page.secure))
            && (self.hosts.contains(&page.host) || self.certificate_has(&page.host))
    }

    fn certificate_has(&self, host: &str) -> bool {
        let found = self.certificate.as_ref().and_then(|source| {
            let chain = match source {
                ListenerCertificate::File(path) => certificates(path).ok()?,
                ListenerCertificate::Https(node) => node.served_chain(),
            };
            let certificate = ParsedCertificate::try_from(chain.first()?).ok()?;
            verify_server_name(&certificate, &ServerName::try_from(host).ok()?).ok()
        });
        found.is_some()
    }

    fn headers(&self, origin: &HeaderValue) -> CorsHeaders {
        let any = HeaderValue::from_static("*");
        CorsHeaders(HeaderMap::from_iter([
            (
                header::ACCESS_CONTROL_ALLOW_ORIGIN,
                if self.allowed.has_all() { any } else { origin.clone() },
            ),
            (
                header::ACCESS_CONTROL_ALLOW_METHODS,
                HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
            ),
            (
                header::ACCESS_CONTROL_ALLOW_HEADERS,
                HeaderValue::from_static("accept, content-type, authorization"),
            ),
            (header::VARY, HeaderValue::from_static("origin")),
        ]))
    }
}

impl CorsHeaders {
    /// Adds the headers to a response.
    pub fn on(self, mut response: Response) -> Response {
        response.headers_mut().extend(self.0);
        response
    }

    /// Adds the headers to the response that `serving` returns.
    pub async fn later(
        self,
        serving: impl Future<Output = Result<Response, Infallible>>,
    ) -> Result<Response, Infallible> {
        serving.await.map(|response| self.on(response))
    }
}

#[cfg(test)]
mod tests {
    use revoada_net::tls::CertificateFiles;

    use super::*;

    fn listener(cors: &str, hosts: &[&str]) -> ListenerOrigins {
        ListenerOrigins {
            allowed: cors.parse().unwrap(),
            hosts: hosts.iter().map(ToString::to_string).collect(),
            ..ListenerOrigins::default()
        }
    }

    /// Returns the status of a refusal or of the answer to `OPTIONS`, 0 if the request is served; and the origin that
    /// may read the response.
    fn asks(listener: &ListenerOrigins, method: Method, origin: Option<&str>) -> (u16, String) {
        let mut request = Request::builder()
            .method(method)
            .header(header::HOST, "evil.example:2379");
        if let Some(origin) = origin {
            request = request.header(header::ORIGIN, origin);
        }
        let (status, headers) = match listener.check(&request.body(()).unwrap()) {
            Ok(headers) => (0, headers.unwrap_or_default().0),
            Err(answer) => (answer.status().as_u16(), answer.headers().clone()),
        };
        let allowed = headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
        (
            status,
            allowed
                .map(|allowed| allowed.to_str().unwrap().to_owned())
                .unwrap_or_default(),
        )
    }

    #[test]
    fn a_listener_accepts_its_own_origins_and_refuses_others() {
        let node = listener("", &["node-1", "10.0.0.1"]);
        let plain = node.on("127.0.0.1:2379".parse().unwrap(), None);
        let served =
            |listener: &ListenerOrigins, origin| asks(listener, Method::POST, Some(origin)) == (0, String::new());
        for own in [
            "http://127.0.0.1:2379",
            "http://localhost:2379",
            "http://Node-1:2379",
            "http://10.0.0.1:2379",
        ] {
            assert!(served(&plain, own), "{own}");
        }
        for other in [
            "http://evil.example:2379",
            "https://127.0.0.1:2379",
            "http://127.0.0.1",
            "http://127.0.0.1:2380",
            "http://user@127.0.0.1:2379",
            "null",
            "",
        ] {
            assert_eq!(asks(&plain, Method::POST, Some(other)), (403, String::new()), "{other}");
            assert!(!served(&node, other), "a socket has no pages: {other}");
        }
        assert!(served(&node.on("[::1]:80".parse().unwrap(), None), "http://[0:0::1]"));
        assert_eq!(asks(&plain, Method::POST, None), (0, String::new()));
    }

    #[test]
    fn names_of_the_certificate_are_the_listeners_own() {
        let dir = tempfile::tempdir().unwrap();
        let files = CertificateFiles {
            cert: dir.path().join("crt"),
            key: dir.path().join("key"),
        };
        files
            .self_sign(vec!["*.example.org".to_owned(), "10.0.0.9".to_owned()], None)
            .unwrap();
        let tls = listener("", &[]).on("10.0.0.1:443".parse().unwrap(), Some(files.cert));
        for (origin, status) in [
            ("https://etcd.example.org", 0),
            ("https://10.0.0.9", 0),
            ("https://example.net", 403),
            ("http://etcd.example.org:443", 403),
        ] {
            assert_eq!(asks(&tls, Method::GET, Some(origin)).0, status, "{origin}");
        }
    }

    #[test]
    fn other_origins_are_served_if_they_are_named_and_may_then_read() {
        let page = "https://ui.example";
        let named = listener("https://ui.example:443, http://b:1", &[]);
        assert_eq!(asks(&named, Method::GET, Some(page)), (0, page.to_owned()));
        assert_eq!(asks(&named, Method::OPTIONS, Some(page)), (200, page.to_owned()));
        assert_eq!(
            asks(&named, Method::GET, Some("http://ui.example")),
            (403, String::new())
        );
        assert_eq!(
            asks(&listener("*", &[]), Method::GET, Some("null")),
            (0, "*".to_owned())
        );
        for origin in [None, Some(page)] {
            assert_eq!(asks(&listener("", &[]), Method::OPTIONS, origin), (200, String::new()));
        }
        for wrong in ["ui.example", "ftp://a", "https://a/b", "https://a?b", "**"] {
            assert!(wrong.parse::<AllowedOrigins>().is_err(), "{wrong}");
        }
    }
}
