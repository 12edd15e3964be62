//! TLS, HTTP/2, gRPC, WebSocket and streamed bodies.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Frame};
use hyper::client::conn::http2;
use hyper::{HeaderMap, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use revoada_net::tls::{ClientTls, ServerTrust, TlsRules};
use test_machines::until;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::rig::*;
use crate::control::ControlRequest;
use crate::table::*;

pub fn certificate(name: &str) -> HostCertificate {
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    HostCertificate {
        chain: made.cert.pem(),
        key: made.signing_key.serialize_pem(),
    }
}

pub async fn set_certificate(proxy: &mut TestProxy, host: &str, certificate: &HostCertificate) {
    let certificates = ProxyCertificates {
        hosts: [(host.to_owned(), certificate.clone())].into(),
        challenges: [("token".to_owned(), "token.thumbprint".to_owned())].into(),
    };
    let request = ControlRequest::SetCertificates(Arc::new(certificates));
    proxy.control.call(&request, None).await.unwrap();
}

async fn connect_tls(
    proxy: &TestProxy,
    name: &str,
    trusted: &HostCertificate,
    protocol: &[u8],
) -> std::io::Result<TlsStream<TcpStream>> {
    let settings = ClientTls {
        shown: None,
        trust: ServerTrust::Pem(trusted.chain.clone()),
        rules: TlsRules::default(),
    };
    let connector = TlsConnector::from(settings.config(&[protocol]).unwrap());
    let stream = TcpStream::connect(proxy.https).await?;
    soon(connector.connect(name.to_owned().try_into().unwrap(), stream)).await
}

#[tokio::test]
async fn a_certificate_is_chosen_by_name_and_replaced_without_closing_connections() {
    let web = EchoReplica::start("web").await;
    let mut secure = route_to("*.a.test", &[&web.replica]);
    secure.http = PlainHttp::Redirect;
    let mut proxy = TestProxy::start(vec![secure]).await;
    let (first, second) = (certificate("*.a.test"), certificate("*.a.test"));
    set_certificate(&mut proxy, "*.a.test", &first).await;
    let challenge = proxy.get("x.a.test", "/.well-known/acme-challenge/token", "");
    assert!(expect(challenge, 200, &[]).await.ends_with("\r\n\r\ntoken.thumbprint"));
    expect(proxy.get("x.a.test", "/.well-known/acme-challenge/other", ""), 301, &[]).await;
    let unknown = connect_tls(&proxy, "b.test", &first, b"http/1.1").await.unwrap_err();
    assert!(unknown.to_string().contains("alert"), "{unknown}");
    let open = connect_tls(&proxy, "x.a.test", &first, b"http/1.1").await.unwrap();

    set_certificate(&mut proxy, "*.a.test", &second).await;
    let response = talk(open, b"GET / HTTP/1.1\r\nHost: x.a.test\r\nConnection: close\r\n\r\n").await;
    assert!(response.contains("x-forwarded-proto: https\n"), "{response}");
    let mismatched = HostCertificate {
        key: second.key.clone(),
        ..first
    };
    set_certificate(&mut proxy, "*.a.test", &mismatched).await;
    assert_eq!(proxy.report().await.problems.len(), 1);

    let stream = connect_tls(&proxy, "x.a.test", &second, b"h2").await.unwrap();
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    let request = Request::post("https://x.a.test/p")
        .header("cookie", "a=1")
        .header("cookie", "b=2");
    let response = sender.send_request(request.body(Full::new(Bytes::from("data"))).unwrap());
    let text = soon(response).await.unwrap().collect().await.unwrap().to_bytes();
    let text = String::from_utf8_lossy(&text);
    for part in [
        "POST /p HTTP/1.1\n",
        "\nhost: x.a.test\n",
        "cookie: a=1; b=2\n",
        "body: data.",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

pub struct ChannelBody(pub mpsc::UnboundedReceiver<Frame<Bytes>>);

impl Body for ChannelBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|frame| frame.map(Ok))
    }
}

#[tokio::test]
async fn grpc_streams_in_both_directions_and_ends_with_its_trailers() {
    let web = EchoReplica::start("web").await;
    let proxy = TestProxy::start(vec![route_to("a.test", &[&web.replica])]).await;
    let stream = TokioIo::new(TcpStream::connect(proxy.http).await.unwrap());
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let (frames, body) = mpsc::unbounded_channel();
    let request = Request::post("http://a.test/echo").header("content-type", "application/grpc");
    let request = request.header("te", "trailers").body(ChannelBody(body)).unwrap();
    let mut response = soon(sender.send_request(request)).await.unwrap().into_body();
    for message in ["one", "two"] {
        frames.send(Frame::data(message.into())).unwrap();
        let frame = soon(response.frame()).await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), message);
    }
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    frames.send(Frame::trailers(trailers.clone())).unwrap();
    assert_eq!(soon(response.collect()).await.unwrap().trailers(), Some(&trailers));
}

#[tokio::test]
async fn events_arrive_one_by_one_and_a_cut_response_does_not_look_complete() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let replica = replica_at("web", server.local_addr().unwrap());
    let proxy = TestProxy::start(vec![route_to("a.test", &[&replica])]).await;
    let mut client = TcpStream::connect(proxy.http).await.unwrap();
    client
        .write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
        .await
        .unwrap();
    let (mut far, _) = soon(server.accept()).await.unwrap();
    read_until(&mut far, "\r\n\r\n").await;
    far.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut client, "\r\n\r\n").await;
    for event in ["3\r\none\r\n", "3\r\ntwo\r\n"] {
        far.write_all(event.as_bytes()).await.unwrap();
        read_until(&mut client, event).await;
    }
    drop(far);
    assert_eq!(talk(client, b"").await, "");
}

#[tokio::test]
async fn a_websocket_outlives_changes_of_the_table_and_h2c_is_no_way_past_the_routes() {
    let server = raw_replica("web", async |mut stream| {
        let is_upgrade = read_until(&mut stream, "\r\n\r\n").await.contains("Upgrade: ");
        let answer = match is_upgrade {
            true => "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello",
            false => "HTTP/1.1 204 No Content\r\n\r\n",
        };
        stream.write_all(answer.as_bytes()).await.unwrap();
        let (mut reader, mut writer) = stream.split();
        drop(tokio::io::copy(&mut reader, &mut writer).await);
    });
    let mut proxy = TestProxy::start(vec![route_to("a.test", &[&server.await])]).await;
    let mut client = TcpStream::connect(proxy.http).await.unwrap();
    let request = "GET / HTTP/1.1\r\nHost: a.test\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\r\n";
    client.write_all(request.as_bytes()).await.unwrap();
    let response = read_until(&mut client, "hello").await;
    assert!(
        response.starts_with("HTTP/1.1 101") && response.contains("Upgrade: websocket"),
        "{response}"
    );
    expect(
        proxy.get("a.test", "/", "Connection: Upgrade\r\nUpgrade: h2c\r\n"),
        204,
        &[],
    )
    .await;
    proxy.change(|table| table.routes.push(route_to("b.test", &[]))).await;
    client.write_all(b"ping").await.unwrap();
    read_until(&mut client, "ping").await;
    proxy.change(|table| table.routes.clear()).await;
    assert_eq!(proxy.report().await.withdrawn_in_use.len(), 1);
    drop(client);
    until("no withdrawn replica is in use", PATIENCE, async || {
        proxy.report().await.withdrawn_in_use.is_empty()
    })
    .await;
}

#[tokio::test]
async fn a_replica_may_speak_https() {
    let web = EchoReplica::start("web").await;
    let store = Arc::new(crate::certificates::CertificateStore::default());
    let own = certificate("web.test");
    let key = revoada_net::tls::client_certificate(&own.chain, &own.key).unwrap();
    let mut config = (**store.acceptor().unwrap().config()).clone();
    config.cert_resolver = Arc::new(rustls::sign::SingleCertAndKey::from(key));
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let ReplicaAddress::Host(plain) = web.replica.address else {
        unreachable!()
    };
    let secure = raw_replica("secure", move |stream| {
        let accepting = acceptor.accept(stream);
        async move {
            let (mut near, mut far) = (accepting.await.unwrap(), TcpStream::connect(plain).await.unwrap());
            drop(tokio::io::copy_bidirectional(&mut near, &mut far).await);
        }
    });
    let mut backend = backend(&[&secure.await]);
    backend.protocol = BackendProtocol::Https { verify_name: None };
    let proxy = TestProxy::start(vec![route("a.test", "/", Vec::new(), backend)]).await;
    expect(proxy.post("a.test", "/"), 200, &["body: data."]).await;
}
