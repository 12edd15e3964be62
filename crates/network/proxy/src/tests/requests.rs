//! What a replica gets of a request, and which requests it never gets.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use test_machines::until;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::rig::*;
use crate::limits::TimeLimits;
use crate::table::*;

#[tokio::test]
async fn a_clients_own_forwarding_headers_are_replaced_unless_it_is_trusted() {
    let web = EchoReplica::start("web").await;
    let mut proxy = TestProxy::start(vec![route_to("a.test", &[&web.replica])]).await;
    let own = "X-Forwarded-For: 192.0.2.7\r\nX-Forwarded-Proto: https\r\nX_Forwarded_For: 192.0.2.7\r\n\
               Forwarded: for=192.0.2.7\r\nX-Forwarded-Uri: /192.0.2.7\r\n";
    let hostile = format!("{own}X-Real-Ip: 192.0.2.7\r\nConnection: x-real-ip, host, x-hop\r\nX-Hop: 192.0.2.7\r\n");
    let expected = [
        "web got GET /a%2Fb?q=1 HTTP/1.1\n",
        "\nhost: A.test.:8080\n",
        "x-forwarded-for: 127.0.0.1\n",
        "x-forwarded-host: A.test.:8080\n",
        "x-forwarded-port: 8080\n",
        "x-forwarded-proto: http\n",
        "x-real-ip: 127.0.0.1\n",
    ];
    let response = expect(proxy.get("A.test.:8080", "/a%2Fb?q=1", &hostile), 200, &expected).await;
    assert!(!response.contains("192.0.2.7"), "{response}");

    proxy
        .change(|table| table.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()])
        .await;
    let expected = [
        "x-forwarded-for: 192.0.2.7, 127.0.0.1\n",
        "x-forwarded-proto: https\n",
        "x-real-ip: 192.0.2.7\n",
    ];
    expect(proxy.get("a.test", "/", own), 200, &expected).await;
}

#[tokio::test]
async fn a_malformed_or_ambiguous_request_reaches_no_replica() {
    let web = EchoReplica::start("web").await;
    let mut admin = route("a.test", "/admin/x", Vec::new(), Backend::default());
    admin.action = RouteAction::Unavailable;
    let strip = vec![Middleware::StripPrefix(vec!["/static".into()])];
    let stripped = route("a.test", "/static", strip, backend(&[&web.replica]));
    let mut proxy = TestProxy::start(vec![route_to("a.test", &[&web.replica]), admin, stripped]).await;
    for path in [
        "/b/../admin/x",
        "/%2e%2e/x",
        "/admin%2fx",
        "//admin/x",
        "/%61dmin/x",
        "/admin;a/x",
        "/static../x",
    ] {
        expect(proxy.get("a.test", path, ""), 400, &[]).await;
    }
    for headers in [
        "Content-Length: 5\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding: chunked\r\ncontent-length: 5",
        "Content-Length: 5\r\nContent-Length: 4",
        "Content-Length: +5",
        "Transfer-Encoding: gzip, chunked",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding : chunked",
        "Host: b.test",
    ] {
        let request = format!("POST / HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n\r\n0\r\n\r\n");
        expect(proxy.send(request), 400, &[]).await;
    }
    for host in ["", "user@a.test", "a.test:x", "a.test,b.test"] {
        expect(proxy.get(host, "/", ""), 400, &[]).await;
    }
    expect(proxy.get("a.test", "http://b.test/", ""), 400, &[]).await;
    expect(
        proxy.get("a.test", "/", &format!("X-Long: {}\r\n", "x".repeat(40_000))),
        431,
        &[],
    )
    .await;
    expect(proxy.get("a.test", "/", &"X-Many: x\r\n".repeat(200)), 431, &[]).await;
    expect(proxy.get("a.test", "/admin/xy", ""), 503, &[]).await;
    expect(proxy.get("b.test", "/", ""), 404, &[]).await;
    assert_eq!(web.connections.load(SeqCst), 0);
    let counters = proxy.report().await.counters;
    assert_eq!(counters["a.test/admin/x"].responses, [0, 0, 0, 0, 1]);
    assert!(counters[""].requests > 0 && !counters.contains_key("a.test/"));
}

#[tokio::test]
async fn bodies_arrive_with_every_framing() {
    let web = EchoReplica::start("web").await;
    let proxy = TestProxy::start(vec![route_to("a.test", &[&web.replica])]).await;
    expect(proxy.post("a.test", "/"), 200, &["content-length: 4\n", "body: data."]).await;
    for method in ["GET", "POST"] {
        let head = format!("{method} / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\nTransfer-Encoding: chunked");
        let request = format!("{head}\r\n\r\nf\r\ncontent-length:\r\n0\r\n\r\n");
        expect(proxy.send(request), 200, &["body: content-length:."]).await;
    }
    let large = "x".repeat(3 << 20);
    let head = "PUT / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\nExpect: 100-continue";
    let mut client = TcpStream::connect(proxy.http).await.unwrap();
    let head = format!("{head}\r\nContent-Length: {}\r\n\r\n", large.len());
    client.write_all(head.as_bytes()).await.unwrap();
    assert_eq!(
        read_until(&mut client, "\r\n\r\n").await,
        "HTTP/1.1 100 Continue\r\n\r\n"
    );
    assert!(
        talk(client, large.as_bytes())
            .await
            .ends_with(&format!("body: {large}."))
    );
    let head = proxy.send("HEAD http://a.test HTTP/1.0\r\n\r\n");
    assert!(expect(head, 200, &["content-length: "]).await.ends_with("\r\n\r\n"));
}

#[tokio::test]
async fn slow_headers_and_a_stalled_body_get_408() {
    let web = EchoReplica::start("web").await;
    let limits = TimeLimits {
        head: Duration::from_secs(1),
        stall: Duration::from_millis(50),
        ..PATIENT
    };
    let proxy = TestProxy::with_limits(vec![route_to("a.test", &[&web.replica])], limits).await;
    // On an overloaded machine even the first byte may be late, which closes the connection without a word.
    for slow in [
        "GET / HTTP/1.1\r\nHost: a.te",
        "POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 9\r\n\r\nx",
    ] {
        until("the slow request is refused", PATIENCE, async || {
            proxy
                .send(slow)
                .await
                .is_ok_and(|response| response.starts_with("HTTP/1.1 408"))
        })
        .await;
    }
}

#[tokio::test]
async fn the_health_path_fails_during_a_drain_while_routes_are_served() {
    let web = EchoReplica::start("web").await;
    let mut proxy = TestProxy::start(vec![route_to("a.test", &[&web.replica])]).await;
    expect(proxy.send(format!("GET {HEALTH_PATH} HTTP/1.0\r\n\r\n")), 200, &["ok"]).await;
    proxy.change(|table| table.draining = true).await;
    expect(proxy.get("a.test", HEALTH_PATH, ""), 503, &["draining"]).await;
    expect(proxy.get("a.test", "/", ""), 200, &["web got"]).await;
}

#[tokio::test]
async fn a_host_keeps_its_requests_in_the_scheme_for_which_it_has_no_route() {
    let (own, other) = (EchoReplica::start("own").await, EchoReplica::start("other").await);
    let (mut plain, mut secure) = (
        route_to("plain.test", &[&own.replica]),
        route_to("secure.test", &[&own.replica]),
    );
    (plain.https, secure.http) = (false, PlainHttp::Ignore);
    let mut proxy = TestProxy::start(vec![plain, secure, route_to("*.test", &[&other.replica])]).await;
    proxy
        .change(|table| table.trusted_proxies = vec!["127.0.0.1".parse().unwrap()])
        .await;
    expect(proxy.get("secure.test", "/", ""), 404, &[]).await;
    for host in ["plain.test", "secure.test"] {
        expect(proxy.get(host, "/", "X-Forwarded-Proto: https\r\n"), 200, &["own got"]).await;
    }
}
