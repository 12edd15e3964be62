//! Ordinary traffic that a strict proxy would fail: odd responses, refused uploads and paused downloads.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::Request;
use hyper::body::Frame;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::protocols::ChannelBody;
use super::rig::*;
use crate::limits::TimeLimits;

const REFUSAL: &[u8] = b"HTTP/1.1 413 Content Too Large\r\nConnection: close\r\nContent-Length: 2\r\n\r\nno";

async fn proxy_before<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> TestProxy
where
    F: Future<Output = ()> + Send + 'static,
{
    TestProxy::start(vec![route_to("a.test", &[&raw_replica("web", serve).await])]).await
}

#[tokio::test]
async fn odd_headers_of_a_response_are_repaired_and_names_keep_their_spelling() {
    let proxy = proxy_before(async |mut stream| {
        let head = read_until(&mut stream, "\r\n\r\n").await;
        let links = "Link: </a.js>\r\n".repeat(120);
        let odd = format!("X-Frame-Options : DENY\r\nPolicy: a;\r\n b\r\nETag: 1\r\n{links}");
        let answer = format!("HTTP/1.1 200 OK\r\n{odd}Connection: close\r\n\r\n{head}");
        stream.write_all(answer.as_bytes()).await.unwrap();
    })
    .await;
    let parts = [
        "X-Frame-Options: DENY\r\n",
        "Policy: a; b\r\n",
        "ETag: 1",
        "SOAPAction: x",
        "X-Real-Ip: ",
    ];
    let response = expect(proxy.get("a.test", "/", "SOAPAction: x\r\n"), 200, &parts).await;
    assert_eq!(response.matches("Link: ").count(), 120);
    for odd in ["X-A : b\r\n", "X-A: b\r\n c\r\n"] {
        expect(proxy.get("a.test", "/", odd), 400, &[]).await;
    }
}

#[tokio::test]
async fn a_refusal_during_an_upload_reaches_the_client() {
    let proxy = proxy_before(async |mut stream| {
        read_until(&mut stream, "\r\n\r\n").await;
        stream.read_exact(&mut vec![0; 200_000]).await.unwrap();
        stream.write_all(REFUSAL).await.unwrap();
    })
    .await;
    let mut upload = b"PUT / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 8000000\r\n\r\n".to_vec();
    upload.resize(upload.len() + 8_000_000, b'x');
    for _ in 0..40 {
        expect(proxy.send(upload.clone()), 413, &["\r\n\r\nno"]).await;
    }
}

#[tokio::test]
async fn a_closed_connection_without_a_response_is_no_endless_upload() {
    let proxy = proxy_before(async |mut stream| drop(read_until(&mut stream, "\r\n\r\n").await)).await;
    let head = "PUT / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 4000000\r\n\r\n";
    expect(proxy.send(head.to_owned() + &"x".repeat(4_000_000)), 502, &[]).await;
}

#[tokio::test]
async fn a_refusal_in_http2_is_not_followed_by_a_reset_at_once() {
    let proxy = proxy_before(async |mut stream| {
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(REFUSAL).await.unwrap();
    })
    .await;
    let stream = TokioIo::new(TcpStream::connect(proxy.http).await.unwrap());
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let (frames, body) = mpsc::unbounded_channel();
    let request = Request::put("http://a.test/").body(ChannelBody(body)).unwrap();
    let response = soon(sender.send_request(request)).await.unwrap();
    assert_eq!(response.status(), 413);
    assert_eq!(soon(response.collect()).await.unwrap().to_bytes(), "no");
    // A reset would have come before the answer to the next request, and have ended the body.
    let other = Request::get("http://b.test/").body(ChannelBody(mpsc::unbounded_channel().1));
    soon(sender.send_request(other.unwrap())).await.unwrap();
    assert!(frames.send(Frame::data("more".into())).is_ok());
}

#[tokio::test]
async fn the_service_decides_whether_an_expected_body_is_sent() {
    let web = raw_replica("web", async |mut stream| {
        let head = read_until(&mut stream, "\r\n\r\n").await;
        assert!(head.contains("Expect: 100-continue"), "{head}");
        if head.contains("/refused") {
            return stream.write_all(REFUSAL).await.unwrap();
        } else if head.contains("/invited") {
            stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await.unwrap();
        }
        read_until(&mut stream, "data").await;
        stream
            .write_all(b"HTTP/1.1 201 Created\r\nContent-Length: 0\r\n\r\n")
            .await
            .unwrap();
    })
    .await;
    for (path, first) in [("/refused", "413"), ("/invited", "100"), ("/ignored", "100")] {
        let continue_wait = if path == "/ignored" {
            Duration::from_millis(20)
        } else {
            2 * PATIENCE
        };
        let limits = TimeLimits {
            continue_wait,
            ..PATIENT
        };
        let proxy = TestProxy::with_limits(vec![route_to("a.test", &[&web])], limits).await;
        let mut stream = TcpStream::connect(proxy.http).await.unwrap();
        let head = format!("PUT {path} HTTP/1.1\r\nHost: a.test\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        assert_eq!(&read_until(&mut stream, "\r\n\r\n").await[9..12], first, "{path}");
        if first == "100" {
            stream.write_all(b"data").await.unwrap();
            assert_eq!(&read_until(&mut stream, "\r\n\r\n").await[9..12], "201");
        }
    }
}

#[tokio::test]
async fn a_download_that_pauses_too_long_loses_only_its_own_stream() {
    let (ended, mut has_ended) = mpsc::unbounded_channel();
    let video = raw_replica("video", move |mut stream| {
        let ended = ended.clone();
        async move {
            read_until(&mut stream, "\r\n\r\n").await;
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            while stream.write_all(&[0; 8_192]).await.is_ok() {}
            ended.send(()).unwrap();
        }
    });
    let (video, web) = (video.await, EchoReplica::start("web").await);
    let limits = TimeLimits {
        stall: Duration::from_millis(50),
        pause: Duration::from_secs(3),
        ..PATIENT
    };
    let routes = vec![route_to("video.test", &[&video]), route_to("a.test", &[&web.replica])];
    let proxy = TestProxy::with_limits(routes, limits).await;
    let stream = TokioIo::new(TcpStream::connect(proxy.http).await.unwrap());
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let (mut sender, connection) = builder
        .initial_stream_window_size(65_535)
        .handshake(stream)
        .await
        .unwrap();
    tokio::spawn(connection);
    let mut get = |url| sender.send_request(Request::get(url).body(Empty::<Bytes>::new()).unwrap());
    let (waiting, paused) = (
        get("http://a.test/hold"),
        soon(get("http://video.test/")).await.unwrap(),
    );
    soon(has_ended.recv()).await;
    web.release.add_permits(1);
    assert_eq!(soon(waiting).await.unwrap().status(), 200);
    assert!(soon(paused.collect()).await.is_err());
}
