//! The life of a client's HTTP connection: its opening, the choice of the version, and its end.

use std::convert::Infallible;
use std::io::{self, Cursor};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use revoada_net::byte_stream::ByteStream;
use revoada_net::listener::ConnectionPlace;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::batched_stream::BatchedStream;
use super::client::{ClientStream, HttpClient};
use super::request;
use super::streams::StreamExecutor;
use crate::activity::{Verdict, Watchdog};
use crate::ip_range::any_contains;
use crate::limits::{BUFFER_BYTES_MAX, HEAD_BYTES_MAX, STREAMS_MAX};
use crate::proxy_protocol;
use crate::reply::Reply;
use crate::state::ProxyState;
use crate::upstream::exchange::Caller;

/// The start of a connection with HTTP/2 (RFC 9113, section 3.4). No method of HTTP/1 has this name.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2";
/// The most bytes in a record of TLS.
const RECORD_BYTES: usize = 16 << 10;
/// Time for which a silent client can read the last response before its connection is closed.
const LINGER_TIME: Duration = Duration::from_secs(2);
/// The same for one that goes on sending. Many clients read nothing until their upload has ended.
const LINGER_TIME_MAX: Duration = Duration::from_secs(30);
const SLOW_HEAD_RESPONSE: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/// Serves a connection until it ends.
pub async fn serve(
    state: Arc<ProxyState>,
    mut caller: Caller,
    stream: TcpStream,
    place: ConnectionPlace,
    is_tls: bool,
) {
    place.activity().idle();
    let opening = Box::pin(timeout(state.limits.head, open(&state, &mut caller, stream, is_tls)));
    let opened = tokio::select! {
        opened = opening => opened,
        () = place.activity().place_is_needed() => return,
    };
    let Ok(Ok(OpenedStream { stream, is_http2 })) = opened else {
        return;
    };
    let client = Arc::new(HttpClient::new(state, caller, is_tls, place));
    if is_http2 {
        Box::pin(serve_http2(client, stream)).await;
    } else {
        Box::pin(serve_http1(client, stream)).await;
    }
}

struct OpenedStream {
    stream: Box<dyn ByteStream>,
    is_http2: bool,
}

/// Reads what comes before HTTP: the PROXY protocol and the handshake of TLS.
async fn open(
    state: &ProxyState,
    caller: &mut Caller,
    mut stream: TcpStream,
    is_tls: bool,
) -> io::Result<OpenedStream> {
    let mut received = Vec::new();
    if any_contains(&state.routing().proxy_protocol_from, caller.addresses.client.ip()) {
        let addresses = proxy_protocol::read(&mut stream, &mut received).await?;
        caller.addresses = addresses.unwrap_or(caller.addresses);
    }
    while !is_tls && received.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(&received) {
        received.reserve(1 << 10);
        if stream.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let mut is_http2 = received.starts_with(HTTP2_PREFACE);
    let (reader, writer) = stream.into_split();
    let mut stream: Box<dyn ByteStream> = Box::new(tokio::io::join(Cursor::new(received).chain(reader), writer));
    if is_tls {
        let secured = state.tls.accept(stream).await?;
        is_http2 = secured.get_ref().1.alpn_protocol() == Some(b"h2");
        stream = Box::new(secured);
    }
    Ok(OpenedStream { stream, is_http2 })
}

struct ClientService(Arc<HttpClient>);

impl Service<Request<Incoming>> for ClientService {
    type Response = Reply;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Reply, Infallible>> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        Box::pin(request::answer(self.0.clone(), request))
    }
}

async fn serve_http1(client: Arc<HttpClient>, stream: Box<dyn ByteStream>) {
    let stream = TokioIo::new(ClientStream {
        stream,
        activity: client.activity.clone(),
        is_http1: true,
    });
    let mut builder = http1::Builder::new();
    builder
        .preserve_header_case(true)
        .title_case_headers(true)
        .header_read_timeout(None)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(BUFFER_BYTES_MAX);
    let mut connection = builder
        .serve_connection(stream, ClientService(client.clone()))
        .with_upgrades();
    let finish = |connection: Pin<&mut http1::UpgradeableConnection<_, _>>| connection.graceful_shutdown();
    let last_words: &[u8] = match watch(&client, Pin::new(&mut connection), finish, false).await {
        Ending::Done => b"",
        Ending::SlowHead => SLOW_HEAD_RESPONSE,
        Ending::Broken => return,
    };
    let Some(mut stream) = connection.into_parts().map(|parts| parts.io.into_inner().stream) else {
        return;
    };
    // Closing a socket with unread bytes resets it, and the client may then lose the response.
    let linger = async {
        timeout(LINGER_TIME, stream.write_all(last_words)).await??;
        drop(timeout(LINGER_TIME, stream.shutdown()).await?);
        let mut unread = vec![0; RECORD_BYTES];
        while timeout(LINGER_TIME, stream.read(&mut unread)).await?? > 0 {}
        io::Result::Ok(())
    };
    let has_upload = last_words.is_empty() && client.activity.has_cut_upload();
    drop(timeout(if has_upload { LINGER_TIME_MAX } else { LINGER_TIME }, linger).await);
}

async fn serve_http2(client: Arc<HttpClient>, stream: Box<dyn ByteStream>) {
    let batched = BatchedStream::new(stream, RECORD_BYTES);
    let stream = TokioIo::new(ClientStream {
        stream: Box::new(batched.clone()),
        activity: client.activity.clone(),
        is_http1: false,
    });
    let mut builder = http2::Builder::new(StreamExecutor {
        pause: client.state.limits.pause,
    });
    builder
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .max_send_buf_size(BUFFER_BYTES_MAX)
        .initial_stream_window_size(512 << 10)
        .initial_connection_window_size(2 << 20);
    let connection = pin!(builder.serve_connection(stream, ClientService(client.clone())));
    let watched = watch(&client, connection, |connection| connection.graceful_shutdown(), true);
    drop(batched.drive(watched).await);
}

enum Ending {
    /// All responses were sent.
    Done,
    SlowHead,
    Broken,
}

/// Drives a connection until it ends or has to be closed. `finish` makes it end after its running requests.
async fn watch<C: Future<Output = hyper::Result<()>>>(
    client: &HttpClient,
    mut connection: Pin<&mut C>,
    finish: impl Fn(Pin<&mut C>),
    is_http2: bool,
) -> Ending {
    let (mut watchdog, mut check) = (Watchdog::default(), pin!(sleep(Watchdog::INTERVAL)));
    let (mut offers_place, mut is_paused, mut is_finishing) = (true, false, false);
    loop {
        let should_finish = tokio::select! {
            biased;
            result = &mut connection => {
                // hyper has answered a head that it cannot parse.
                let is_done = result.err().is_none_or(|error| error.is_parse());
                return if is_done { Ending::Done } else { Ending::Broken };
            }
            () = &mut check => {
                check.as_mut().reset(Instant::now() + Watchdog::INTERVAL);
                let verdict = watchdog.check(&client.activity, &client.state.limits);
                // Each stream of HTTP/2 ends by itself.
                let verdict = if is_http2 && verdict == Verdict::SlowReader { Verdict::Paused } else { verdict };
                let was_paused = std::mem::replace(&mut is_paused, verdict == Verdict::Paused);
                offers_place = verdict == Verdict::Idle || is_paused;
                match verdict {
                    Verdict::Busy if was_paused => client.keep_place(),
                    Verdict::Busy => {}
                    Verdict::Idle | Verdict::Paused => client.offer_place(),
                    Verdict::SlowHead => return Ending::SlowHead,
                    Verdict::Unused if !is_finishing => {}
                    Verdict::Unused | Verdict::SlowReader => return Ending::Broken,
                }
                // GOAWAY races with no request: the client learns which ones to send again.
                verdict == Verdict::Unused || is_http2 && client.state.is_closing.load(Relaxed)
            }
            () = client.place_is_needed(), if offers_place => {
                if is_paused || client.activity.is_idle() {
                    return Ending::Broken;
                }
                offers_place = false;
                true
            }
        };
        if should_finish && !std::mem::replace(&mut is_finishing, true) {
            finish(connection.as_mut());
        }
    }
}
