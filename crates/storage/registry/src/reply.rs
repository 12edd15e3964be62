//! The headers of answers.

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;

use crate::RegistryError;

/// The answer to a request, or its refusal.
pub type RegistryAnswer = Result<Response, RegistryError>;

pub const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");

/// Makes an answer. The values of its headers are numbers, digests and validated names.
pub fn reply(status: StatusCode, headers: &[(HeaderName, &str)], body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    for (name, value) in headers {
        set_header(&mut response, name.clone(), value);
    }
    response
}

/// Sets a header, unless the value cannot be one.
pub fn set_header(response: &mut Response, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}

/// Adds the headers of every answer. They keep a browser from rendering, running, embedding or storing pushed bytes.
pub fn add_common_headers(response: &mut Response) {
    let headers = [
        (
            HeaderName::from_static("docker-distribution-api-version"),
            "registry/2.0",
        ),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    for (name, value) in headers {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
}
