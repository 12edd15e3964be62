//! The headers that a proxy removes and adds.

use std::net::IpAddr;

use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};

use crate::ip_range::{IpRange, any_contains};

pub static X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub static X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub static X_FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
pub static X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub static X_FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
pub static X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub static X_FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
pub static X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub static X_REPLACED_PATH: HeaderName = HeaderName::from_static("x-replaced-path");

/// Returns the items of a header that is a list, from all its lines.
pub fn list_items<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter();
    let items = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    items.map(<[u8]>::trim_ascii)
}

/// Returns true if a header that is a list has this item.
pub fn has_item(headers: &HeaderMap, name: &HeaderName, item: &str) -> bool {
    list_items(headers, name).any(|found| found.eq_ignore_ascii_case(item.as_bytes()))
}

/// Tells caches that a response depends on this header of the request.
pub fn add_vary(headers: &mut HeaderMap, name: &'static str) {
    if !has_item(headers, &header::VARY, name) {
        headers.append(header::VARY, HeaderValue::from_static(name));
    }
}

fn remove_where(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    while let Some(name) = headers.keys().find(|name| is_unwanted(name.as_str())).cloned() {
        headers.remove(name);
    }
}

/// Returns true if CGI and its successors, which read `_` as `-`, take both names for the same.
fn reads_alike(one: &str, other: &str) -> bool {
    let dashed = |byte| if byte == b'_' { b'-' } else { byte };
    one.len() == other.len() && one.bytes().map(dashed).eq(other.bytes().map(dashed))
}

/// Removes a header that a client must not set, in every spelling.
pub fn remove_spellings(headers: &mut HeaderMap, name: &HeaderName) {
    remove_where(headers, |found| reads_alike(found, name.as_str()));
}

/// Removes the headers that concern only one connection (RFC 9110, section 7.6.1).
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named = list_items(headers, &header::CONNECTION).filter(|item| !item.eq_ignore_ascii_case(b"keep-alive"));
    let named: Vec<_> = named.filter_map(|item| HeaderName::from_bytes(item).ok()).collect();
    for name in named {
        headers.remove(name);
    }
    // CGI turns `Proxy` into the variable `HTTP_PROXY`.
    remove_where(headers, |name| {
        matches!(
            name,
            "connection"
                | "keep-alive"
                | "proxy"
                | "proxy-authenticate"
                | "proxy-authorization"
                | "proxy-connection"
                | "te"
                | "transfer-encoding"
                | "upgrade"
        )
    });
}

/// Removes all that a client says about the way of its request.
pub fn remove_forwarded(headers: &mut HeaderMap) {
    const PREFIX: &str = "x-forwarded-";
    remove_where(headers, |name| {
        let has_prefix = name.get(..PREFIX.len()).is_some_and(|start| reads_alike(start, PREFIX));
        has_prefix || name == "forwarded" || reads_alike(name, "x-real-ip")
    });
}

/// Returns the client behind trusted proxies: the last address in `X-Forwarded-For` that is not one of them. None if that
/// entry is no address.
pub fn client_behind(headers: &HeaderMap, peer: IpAddr, trusted: &[IpRange]) -> Option<IpAddr> {
    let mut client = peer;
    for item in list_items(headers, &X_FORWARDED_FOR).rev() {
        if !any_contains(trusted, client) {
            break;
        }
        let text = std::str::from_utf8(item).ok()?;
        let with_port = || text.parse().ok().map(|address: std::net::SocketAddr| address.ip());
        client = text.parse().ok().or_else(with_port)?;
    }
    Some(client)
}

/// Joins the lines of a header into one.
pub fn join_lines(headers: &mut HeaderMap, name: &HeaderName, separator: &str) {
    if headers.get_all(name).iter().nth(1).is_some() {
        let lines: Vec<_> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&lines.join(separator.as_bytes())) {
            headers.insert(name, joined);
        }
    }
}

/// Returns an address as the value of a header.
pub fn address_value(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).unwrap_or_else(|_| unreachable!("an address is printable"))
}
