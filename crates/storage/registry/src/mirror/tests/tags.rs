//! Tags, manifests, outages and TLS.

use revoada_net::tls::{self, ServerTls, TlsRules};

use super::upstream::MockFault;
use super::*;
use crate::mirror::limits::SHORT_WAIT;

#[tokio::test]
async fn a_tag_is_asked_for_each_time_and_its_manifest_is_fetched_once() {
    let (upstream, image, mirror) = start(MockLogin::Token, 100).await;
    mirror.pull(&image, NOBODY).await;
    let (heads, revision) = (upstream.count("HEAD"), mirror.keyspace.view_at_hand().revision());
    assert_eq!(mirror.tag("1", NOBODY).await, Ok(image.digest()));
    assert!(upstream.count("HEAD") > heads);
    assert_eq!(upstream.count("GET /v2/team/app/manifests"), 1);
    assert_eq!(mirror.keyspace.view_at_hand().revision(), revision);

    let requests = upstream.count("");
    assert!(mirror.serves(&image, NOBODY).await);
    assert_eq!(upstream.count(""), requests, "digests need no upstream");

    let newer = upstream.push("1", 2, 100);
    assert_eq!(mirror.tag("1", NOBODY).await, Ok(newer.digest()));
    let tokens = upstream.count("GET /token?scope=repository%3Ateam%2Fapp%3Apull&service=mock");
    assert_eq!(mirror.blob(&newer.layer, NOBODY).await, Ok(()));
    assert_eq!(upstream.count("GET /token"), tokens, "a pull reuses its token");
}

#[tokio::test]
async fn the_newest_known_tag_is_used_only_while_upstream_is_down() {
    let (mut upstream, _, mirror) = start(MockLogin::Token, 100).await;
    mirror.tag("1", NOBODY).await.unwrap();
    let image = upstream.push("1", 2, 100);
    mirror.pull(&image, NOBODY).await;
    for (status, expected) in [
        (500, Ok(image.digest())),
        (503, Ok(image.digest())),
        (429, Ok(image.digest())),
        (400, Err(RegistryCode::Unavailable)),
        (401, Err(RegistryCode::Unauthorized)),
        (403, Err(RegistryCode::Unauthorized)),
    ] {
        upstream.state().status = Some(status);
        assert_eq!(mirror.tag("1", NOBODY).await, expected, "{status}");
    }
    upstream.state().status = None;
    mirror.tag("1", NOBODY).await.unwrap();

    upstream.state().hangs = true;
    let requests = upstream.count("");
    let wait = async {
        until("upstream is asked", PATIENCE, async || upstream.count("") > requests).await;
        skip(SHORT_WAIT).await;
    };
    assert_eq!(tokio::join!(mirror.tag("1", NOBODY), wait).0, Ok(image.digest()));

    let _port = upstream.stop().await;
    mirror.other_node().pull(&image, NOBODY).await;
    let error = mirror.manifest(ImageReference::Tag("2".to_owned()), NOBODY).await;
    assert!(error.unwrap_err().message.contains("/team/app:2, and 127.0.0.1:"));
}

#[tokio::test]
async fn a_tag_that_upstream_has_deleted_does_not_return_in_an_outage() {
    let (upstream, image, mirror) = start(MockLogin::Basic, 100).await;
    mirror.pull(&image, NOBODY).await;
    upstream.state().files.clear();
    assert_eq!(mirror.tag("1", NOBODY).await, Err(RegistryCode::ManifestUnknown));
    assert!(mirror.serves(&image, NOBODY).await);
    upstream.state().status = Some(503);
    assert_eq!(mirror.tag("1", NOBODY).await, Err(RegistryCode::Unavailable));
}

#[tokio::test]
async fn a_slow_node_does_not_leave_a_tag_set_back() {
    let (upstream, _, slow) = start(MockLogin::Basic, 100).await;
    let gate = tokio_util::sync::CancellationToken::new();
    upstream.state().faults.push_back(MockFault::Held(gate.clone()));
    let overtake = async {
        until("upstream is asked", PATIENCE, async || upstream.count("GET") == 1).await;
        let newer = upstream.push("1", 2, 100).digest();
        assert_eq!(slow.other_node().tag("1", NOBODY).await, Ok(newer));
        gate.cancel();
        newer
    };
    let (_, newer) = tokio::join!(slow.tag("1", NOBODY), overtake);
    upstream.state().status = Some(503);
    assert_eq!(slow.tag("1", NOBODY).await, Ok(newer));
}

#[tokio::test]
async fn a_manifest_is_accepted_only_with_its_digest() {
    let (upstream, image, mirror) = start(MockLogin::Basic, 100).await;
    for reference in [
        ImageReference::Tag("1".to_owned()),
        ImageReference::Digest(image.digest()),
    ] {
        upstream.state().faults.push_back(MockFault::Flipped);
        let error = mirror.manifest(reference, NOBODY).await.unwrap_err();
        assert!(
            error.message.contains(&format!("instead of {}", image.digest())),
            "{error}"
        );
    }
    for (bytes, expected) in [(b"<html>".to_vec(), "not a JSON"), (vec![b' '; 5 << 20], "larger than")] {
        upstream.state().files.insert("manifests/odd".to_owned(), bytes.into());
        let error = mirror.manifest(ImageReference::Tag("odd".to_owned()), NOBODY).await;
        assert!(error.unwrap_err().message.contains(expected));
    }
    assert!(mirror.content.repositories("", 9).await.unwrap().is_empty());

    upstream.state().omits_digests = true;
    mirror.pull(&image, NOBODY).await;
}

#[tokio::test]
async fn a_certificate_that_is_not_trusted_is_no_outage() {
    let folder = tempfile::tempdir().unwrap();
    let certificate = |name: &str| tls::self_signed(&folder.path().join(name), vec!["127.0.0.1".into()], 1).unwrap();
    let trust = |mirror: &mut TestMirror, name: &str| {
        mirror.mirror = mirror_of(
            &mirror.content,
            &mirror.now_ms,
            ServerTrust::Roots(certificate(name).cert),
        );
    };
    let server = ServerTls {
        shown: certificate("upstream"),
        client_ca: None,
        revoked: None,
        rules: TlsRules::default(),
    };
    let upstream = MockUpstream::start(MockLogin::Token, Some(server.config(&[]).unwrap().into())).await;
    let image = upstream.push("1", 1, 1 << 20);
    let mut mirror = TestMirror::of(&upstream.address.to_string()).await;
    trust(&mut mirror, "upstream");
    mirror.pull(&image, NOBODY).await;

    let mut other = mirror.other_node();
    trust(&mut other, "another");
    let error = other.manifest(ImageReference::Tag("1".to_owned()), NOBODY).await;
    assert!(error.unwrap_err().message.contains("SSL_CERT_FILE"));

    let plain = MockUpstream::start(MockLogin::Basic, None).await;
    let mut mirror = TestMirror::of(&plain.address.to_string()).await;
    trust(&mut mirror, "upstream");
    let error = mirror.manifest(ImageReference::Tag("1".to_owned()), NOBODY).await;
    assert!(error.unwrap_err().message.contains("declare it as http://"));
}

#[tokio::test]
async fn a_tag_that_is_pulled_during_an_outage_outlasts_its_retention() {
    let (upstream, image, mirror) = start(MockLogin::Basic, 100).await;
    mirror.pull(&image, NOBODY).await;
    upstream.push("unused", 2, 100);
    mirror.tag("unused", NOBODY).await.unwrap();
    upstream.state().status = Some(503);
    let (name, unused) = (mirror.repository.name(), ImageReference::Tag("unused".to_owned()));
    let is_collected = async || {
        skip(Duration::from_secs(600)).await;
        let is_gone = mirror.content.manifest(&name, &unused).await.unwrap().is_none();
        assert_eq!(mirror.tag("1", NOBODY).await, Ok(image.digest()));
        is_gone
    };
    tokio::select! {
        () = mirror.content.run() => unreachable!("it never ends"),
        () = until("it is collected", PATIENCE, is_collected) => {}
    }
}

#[tokio::test]
async fn a_node_that_waits_for_upstream_in_vain_serves_the_tag_that_another_has_moved() {
    let (upstream, older, slow) = start(MockLogin::Basic, 100).await;
    slow.pull(&older, NOBODY).await;
    upstream.state().hangs = true;
    let requests = upstream.count("");
    let mut waiting = Box::pin(slow.tag("1", NOBODY));
    tokio::select! {
        _ = &mut waiting => unreachable!("upstream does not answer"),
        () = until("upstream is asked", PATIENCE, async || upstream.count("") > requests) => {}
    }
    upstream.state().hangs = false;
    let newer = upstream.push("1", 2, 100).digest();
    assert_eq!(slow.other_node().tag("1", NOBODY).await, Ok(newer));
    skip(SHORT_WAIT).await;
    assert_eq!(waiting.await, Ok(newer));
}

#[tokio::test]
async fn a_404_of_the_token_server_deletes_no_tag() {
    let (upstream, image, mirror) = start(MockLogin::Token, 100).await;
    mirror.pull(&image, NOBODY).await;
    upstream.state().hides_token_server = true;
    let answer = mirror.tag("1", NOBODY).await;
    upstream.state().status = Some(503);
    assert_eq!(mirror.tag("1", NOBODY).await, Ok(image.digest()));
    assert_eq!(answer, Err(RegistryCode::Unavailable));

    // A token server may hide a private repository in this way.
    upstream.state().status = None;
    let private = upstream.push("1", 2, 100);
    mirror.pull(&private, ANA).await;
    upstream.state().status = Some(503);
    assert!(!mirror.serves(&private, NOBODY).await);
}
