//! The server side of a framed connection.
//!
//! One task serves the whole connection: it reads all ready bytes, begins every complete request, polls the running
//! calls, and writes all finished responses at once. So one wake-up serves everything that is ready, and no locks are
//! needed. Rejected: a task per request with a channel to a writer; at 100,000 small requests a second the task
//! switches cost more than the requests.
//!
//! A connection's memory is bounded: with [`FRAME_REQUESTS_IN_FLIGHT_MAX`] running calls, or
//! [`FRAME_ANSWERS_BYTES_MAX`] of unsent responses, it stops reading, and TCP slows the sender down.

use std::future::Future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use revoada_core::error::ErrorKind;
use revoada_core::limits::{FRAME_ANSWERS_BYTES_MAX, FRAME_DURATION_MAX, FRAME_REQUESTS_IN_FLIGHT_MAX};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, Sleep};

use super::{Answer, CONNECTION_ID, Call, FrameError, FrameReader, FrameRequest, FrameResponse, FrameWriter, decode};
use crate::Failure;

/// Answers the calls of a connection.
pub trait FramedCallHandler: Send {
    /// Begins a call; pings are answered without it. The future is dropped if the connection ends.
    fn begin(&self, call: Call) -> BoxFuture<'static, Answer>;
}

impl<F: Fn(Call) -> BoxFuture<'static, Answer> + Send> FramedCallHandler for F {
    fn begin(&self, call: Call) -> BoxFuture<'static, Answer> {
        self(call)
    }
}

/// The way in which a connection ended.
#[derive(Debug)]
pub enum FramedConnectionEnd {
    /// The other side closed the connection, and all requests were answered.
    Done,
    /// This node is stopping; all running calls were answered.
    Stopping,
    /// An error ended the connection. If the other side could still be informed, all running calls were answered first.
    Broken(FrameError),
}

/// Serves one connection until its end. When `stopping` resolves it begins no more calls, and answers the running ones.
///
/// Dropping the future drops the connection and its running calls.
pub async fn serve<S, C, Q>(stream: S, calls: C, stopping: Q) -> FramedConnectionEnd
where
    S: AsyncRead + AsyncWrite,
    C: FramedCallHandler,
    Q: Future<Output = ()>,
{
    let mut stream = pin!(stream);
    let mut stopping = pin!(stopping);
    let mut timer = pin!(tokio::time::sleep(FRAME_DURATION_MAX));
    let mut connection = FramedConnection {
        calls,
        reader: FrameReader::default(),
        writer: FrameWriter::default(),
        begun: FuturesUnordered::new(),
        ending: None,
        frames: 0,
        written_bytes: 0,
        stall: None,
    };
    let last_words = std::future::poll_fn(|cx| {
        if connection.ending.is_none() && stopping.as_mut().poll(cx).is_ready() {
            connection.ending = Some(FramedConnectionEnd::Stopping);
        }
        connection.poll(cx, stream.as_mut(), timer.as_mut())
    });
    let closed = last_words.await;
    let closing_failure = async {
        if let Some(failure) = closing_failure(&closed) {
            connection.writer.push(&FrameResponse {
                id: CONNECTION_ID,
                answer: Answer::Failed(failure),
            })?;
        }
        while !connection.writer.is_idle() {
            std::future::poll_fn(|cx| connection.writer.poll_write(cx, stream.as_mut()))
                .await
                .map_err(FrameError::Io)?;
        }
        stream.shutdown().await.map_err(FrameError::Io)
    };
    match tokio::time::timeout(FRAME_DURATION_MAX, closing_failure).await {
        Ok(Ok(())) => {}
        // The peer has disconnected or does not read, so it only sees the connection close.
        Ok(Err(error)) => tracing::debug!(%error, "a framed connection closed before its last response was read"),
        Err(_) => tracing::debug!("the last response on a framed connection was not read in time"),
    }
    closed
}

/// Returns the last message to the other side, which says why the connection ends, if that can still receive one.
fn closing_failure(closed: &FramedConnectionEnd) -> Option<Failure> {
    match closed {
        FramedConnectionEnd::Done
        | FramedConnectionEnd::Broken(FrameError::Io(_) | FrameError::NotTaken | FrameError::Unanswered) => None,
        FramedConnectionEnd::Stopping => Some(Failure::new(ErrorKind::Unavailable, "this node is stopping")),
        FramedConnectionEnd::Broken(error) => Some(Failure::of(error.kind(), error)),
    }
}

/// The event with a deadline that the connection waits for, and the progress towards it. Any progress restarts the
/// timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AwaitedProgress {
    /// The rest of a frame, after this many complete ones.
    Frame(u64),
    /// The other side to read more than this many bytes.
    Answers(u64),
    /// The results of running calls, before the connection ends.
    Ending,
}

struct FramedConnection<C> {
    calls: C,
    reader: FrameReader,
    writer: FrameWriter,
    begun: FuturesUnordered<RunningCall>,
    /// The reason why no more requests are read.
    ending: Option<FramedConnectionEnd>,
    frames: u64,
    written_bytes: u64,
    stall: Option<AwaitedProgress>,
}

impl<C: FramedCallHandler> FramedConnection<C> {
    fn poll<S: AsyncRead + AsyncWrite>(
        &mut self,
        cx: &mut Context<'_>,
        mut stream: Pin<&mut S>,
        mut timer: Pin<&mut Sleep>,
    ) -> Poll<FramedConnectionEnd> {
        loop {
            let answered = self.collect_answers(cx);
            let read = self.read(cx, stream.as_mut());
            let wrote = match self.writer.poll_write(cx, stream.as_mut()) {
                Poll::Ready(Ok(count)) => {
                    self.written_bytes += count as u64;
                    true
                }
                Poll::Ready(Err(error)) => return Poll::Ready(FramedConnectionEnd::Broken(FrameError::Io(error))),
                Poll::Pending => false,
            };
            if self.begun.is_empty()
                && self.writer.is_idle()
                && let Some(closed) = self.ending.take()
            {
                return Poll::Ready(closed);
            }
            if !(answered || read || wrote) {
                break;
            }
        }
        self.watch_the_clock(cx, timer.as_mut())
    }

    /// Encodes all finished responses. Returns false if there was none.
    fn collect_answers(&mut self, cx: &mut Context<'_>) -> bool {
        let mut any = false;
        while self.writer.unsent_bytes() < FRAME_ANSWERS_BYTES_MAX
            && let Poll::Ready(Some(response)) = self.begun.poll_next_unpin(cx)
        {
            self.answer(response);
            any = true;
        }
        any
    }

    /// Begins every complete request, then reads once. Returns true if it made progress.
    fn read<S: AsyncRead>(&mut self, cx: &mut Context<'_>, stream: Pin<&mut S>) -> bool {
        if self.ending.is_some() {
            return false;
        }
        let mut any = false;
        while self.has_room() {
            match next_request(&mut self.reader) {
                Ok(Some(request)) => {
                    self.frames += 1;
                    any = true;
                    self.begin(request);
                }
                Ok(None) => match self.reader.poll_fill(cx, stream) {
                    Poll::Pending => return any,
                    Poll::Ready(Ok(0)) => {
                        let bytes = self.reader.pending_bytes();
                        self.ending = Some(if bytes == 0 {
                            FramedConnectionEnd::Done
                        } else {
                            FramedConnectionEnd::Broken(FrameError::CutShort { bytes })
                        });
                        return true;
                    }
                    Poll::Ready(Ok(_)) => return true,
                    Poll::Ready(Err(error)) => {
                        self.ending = Some(FramedConnectionEnd::Broken(FrameError::Io(error)));
                        return true;
                    }
                },
                Err(error) => {
                    self.ending = Some(FramedConnectionEnd::Broken(error));
                    return true;
                }
            }
        }
        any
    }

    fn has_room(&self) -> bool {
        self.begun.len() < FRAME_REQUESTS_IN_FLIGHT_MAX && self.writer.unsent_bytes() < FRAME_ANSWERS_BYTES_MAX
    }

    fn begin(&mut self, FrameRequest { id, call }: FrameRequest) {
        match call {
            Call::Ping => self.answer(FrameResponse {
                id,
                answer: Answer::Pong,
            }),
            call => self.begun.push(RunningCall {
                id,
                answer: self.calls.begin(call),
            }),
        }
    }

    fn answer(&mut self, response: FrameResponse) {
        if let Err(error) = self.writer.push(&response) {
            let kind = match error {
                FrameError::TooLong { .. } => ErrorKind::Exhausted,
                _ => error.kind(),
            };
            let failure = Failure::because(kind, "the response does not fit in a frame", &error);
            if let Err(error) = self.writer.push(&FrameResponse {
                id: response.id,
                answer: Answer::Failed(failure),
            }) {
                self.ending = Some(FramedConnectionEnd::Broken(error));
            }
        }
    }

    /// Ends the connection if the event that it waits for has taken too long.
    fn watch_the_clock(&mut self, cx: &mut Context<'_>, mut timer: Pin<&mut Sleep>) -> Poll<FramedConnectionEnd> {
        let stall = if self.writer.unsent_bytes() > 0 {
            AwaitedProgress::Answers(self.written_bytes)
        } else if self.ending.is_some() {
            AwaitedProgress::Ending
        } else if self.reader.pending_bytes() > 0 && self.has_room() {
            AwaitedProgress::Frame(self.frames)
        } else {
            self.stall = None;
            return Poll::Pending;
        };
        if self.stall != Some(stall) {
            self.stall = Some(stall);
            timer.as_mut().reset(Instant::now() + FRAME_DURATION_MAX);
        }
        ready!(timer.as_mut().poll(cx));
        match stall {
            AwaitedProgress::Answers(_) => Poll::Ready(FramedConnectionEnd::Broken(FrameError::NotTaken)),
            AwaitedProgress::Ending => Poll::Ready(FramedConnectionEnd::Broken(FrameError::Unanswered)),
            AwaitedProgress::Frame(_) if self.begun.is_empty() => {
                Poll::Ready(FramedConnectionEnd::Broken(FrameError::TooSlow))
            }
            AwaitedProgress::Frame(_) => {
                self.ending = Some(FramedConnectionEnd::Broken(FrameError::TooSlow));
                self.watch_the_clock(cx, timer)
            }
        }
    }
}

fn next_request(reader: &mut FrameReader) -> Result<Option<FrameRequest>, FrameError> {
    let Some(frame) = reader.next_frame()? else {
        return Ok(None);
    };
    let request: FrameRequest = decode(frame)?;
    if request.id == CONNECTION_ID {
        return Err(FrameError::ReservedId);
    }
    Ok(Some(request))
}

/// A running call, and the id of its request.
struct RunningCall {
    id: u64,
    answer: BoxFuture<'static, Answer>,
}

impl Future for RunningCall {
    type Output = FrameResponse;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<FrameResponse> {
        let answer = ready!(self.answer.as_mut().poll(cx));
        Poll::Ready(FrameResponse { id: self.id, answer })
    }
}
