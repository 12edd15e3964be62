//! The origins of web pages, as requests and the configuration name them.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use axum::http::Uri;
use revoada_core::host_port::without_brackets;
use serde::{Deserialize, Serialize};

/// The origin of a web page: scheme, host and port (RFC 6454).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WebOrigin {
    pub secure: bool,
    pub host: String,
    pub port: u16,
}

impl WebOrigin {
    pub fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let secure = match uri.scheme_str()? {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let authority = uri.authority()?;
        let is_bare = matches!(uri.path(), "" | "/") && uri.query().is_none() && !authority.as_str().contains('@');
        is_bare.then(|| Self {
            secure,
            host: host(authority.host()),
            port: authority.port_u16().unwrap_or(if secure { 443 } else { 80 }),
        })
    }
}

/// Returns a host as it is compared: in lower case, and an address in its shortest form.
pub(crate) fn host(text: &str) -> String {
    let text = without_brackets(text).to_ascii_lowercase();
    text.parse::<IpAddr>().map_or(text, |address| address.to_string())
}

/// Origins whose pages may use the HTTP APIs (etcd: `--cors`): none, a list, or `*` for all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AllowedOrigins {
    text: String,
    any: bool,
    origins: Vec<WebOrigin>,
}

/// A text is no list of origins.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an origin such as https://example.org:8443, nor *")]
pub struct InvalidOrigin(String);

impl FromStr for AllowedOrigins {
    type Err = InvalidOrigin;

    fn from_str(text: &str) -> Result<Self, InvalidOrigin> {
        let mut allowed = Self {
            text: text.to_owned(),
            ..Self::default()
        };
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            match part {
                "*" => allowed.any = true,
                _ => allowed
                    .origins
                    .push(WebOrigin::parse(part).ok_or_else(|| InvalidOrigin(part.to_owned()))?),
            }
        }
        Ok(allowed)
    }
}

impl TryFrom<String> for AllowedOrigins {
    type Error = InvalidOrigin;

    fn try_from(text: String) -> Result<Self, InvalidOrigin> {
        text.parse()
    }
}

impl From<AllowedOrigins> for String {
    fn from(allowed: AllowedOrigins) -> Self {
        allowed.text
    }
}

impl fmt::Display for AllowedOrigins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl AllowedOrigins {
    /// Returns true if no origin is allowed.
    pub fn is_empty(&self) -> bool {
        !self.any && self.origins.is_empty()
    }

    /// Returns true if `*` allows all origins.
    pub(crate) fn has_all(&self) -> bool {
        self.any
    }

    pub(crate) fn has(&self, origin: Option<&WebOrigin>) -> bool {
        self.any || origin.is_some_and(|origin| self.origins.contains(origin))
    }
}
