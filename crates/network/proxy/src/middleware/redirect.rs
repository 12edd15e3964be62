//! Redirects, and the URL that a client has asked for.

use hyper::header::{self, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{Method, Request, StatusCode};

use crate::reply::{self, Reply};

/// The ports at which the ingress serves the two schemes.
#[derive(Debug, Clone, Copy)]
pub struct WebPorts {
    pub http: u16,
    pub https: u16,
}

/// The scheme and the host of a request.
#[derive(Clone, Copy)]
pub struct RequestOrigin<'a> {
    pub is_https: bool,
    pub authority: &'a Authority,
}

impl RequestOrigin<'_> {
    /// Returns the URL of a request.
    pub fn url<B>(&self, request: &Request<B>) -> String {
        format!("{}://{}{}", scheme(self.is_https), self.authority, request.uri())
    }

    /// Returns the URL of a request with another scheme and port.
    pub fn url_at<B>(&self, is_https: bool, port: u16, request: &Request<B>) -> String {
        let (scheme, host, path) = (scheme(is_https), self.authority.host(), request.uri());
        match (is_https, port) {
            (true, 443) | (false, 80) => format!("{scheme}://{host}{path}"),
            _ => format!("{scheme}://{host}:{port}{path}"),
        }
    }
}

pub const fn scheme(is_https: bool) -> &'static str {
    if is_https { "https" } else { "http" }
}

/// Returns a redirect that keeps the method.
pub fn to(location: &str, method: &Method, permanent: bool) -> Reply {
    let status = match (permanent, matches!(*method, Method::GET | Method::HEAD)) {
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::PERMANENT_REDIRECT,
        (false, true) => StatusCode::FOUND,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
    };
    let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) else {
        return reply::bad_request("the target of the redirect is no URL");
    };
    let mut reply = reply::text(status, format!("{status}\n"));
    reply.headers_mut().insert(header::LOCATION, location);
    reply
}
