//! etcd's JSON gateway: each call of gRPC as a POST of JSON to a path under `/v3/`.
//!
//! A request becomes a gRPC call to the same services that other clients use, so that logins, limits, errors and metrics
//! are the same. The messages are translated by tables ([`revoada_etcd_proto::schema`]). Answers and errors have the format
//! of grpc-gateway 2, which etcd uses. Two differences: where a stream of requests begins with invalid JSON, etcd's
//! gateway never answers, and this one answers with an error; and there are no WebSockets.

mod messages;
mod read;
mod routes;
mod write;

use std::convert::Infallible;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use futures::stream;
use revoada_etcd_proto::schema::MethodSchema;
use serde_json::json;
use tonic::{Code, Status};
use tower::Service as _;

use super::EtcdApiService;
use messages::{GrpcMessages, JsonMessages, frame};

/// Prefix of headers that become metadata of the call, and of metadata that becomes headers of the response.
const METADATA: &str = "grpc-metadata-";
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The services behind the gateway.
#[derive(Clone)]
struct JsonGateway {
    service: EtcdApiService,
    /// Size of the largest request in JSON. The services have limits of their own for messages.
    json_bytes_max: usize,
}

/// Returns the routes of the gateway, which forwards calls to `service`.
pub(super) fn router(service: EtcdApiService, message_bytes_max: usize) -> Router {
    let gateway = JsonGateway {
        service,
        // Base64 makes it a third larger; the rest is for names and spaces.
        json_bytes_max: message_bytes_max.saturating_mul(2),
    };
    let mut router = Router::new();
    for path in ["/v3/", "/v3/{*path}", "/v3beta/{*path}"] {
        router = router.route(path, any(answer));
    }
    router.with_state(gateway)
}

async fn answer(State(gateway): State<JsonGateway>, request: Request) -> Response {
    let path = request.uri().path();
    let path = path
        .strip_prefix("/v3beta")
        .or_else(|| path.strip_prefix("/v3"))
        .unwrap_or_default();
    let Some(method) = routes::method(path) else {
        return failure(&Status::not_found("Not Found"));
    };
    if request.method() != Method::POST {
        return failure(&Status::unimplemented("Method Not Allowed"));
    }
    gateway
        .call(method, request)
        .await
        .unwrap_or_else(|status| failure(&status))
}

impl JsonGateway {
    async fn call(mut self, method: &'static MethodSchema, request: Request) -> Result<Response, Status> {
        let (parts, body) = request.into_parts();
        let mut requests = JsonMessages::new(body, self.json_bytes_max);
        let first = match requests.next().await? {
            Some(text) => Some(frame(&read::read(&text, method.request)?)),
            // A single request is then the empty message.
            None => (!method.streams_requests).then(|| frame(&[])),
        };
        let body = if method.streams_requests {
            Body::from_stream(stream::unfold((first, requests), async |(first, mut requests)| {
                let next = match first {
                    Some(first) => first,
                    // As in grpc-gateway, an invalid request ends the requests, and not the responses.
                    None => frame(&read::read(&requests.next().await.ok()??, method.request).ok()?),
                };
                Some((Ok::<_, Infallible>(next), (None, requests)))
            }))
        } else {
            Body::from(first.unwrap_or_default())
        };
        let mut call = Request::post(method.path)
            .body(body)
            .map_err(|error| Status::internal(error.to_string()))?;
        *call.headers_mut() = metadata(&parts.headers);
        *call.extensions_mut() = parts.extensions;
        let response = self.service.call(call).await.unwrap_or_else(|never| match never {});
        let mut responses = GrpcMessages::new(response);
        if method.streams_responses {
            return Ok(lines(method, responses).await);
        }
        let message = responses
            .next()
            .await?
            .ok_or_else(|| Status::internal("empty response"))?;
        Ok(success(Body::from(json(method, &message)?)))
    }
}

/// Returns the headers of the call: the login, and what the client names as metadata.
fn metadata(given: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in given {
        let named = name.as_str().strip_prefix(METADATA);
        match named.map(HeaderName::try_from) {
            Some(Ok(name)) => drop(headers.append(name, value.clone())),
            None if name == header::AUTHORIZATION => drop(headers.append(name, value.clone())),
            _ => {}
        }
    }
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    headers
}

fn json(method: &MethodSchema, message: &[u8]) -> Result<String, Status> {
    let mut json = String::with_capacity(message.len() * 2);
    let written = write::write(message, method.response, &mut json);
    written.ok_or_else(|| Status::internal(format!("{} returned an unexpected message", method.path)))?;
    Ok(json)
}

/// Returns a stream of responses, one a line. Its status is that of the first response, for which it waits.
async fn lines(method: &'static MethodSchema, mut responses: GrpcMessages) -> Response {
    let first = match line(method, responses.next().await) {
        Some(Ok(first)) => first,
        Some(Err((status, error))) => {
            return (http_status(status.code()), [(header::CONTENT_TYPE, JSON)], error).into_response();
        }
        None => return success(Body::empty()),
    };
    let lines = stream::unfold(Some((Some(first), responses)), async |stream| {
        let (first, mut responses) = stream?;
        if let Some(first) = first {
            return Some((Ok::<_, Infallible>(first), Some((None, responses))));
        }
        match line(method, responses.next().await)? {
            Ok(line) => Some((Ok(line), Some((None, responses)))),
            Err((_, error)) => Some((Ok(error), None)),
        }
    });
    success(Body::from_stream(lines))
}

/// Returns the line for the next message of a stream, or for its error. None at its end.
fn line(method: &MethodSchema, message: Result<Option<Bytes>, Status>) -> Option<Result<String, (Status, String)>> {
    let result = message.transpose()?.and_then(|message| json(method, &message));
    Some(match result {
        Ok(json) => Ok(format!("{{\"result\":{json}}}\n")),
        Err(status) => {
            let line = format!("{}\n", json!({"error": error(&status)}));
            Err((status, line))
        }
    })
}

fn success(body: Body) -> Response {
    let kind = HeaderValue::from_static("application/grpc");
    let metadata = HeaderName::from_static("grpc-metadata-content-type");
    ([(header::CONTENT_TYPE, JSON), (metadata, kind)], body).into_response()
}

fn failure(status: &Status) -> Response {
    let body = error(status).to_string();
    let mut response = (http_status(status.code()), [(header::CONTENT_TYPE, JSON)], body).into_response();
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_bytes(status.message().as_bytes())
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, message);
    }
    response
}

fn error(status: &Status) -> serde_json::Value {
    json!({"code": status.code() as i32, "message": status.message()})
}

/// Returns the HTTP status for a code of gRPC (grpc-gateway: `HTTPStatusFromCode`).
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
