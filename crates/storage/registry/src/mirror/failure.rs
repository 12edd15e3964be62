//! The ways in which upstream fails, and what clients read about them.
//!
//! Only a failure that passes by itself counts as an outage. Rejected: an outage for each error. A wrong certificate would
//! then freeze all tags, and keep revoked credentials working, until somebody reads the log.

use std::error::Error;

use revoada_core::error::ErrorChain;
use revoada_net::outbound_url::LocationError;
use revoada_net::web_client::WebError;

use super::MirrorPull;
use super::client::UpstreamResource;
use crate::{RegistryCode, RegistryError};

/// A request to upstream failed. No message has credentials, or the query of a URL, which may be a signature.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum UpstreamError {
    /// There is no connection, no answer in time, or a status from 500 on.
    #[error("{0}")]
    Down(String),
    /// The status is 429.
    #[error("its rate limit is reached")]
    Limited,
    /// The status is 401 or 403.
    #[error("it denies access")]
    Refused,
    /// The status is 404.
    #[error("it does not have it")]
    Missing,
    /// The status of the token server is 404, which says nothing about a tag or a digest.
    #[error("its token server answers 404 Not Found")]
    NoToken,
    /// The answer cannot be trusted or used.
    #[error("{0}")]
    Unusable(String),
}

impl UpstreamError {
    /// Makes the error of a connection that failed.
    pub fn down(error: &(dyn Error + 'static)) -> Self {
        Self::Down(ErrorChain(error).to_string())
    }

    /// Returns true if the cluster may answer in upstream's place.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Down(_) | Self::Limited)
    }
}

impl From<WebError> for UpstreamError {
    fn from(error: WebError) -> Self {
        let unusable = |remedy: &str| Self::Unusable(format!("{}{remedy}", ErrorChain(&error)));
        match &error {
            WebError::Handshake { server, .. } => match error.tls_cause() {
                None | Some(rustls::Error::AlertReceived(rustls::AlertDescription::InternalError)) => {
                    Self::down(&error)
                }
                Some(rustls::Error::InvalidMessage(_)) => Self::Unusable(format!(
                    "{server} does not speak TLS; if that is intended, declare it as http://{server}"
                )),
                Some(_) => unusable(
                    "; for a private CA, add it to the machine's CAs or to SSL_CERT_FILE, and restart the node",
                ),
            },
            // A proxy answers so if it cannot reach upstream.
            WebError::ProxyRefused { status, .. } if status.is_server_error() => Self::down(&error),
            WebError::Connect { .. }
            | WebError::Unchecked { .. }
            | WebError::ProxyUnreachable { .. }
            | WebError::Broken(_)
            | WebError::Silent(_) => Self::down(&error),
            WebError::Authorities(_) => unusable(" in SSL_CERT_FILE"),
            WebError::Location(LocationError::LeavesTls { .. }) => unusable("; correct its external URL"),
            WebError::Url(_)
            | WebError::Forbidden { .. }
            | WebError::InvalidProxy(_)
            | WebError::ProxyRefused { .. }
            | WebError::Location(_)
            | WebError::TooManyRedirects(_) => unusable(""),
        }
    }
}

impl MirrorPull {
    /// Returns the name of a manifest or a blob, as users write it.
    pub fn title(&self, resource: UpstreamResource<'_>) -> String {
        let (registry, path) = (&self.repository.upstream.name, &self.repository.path);
        match resource {
            UpstreamResource::Tag(tag) => format!("{registry}/{path}:{tag}"),
            UpstreamResource::Manifest(digest) | UpstreamResource::Blob(digest) => {
                format!("{registry}/{path}@{digest}")
            }
        }
    }

    /// Returns the answer to a client whose request upstream has failed.
    pub fn failed(&self, resource: UpstreamResource<'_>, error: &UpstreamError) -> RegistryError {
        let (registry, title) = (&self.repository.upstream.name, self.title(resource));
        let (code, message) = match error {
            UpstreamError::Down(reason) => (
                RegistryCode::Unavailable,
                format!("the cluster has no copy of {title}, and {registry} is down: {reason}; try again later"),
            ),
            UpstreamError::Limited => (
                RegistryCode::Toomanyrequests,
                format!(
                    "the cluster has no copy of {title}, and the rate limit of {registry} is reached; try again later"
                ),
            ),
            UpstreamError::Refused if self.credentials.is_some() => (
                RegistryCode::Unauthorized,
                format!("{registry} does not accept these credentials for {title}; check them and the name"),
            ),
            UpstreamError::Refused => (
                RegistryCode::Unauthorized,
                format!(
                    "{title} is private or does not exist; check the name, or pull with your credentials for {registry}"
                ),
            ),
            UpstreamError::Missing => (
                match resource {
                    UpstreamResource::Blob(_) => RegistryCode::BlobUnknown,
                    _ => RegistryCode::ManifestUnknown,
                },
                format!("{title} does not exist upstream; check the name"),
            ),
            UpstreamError::NoToken => (
                RegistryCode::Unavailable,
                format!("cannot mirror {title}: {error}; check the name"),
            ),
            UpstreamError::Unusable(reason) => (RegistryCode::Unavailable, format!("cannot mirror {title}: {reason}")),
        };
        if matches!(code, RegistryCode::Unavailable | RegistryCode::Toomanyrequests) {
            // Engines show only the status of these answers.
            tracing::warn!("{message}");
        }
        RegistryError::new(code, message)
    }

    /// Returns the answer to a client who may not have the cluster's copy unless upstream agrees.
    pub fn unconfirmed(&self, resource: UpstreamResource<'_>, error: &UpstreamError) -> RegistryError {
        if !error.is_outage() {
            return self.failed(resource, error);
        }
        // containerd sends its credentials only after a 401.
        let (registry, title) = (&self.repository.upstream.name, self.title(resource));
        let message = format!(
            "{registry} is down ({error}); until it is back, {title} needs credentials that it has accepted before"
        );
        RegistryError::new(RegistryCode::Unauthorized, message)
    }
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;

    #[test]
    fn a_proxy_that_cannot_reach_upstream_is_an_outage_and_one_that_refuses_is_not() {
        for (status, is_outage) in [
            (StatusCode::BAD_GATEWAY, true),
            (StatusCode::FORBIDDEN, false),
            (StatusCode::PROXY_AUTHENTICATION_REQUIRED, false),
        ] {
            let error = UpstreamError::from(WebError::ProxyRefused {
                proxy: "proxy.test:3128".to_owned(),
                server: "hub.test".to_owned(),
                status,
            });
            assert_eq!(error.is_outage(), is_outage, "{error}");
            assert_ne!(error, UpstreamError::Refused, "it says nothing about the caller");
        }
    }
}
