//! One call of gRPC's health checking protocol, `grpc.health.v1.Health/Check`.

use std::io;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use hyper::Request;
use hyper::header::{CONTENT_TYPE, TE, USER_AGENT};
use percent_encoding::percent_decode;
use prost::Message as _;
use revoada_core::error::ErrorChain;
use revoada_net::byte_stream::ByteStream;
use revoada_net::http_client::{self, Http2Settings, SentBody};

/// The longest answer.
const ANSWER_BYTES_MAX: usize = 4 << 10;
/// The bytes before a message: a flag for compression, and its length.
const PREFIX_BYTES: usize = 5;
const CONNECTION: Http2Settings = Http2Settings {
    ping: Duration::from_secs(60),
    stream_window_bytes: 64 << 10,
    connection_window_bytes: 64 << 10,
};

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Returns an error unless the server reports that a service is serving. `origin` is its scheme, host and port, and an empty
/// `service` stands for the whole server.
pub(super) async fn check_health(stream: Box<dyn ByteStream>, origin: &str, service: &str) -> io::Result<()> {
    let failed = |error: &(dyn std::error::Error + 'static)| io::Error::other(format!("gRPC: {}", ErrorChain(error)));
    let message = HealthCheckRequest {
        service: service.to_owned(),
    }
    .encode_to_vec();
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    let request = Request::post(format!("{origin}/grpc.health.v1.Health/Check"))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header(USER_AGENT, "revoada")
        .body(SentBody::whole(
            [&[0][..], &length.to_be_bytes(), &message].concat().into(),
        ))
        .map_err(io::Error::other)?;
    let mut sender = http_client::open_http2(stream, CONNECTION)
        .await
        .map_err(|error| failed(&error))?;
    let (head, body) = sender
        .send_request(request)
        .await
        .map_err(|error| failed(&error))?
        .into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX)
        .collect()
        .await
        .map_err(|error| failed(&*error))?;
    // A call that fails at once has its status in the head.
    let outcome = body.trailers().unwrap_or(&head.headers);
    let field =
        |name: &str| percent_decode(outcome.get(name).map_or(&[][..], |value| value.as_bytes())).decode_utf8_lossy();
    let problem = match &*field("grpc-status") {
        "0" => None,
        "" => Some(format!("the server does not speak gRPC: it answered {}", head.status)),
        "5" => Some(format!("the server does not know the service {service:?}")),
        "12" => Some("the server does not implement grpc.health.v1.Health".to_owned()),
        code => Some(format!(
            "the call failed with the gRPC status {code}: {}",
            field("grpc-message")
        )),
    };
    if let Some(problem) = problem {
        return Err(io::Error::other(problem));
    }
    let answer = body.to_bytes();
    let answer =
        HealthCheckResponse::decode(answer.get(PREFIX_BYTES..).unwrap_or_default()).map_err(|error| failed(&error))?;
    let status = match answer.status {
        1 => return Ok(()),
        2 => "NOT_SERVING",
        3 => "SERVICE_UNKNOWN",
        _ => "UNKNOWN",
    };
    Err(io::Error::other(format!("the server reports {status}")))
}
