//! Logins, permissions, the audit log, and the limits of mirrored repositories.

use std::net::Ipv4Addr;

use revoada_content::ManifestRecord;
use revoada_store::access::AuthenticatedCaller;
use revoada_store::access::testing::{OPERATOR_TOKEN, add_user};
use revoada_store::audit::AuditLine;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::{TestRegistry, basic, descriptor, digest, manifest};

impl TestRegistry {
    /// Returns the header `Authorization` that a client sends after it has asked the token endpoint.
    async fn bearer(&self, headers: &[(&str, &str)]) -> String {
        let answer = self.send("GET /v2/token?scope=repository:shop:pull", headers, "").await;
        format!("Bearer {}", answer.is(200).json()["token"].as_str().unwrap())
    }

    async fn log_in(&self, user: &str, password: &str) -> u16 {
        let login = basic(user, password);
        let at_token = self.send("GET /v2/token", &[("authorization", &login)], "").await;
        let at_ping = self.send("GET /v2/", &[("authorization", &login)], "").await;
        at_ping.is(at_token.0.status().as_u16()).0.status().as_u16()
    }
}

/// Starts an upstream registry that asks for a password and refuses each. Returns its port and the logins that it gets.
async fn refusing_upstream() -> (u16, mpsc::Receiver<String>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (port, (logins, received)) = (listener.local_addr().unwrap().port(), mpsc::channel(100));
    tokio::spawn(async move {
        loop {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
                if let Some(login) = line.strip_prefix("authorization: ") {
                    logins.try_send(login.to_owned()).unwrap();
                }
            }
            let answer = "HTTP/1.1 401 No\r\nwww-authenticate: Basic realm=\"x\"\r\nconnection: close\r\n\
                          content-length: 0\r\n\r\n";
            lines.get_mut().write_all(answer.as_bytes()).await.unwrap();
        }
    });
    (port, received)
}

#[tokio::test]
async fn the_challenge_leads_to_a_token_that_any_node_accepts() {
    let (test, other) = (TestRegistry::start().await, TestRegistry::start().await);
    let begin = "POST /v2/shop/blobs/uploads/";
    let challenge = r#"Bearer realm="http://[::1]:7/v2/token",service="revoada""#;
    for (line, scope) in [("GET /v2/", ""), (begin, r#",scope="repository:shop:pull,push""#)] {
        let answer = test.send(line, &[("host", "[::1]:7")], "").await.is(401);
        assert_eq!(answer.header("www-authenticate"), format!("{challenge}{scope}"));
    }
    test.send("POST /v2/token", &[], "").await.is(404);
    let anonymous = test.bearer(&[]).await;
    let containerd = [("user-agent", "containerd/1.6.20"), ("authorization", &anonymous)];
    test.send("HEAD /v2/shop/manifests/1", &containerd[..1], "")
        .await
        .is(401);
    test.send("HEAD /v2/shop/manifests/1", &containerd, "").await.is(404);
    test.send("GET /v2/", &[("authorization", &anonymous)], "")
        .await
        .is(200);
    let refused = test.send(begin, &[("authorization", &anonymous)], "").await;
    refused.fails(401, "UNAUTHORIZED", "revoada login");
    let bearer = test.bearer(&[("authorization", &basic("any", OPERATOR_TOKEN))]).await;
    assert_eq!(bearer, "Bearer rvr_YW55OnNlY3JldA");
    other.send(begin, &[("authorization", &bearer)], "").await.is(202);
    assert_eq!(
        (
            test.log_in("any", OPERATOR_TOKEN).await,
            test.log_in("any", "wrong").await
        ),
        (200, 401)
    );
}

#[tokio::test]
async fn a_user_writes_in_its_namespace_until_its_token_is_revoked() {
    let test = TestRegistry::start().await;
    add_user(&test.access, "ana", "edit", "team").await.unwrap();
    add_user(&test.access, "bob", "view", "").await.unwrap();
    let image = test.push("team/shop", "1", "layer").await;
    let put = "PUT /v2/team/shop/manifests/2";
    test.as_user("ana", put, image.clone()).await.is(201);
    let outside = test.as_user("ana", "POST /v2/shop/blobs/uploads/", "").await;
    outside.fails(403, "DENIED", r#"in the namespace "default", only in "team""#);
    test.as_user("bob", "DELETE /v2/team/shop/manifests/2", "")
        .await
        .is(403);
    test.as_user("ana", "DELETE /v2/team/shop/manifests/2", "")
        .await
        .is(202);

    let (root, tokens) = (AuthenticatedCaller::local(0), ["ana".to_owned()]);
    test.access.revoke_tokens(&root, &tokens).await.unwrap();
    let stale = test.bearer(&[("authorization", &basic("revoada", "ana"))]).await;
    let headers = [("authorization", stale.as_str())];
    test.send(put, &headers, image)
        .await
        .fails(401, "UNAUTHORIZED", "revoked");
    test.send("GET /v2/team/shop/manifests/1", &headers, "").await.is(200);

    test.log.flush().await.unwrap();
    let text = std::fs::read_to_string(test.log.path()).unwrap();
    let lines = text
        .lines()
        .map(|line| serde_json::from_str::<AuditLine>(line).unwrap());
    let lines = lines.filter(|line| line.api.as_deref() == Some("registry"));
    let show = |line: AuditLine| {
        format!(
            "{} {} {:.26}: {}",
            line.who,
            line.verb,
            line.reference.unwrap(),
            line.outcome
        )
    };
    let expected = [
        "operator push Blob team/shop@sha256:4413: ok",
        "operator push Blob team/shop@sha256:dac1: ok",
        "operator push Image team/shop:1: ok",
        "ana push Image team/shop:2: ok",
        "ana push Image shop: denied",
        "bob delete Image team/shop:2: denied",
        "ana delete Image team/shop:2: ok",
        "(unknown) login Token: unauthenticated",
    ];
    assert_eq!(lines.map(show).collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn upstream_gets_its_own_credentials_and_never_a_token_of_the_cluster() {
    let ((port, mut logins), (other_port, _unused)) = (refusing_upstream().await, refusing_upstream().await);
    let upstreams = [port, other_port].map(|port| format!("http://127.0.0.1:{port}"));
    let test = TestRegistry::mirroring(&[&upstreams[0], &upstreams[1]]).await;
    add_user(&test.access, "ana", "edit", "").await.unwrap();
    let (name, pull) = (
        format!("127.0.0.1_{port}/ana"),
        format!("GET /v2/127.0.0.1_{port}/app/manifests/1"),
    );
    let revoked = "0123456789abcdef".repeat(4);
    for (user, password, forwarded) in [
        ("revoada", "anything", None),
        ("eve", OPERATOR_TOKEN, None),
        ("eve", "ana", None),
        ("eve", "rvt_revoked", None),
        ("rvt_swapped", "eve", None),
        ("eve", &revoked, None),
        (&format!("127.0.0.1_{other_port}/eve"), "pass", None),
        ("eve", "pass:word", Some("eve")),
        (&name, "pass", Some("ana")),
    ] {
        let bearer = test.bearer(&[("authorization", &basic(user, password))]).await;
        let answer = test.send(&pull, &[("authorization", &bearer)], "").await.is(401);
        assert!(answer.header("www-authenticate").ends_with("/app:pull\""));
        let received = std::iter::from_fn(|| logins.try_recv().ok()).last();
        assert_eq!(
            received,
            forwarded.map(|user| basic(user, password)),
            "{user}:{password}"
        );
    }
    for (user, password, status) in [
        ("eve", "pass", 200),
        (&name, "pass", 200),
        ("ana", "pass", 401),
        ("revoada", "pass", 401),
        ("eve", "rvt_revoked", 401),
    ] {
        assert_eq!(test.log_in(user, password).await, status, "{user}:{password}");
    }
}

#[tokio::test]
async fn only_the_mirror_reaches_a_mirrored_repository() {
    let (port, _logins) = refusing_upstream().await;
    let test = TestRegistry::mirroring(&[&format!("http://127.0.0.1:{port}")]).await;
    test.push("shop", "1", "layer").await;
    let layer = test.content.linked("shop", digest("layer")).await.unwrap().unwrap();
    let mut referrer = manifest("layer");
    referrer["subject"] = descriptor("x");
    let record = crate::manifest::store(&test.content, referrer.to_string().into(), None, None).await;
    let record = ManifestRecord {
        is_mirrored: true,
        ..record.unwrap()
    };
    // The last two are of registries that are not declared any more.
    let declared = ["a", "b", "c"].map(|path| format!("127.0.0.1_{port}/{path}"));
    for name in declared
        .iter()
        .map(String::as_str)
        .chain(["former.example/a", "former_5000/a"])
    {
        test.content.link(name, &layer).await.unwrap();
        test.content
            .put_manifest(name, &["1".to_owned()], &record)
            .await
            .unwrap();
        for part in [
            "tags/list",
            "manifests/1",
            &format!("blobs/{}", layer.digest),
            &format!("referrers/{}", digest("x")),
        ] {
            let answer = test.get(&format!("/v2/{name}/{part}")).await;
            assert!(answer.0.status().is_client_error(), "{name}/{part}: {answer:?}");
        }
        let mount = format!("POST /v2/cart/blobs/uploads/?mount={}&from={name}", layer.digest);
        test.as_operator(&mount, &[], "").await.is(202);
    }
    let catalog = test.get("/v2/_catalog?n=1").await;
    assert_eq!(
        (catalog.json(), catalog.header("link")),
        (json!({"repositories": ["shop"]}), "")
    );
    for line in [
        format!("POST /v2/{}/blobs/uploads/", declared[0]),
        format!("PUT /v2/{}/manifests/1", declared[0]),
        format!("DELETE /v2/a/manifests/1?ns=127.0.0.1:{port}"),
    ] {
        test.as_operator(&line, &[], "").await.fails(403, "DENIED", "read-only");
    }
}
