//! The middlewares that rewrite, compress and limit, from their labels on.

use std::io::Write as _;

use flate2::write::GzDecoder;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::planned::*;
use super::rig::*;

/// Returns a job whose router has one middleware with these options.
fn job_with(options: &[&str]) -> [TestOwner; 1] {
    let options: Vec<_> = options.iter().map(|option| format!("middlewares.m.{option}")).collect();
    let router = ["routers.r.rule=Host(`a.test`, `b.test`)", "routers.r.middlewares=m"];
    let labels = Vec::from_iter(options.iter().map(String::as_str).chain(router));
    [TestOwner::job("default/shop", &[("web", &labels)])]
}

fn chunked(path: &str, parts: &[&str]) -> String {
    let chunks = parts
        .iter()
        .chain(&[""])
        .map(|part| format!("{:x}\r\n{part}\r\n", part.len()));
    let head =
        format!("POST {path} HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n");
    head + &String::from_iter(chunks)
}

#[tokio::test]
async fn a_replaced_path_keeps_its_query_and_never_leaves_the_root() {
    let proxy = proxy_of(&job_with(&[
        "replacepathregex.regex=^/old(.*)-(.*)",
        "replacepathregex.replacement=/new/$1/$2",
    ]))
    .await;
    let forged = "X-Replaced-Path: forged\r\n";
    let parts = ["GET /new/a/b%2Fc?q ", "x-replaced-path: /olda-b%2Fc\n"];
    for (path, parts) in [("/olda-b%2Fc?q", &parts[..]), ("/other", &["GET /other "])] {
        assert!(
            !expect(proxy.get("a.test", path, forged), 200, parts)
                .await
                .contains("forged")
        );
    }
    for path in ["/old..-secret", "/olda-%2e%2e/secret"] {
        expect(proxy.get("a.test", path, ""), 400, &[]).await;
    }
    let proxy = proxy_of(&job_with(&["replacepath.path=/a b?c"])).await;
    expect(proxy.get("a.test", "/x?q", ""), 200, &["GET /a%20b%3Fc?q "]).await;
}

#[tokio::test]
async fn a_rate_limit_counts_all_hosts_of_its_router_and_outlasts_a_new_table() {
    let options = [
        "ratelimit.average=1",
        "ratelimit.period=1h",
        "ratelimit.burst=2",
        "ratelimit.sourcecriterion.requestheadername=X-User",
    ];
    let mut proxy = proxy_of(&job_with(&options)).await;
    expect(proxy.get("a.test", "/", ""), 200, &[]).await;
    expect(proxy.get("b.test", "/", ""), 200, &[]).await;
    proxy.change(|table| table.draining = true).await;
    expect(proxy.get("a.test", "/", ""), 429, &["Retry-After: 3"]).await;
    expect(proxy.get("a.test", "/", "X-User: ada\r\n"), 200, &[]).await;
}

#[tokio::test]
async fn buffering_limits_both_bodies_and_gives_a_small_request_its_length() {
    let proxy = proxy_of(&job_with(&["buffering.maxrequestbodybytes=3"])).await;
    expect(proxy.post("a.test", "/"), 413, &[]).await;
    expect(proxy.send(chunked("/", &["ab", "cd"])), 413, &[]).await;
    expect(
        proxy.send(chunked("/", &["ab", "c"])),
        200,
        &["content-length: 3\n", "body: abc."],
    )
    .await;
    let proxy = proxy_of(&job_with(&["buffering.maxresponsebodybytes=2000000"])).await;
    let large = "x".repeat(1_500_000);
    expect(
        proxy.send(chunked("/", &[&large, "end"])),
        200,
        &[&format!("body: {large}end.")],
    )
    .await;
    expect(proxy.send(chunked("/", &[&large, &large])), 500, &[]).await;
}

#[tokio::test]
async fn a_compressed_stream_arrives_part_by_part_and_other_responses_stay() {
    let replica = raw_replica("web", async |mut stream| {
        let head = read_until(&mut stream, "\r\n\r\n").await;
        let (kind, length) = match head.split(' ').nth(1).unwrap() {
            "/image" => ("image/png", "Content-Length: 5\r\n"),
            "/short" => ("text/html", "Content-Length: 5\r\n"),
            _ => ("text/html", ""),
        };
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\n{length}Connection: close\r\n\r\nfirst");
        stream.write_all(answer.as_bytes()).await.unwrap();
        if head.contains("/stream") {
            std::future::pending::<()>().await;
        }
    });
    let proxy = TestProxy::start(planned(&job_with(&["compress=true"]), &[&replica.await])).await;
    let accepts = "Accept-Encoding: br, gzip;q=0.5\r\n";
    for (path, headers) in [
        ("/image", accepts),
        ("/short", accepts),
        ("/", ""),
        ("/", "Accept-Encoding: gzip;q=0, *\r\n"),
    ] {
        let response = expect(proxy.get("a.test", path, headers), 200, &["first"]).await;
        assert!(
            !response.contains("gzip") && response.contains("Vary") != (path == "/image"),
            "{response}"
        );
    }
    for path in ["/stream", "/"] {
        let mut stream = TcpStream::connect(proxy.http).await.unwrap();
        let request = format!("GET {path} HTTP/1.0\r\nHost: a.test\r\n{accepts}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        assert!(
            read_until(&mut stream, "\r\n\r\n")
                .await
                .contains("Content-Encoding: gzip")
        );
        let mut decoder = GzDecoder::new(Vec::new());
        while let Ok(byte) = soon(stream.read_u8()).await {
            decoder.write_all(&[byte]).and_then(|()| decoder.flush()).unwrap();
            if path == "/stream" && decoder.get_ref() == b"first" {
                break;
            }
        }
        assert!(path == "/stream" || decoder.finish().unwrap() == b"first");
    }
}

#[tokio::test]
async fn cors_answers_a_preflight_and_names_only_allowed_origins() {
    let proxy = proxy_of(&job_with(&[
        "headers.accesscontrolalloworiginlist=https://app.test",
        "headers.accesscontrolallowmethods=GET, PUT",
        "headers.addvaryheader=true",
    ]))
    .await;
    let allowed = "Access-Control-Allow-Origin: https://app.test\r\n";
    let preflight = "OPTIONS / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\nOrigin: https://app.test\r\n\
                     Access-Control-Request-Method: PUT\r\n\r\n";
    let answer = expect(proxy.send(preflight), 200, &[allowed, "Allow-Methods: GET,PUT\r\n"]).await;
    assert!(!answer.contains("web got"), "{answer}");
    expect(
        proxy.get("a.test", "/", "Origin: https://app.test\r\n"),
        200,
        &[allowed],
    )
    .await;
    let other = expect(
        proxy.get("a.test", "/", "Origin: https://app.test.example\r\n"),
        200,
        &["Vary: Origin"],
    )
    .await;
    assert!(!other.contains("Allow-Origin"), "{other}");
}

#[tokio::test]
async fn a_relative_redirect_of_an_outside_authentication_leads_to_that_server() {
    let server = raw_replica("auth", async |mut stream| {
        read_until(&mut stream, "\r\n\r\n").await;
        let answer = "HTTP/1.1 302 Found\r\nLocation: login?a\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
        stream.write_all(answer.as_bytes()).await.unwrap();
    });
    let crate::ReplicaAddress::Host(address) = server.await.address else {
        unreachable!()
    };
    let url = format!("forwardauth.address=http://{address}/sso/verify");
    for (option, location) in [
        (
            "forwardauth.maxResponseBodySize=1000",
            format!("Location: http://{address}/sso/login?a\r\n"),
        ),
        (
            "forwardauth.preserveLocationHeader=true",
            "Location: login?a\r\n".to_owned(),
        ),
    ] {
        let proxy = proxy_of(&job_with(&[&url, option])).await;
        expect(proxy.get("a.test", "/", ""), 302, &[&location]).await;
    }
}
