//! Limits on the lengths of requests and responses.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::Body;
use hyper::{Request, StatusCode};
use revoada_routes::BodyLimits;

use crate::body::RequestBody;
use crate::reply::{self, Reply, ReplyBody, ReplyError, ReplyFrame};
use crate::upstream::exchange::is_grpc;

pub async fn limit_request(limits: &BodyLimits, request: &mut Request<RequestBody>) -> Option<Reply> {
    // A stream of gRPC may wait for answers before it ends.
    let buffers = limits.buffers_requests && !is_grpc(request);
    let body = request.body_mut();
    let result = match body.limit(limits.request_bytes_max.unwrap_or(u64::MAX)) {
        Ok(()) if buffers => body.buffer().await,
        result => result,
    };
    result.err().map(|error| reply::of_failure((&error).into()))
}

pub fn limit_response(limits: &BodyLimits, reply: &mut Reply) {
    let Some(allowed_bytes) = limits.response_bytes_max else {
        return;
    };
    match reply.body().size_hint().exact() {
        None => reply.body_mut().wrap(|body| LimitedBody { body, allowed_bytes }),
        Some(length) if length > allowed_bytes => {
            let text = "500 Internal Server Error: the response is longer than this route allows\n";
            *reply = reply::text(StatusCode::INTERNAL_SERVER_ERROR, text);
        }
        Some(_) => {}
    }
}

/// A body without a length, which fails when it becomes too long.
struct LimitedBody {
    body: ReplyBody,
    allowed_bytes: u64,
}

impl Body for LimitedBody {
    type Data = Bytes;
    type Error = ReplyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<ReplyFrame> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        let Some(allowed) = self.allowed_bytes.checked_sub(data.map_or(0, Bytes::len) as u64) else {
            return Poll::Ready(Some(Err("the response is too long".into())));
        };
        self.allowed_bytes = allowed;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
