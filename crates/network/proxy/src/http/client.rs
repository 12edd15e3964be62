//! A client's HTTP connection: what its requests share, and its stream.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use hyper::header::HeaderValue;
use revoada_net::byte_stream::ByteStream;
use revoada_net::listener::ConnectionPlace;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::activity::ClientActivity;
use crate::headers::address_value;
use crate::state::ProxyState;
use crate::upstream::exchange::Caller;

/// Shorter writes do not count as progress, because a client can cause them with pings of HTTP/2.
const PROGRESS_BYTES_MIN: usize = 64;

/// What the requests of one connection share. The connection counts as open until this is dropped.
pub struct HttpClient {
    pub state: Arc<ProxyState>,
    pub caller: Caller,
    pub is_tls: bool,
    /// The client's address, for headers.
    pub address: HeaderValue,
    pub activity: Arc<ClientActivity>,
    place: ConnectionPlace,
    /// The listener knows that the connection is idle.
    offers_place: AtomicBool,
    _open: TaskTrackerToken,
}

impl HttpClient {
    /// Takes over a connection whose place is on offer.
    pub fn new(state: Arc<ProxyState>, caller: Caller, is_tls: bool, place: ConnectionPlace) -> Self {
        Self {
            _open: state.connections.token(),
            address: address_value(caller.addresses.client.ip()),
            activity: Arc::default(),
            offers_place: AtomicBool::new(true),
            state,
            caller,
            is_tls,
            place,
        }
    }

    /// Lets a new connection take this one's place if the port is full.
    pub fn offer_place(&self) {
        if !self.offers_place.swap(true, Relaxed) {
            self.place.activity().idle();
        }
    }

    /// Ends that offer.
    pub fn keep_place(&self) {
        if self.offers_place.swap(false, Relaxed) {
            self.place.activity().busy();
        }
    }

    /// Resolves when the offer was taken. Cancel-safe.
    pub async fn place_is_needed(&self) {
        self.place.activity().place_is_needed().await;
    }
}

/// A stream that reports to the connection's watchdog.
pub struct ClientStream {
    pub stream: Box<dyn ByteStream>,
    pub activity: Arc<ClientActivity>,
    /// It carries HTTP/1, whose request heads are recorded.
    pub is_http1: bool,
}

impl ClientStream {
    fn note_written(&self, bytes: usize) -> Poll<io::Result<usize>> {
        if self.is_http1 || bytes >= PROGRESS_BYTES_MIN {
            self.activity.note_progress();
        }
        Poll::Ready(Ok(bytes))
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if self.is_http1 {
            self.activity.note_received(&buffer.filled()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.note_written(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, parts))?;
        self.note_written(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
