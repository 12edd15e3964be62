//! The middlewares.

use std::sync::atomic::Ordering::SeqCst;

use tokio::io::AsyncWriteExt as _;

use super::rig::*;
use crate::table::*;

async fn proxy_with(middlewares: Vec<Middleware>) -> (TestProxy, EchoReplica) {
    let web = EchoReplica::start("web").await;
    let routes = vec![route("a.test", "/", middlewares, backend(&[&web.replica]))];
    (TestProxy::start(routes).await, web)
}

#[tokio::test]
async fn redirects_keep_the_path_and_the_method() {
    let (mut proxy, _web) = proxy_with(vec![Middleware::RedirectRegex {
        regex: "^http://a.test/old/(.*)".into(),
        replacement: "https://b.test/${1}".into(),
        permanent: false,
    }])
    .await;
    expect(
        proxy.get("a.test", "/old/x?y", ""),
        302,
        &["Location: https://b.test/x?y\r\n"],
    )
    .await;
    expect(proxy.get("a.test", "/new", ""), 200, &[]).await;
    proxy.change(|table| table.routes[0].http = PlainHttp::Redirect).await;
    let location = format!("Location: https://a.test:{}/x?y\r\n", proxy.https.port());
    expect(proxy.get("a.test:8080", "/x?y", ""), 301, &[&location]).await;
    expect(proxy.post("a.test", "/x?y"), 308, &[&location]).await;
    proxy.change(|table| table.routes[0].http = PlainHttp::Ignore).await;
    expect(proxy.get("a.test", "/", ""), 404, &[]).await;
}

#[tokio::test]
async fn prefixes_and_headers_are_changed_in_order() {
    let headers = Middleware::Headers {
        request: [("X-Set".into(), "1".into()), ("X-Gone".into(), String::new())].into(),
        response: [("X-Frame-Options".into(), "DENY".into())].into(),
    };
    let strip = Middleware::StripPrefix(vec!["/api/".into()]);
    let (proxy, _web) = proxy_with(vec![headers, strip, Middleware::AddPrefix("/v2".into())]).await;
    let expected = [
        "GET /v2/x?y ",
        "x-set: 1\n",
        "x-forwarded-prefix: /api/\n",
        "X-Frame-Options: DENY\r\n",
    ];
    let response = expect(
        proxy.get("a.test", "/api/x?y", "X-Gone: own\r\nX_Set: own\r\n"),
        200,
        &expected,
    )
    .await;
    assert!(!response.contains("own"), "{response}");
}

#[tokio::test]
async fn basic_authentication_lets_only_the_right_password_pass() {
    let (proxy, web) = proxy_with(vec![Middleware::BasicAuth(BasicAuth {
        users: vec![format!("ada:{}", bcrypt::hash("secret", 4).unwrap())],
        remove_header: true,
        user_header: Some("X-User".into()),
        realm: None,
    })])
    .await;
    // ada:secret, ada:wrong and bob:secret.
    let [right, wrong, unknown] =
        ["YWRhOnNlY3JldA==", "YWRhOndyb25n", "Ym9iOnNlY3JldA=="].map(|pair| format!("Authorization: Basic {pair}\r\n"));
    let passed = proxy.get("a.test", "/", &format!("{right}X-User: root\r\n"));
    let response = expect(passed, 200, &["x-user: ada\n"]).await;
    assert!(
        !response.contains("root") && !response.contains("authorization"),
        "{response}"
    );
    for headers in ["", &wrong, &unknown, &format!("{right}{wrong}")] {
        expect(proxy.get("a.test", "/", headers), 401, &["Basic realm=\"revoada\""]).await;
    }
    assert_eq!(web.requests.load(SeqCst), 1);
}

#[tokio::test]
async fn forward_authentication_decides_and_names_the_user() {
    let server = raw_replica("auth", async |mut stream| {
        let head = read_until(&mut stream, "\r\n\r\n").await;
        let described = [
            "GET /verify?a ",
            "Host: auth:9091",
            "X-Forwarded-Method: POST",
            "X-Forwarded-Host: a.test",
        ];
        let answer = match described.iter().all(|part| head.contains(part)) && head.contains("X-Forwarded-Uri: /in") {
            true => "200 OK\r\nRemote-User: ada",
            false => "302 Found\r\nLocation: /login",
        };
        let answer = format!("HTTP/1.1 {answer}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(answer.as_bytes()).await.unwrap();
    });
    let (mut proxy, web) = proxy_with(vec![Middleware::ForwardAuth(ForwardAuth {
        url: "http://auth:9091/verify?a".into(),
        backend: backend(&[&server.await]),
        response_headers: vec!["Remote-User".into(), "Remote-Groups".into()],
        ..ForwardAuth::default()
    })])
    .await;
    proxy
        .change(|table| table.trusted_proxies = vec!["127.0.0.1".parse().unwrap()])
        .await;
    let head = "POST /in HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\nContent-Length: 1\r\n\
                X-Forwarded-Host: public.test\r\nX-Real-Ip: root\r\n";
    let passed = proxy.send(format!("{head}Remote-User: root\r\nRemote_Groups: root\r\n\r\nx"));
    let response = expect(passed, 200, &["remote-user: ada\n", "body: x."]).await;
    assert!(!response.contains("root"), "{response}");
    expect(proxy.post("a.test", "/out"), 302, &["Location: /login"]).await;
    assert_eq!(web.requests.load(SeqCst), 1);
}

#[tokio::test]
async fn an_address_list_believes_only_trusted_proxies() {
    let (mut proxy, _web) = proxy_with(vec![Middleware::AllowList(vec!["10.0.0.0/8".parse().unwrap()])]).await;
    expect(proxy.get("a.test", "/", "X-Forwarded-For: 10.0.0.1\r\n"), 403, &[]).await;
    proxy
        .change(|table| table.trusted_proxies = vec!["127.0.0.1".parse().unwrap()])
        .await;
    expect(proxy.get("a.test", "/", "X-Forwarded-For: 10.0.0.1\r\n"), 200, &[]).await;
    expect(
        proxy.get("a.test", "/", "X-Forwarded-For: 10.0.0.1, 192.0.2.1\r\n"),
        403,
        &[],
    )
    .await;
    expect(
        proxy.get("a.test", "/", "X-Forwarded-For: 10.0.0.1, unknown\r\n"),
        403,
        &[],
    )
    .await;
}

#[tokio::test]
async fn a_middleware_that_cannot_be_used_closes_its_route() {
    let auth = BasicAuth {
        users: vec!["ada:plain".into()],
        ..BasicAuth::default()
    };
    let (mut proxy, _web) = proxy_with(vec![Middleware::BasicAuth(auth)]).await;
    expect(proxy.get("a.test", "/", ""), 503, &[]).await;
    let problem = "the route a.test/ answers 503: the user \"ada\" has no password hash of bcrypt, MD5 or SHA-1";
    assert_eq!(proxy.report().await.problems, [problem]);
}
