//! Extractors for requests. Their errors are [`Failure`]s, unlike those of axum's own, which are plain text.

use std::fmt;

use axum::body::Body;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use bytes::Bytes;
use revoada_core::error::ErrorKind;
use revoada_core::limits::{HTTP_BODY_BYTES_MAX, HTTP_BODY_DURATION_MAX};
use revoada_net::http_body::{BodyError, read_within};
use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer};

use crate::Failure;

/// Query parameters. An unknown one is refused, because it is probably a typing error.
pub struct QueryParameters<T>(pub T);

impl<S: Sync, T: DeserializeOwned> FromRequestParts<S> for QueryParameters<T> {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Failure> {
        match Query::<T>::try_from_uri(&parts.uri) {
            Ok(Query(parameters)) => Ok(Self(parameters)),
            Err(error) => Err(Failure::because(
                ErrorKind::Invalid,
                "the query parameters are invalid",
                &error,
            )),
        }
    }
}

/// The variable segments of a path.
pub struct PathSegments<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for PathSegments<T> {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        match Path::<T>::from_request_parts(parts, state).await {
            Ok(Path(segments)) => Ok(Self(segments)),
            Err(error) => Err(Failure::because(ErrorKind::Invalid, "the path is invalid", &error)),
        }
    }
}

/// A boolean in a query: `?stale`, `?stale=true` or `?stale=1`; `false` or `0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueryFlag(pub bool);

impl<'de> Deserialize<'de> for QueryFlag {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;
        impl Visitor<'_> for Text {
            type Value = QueryFlag;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("true or false")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<QueryFlag, E> {
                match text {
                    "" | "1" | "true" => Ok(QueryFlag(true)),
                    "0" | "false" => Ok(QueryFlag(false)),
                    other => Err(E::invalid_value(de::Unexpected::Str(other), &self)),
                }
            }
        }
        deserializer.deserialize_str(Text)
    }
}

/// Reads a whole body; returns an error if it is too large or too slow.
pub async fn whole_body(headers: &HeaderMap, body: Body) -> Result<Bytes, Failure> {
    let announced = headers
        .get(header::CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok())
        .and_then(|length| length.parse::<u64>().ok());
    if announced.is_some_and(|bytes| bytes > HTTP_BODY_BYTES_MAX as u64) {
        return Err(too_large());
    }
    let read = read_within(body, HTTP_BODY_BYTES_MAX, HTTP_BODY_DURATION_MAX).await;
    read.map_err(|error| match error {
        BodyError::TooLarge(_) => too_large(),
        BodyError::TooSlow(_) => too_slow(),
        BodyError::Broken(source) => Failure::because(ErrorKind::Invalid, "the body ended early", source.as_ref()),
    })
}

/// Reads a body in JSON. `invalid` is the error for another one.
pub async fn json_body<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
    invalid: &'static str,
) -> Result<T, Failure> {
    let body = whole_body(headers, body).await?;
    serde_json::from_slice(&body).map_err(|error| Failure::because(ErrorKind::Invalid, invalid, &error))
}

/// Makes the error for a body that did not arrive in time.
pub fn too_slow() -> Failure {
    let seconds = HTTP_BODY_DURATION_MAX.as_secs();
    Failure::new(
        ErrorKind::Unavailable,
        format!("nothing was done: the body did not arrive within {seconds} s"),
    )
}

fn too_large() -> Failure {
    Failure::new(
        ErrorKind::Exhausted,
        format!("the body is larger than {HTTP_BODY_BYTES_MAX} bytes; send fewer documents at once"),
    )
}

/// Returns the media type of a request in lower case, without its parameters; empty if there is none.
pub fn media_type(headers: &HeaderMap) -> String {
    let value = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}
