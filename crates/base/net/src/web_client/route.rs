//! The choice between a direct connection and a proxy, and the refusal of loopback and metadata addresses.
//!
//! This machine resolves and checks each host, also one that a proxy will reach. The proxy still gets the name, since its rules
//! are about names. Behind many proxies no name server knows the internet, so HTTPS goes on without an address: whatever the
//! proxy connects to has to show a certificate for the name, and a metadata service has none. Plain HTTP does not go on.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::timeout;

use super::{WebClient, WebError};
use crate::outbound_url::{WebUrl, check_address};
use crate::proxy_settings::ProxyServer;

/// The longest wait for a lookup that a request can do without.
const OPTIONAL_LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);

/// The way to a server.
pub enum WebRoute {
    /// Connect to these checked addresses, not to the name: a name server can answer differently a moment later.
    Direct(Vec<SocketAddr>),
    /// Ask this proxy for the name.
    Proxy(ProxyServer),
}

impl WebClient {
    /// Checks the host of a URL, and returns the way to it. It opens no connection, so another program can take that way.
    pub fn route<'a>(&'a self, url: &'a WebUrl, allows_loopback: bool) -> BoxFuture<'a, Result<WebRoute, WebError>> {
        Box::pin(async move {
            let ((host, port), proxy) = (url.host_and_port(), self.proxies.proxy_for(url));
            let lookup = (self.lookup)(host.to_owned(), port);
            let mut addresses = match (proxy.is_some(), url.has_tls) {
                (false, _) => lookup.await.map_err(|source| WebError::Connect {
                    server: url.authority.clone(),
                    source,
                })?,
                (true, false) => lookup.await.map_err(|source| WebError::Unchecked {
                    host: host.to_owned(),
                    source,
                })?,
                (true, true) => {
                    let found = timeout(OPTIONAL_LOOKUP_TIME_MAX, lookup).await;
                    found.ok().and_then(Result::ok).unwrap_or_default()
                }
            };
            for address in &addresses {
                check_address(*address, allows_loopback).map_err(|source| WebError::Forbidden {
                    host: host.to_owned(),
                    source,
                })?;
            }
            if let Some(proxy) = proxy {
                addresses.retain(|address| self.proxies.is_own(address.ip()));
                if addresses.is_empty() {
                    return Ok(WebRoute::Proxy(proxy?));
                }
            }
            Ok(WebRoute::Direct(addresses))
        })
    }
}
