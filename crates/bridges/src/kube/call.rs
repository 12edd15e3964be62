//! A call to an API server, and its response.

use std::fmt::Display;

use bytes::Bytes;
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::{Method, Request};
use kube::client::Body;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// A request to the server.
#[derive(Debug, Clone)]
pub(super) struct KubeCall {
    pub(super) method: Method,
    /// Path with the query.
    pub(super) path: String,
    pub(super) accept: &'static str,
    /// Content type and body of the request.
    pub(super) sent: Option<(&'static str, Bytes)>,
}

impl KubeCall {
    /// Returns a GET request for `path`.
    pub(super) fn get(path: impl Into<String>) -> Self {
        Self {
            method: Method::GET,
            path: path.into(),
            accept: "application/json",
            sent: None,
        }
    }

    /// Sets the `Accept` header.
    pub(super) fn accepting(self, accept: &'static str) -> Self {
        Self { accept, ..self }
    }

    /// Returns a request with a body.
    pub(super) fn sending(method: Method, path: String, sort: &'static str, document: Vec<u8>) -> Self {
        Self {
            method,
            sent: Some((sort, document.into())),
            ..Self::get(path)
        }
    }

    pub(super) fn request(&self) -> Result<Request<Body>, hyper::http::Error> {
        let request = Request::builder()
            .method(self.method.clone())
            .uri(&self.path)
            .header(ACCEPT, self.accept);
        match &self.sent {
            None => request.body(Body::empty()),
            Some((sort, document)) => request.header(CONTENT_TYPE, *sort).body(Body::from(document.clone())),
        }
    }
}

/// Response of a successful call.
#[derive(Debug)]
pub(super) struct KubeResponse {
    /// The call has created an object (201).
    pub(super) created: bool,
    pub(super) body: Bytes,
}

/// Characters that are not escaped in a path.
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b':');

/// Escapes a user's name for a path.
pub(super) fn escaped(name: &str) -> impl Display {
    utf8_percent_encode(name, PLAIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leaves_its_place_in_a_path() {
        assert_eq!(escaped("system:node-1.a_b~").to_string(), "system:node-1.a_b~");
        assert_eq!(escaped("a/b?c=d&e%20 ü").to_string(), "a%2Fb%3Fc%3Dd%26e%2520%20%C3%BC");
    }
}
