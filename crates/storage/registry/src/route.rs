//! Reads the address of a request: its endpoint, the names in it, its parameters and its host.
//!
//! A repository's name has slashes, so a path is read from its end. Rejected: axum's router, whose wildcards match only the
//! end of a path.

use std::net::IpAddr;

use axum::extract::Query;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderName, Method, StatusCode, header};
use percent_encoding::percent_decode_str;
use revoada_content::{ImageDigest, ImageReference};
use revoada_core::host_port::without_brackets;

use crate::limits::{NAME_BYTES_MAX, TAG_BYTES_MAX};
use crate::{RegistryCode, RegistryError};

/// The path at which clients exchange their credentials for a bearer token.
pub const TOKEN_PATH: &str = "/v2/token";

/// An endpoint of the protocol.
pub enum RegistryRoute<'a> {
    Ping,
    Token,
    Catalog,
    /// An endpoint of the repository with this valid name.
    Repository(&'a str, RepositoryRoute<'a>),
}

/// An endpoint of a repository.
pub enum RepositoryRoute<'a> {
    Manifest(ImageReference),
    Blob(ImageDigest),
    Tags,
    Referrers(ImageDigest),
    NewUpload,
    Upload(&'a str),
}

/// A request without its body.
pub struct RegistryCall {
    head: Parts,
    parameters: Vec<(String, String)>,
}

impl RegistryCall {
    pub fn new(head: Parts) -> Self {
        let parameters = Query::try_from_uri(&head.uri).map_or_else(|_| Vec::new(), |Query(pairs)| pairs);
        Self { head, parameters }
    }

    pub fn method(&self) -> &Method {
        &self.head.method
    }

    /// Returns true for `GET` and `HEAD`.
    pub fn reads(&self) -> bool {
        matches!(self.head.method, Method::GET | Method::HEAD)
    }

    pub fn header(&self, name: HeaderName) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    /// Returns the first value of a parameter, unless that is empty.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let (_, value) = self.parameters.iter().find(|(key, _)| key == name)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    /// Returns the size of the body, if the client has announced it.
    pub fn announced_bytes(&self) -> Option<u64> {
        self.header(header::CONTENT_LENGTH)?.parse().ok()
    }

    /// Returns the host and port by which the client knows the registry.
    ///
    /// # Errors
    /// The host is a name in the DNS. Its owner could point it at loopback, and read images from a web page: such a request
    /// has no `Origin`.
    pub fn authority(&self) -> Result<&str, RegistryError> {
        let of_uri = self.head.uri.authority().map(Authority::as_str);
        let text = of_uri.or_else(|| self.header(header::HOST)).unwrap_or("localhost");
        let is_local = |authority: Authority| {
            let host = authority.host().to_ascii_lowercase();
            host.rsplit('.').next() == Some("localhost") || without_brackets(&host).parse::<IpAddr>().is_ok()
        };
        if !text.contains('@') && text.parse().is_ok_and(is_local) {
            return Ok(text);
        }
        let why = format!("this registry refuses the host name {text:.100?}: use `localhost` or its IP address");
        Err(RegistryError::new(RegistryCode::Denied, why))
    }

    /// Returns the endpoint.
    pub fn route(&self) -> Result<RegistryRoute<'_>, RegistryError> {
        let path = match self.head.uri.path() {
            "/v2" | "/v2/" => return Ok(RegistryRoute::Ping),
            TOKEN_PATH => return Ok(RegistryRoute::Token),
            "/v2/_catalog" => return Ok(RegistryRoute::Catalog),
            path => path.strip_prefix("/v2/").ok_or_else(no_endpoint)?,
        };
        let (rest, last) = path.rsplit_once('/').ok_or_else(no_endpoint)?;
        let (name, kind) = rest.rsplit_once('/').ok_or_else(no_endpoint)?;
        let decoded = percent_decode_str(last).decode_utf8_lossy();
        let (name, route) = match (kind, last, name.strip_suffix("/blobs")) {
            ("uploads", "", Some(name)) => (name, RepositoryRoute::NewUpload),
            ("uploads", id, Some(name)) => (name, RepositoryRoute::Upload(id)),
            ("blobs", "uploads", _) => (name, RepositoryRoute::NewUpload),
            ("blobs", ..) => (name, RepositoryRoute::Blob(decoded.parse()?)),
            ("manifests", ..) => (name, RepositoryRoute::Manifest(self.reference(&decoded)?)),
            ("referrers", ..) => (name, RepositoryRoute::Referrers(decoded.parse()?)),
            ("tags", "list", _) => (name, RepositoryRoute::Tags),
            _ => return Err(no_endpoint()),
        };
        if !is_repository_name(name) {
            let why = format!(
                "{name:.100?} is not a valid repository name: at most {NAME_BYTES_MAX} lower-case letters and digits, \
                 with single `/`, `.`, `_` or `-` between them"
            );
            return Err(RegistryError::new(RegistryCode::NameInvalid, why));
        }
        Ok(RegistryRoute::Repository(name, route))
    }

    fn reference(&self, text: &str) -> Result<ImageReference, RegistryError> {
        if text.contains(':') {
            return Ok(ImageReference::Digest(text.parse()?));
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if (1..=TAG_BYTES_MAX).contains(&text.len()) && !text.starts_with(['.', '-']) && text.bytes().all(is_allowed) {
            return Ok(ImageReference::Tag(text.to_owned()));
        }
        let code = match self.reads() {
            true => RegistryCode::ManifestUnknown,
            false => RegistryCode::ManifestInvalid,
        };
        let why = format!(
            "{text:.100?} is not a tag: a letter, a digit or `_`, then those, `.` and `-`, at most {TAG_BYTES_MAX} in \
             total"
        );
        Err(RegistryError::new(code, why))
    }

    /// Makes the error for a method that the endpoint does not have.
    pub fn wrong_method(&self) -> RegistryError {
        let why = format!(
            "this endpoint does not support the method {:.20}",
            self.head.method.as_str()
        );
        RegistryError::new(RegistryCode::Unsupported, why)
    }
}

fn no_endpoint() -> RegistryError {
    let why = "this is the image registry of a revoada cluster: it serves OCI's distribution protocol below /v2/";
    RegistryError::new(RegistryCode::Unsupported, why).with_status(StatusCode::NOT_FOUND)
}

/// Returns true if a name has the form that the specification gives in "Pulling manifests".
pub fn is_repository_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "/" | "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(is_plain)
        && name.ends_with(is_plain)
        && name.split(is_plain).all(is_separator)
}

/// Returns the name of an image as clients write it: `shop:1`, or `shop@sha256:…`.
pub fn image_name(repository: &str, reference: &ImageReference) -> String {
    match reference {
        ImageReference::Tag(tag) => format!("{repository}:{tag}"),
        ImageReference::Digest(digest) => format!("{repository}@{digest}"),
    }
}
