//! Connections in memory, with virtual time: what the clients of one listener notice of its limits.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use axum::response::IntoResponse as _;
use revoada_net::listener::{Connections, PlacedConnection, StreamListener};

use tokio_util::task::TaskTracker;

use super::*;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// More than h2's own limits on cancelled streams (20) and on refused ones (1,024).
const CALLS: u32 = 3_000;

struct MemoryListener(UnboundedReceiver<DuplexStream>);

impl StreamListener for MemoryListener {
    type Accepted = DuplexStream;

    async fn accept_one(&mut self) -> io::Result<DuplexStream> {
        match self.0.recv().await {
            Some(stream) => Ok(stream),
            None => std::future::pending().await,
        }
    }
}

/// Starts a listener with places for `most` connections, which answers each request before it reads the body. A request
/// for `/slow` is never answered.
fn listener(most: usize) -> UnboundedSender<DuplexStream> {
    let (connect, streams) = unbounded_channel();
    let mut connections = Connections::new(MemoryListener(streams), most, CancellationToken::new());
    tokio::spawn(async move {
        while let Some(PlacedConnection {
            accepted: stream,
            place,
        }) = connections.next().await
        {
            let answer = async |request: Request<Incoming>| {
                if request.uri().path() == "/slow" {
                    std::future::pending::<()>().await;
                }
                Ok("done".into_response())
            };
            tokio::spawn(serve(stream, place, answer, CancellationToken::new()));
        }
    });
    connect
}

fn connect(listener: &UnboundedSender<DuplexStream>) -> DuplexStream {
    let (client, server) = duplex(1 << 20);
    listener.send(server).unwrap();
    client
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A request for `/` (RFC 7541, appendix A: `:method: POST`, `:scheme: http`, `:path: /`).
fn request(stream: u32, flags: u8) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | flags, stream, &[0x83, 0x86, 0x84])
}

/// Reads frames until one of this kind ends a stream for `count` streams; panics if the server closes the connection.
async fn ended(client: &mut DuplexStream, count: u32) {
    let mut ended = 0;
    while ended < count {
        let mut head = [0; 9];
        client.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        client.read_exact(&mut payload).await.unwrap();
        assert_ne!(head[3], GOAWAY, "{}", String::from_utf8_lossy(&payload[8..]));
        ended += u32::from(head[3] == DATA && head[4] & END_STREAM != 0);
    }
}

async fn http2(listener: &UnboundedSender<DuplexStream>) -> DuplexStream {
    let mut client = connect(listener);
    let begin = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    client.write_all(&begin).await.unwrap();
    client
}

#[tokio::test(start_paused = true)]
async fn calls_cancelled_at_once_leave_the_connection_to_the_others() {
    let mut client = http2(&listener(1)).await;
    let cancelled = (0..CALLS).flat_map(|call| {
        let stream = 2 * call + 1;
        [request(stream, 0), frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())].concat()
    });
    client.write_all(&cancelled.collect::<Vec<u8>>()).await.unwrap();
    client.write_all(&request(2 * CALLS + 1, END_STREAM)).await.unwrap();
    ended(&mut client, 1).await;
}

#[tokio::test(start_paused = true)]
async fn streams_that_the_server_ended_early_leave_the_connection_to_the_others() {
    let mut client = http2(&listener(1)).await;
    let streams = || (0..CALLS).map(|call| 2 * call + 1);
    let begun: Vec<u8> = streams().flat_map(|stream| request(stream, 0)).collect();
    client.write_all(&begun).await.unwrap();
    ended(&mut client, CALLS).await;
    // The bodies were on their way.
    let bodies: Vec<u8> = streams()
        .flat_map(|stream| frame(DATA, END_STREAM, stream, b"x"))
        .collect();
    client.write_all(&bodies).await.unwrap();
    client.write_all(&request(2 * CALLS + 1, END_STREAM)).await.unwrap();
    ended(&mut client, 1).await;
}

async fn ask(client: &mut DuplexStream) {
    client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"done") {
        answer.push(client.read_u8().await.expect("the connection is open"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_stays_open_and_a_slow_header_does_not() {
    let listener = listener(10);
    let mut client = connect(&listener);
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(3_600)).await;
        ask(&mut client).await;
    }
    let begun = tokio::time::Instant::now();
    client.write_all(b"GET / HT").await.unwrap();
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(begun.elapsed(), Duration::from_millis(limits::HEADER_MS_MAX));
    // The beginning of HTTP/2 is limited as well, but not an idle connection of it.
    let mut client = connect(&listener);
    client.write_all(&PREFACE[..10]).await.unwrap();
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_longest_idle_connection_makes_room_for_a_new_one() {
    let listener = listener(3);
    let [mut busy, mut first, mut second] = [(); 3].map(|()| connect(&listener));
    busy.write_all(b"GET /slow HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
    ask(&mut second).await;
    ask(&mut first).await;
    ask(&mut second).await;
    ask(&mut connect(&listener)).await;
    assert_eq!(first.read(&mut [0]).await.unwrap(), 0);
    ask(&mut second).await;
    let still_served = tokio::time::timeout(Duration::from_secs(60), busy.read(&mut [0])).await;
    still_served.unwrap_err();
}

#[tokio::test]
async fn a_server_that_stops_answers_what_was_sent_and_refuses_the_rest() {
    let (connect, streams) = unbounded_channel();
    let mut connections = Connections::new(MemoryListener(streams), 1, CancellationToken::new());
    let _other_end = self::connect(&connect);
    let place = connections.next().await.unwrap().place;
    let (mut client, server) = UnixStream::pair().unwrap();
    let stop = CancellationToken::new();
    let answer = async |_| Ok("done".into_response());
    let serving = tokio::spawn(serve_local(
        server,
        TaskTracker::new().token(),
        place,
        answer,
        stop.clone(),
    ));
    let request = b"POST / HTTP/1.1\r\nhost: node\r\ncontent-length: 0\r\n\r\n";
    client.write_all(request).await.unwrap();
    // Nothing was read yet: the tasks of a test run only while it waits.
    stop.cancel();
    let mut read = String::new();
    client.read_to_string(&mut read).await.unwrap();
    assert!(read.starts_with("HTTP/1.1 200") && read.ends_with("done"), "{read}");
    let refused = client.write_all(request).await.unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::BrokenPipe);
    serving.await.unwrap();
}
