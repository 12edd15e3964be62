//! The errors of calls. They tell whether a request may have taken effect.

use std::error::Error;
use std::time::Duration;

use revoada_core::error::{ErrorKind, causes};

use super::endpoint::EndpointError;
use super::failure::Failure;

/// The cause of an error, as another component reported it.
pub type Cause = Box<dyn Error + Send + Sync + 'static>;

/// A call got no usable answer, or the node refused it.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The endpoint is not one. Nothing was sent.
    #[error("the endpoint is not valid")]
    Endpoint(#[source] EndpointError),
    /// The CAs for the node's certificate cannot be used. Nothing was sent.
    #[error("the CA file {file} cannot be used")]
    Authorities {
        /// The file.
        file: String,
        /// The reason.
        #[source]
        source: Cause,
    },
    /// The request is one that cannot be sent. Nothing was sent.
    #[error("the request cannot be sent")]
    Request(#[source] Cause),
    /// The connection failed. Nothing was sent.
    #[error("cannot connect to {endpoint}")]
    Connect {
        /// The endpoint.
        endpoint: String,
        /// The reason.
        #[source]
        source: Cause,
    },
    /// The connection took too long. Nothing was sent.
    #[error("cannot connect to {endpoint} within {} ms", .after.as_millis())]
    ConnectTimedOut {
        /// The endpoint.
        endpoint: String,
        /// The time that was given.
        after: Duration,
    },
    /// The connection ended before the request was sent whole, so the node cannot have acted on it.
    #[error("the connection to {endpoint} ended before the request was sent")]
    NotSent {
        /// The endpoint.
        endpoint: String,
        /// The error that ended the connection.
        #[source]
        source: Cause,
    },
    /// The request was sent, and no answer, or an incomplete one, arrived.
    #[error("{endpoint} did not answer{}", if *.mutation { ": the change may or may not have happened" } else { "" })]
    NoAnswer {
        /// The endpoint.
        endpoint: String,
        /// The request changes something.
        mutation: bool,
        /// The error that came instead of the answer.
        #[source]
        source: Cause,
    },
    /// The request was sent, and no answer arrived in time.
    #[error(
        "{endpoint} did not respond within {} ms{}",
        .after.as_millis(),
        if *.mutation { ": the change may or may not have happened" } else { "" }
    )]
    NoAnswerInTime {
        /// The endpoint.
        endpoint: String,
        /// The request changes something.
        mutation: bool,
        /// The time that was given.
        after: Duration,
    },
    /// The answer is not one of this protocol.
    #[error("{endpoint} did not return a valid native API response: {what}")]
    BadAnswer {
        /// The endpoint.
        endpoint: String,
        /// The request changes something.
        mutation: bool,
        /// A description of the answer.
        what: String,
    },
    /// The node answered with an error.
    #[error(transparent)]
    Refused(Failure),
}

impl ClientError {
    /// The kind to branch on: `unavailable` when nothing can have happened, `outcome-unknown` when it may have.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Endpoint(error) => error.kind(),
            Self::Authorities { .. } | Self::Request(_) => ErrorKind::Invalid,
            Self::Connect { .. } | Self::ConnectTimedOut { .. } | Self::NotSent { .. } => ErrorKind::Unavailable,
            // A read that got no answer changed nothing, so there is nothing unknown about it.
            Self::NoAnswer { mutation, .. }
            | Self::NoAnswerInTime { mutation, .. }
            | Self::BadAnswer { mutation, .. } => {
                if *mutation {
                    ErrorKind::OutcomeUnknown
                } else {
                    ErrorKind::Unavailable
                }
            }
            Self::Refused(failure) => failure.kind,
        }
    }

    /// Returns the causes, from the nearest to the farthest, on this side or on the node's.
    pub fn causes(&self) -> Vec<String> {
        if let Self::Refused(failure) = self {
            return failure.causes.clone();
        }
        causes(self).map(ToString::to_string).collect()
    }

    /// Converts it into an error of the native API, for commands that print errors as JSON.
    pub fn to_failure(&self) -> Failure {
        match self {
            Self::Refused(failure) => failure.clone(),
            other => Failure {
                causes: other.causes(),
                ..Failure::new(other.kind(), other.to_string())
            },
        }
    }
}
