//! Many calls at once over one connection.
//!
//! Callers append their frames to one buffer and wake one task; it writes whatever has gathered in one piece and hands
//! out whatever answers have come. The more callers there are, the more of them share a system call. Rejected: a
//! channel from the callers to the task, which costs a slot, a wake-up and a copy for each call.
//!
//! What can have happened is known exactly: a frame that was not written to its last byte was not acted on, and after
//! the node's farewell nothing unanswered was begun. Only in between is an outcome unknown.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use revoada_core::limits::FRAME_REQUESTS_IN_FLIGHT_MAX;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::endpoint::Endpoint;
use super::error::ClientError;
use super::failure::Failure;
use super::frames::{
    Answer, CONNECTION_ID, Call, FrameError, FrameReader, FrameRequest as FramedRequest, FrameResponse, FrameWriter,
    append, decode,
};
use super::http::{Client, ClientOptions};
use super::message::{
    AppliedDocuments, ApplyDocuments, DeleteResource, DeletedResource, FRAMES_PROTOCOL, GetResource, GotResource,
    ListResources, ListedResources,
};
use super::upgrade::upgrade;

/// Number of bytes of a frame per place among the calls in flight. Large frames take several places, so that the buffer
/// stays below about 8 MiB.
const BYTES_PER_PLACE: usize = 8 * 1024;
/// Initial capacity of a frame's buffer, in bytes.
const FRAME_BYTES_USUAL: usize = 256;
/// The places for calls in flight; not more than the node works on at once.
const PLACES: u32 = FRAME_REQUESTS_IN_FLIGHT_MAX as u32;

/// A framed connection to one node. Cloning it is cheap; all clones use the same connection, which ends when the last
/// of them is dropped. Once it has ended every call fails; the caller has to connect again.
#[derive(Clone)]
pub struct FramedClient {
    handle: Arc<FramedClientHandle>,
}

struct FramedClientHandle {
    shared: Arc<FramedCallQueue>,
    places: Arc<Semaphore>,
    endpoint: String,
    answer_timeout: Duration,
}

impl Drop for FramedClientHandle {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.abandoned = true;
        state.wake();
    }
}

impl FramedClient {
    /// Connects, and enters the framed protocol.
    pub async fn connect(endpoint: Endpoint, options: ClientOptions) -> Result<Self, ClientError> {
        let client = Client::new(endpoint, options)?;
        let upgraded = upgrade(&client, "/v1/frames", FRAMES_PROTOCOL, false);
        let upgraded = tokio::time::timeout(options.connect_timeout, upgraded).await;
        let stream = upgraded.map_err(|_| ClientError::ConnectTimedOut {
            endpoint: client.endpoint().to_string(),
            after: options.connect_timeout,
        })??;
        Ok(Self::over(
            stream,
            client.endpoint().to_string(),
            options.answer_timeout,
        ))
    }

    /// Speaks frames over a stream that is in the framed protocol already. `endpoint` is its name in errors.
    pub fn over<S>(stream: S, endpoint: String, answer_timeout: Duration) -> Self
    where
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        let shared = Arc::new(FramedCallQueue::default());
        tokio::spawn(run(stream, Arc::clone(&shared)));
        let places = Arc::new(Semaphore::new(FRAME_REQUESTS_IN_FLIGHT_MAX));
        Self {
            handle: Arc::new(FramedClientHandle {
                shared,
                places,
                endpoint,
                answer_timeout,
            }),
        }
    }

    /// Returns true if the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.handle.shared.lock().ended.is_some()
    }

    /// Checks that the node answers.
    pub async fn ping(&self) -> Result<(), ClientError> {
        match self.call(Call::Ping).await? {
            Answer::Pong => Ok(()),
            other => Err(self.unexpected(false, &other)),
        }
    }

    /// Applies documents; all are parsed before the first resource is applied.
    pub async fn apply(&self, request: ApplyDocuments) -> Result<AppliedDocuments, ClientError> {
        match self.call(Call::Apply(request)).await? {
            Answer::Applied(applied) => Ok(applied),
            other => Err(self.unexpected(true, &other)),
        }
    }

    /// Reads one resource, as it is stored where no format is asked for.
    pub async fn get(&self, request: GetResource) -> Result<GotResource, ClientError> {
        match self.call(Call::Get(request)).await? {
            Answer::Got(got) => Ok(got),
            other => Err(self.unexpected(false, &other)),
        }
    }

    /// Deletes one resource.
    pub async fn delete(&self, request: DeleteResource) -> Result<DeletedResource, ClientError> {
        match self.call(Call::Delete(request)).await? {
            Answer::Deleted(deleted) => Ok(deleted),
            other => Err(self.unexpected(true, &other)),
        }
    }

    /// Reads one page of resources; it has to fit into a frame.
    pub async fn list(&self, request: ListResources) -> Result<ListedResources, ClientError> {
        match self.call(Call::List(request)).await? {
            Answer::Listed(page) => serde_json::from_slice(&page).map_err(|error| ClientError::BadAnswer {
                endpoint: self.handle.endpoint.clone(),
                mutation: false,
                what: error.to_string(),
            }),
            other => Err(self.unexpected(false, &other)),
        }
    }

    /// Makes a call; an answer that is a failure comes as an error.
    ///
    /// Dropping the future, or its time-out, leaves the call where it is: it keeps its place until it is answered.
    pub async fn call(&self, call: Call) -> Result<Answer, ClientError> {
        let FramedClientHandle {
            shared,
            places,
            endpoint,
            answer_timeout,
        } = &*self.handle;
        let mutation = call.is_mutation();
        let id = shared.ids.next();
        let mut frame = Vec::with_capacity(FRAME_BYTES_USUAL);
        append(&mut frame, &FramedRequest { id, call }).map_err(|error| ClientError::Request(error.into()))?;
        let deadline = Instant::now() + *answer_timeout;
        let wanted = u32::try_from(1 + frame.len() / BYTES_PER_PLACE)
            .unwrap_or(PLACES)
            .min(PLACES);
        let place = match tokio::time::timeout_at(deadline, Arc::clone(places).acquire_many_owned(wanted)).await {
            Ok(Ok(place)) => place,
            Ok(Err(closed)) => {
                return Err(ClientError::NotSent {
                    endpoint: endpoint.clone(),
                    source: closed.into(),
                });
            }
            Err(late) => {
                return Err(ClientError::NotSent {
                    endpoint: endpoint.clone(),
                    source: late.into(),
                });
            }
        };
        let answer = shared
            .send(id, &frame, place)
            .map_err(|lost| lost.into_error(endpoint, mutation))?;
        match tokio::time::timeout_at(deadline, answer).await {
            Ok(Ok(Ok(Answer::Failed(failure)))) => Err(ClientError::Refused(failure)),
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err(lost))) => Err(lost.into_error(endpoint, mutation)),
            Ok(Err(gone)) => Err(ClientError::NoAnswer {
                endpoint: endpoint.clone(),
                mutation,
                source: gone.into(),
            }),
            Err(_) => Err(ClientError::NoAnswerInTime {
                endpoint: endpoint.clone(),
                mutation,
                after: *answer_timeout,
            }),
        }
    }

    fn unexpected(&self, mutation: bool, answer: &Answer) -> ClientError {
        let what = match answer {
            Answer::Pong => "a pong",
            Answer::Applied(_) => "an answer to an apply",
            Answer::Got(_) => "an answer to a get",
            Answer::Deleted(_) => "an answer to a delete",
            Answer::Listed(_) => "an answer to a list",
            Answer::Failed(_) => "a failure",
        };
        ClientError::BadAnswer {
            endpoint: self.handle.endpoint.clone(),
            mutation,
            what: what.to_owned(),
        }
    }
}

/// State that the callers share with the connection's task.
#[derive(Default)]
struct FramedCallQueue {
    ids: CallIds,
    state: Mutex<FramedCallQueueState>,
}

/// Numbers from 1.
struct CallIds(AtomicU64);

impl Default for CallIds {
    fn default() -> Self {
        Self(AtomicU64::new(CONNECTION_ID + 1))
    }
}

impl CallIds {
    fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

#[derive(Default)]
struct FramedCallQueueState {
    /// Whole frames that the task has not taken yet.
    gathered: Vec<u8>,
    /// Position in the stream where `gathered` ends, in bytes from its beginning.
    gathered_end: u64,
    waiting: HashMap<u64, PendingCall>,
    task: Option<Waker>,
    /// All clients of the connection were dropped.
    abandoned: bool,
    ended: Option<CallConnectionEnd>,
}

/// A call that is not answered yet.
struct PendingCall {
    /// Position in the stream where its frame ends.
    frame_end: u64,
    answer: oneshot::Sender<Result<Answer, LostCall>>,
    _place: OwnedSemaphorePermit,
}

/// The end of a connection.
#[derive(Clone)]
enum CallConnectionEnd {
    /// The node sent the reason; everything that it had begun is answered.
    ClosedByNode(Failure),
    /// It broke.
    Broken(Arc<FrameError>),
}

/// The reason for which a call gets no answer.
enum LostCall {
    /// The node ended the connection before it began the call.
    ClosedByNode(Failure),
    /// Its frame was not sent whole.
    NotSent(Arc<FrameError>),
    /// Its frame was sent.
    NoAnswer(Arc<FrameError>),
}

impl LostCall {
    fn into_error(self, endpoint: &str, mutation: bool) -> ClientError {
        let endpoint = endpoint.to_owned();
        match self {
            Self::ClosedByNode(failure) => ClientError::NotSent {
                endpoint,
                source: failure.into(),
            },
            Self::NotSent(source) => ClientError::NotSent {
                endpoint,
                source: source.into(),
            },
            Self::NoAnswer(source) => ClientError::NoAnswer {
                endpoint,
                mutation,
                source: source.into(),
            },
        }
    }
}

impl FramedCallQueueState {
    fn wake(&mut self) {
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }
}

impl FramedCallQueue {
    fn lock(&self) -> MutexGuard<'_, FramedCallQueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a frame for the connection's task.
    fn send(
        &self,
        id: u64,
        frame: &[u8],
        place: OwnedSemaphorePermit,
    ) -> Result<oneshot::Receiver<Result<Answer, LostCall>>, LostCall> {
        let mut state = self.lock();
        match &state.ended {
            Some(CallConnectionEnd::ClosedByNode(failure)) => return Err(LostCall::ClosedByNode(failure.clone())),
            Some(CallConnectionEnd::Broken(error)) => return Err(LostCall::NotSent(Arc::clone(error))),
            None => {}
        }
        let (answer, answered) = oneshot::channel();
        state.gathered.extend_from_slice(frame);
        state.gathered_end += frame.len() as u64;
        let frame_end = state.gathered_end;
        state.waiting.insert(
            id,
            PendingCall {
                frame_end,
                answer,
                _place: place,
            },
        );
        state.wake();
        Ok(answered)
    }

    fn deliver(&self, responses: &mut Vec<FrameResponse>) {
        let mut state = self.lock();
        for FrameResponse { id, answer } in responses.drain(..) {
            // Nobody waits for the result of a call whose future was dropped.
            if let Some(waiting) = state.waiting.remove(&id) {
                let _ = waiting.answer.send(Ok(answer));
            }
        }
    }

    /// Ends all waiting calls; `written` bytes of the stream were sent.
    fn end(&self, ended: CallConnectionEnd, written: u64) {
        let mut state = self.lock();
        let waiting = std::mem::take(&mut state.waiting);
        state.gathered = Vec::new();
        state.ended = Some(ended.clone());
        drop(state);
        for PendingCall { frame_end, answer, .. } in waiting.into_values() {
            let lost = match &ended {
                CallConnectionEnd::ClosedByNode(failure) => LostCall::ClosedByNode(failure.clone()),
                CallConnectionEnd::Broken(error) if frame_end > written => LostCall::NotSent(Arc::clone(error)),
                CallConnectionEnd::Broken(error) => LostCall::NoAnswer(Arc::clone(error)),
            };
            // Nobody waits for the result of a call whose future was dropped.
            let _ = answer.send(Err(lost));
        }
    }
}

/// The task of a connection.
async fn run<S: AsyncRead + AsyncWrite>(stream: S, shared: Arc<FramedCallQueue>) {
    let mut stream = pin!(stream);
    let mut connection = CallConnection {
        reader: FrameReader::default(),
        writer: FrameWriter::default(),
        responses: Vec::new(),
        written: 0,
    };
    let ended = poll_fn(|cx| connection.poll(cx, stream.as_mut(), &shared)).await;
    shared.end(ended, connection.written);
    if let Err(error) = stream.shutdown().await {
        // The node has closed its side, or notices the end by itself.
        tracing::debug!(%error, "a framed connection was not closed cleanly");
    }
}

struct CallConnection {
    reader: FrameReader,
    writer: FrameWriter,
    responses: Vec<FrameResponse>,
    /// The bytes of the stream that were sent.
    written: u64,
}

impl CallConnection {
    fn poll<S: AsyncRead + AsyncWrite>(
        &mut self,
        cx: &mut Context<'_>,
        mut stream: Pin<&mut S>,
        shared: &FramedCallQueue,
    ) -> Poll<CallConnectionEnd> {
        loop {
            let abandoned = self.gather(cx, shared);
            let wrote = match self.writer.poll_write(cx, stream.as_mut()) {
                Poll::Ready(Ok(count)) => {
                    self.written += count as u64;
                    true
                }
                Poll::Ready(Err(error)) => return Poll::Ready(broken(FrameError::Io(error))),
                Poll::Pending => false,
            };
            if abandoned && self.writer.is_idle() {
                return Poll::Ready(broken(FrameError::Io(io::ErrorKind::ConnectionAborted.into())));
            }
            let read = match self.reader.poll_fill(cx, stream.as_mut()) {
                Poll::Ready(Ok(0)) => return Poll::Ready(broken(FrameError::Io(io::ErrorKind::UnexpectedEof.into()))),
                Poll::Ready(Ok(_)) => true,
                Poll::Ready(Err(error)) => return Poll::Ready(broken(FrameError::Io(error))),
                Poll::Pending => false,
            };
            if read {
                let outcome = self.take_responses();
                shared.deliver(&mut self.responses);
                match outcome {
                    Ok(None) => {}
                    Ok(Some(farewell)) => return Poll::Ready(CallConnectionEnd::ClosedByNode(farewell)),
                    Err(error) => return Poll::Ready(broken(error)),
                }
            }
            if !(wrote || read) {
                return Poll::Pending;
            }
        }
    }

    /// Takes the queued frames. Returns true if no client is left to queue more.
    fn gather(&mut self, cx: &mut Context<'_>, shared: &FramedCallQueue) -> bool {
        let mut state = shared.lock();
        if !state.gathered.is_empty() {
            self.writer.take_from(&mut state.gathered);
        }
        match &state.task {
            Some(task) if task.will_wake(cx.waker()) => {}
            _ => state.task = Some(cx.waker().clone()),
        }
        state.abandoned
    }

    /// Decodes every answer that has arrived whole; the farewell, if it is among them.
    fn take_responses(&mut self) -> Result<Option<Failure>, FrameError> {
        while let Some(frame) = self.reader.next_frame()? {
            match decode::<FrameResponse>(frame)? {
                FrameResponse {
                    id: CONNECTION_ID,
                    answer: Answer::Failed(failure),
                } => return Ok(Some(failure)),
                response => self.responses.push(response),
            }
        }
        Ok(None)
    }
}

fn broken(error: FrameError) -> CallConnectionEnd {
    CallConnectionEnd::Broken(Arc::new(error))
}
