//! The client for servers outside the cluster: downloads, artifacts, upstream registries and ACME.
//!
//! Each request has its own connection. Rejected: kept connections. Requests are minutes apart, and a connection that a router
//! has forgotten looks like a server that hangs.

mod connection;
mod error;
mod route;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{HOST, HeaderValue, LOCATION, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{HeaderMap, Method, Request, StatusCode};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::connection::WebConnection;
pub use self::error::WebError;
pub use self::route::WebRoute;
use crate::dial;
use crate::http_client::{self, SentBody};
use crate::outbound_url::{InvalidUrl, WebUrl};
use crate::proxy_settings::{ProxyServer, ProxySettings};
use crate::tls::ServerTrust;

/// A request. It has no `Debug`, because it has credentials.
pub struct WebRequest {
    /// Its method, which a redirect does not change.
    pub method: Method,
    /// Its URL.
    pub url: WebUrl,
    /// The headers for each server.
    pub headers: HeaderMap,
    /// The headers for the origin of `url` only. A server that a redirect names cannot lead the request back with them.
    pub credentials: HeaderMap,
    /// Its body.
    pub body: Bytes,
    /// `url` may lead to this machine's loopback. A redirect may lead there only from there.
    pub allows_loopback: bool,
    /// The longest wait for the head of each answer, with its lookup and its connection.
    pub wait: Duration,
}

impl WebRequest {
    /// Makes a `GET` without headers, which may not lead to loopback.
    pub fn get(url: WebUrl, wait: Duration) -> Self {
        Self {
            method: Method::GET,
            url,
            headers: HeaderMap::new(),
            credentials: HeaderMap::new(),
            body: Bytes::new(),
            allows_loopback: false,
            wait,
        }
    }

    /// Returns it as it is sent to its server, or to the `relay` that passes plain HTTP on.
    fn message(&self, relay: Option<&ProxyServer>) -> Result<Request<SentBody>, InvalidUrl> {
        let host = HeaderValue::from_str(&self.url.authority).map_err(|_| InvalidUrl)?;
        let origin = relay.map(|_| self.url.origin()).unwrap_or_default();
        let mut message = Request::builder()
            .method(self.method.clone())
            .uri(format!("{origin}{}", self.url.target))
            .header(HOST, host.clone())
            .header(USER_AGENT, "revoada")
            .body(SentBody::whole(self.body.clone()))
            .map_err(|_| InvalidUrl)?;
        let headers = message.headers_mut();
        headers.extend(self.headers.clone());
        headers.extend(self.credentials.clone());
        if let Some(relay) = relay {
            // Another `Host` could lead the proxy to a server that was not checked.
            headers.insert(HOST, host);
            if let Some(authorization) = &relay.authorization {
                headers.insert(PROXY_AUTHORIZATION, authorization.clone());
            }
        }
        Ok(message)
    }
}

/// The redirects that a request follows.
#[derive(Debug, Clone, Copy)]
pub struct RedirectRules {
    /// Their greatest number.
    pub most: usize,
    /// One may lead from HTTPS to HTTP.
    pub may_leave_tls: bool,
}

/// An answer whose body is not read yet.
#[derive(Debug)]
pub struct WebAnswer {
    /// Its status.
    pub status: StatusCode,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body.
    pub body: WebBody,
    /// The URL that has answered.
    pub url: WebUrl,
    /// No redirect has left the origin of the first URL.
    pub is_at_origin: bool,
    /// The server is on this machine's loopback.
    pub is_local: bool,
}

/// The body of an answer. Dropping it closes its connection.
#[derive(Debug)]
pub struct WebBody {
    body: Incoming,
    _connection: DropGuard,
}

impl Body for WebBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

type Pending<T> = BoxFuture<'static, io::Result<T>>;

/// The client. Its futures are boxed, so that only this crate compiles them.
pub struct WebClient {
    proxies: ProxySettings,
    trust: ServerTrust,
    /// The settings with the trusted CAs, which are read for the first connection with TLS.
    tls: OnceCell<TlsConnector>,
    /// The name server and the network, which tests replace.
    lookup: fn(String, u16) -> Pending<Vec<SocketAddr>>,
    dial: fn(Vec<SocketAddr>) -> Pending<TcpStream>,
}

impl WebClient {
    /// Makes a client. `trust` holds for servers, and for a proxy with an `https` URL.
    pub fn new(proxies: ProxySettings, trust: ServerTrust) -> Self {
        Self {
            proxies,
            trust,
            tls: OnceCell::new(),
            lookup,
            dial: dial::connect,
        }
    }

    /// Sends a request, and waits for the head of its answer. It follows no redirect.
    pub fn send<'a>(&'a self, request: &'a WebRequest) -> BoxFuture<'a, Result<WebAnswer, WebError>> {
        Box::pin(async move {
            if request.url.has_tls {
                // The time for that is not the server's.
                self.tls().await?;
            }
            let answer = timeout(request.wait, self.exchange(request)).await;
            answer.map_err(|_| WebError::Silent(request.wait))?
        })
    }

    /// Sends a request and follows its redirects. Each of them is checked and routed like the first request.
    pub fn follow(&self, mut request: WebRequest, rules: RedirectRules) -> BoxFuture<'_, Result<WebAnswer, WebError>> {
        Box::pin(async move {
            let mut is_at_origin = true;
            for _ in 0..=rules.most {
                let answer = self.send(&request).await?;
                let Some(location) = answer.headers.get(LOCATION).filter(|_| answer.status.is_redirection()) else {
                    return Ok(WebAnswer { is_at_origin, ..answer });
                };
                let location = String::from_utf8_lossy(location.as_bytes());
                let next = match rules.may_leave_tls {
                    true => request.url.join(&location)?,
                    false => request.url.join_keeping_tls(&location)?,
                };
                if !next.has_origin_of(&request.url) {
                    is_at_origin = false;
                    request.credentials.clear();
                }
                request.url = next;
                request.allows_loopback = answer.is_local;
            }
            Err(WebError::TooManyRedirects(rules.most))
        })
    }

    async fn exchange(&self, request: &WebRequest) -> Result<WebAnswer, WebError> {
        let end = CancellationToken::new();
        let guard = end.clone().drop_guard();
        let route = self.route(&request.url, request.allows_loopback).await?;
        let WebConnection {
            stream,
            relay,
            is_local,
        } = self.connect(&request.url, route, &end).await?;
        let message = request.message(relay.as_ref())?;
        let mut sender = http_client::open(stream, end.cancelled_owned()).await?;
        let (head, body) = sender.send_request(message).await?.into_parts();
        if let Some(relay) = relay.filter(|_| head.status == StatusCode::PROXY_AUTHENTICATION_REQUIRED) {
            return Err(WebError::refused_by(&relay, &request.url, head.status));
        }
        Ok(WebAnswer {
            status: head.status,
            headers: head.headers,
            body: WebBody {
                body,
                _connection: guard,
            },
            url: request.url.clone(),
            is_at_origin: true,
            is_local,
        })
    }
}

fn lookup(host: String, port: u16) -> Pending<Vec<SocketAddr>> {
    Box::pin(async move {
        let found = tokio::net::lookup_host((host, port)).await;
        found.map(|addresses| addresses.collect::<Vec<_>>())
    })
}
