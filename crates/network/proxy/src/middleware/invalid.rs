//! The mistakes in a middleware's settings.

use hyper::header::{self, HeaderName};

/// A middleware cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum InvalidMiddleware {
    #[error("{0:?} is not a header that can be set")]
    Header(String),
    #[error("the regular expression {0:?} is invalid or not supported")]
    Regex(String),
    #[error("the user {0:?} has no password hash of bcrypt, MD5 or SHA-1")]
    Hash(String),
    #[error("{0:?} is not a URL with a host")]
    Url(String),
    #[error("the prefix {0:?} does not begin with a slash")]
    Prefix(String),
}

/// Parses the name of a header. Those that frame a message are refused: connections to a replica are shared between routes.
pub fn settable_header(name: &str) -> Result<HeaderName, InvalidMiddleware> {
    let parsed = HeaderName::try_from(name).ok();
    let parsed = parsed.filter(|name| name != header::CONTENT_LENGTH && name != header::TRANSFER_ENCODING);
    parsed.ok_or_else(|| InvalidMiddleware::Header(name.to_owned()))
}
