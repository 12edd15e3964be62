//! An HTTP/1.1 connection to a replica, which the task of the request drives.
//!
//! Rejected: a task for each connection, as hyper's own pool has. Each request would then pass the scheduler twice more.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use hyper::body::{Body as _, Frame, Incoming};
use hyper::client::conn::TrySendError;
use hyper::client::conn::http1::{Builder, Connection, Parts, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::task::coop::unconstrained;

use super::stream::ReplicaStream;
use crate::body::RequestBody;
use crate::limits::{BUFFER_BYTES_MAX, RESPONSE_HEADERS_MAX};

/// A connection, which makes progress only while one of its methods is polled.
pub struct Http1Connection {
    sender: SendRequest<RequestBody>,
    running: Option<Connection<TokioIo<ReplicaStream>, RequestBody>>,
    /// The stream after HTTP has ended on it.
    ended: Option<Parts<TokioIo<ReplicaStream>>>,
}

/// A connection that has switched to another protocol.
pub struct SwitchedStream {
    pub stream: ReplicaStream,
    /// The first bytes of that protocol.
    pub received: Bytes,
}

impl Http1Connection {
    /// Starts HTTP on a stream. Requests without a body are cheaper to write from one buffer.
    pub async fn start(mut stream: ReplicaStream, has_bodies: bool) -> hyper::Result<Box<Self>> {
        let mut builder = Builder::new();
        // Some programs know only one spelling of a header: the sender's, or else the usual one.
        builder.preserve_header_case(true).title_case_headers(true);
        // A proxy has to repair these (RFC 9112, sections 5.1 and 5.2). The client gets a head that hyper has written anew.
        builder
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true);
        builder.max_headers(RESPONSE_HEADERS_MAX).max_buf_size(BUFFER_BYTES_MAX);
        builder.writev(has_bodies);
        stream.prefers_reading = true;
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        Ok(Box::new(Self {
            sender,
            running: Some(connection),
            ended: None,
        }))
    }

    pub async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<RequestBody>>> {
        // Only `drive` completes the response, so the task need not wake itself for it.
        let mut response = pin!(unconstrained(self.sender.try_send_request(request)));
        poll_fn(|context| {
            self.drive(context);
            response.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        })
        .await
    }

    /// Polls the body of this connection's response.
    pub fn poll_body(
        &mut self,
        body: &mut Incoming,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if let ready @ Poll::Ready(_) = Pin::new(&mut *body).poll_frame(context) {
            return ready;
        }
        self.drive(context);
        Pin::new(body).poll_frame(context)
    }

    /// Detaches it from this task, which its next request would otherwise wake. Returns true if the last response was read to
    /// its end, and the server expects another request.
    pub fn release(&mut self) -> bool {
        self.drive(&mut Context::from_waker(Waker::noop()));
        self.running.is_some() && self.sender.is_ready()
    }

    /// Returns the stream after a response with the status 101.
    pub async fn into_switched(mut self: Box<Self>) -> SwitchedStream {
        let parts = poll_fn(|context| {
            self.drive(context);
            self.ended.take().map_or(Poll::Pending, Poll::Ready)
        });
        let parts = parts.await;
        let mut stream = parts.io.into_inner();
        stream.prefers_reading = false;
        SwitchedStream {
            stream,
            received: parts.read_buf,
        }
    }

    fn drive(&mut self, context: &mut Context<'_>) {
        // The response or its body reports an error.
        if let Some(connection) = &mut self.running
            && connection.poll_without_shutdown(context).is_ready()
        {
            self.ended = self.running.take().map(Connection::into_parts);
        }
    }
}
