//! Private images.

use super::*;
use crate::mirror::limits::RECENT_TIME;

const ASKED_TO_LOG_IN: Result<ImageDigest, RegistryCode> = Err(RegistryCode::Unauthorized);

#[tokio::test]
async fn a_private_image_is_served_only_for_credentials_that_upstream_has_accepted() {
    use MockLogin::{Basic, HidingToken, StrictToken, Token};
    for login in [Basic, Token, StrictToken, HidingToken] {
        let (upstream, image, mirror) = start(login, 100).await;
        upstream.state().is_private = true;
        mirror.pull(&image, ANA).await;
        for caller in [NOBODY, STRANGER, ":"] {
            assert!(mirror.tag("1", caller).await.is_err(), "{login:?}");
            assert!(
                mirror
                    .manifest(ImageReference::Digest(image.digest()), caller)
                    .await
                    .is_err()
            );
            assert!(mirror.blob(&image.layer, caller).await.is_err());
        }

        upstream.state().status = Some(503);
        let other = mirror.other_node();
        assert_eq!(other.tag("1", ANA).await, Ok(image.digest()), "{login:?}");
        assert!(other.serves(&image, ANA).await);
        for caller in [NOBODY, STRANGER, BOB] {
            assert_eq!(other.tag("1", caller).await, ASKED_TO_LOG_IN);
            assert!(!other.serves(&image, caller).await);
        }

        upstream.state().status = None;
        assert!(other.serves(&image, BOB).await);
        assert_eq!(upstream.state().blobs_sent, 1);
        let record = mirror.record("access").await.unwrap();
        assert!(!String::from_utf8_lossy(&record).contains("secret"));
    }
}

#[tokio::test]
async fn credentials_do_not_make_an_image_private_and_a_public_image_proves_none() {
    let (upstream, public, mirror) = start(MockLogin::Basic, 100).await;
    mirror.pull(&public, STRANGER).await;
    assert_eq!(upstream.count("Basic"), 0);
    upstream.state().status = Some(503);
    assert!(mirror.serves(&public, NOBODY).await);

    upstream.state().status = None;
    upstream.state().is_private = true;
    let private = upstream.push("1", 2, 100);
    mirror.pull(&private, ANA).await;
    upstream.state().status = Some(503);
    assert!(!mirror.serves(&private, STRANGER).await);
    assert!(!mirror.serves(&public, NOBODY).await);
}

#[tokio::test]
async fn revoked_credentials_lose_access_also_for_the_next_outage() {
    let (upstream, image, mirror) = start(MockLogin::Token, 100).await;
    upstream.state().is_private = true;
    mirror.pull(&image, ANA).await;
    mirror.pull(&image, BOB).await;
    upstream.state().users.clear();
    assert_eq!(mirror.tag("1", ANA).await, ASKED_TO_LOG_IN);
    assert!(!mirror.serves(&image, ANA).await);
    skip(RECENT_TIME).await;
    assert!(!mirror.serves(&image, BOB).await);
    upstream.state().status = Some(503);
    for caller in [ANA, BOB] {
        assert!(!mirror.other_node().serves(&image, caller).await);
    }
}

#[tokio::test]
async fn a_repository_that_turns_private_is_closed_even_if_only_digests_are_pulled() {
    let (upstream, image, mirror) = start(MockLogin::Token, 100).await;
    mirror.pull(&image, NOBODY).await;
    upstream.state().is_private = true;
    skip(RECENT_TIME).await;
    until("the layer is refused", PATIENCE, async || {
        mirror.blob(&image.layer, NOBODY).await.is_err()
    })
    .await;
    upstream.state().status = Some(503);
    assert!(!mirror.serves(&image, NOBODY).await);
}

#[tokio::test]
async fn a_repository_that_turns_public_opens_only_the_parts_that_upstream_confirms() {
    let (upstream, private, mirror) = start(MockLogin::Token, 100).await;
    upstream.state().is_private = true;
    mirror.pull(&private, ANA).await;
    upstream.state().files.clear();
    upstream.state().is_private = false;
    let public = upstream.push("1", 2, 100);
    mirror.pull(&public, NOBODY).await;
    assert_eq!(
        mirror.blob(&private.layer, NOBODY).await,
        Err(RegistryCode::BlobUnknown)
    );
    upstream.state().status = Some(503);
    assert!(mirror.serves(&public, NOBODY).await);
    assert!(!mirror.serves(&private, NOBODY).await);
}

#[tokio::test]
async fn an_account_gets_past_the_anonymous_rate_limit() {
    let (upstream, image, mirror) = start(MockLogin::Token, 100).await;
    upstream.state().limits_anonymous = true;
    assert_eq!(mirror.tag("1", NOBODY).await, Err(RegistryCode::Toomanyrequests));
    assert_eq!(mirror.tag("1", ANA).await, Ok(image.digest()));
    assert_eq!(mirror.tag("1", NOBODY).await, Err(RegistryCode::Toomanyrequests));

    upstream.state().limits_anonymous = false;
    upstream.state().faults.push_back(upstream::MockFault::Status(429));
    assert_eq!(mirror.tag("1", ANA).await, Ok(image.digest()));
    upstream.state().status = Some(503);
    assert_eq!(mirror.tag("1", NOBODY).await, Ok(image.digest()));
}

#[tokio::test]
async fn the_target_of_a_redirect_gets_no_credentials() {
    for login in [MockLogin::Basic, MockLogin::Token] {
        let (upstream, image, mirror) = start(login, 100).await;
        let cdn = MockUpstream::start(MockLogin::Basic, None).await;
        cdn.push("1", 1, 100);
        upstream.state().is_private = true;
        upstream.state().cdn = Some(format!("http://{}", cdn.address));

        cdn.state().is_private = true;
        let error = mirror.open(&image.layer, ANA).await.err().unwrap();
        assert!(error.message.ends_with("which answers 401 Unauthorized") && !error.message.contains("s3cret"));
        cdn.state().is_private = false;
        mirror.pull(&image, ANA).await;
        assert_eq!((cdn.count("GET"), cdn.count("Basic"), cdn.count("Bearer")), (1, 0, 0));

        upstream.state().cdn = Some(format!("http://{}", upstream.address));
        let other = upstream.push("2", 2, 100);
        let error = mirror.open(&other.layer, ANA).await.err().unwrap();
        assert!(error.message.ends_with("it redirects more than 5 times"), "{error}");
    }
}

#[tokio::test]
async fn a_registry_behind_a_redirect_gets_an_anonymous_token_and_no_credentials() {
    let (upstream, image, mirror) = start(MockLogin::Basic, 100).await;
    let other = MockUpstream::start(MockLogin::StrictToken, None).await;
    other.push("1", 1, 100);
    upstream.state().is_private = true;
    upstream.state().cdn = Some(format!("http://{}", other.address));
    other.state().is_private = true;
    let error = mirror.open(&image.layer, ANA).await.err().unwrap();
    assert!(error.message.ends_with("which answers 401 Unauthorized"), "{error}");
    other.state().is_private = false;
    mirror.pull(&image, ANA).await;
    assert!(other.count("Bearer public") > 0 && other.count("Basic") == 0);
}
