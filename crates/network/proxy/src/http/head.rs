//! Checks the head of a request, and gives it the form in which replicas get it.

use std::borrow::Cow;
use std::net::IpAddr;

use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::http::uri::{Authority, PathAndQuery};
use hyper::{Request, Version};

use super::client::HttpClient;
use crate::headers::{X_FORWARDED_FOR, X_FORWARDED_HOST, X_FORWARDED_PORT, X_FORWARDED_PROTO, X_REAL_IP};
use crate::headers::{address_value, client_behind, has_item, join_lines, list_items};
use crate::headers::{remove_forwarded, remove_hop_by_hop, remove_spellings};
use crate::ip_range::{IpRange, any_contains};
use crate::middleware::redirect::scheme;

/// Number of headers that the ingress adds to a request: `Host`, `X-Real-IP` and four of `X-Forwarded-*`.
const ADDED_HEADERS: usize = 6;

/// The reason for a response with the status 400.
pub type Malformed = &'static str;

/// What a request has said about itself.
pub struct RequestHead {
    pub authority: Authority,
    /// The client has used TLS, to the ingress or to a trusted proxy.
    pub is_https: bool,
    /// The client's address, also behind trusted proxies. None if those name something else.
    pub client: Option<IpAddr>,
    /// It asks to switch to another protocol, such as WebSocket.
    pub is_upgrade: bool,
}

/// Refuses a request whose body has no single length. Call it before the request counts as running.
pub fn check_length(request: &Request<Incoming>, client: &HttpClient) -> Result<(), Malformed> {
    const AMBIGUOUS: Malformed = "the length of the body is ambiguous";
    let headers = request.headers();
    let mut codings = list_items(headers, &header::TRANSFER_ENCODING);
    if let Some(coding) = codings.next() {
        let is_only_chunked = coding.eq_ignore_ascii_case(b"chunked") && codings.next().is_none();
        return (is_only_chunked && !client.activity.head_has_length())
            .then_some(())
            .ok_or(AMBIGUOUS);
    }
    let mut lengths = headers.get_all(header::CONTENT_LENGTH).iter();
    let Some(length) = lengths.next() else {
        return Ok(());
    };
    let body = request.body();
    let actual = if body.is_end_stream() {
        Some(0)
    } else {
        body.size_hint().exact()
    };
    let stated = length.to_str().ok().filter(|text| !text.starts_with('+'));
    let stated = stated.and_then(|text| text.parse().ok());
    (stated.is_some() && stated == actual && lengths.next().is_none())
        .then_some(())
        .ok_or(AMBIGUOUS)
}

impl RequestHead {
    /// Leaves a request with a `Host` header, a path as its URI, and the ingress's `X-Forwarded-*` headers.
    pub fn prepare<B>(request: &mut Request<B>, client: &HttpClient, trusted: &[IpRange]) -> Result<Self, Malformed> {
        let (authority, host) = authority_of(request, client)?;
        if request.uri().authority().is_some() {
            let path = request
                .uri()
                .path_and_query()
                .filter(|path| path.as_str().starts_with('/'));
            let path = path
                .cloned()
                .or_else(|| request.uri().query().is_none().then(|| PathAndQuery::from_static("/")));
            *request.uri_mut() = path.ok_or("the path does not begin with a slash")?.into();
        }
        let version = request.version();
        let headers = request.headers_mut();
        let upgrade = upgrade_of(headers).filter(|_| version == Version::HTTP_11);
        let takes_trailers = has_item(headers, &header::TE, "trailers");
        // This comes first, so that a client's `Connection` cannot name the headers that are added below.
        remove_hop_by_hop(headers);
        // hyper answers it when the body is first read, which waits for the replica.
        let is_expecting = |expected: HeaderValue| expected.as_bytes().eq_ignore_ascii_case(b"100-continue");
        if headers.remove(header::EXPECT).is_some_and(is_expecting) && version != Version::HTTP_10 {
            headers.insert(header::EXPECT, HeaderValue::from_static("100-continue"));
        }
        if version == Version::HTTP_2 {
            join_lines(headers, &header::COOKIE, "; ");
        }
        if takes_trailers {
            headers.insert(header::TE, HeaderValue::from_static("trailers"));
        }
        let peer = client.caller.addresses.client.ip();
        let mut head = Self {
            authority,
            is_https: client.is_tls,
            client: Some(peer),
            is_upgrade: upgrade.is_some(),
        };
        if let Some(protocol) = upgrade {
            headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
            headers.insert(header::UPGRADE, protocol);
        }
        headers.reserve(ADDED_HEADERS);
        let mut real_ip = Some(client.address.clone());
        if any_contains(trusted, peer) {
            head.client = client_behind(headers, peer, trusted);
            head.is_https |= headers.get(&X_FORWARDED_PROTO).is_some_and(|proto| proto == "https");
            // Most load balancers pass a client's own header on.
            remove_spellings(headers, &X_REAL_IP);
            real_ip = head.client.map(address_value);
            headers.append(&X_FORWARDED_FOR, client.address.clone());
            join_lines(headers, &X_FORWARDED_FOR, ", ");
        } else {
            remove_forwarded(headers);
            headers.insert(&X_FORWARDED_FOR, client.address.clone());
        }
        head.add_missing(headers, host, real_ip);
        Ok(head)
    }

    fn add_missing(&self, headers: &mut HeaderMap, host: HeaderValue, real_ip: Option<HeaderValue>) {
        let usual_port = HeaderValue::from_static(if self.is_https { "443" } else { "80" });
        let port = self.authority.port_u16().map_or(usual_port, HeaderValue::from);
        headers.entry(&X_FORWARDED_HOST).or_insert_with(|| host.clone());
        headers.entry(&X_FORWARDED_PORT).or_insert(port);
        headers
            .entry(&X_FORWARDED_PROTO)
            .or_insert(HeaderValue::from_static(scheme(self.is_https)));
        if let Some(real_ip) = real_ip {
            headers.insert(&X_REAL_IP, real_ip);
        }
        headers.insert(header::HOST, host);
    }

    /// Returns the name by which routes are found: in lower case, without a port and a final dot.
    pub fn host_name(&self) -> Cow<'_, str> {
        let name = self.authority.host().trim_end_matches('.');
        match name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            true => name.to_ascii_lowercase().into(),
            false => name.into(),
        }
    }
}

/// Returns the one host that a request names, parsed and as a header.
fn authority_of<B>(request: &Request<B>, client: &HttpClient) -> Result<(Authority, HeaderValue), Malformed> {
    const INVALID: Malformed = "the host is missing, invalid or named twice";
    let mut lines = request.headers().get_all(header::HOST).iter();
    let host = match (request.uri().authority(), lines.next()) {
        (Some(named), Some(host)) if !host.as_bytes().eq_ignore_ascii_case(named.as_str().as_bytes()) => None,
        (_, Some(host)) => Some(host.clone()),
        (Some(named), None) => HeaderValue::from_str(named.as_str()).ok(),
        // The health checks of some load balancers.
        (None, None) if request.version() == Version::HTTP_10 => {
            HeaderValue::try_from(client.caller.addresses.server.to_string()).ok()
        }
        (None, None) => None,
    };
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(byte);
    let host = host.filter(|host| host.as_bytes().iter().all(is_allowed) && lines.next().is_none());
    let host = host.ok_or(INVALID)?;
    let authority = Authority::try_from(host.as_bytes()).map_err(|_| INVALID)?;
    let has_port = authority.host().len() < authority.as_str().len();
    if has_port && authority.port_u16().is_none() {
        return Err(INVALID);
    }
    Ok((authority, host))
}

/// Returns the protocol to which a client wants to switch. HTTP/2 is left out: its requests would pass no route.
fn upgrade_of(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(header::UPGRADE)?;
    let is_http = |item: &[u8]| {
        let item = item.to_ascii_lowercase();
        [&b"h2"[..], b"http/", b"tls/"]
            .iter()
            .any(|start| item.starts_with(start))
    };
    let is_wanted = has_item(headers, &header::CONNECTION, "upgrade");
    (is_wanted && !list_items(headers, &header::UPGRADE).any(is_http)).then(|| protocol.clone())
}
