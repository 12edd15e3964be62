//! Uploads that go well, and those that do not.

use std::io;
use std::path::Path;
use std::time::Duration;

use axum::body::Body;
use futures::{StreamExt as _, stream};
use revoada_store::access::AuthenticatedCaller;
use revoada_store::access::testing::add_user;
use tokio::time::{Instant, sleep};

use super::{TestRegistry, digest};
use crate::limits::{
    BODY_PROGRESS_BYTES_MIN, BODY_WAIT_MAX, UPLOAD_AGE_MAX, UPLOAD_IDLE_MAX, UPLOAD_SWEEP_EVERY, USER_UPLOADS_MAX,
};

/// Returns a body that sends some bytes and then nothing, for ever.
fn stalling(bytes: &'static str) -> Body {
    Body::from_stream(stream::iter([io::Result::Ok(bytes)]).chain(stream::pending()))
}

fn stored_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| stored_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[tokio::test]
async fn chunks_are_taken_in_order_and_a_cut_one_keeps_its_bytes() {
    let test = TestRegistry::start().await;
    let upload = test.begin().await;
    let patch = format!("PATCH {upload}");
    let first = test.as_operator(&patch, &[("content-range", "0-2")], "abc").await;
    assert_eq!(first.is(202).header("range"), "0-2");
    for range in ["0-2", "4-6", "3-9", "3-1", "three"] {
        let headers = [("content-range", range), ("content-length", "3")];
        let refused = test.as_operator(&patch, &headers, "xyz").await;
        assert_eq!(
            refused.fails(416, "BLOB_UPLOAD_INVALID", "byte 3").header("range"),
            "0-2"
        );
    }
    let cut = Body::from_stream(stream::iter([Ok("de"), Err(io::Error::other("reset"))]));
    test.as_operator(&patch, &[], cut)
        .await
        .fails(400, "BLOB_UPLOAD_INVALID", "resume");
    let status = test.as_operator(&format!("GET {upload}"), &[], "").await;
    assert_eq!(status.is(204).header("range"), "0-4");

    let end = format!("PUT {upload}?digest={}", digest("abcdef"));
    let created = test.as_operator(&end, &[("content-range", "5-5")], "f").await.is(201);
    assert_eq!(test.get(created.header("location")).await.0.body(), "abcdef");
    test.as_operator(&end, &[], "")
        .await
        .fails(404, "BLOB_UPLOAD_UNKNOWN", "push again");
}

#[tokio::test]
async fn a_resumed_upload_takes_over_from_a_request_that_hangs() {
    let test = TestRegistry::start().await;
    let upload = test.begin().await;
    let (patch, status) = (format!("PATCH {upload}"), format!("GET {upload}"));
    let resume = async {
        while test.as_operator(&status, &[], "").await.header("range") != "0-2" {
            tokio::task::yield_now().await;
        }
        let end = format!("PUT {upload}?digest={}", digest("abcdef"));
        test.as_operator(&end, &[("content-range", "3-5")], "def").await.is(201);
    };
    let (hung, ()) = tokio::join!(test.as_operator(&patch, &[], stalling("abc")), resume);
    hung.fails(409, "BLOB_UPLOAD_INVALID", "another request");
}

#[tokio::test]
async fn a_wrong_digest_or_too_many_bytes_store_nothing() {
    let test = TestRegistry::start().await;
    let end = format!("PUT {}?digest={}", test.begin().await, digest("whole"));
    test.as_operator(&end, &[], "who")
        .await
        .fails(400, "DIGEST_INVALID", "");
    for bytes in ["who", "whole"] {
        test.get(&format!("/v2/shop/blobs/{}", digest(bytes))).await.is(404);
    }
    // An announced size is refused without a wait for the body.
    for (headers, body) in [
        (&[("content-length", "1048577")][..], stalling("")),
        (&[], Body::from(vec![0; (1 << 20) + 1])),
    ] {
        let upload = test.begin().await;
        let answer = test.as_operator(&format!("PATCH {upload}"), headers, body).await;
        answer.fails(413, "SIZE_INVALID", "maxBlobMiB");
        test.as_operator(&format!("GET {upload}"), &[], "").await.is(404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_stalls_or_drips_is_ended() {
    let test = TestRegistry::start().await;
    let dripping = stream::repeat(()).then(|()| async {
        sleep(Duration::from_secs(7)).await;
        io::Result::Ok("x")
    });
    for body in [stalling("abc"), Body::from_stream(dripping)] {
        let (patch, began) = (format!("PATCH {}", test.begin().await), Instant::now());
        test.as_operator(&patch, &[], body)
            .await
            .fails(408, "BLOB_UPLOAD_INVALID", "less than");
        assert_eq!(began.elapsed().as_secs(), BODY_WAIT_MAX.as_secs());
    }
    let slow = stream::iter(0..4).then(|_| async {
        sleep(BODY_WAIT_MAX / 2).await;
        io::Result::Ok(vec![0; BODY_PROGRESS_BYTES_MIN])
    });
    let patch = format!("PATCH {}", test.begin().await);
    test.as_operator(&patch, &[], Body::from_stream(slow)).await.is(202);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_upload_leaves_no_bytes_and_a_busy_one_ends_with_its_age() {
    let test = TestRegistry::start().await;
    let (registry, folder) = (test.registry.clone(), test.folder.path().join("content"));
    tokio::spawn(async move { registry.run().await });
    let patch = format!("PATCH {}", test.begin().await);
    let pieces = stream::iter(0..1_024).map(|_| io::Result::Ok(vec![1; 1_024]));
    test.as_operator(&patch, &[], Body::from_stream(pieces)).await.is(202);
    sleep(UPLOAD_IDLE_MAX - UPLOAD_SWEEP_EVERY).await;
    assert!(stored_bytes(&folder) > 0);
    sleep(UPLOAD_SWEEP_EVERY * 3).await;
    assert_eq!(stored_bytes(&folder), 0);
    test.as_operator(&patch, &[], "").await.is(404);

    let (status, began) = (format!("GET {}", test.begin().await), Instant::now());
    while began.elapsed() < UPLOAD_AGE_MAX {
        test.as_operator(&status, &[], "").await.is(204);
        sleep(UPLOAD_IDLE_MAX / 2).await;
    }
    test.as_operator(&status, &[], "").await.is(404);
}

#[tokio::test]
async fn uploads_belong_to_their_user_and_repository_and_are_limited() {
    let test = TestRegistry::start().await;
    add_user(&test.access, "ana", "edit", "").await.unwrap();
    let upload = test.begin().await;
    test.as_user("ana", &format!("PATCH {upload}"), "x").await.is(404);
    let elsewhere = format!("PATCH {}", upload.replace("shop", "cart"));
    test.as_operator(&elsewhere, &[], "x").await.is(404);
    test.get(&upload).await.is(401);

    for _ in 1..USER_UPLOADS_MAX {
        test.begin().await;
    }
    let begin = "POST /v2/shop/blobs/uploads/";
    test.as_operator(begin, &[], "")
        .await
        .fails(429, "TOOMANYREQUESTS", "unfinished uploads");
    test.as_user("ana", begin, "").await.is(202);
    test.as_operator(&format!("DELETE {upload}"), &[], "").await.is(204);
    test.begin().await;
}

#[tokio::test]
async fn a_mount_needs_a_source_that_has_the_blob() {
    let test = TestRegistry::start().await;
    test.push_blob("base", "layer").await;
    let mount = format!("POST /v2/shop/blobs/uploads/?mount={}", digest("layer"));
    for source in ["", "&from=other", "&from=../base"] {
        test.as_operator(&format!("{mount}{source}"), &[], "").await.is(202);
    }
    let mounted = test.as_operator(&format!("{mount}&from=base"), &[], "").await.is(201);
    assert_eq!(test.get(mounted.header("location")).await.0.body(), "layer");
}

#[tokio::test]
async fn the_uploads_of_removed_users_make_room() {
    let (test, begin) = (TestRegistry::start().await, "POST /v2/shop/blobs/uploads/");
    for user in ["ana", "bob"] {
        add_user(&test.access, user, "edit", "").await.unwrap();
        for _ in 0..USER_UPLOADS_MAX {
            test.as_user(user, begin, "").await.is(202);
        }
    }
    test.as_operator(begin, &[], "").await.is(429);
    test.access
        .remove_user(&AuthenticatedCaller::local(0), "ana")
        .await
        .unwrap();
    test.begin().await;
    test.as_user("bob", begin, "").await.is(429);
}
