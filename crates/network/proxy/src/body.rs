//! The body of a request, on its way to a replica.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::{Sleep, sleep};

use crate::activity::RunningRequest;
use crate::headers::remove_forwarded;

/// The client has not sent its whole body.
#[derive(Debug, thiserror::Error)]
pub enum RequestBodyError {
    #[error("the client has stopped sending")]
    Stalled,
    #[error("the body is malformed or incomplete")]
    Broken(#[source] hyper::Error),
}

/// The body of a request. The default is empty.
#[derive(Default)]
pub struct RequestBody(Option<Box<Upload>>);

struct Upload {
    incoming: Incoming,
    stall_time: Option<Duration>,
    /// Runs while the client is awaited.
    timer: Option<Pin<Box<Sleep>>>,
    _running: RunningRequest,
}

impl RequestBody {
    /// Wraps a client's body, which fails if nothing arrives for `stall_time`.
    pub fn new(incoming: Incoming, stall_time: Duration, running: &RunningRequest) -> Self {
        Self((!incoming.is_end_stream()).then(|| {
            Box::new(Upload {
                incoming,
                stall_time: Some(stall_time),
                timer: None,
                _running: running.clone(),
            })
        }))
    }

    /// Lets the client be silent for any time, as a stream of gRPC may be.
    pub fn allow_silence(&mut self) {
        if let Some(upload) = &mut self.0 {
            upload.stall_time = None;
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = RequestBodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(upload) = &mut self.0 else {
            return Poll::Ready(None);
        };
        if let Poll::Ready(mut frame) = Pin::new(&mut upload.incoming).poll_frame(context) {
            upload.timer = None;
            if let Some(Ok(frame)) = &mut frame
                && let Some(trailers) = frame.trailers_mut()
            {
                remove_forwarded(trailers);
            }
            return Poll::Ready(frame.map(|frame| frame.map_err(RequestBodyError::Broken)));
        }
        let Some(stall_time) = upload.stall_time else {
            return Poll::Pending;
        };
        let timer = upload.timer.get_or_insert_with(|| Box::pin(sleep(stall_time)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Some(Err(RequestBodyError::Stalled)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|upload| upload.incoming.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let of_upload = self.0.as_ref().map(|upload| upload.incoming.size_hint());
        of_upload.unwrap_or_else(|| SizeHint::with_exact(0))
    }
}
