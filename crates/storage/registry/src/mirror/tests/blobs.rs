//! Downloads.

use futures::StreamExt as _;
use tokio_util::sync::CancellationToken;

use super::upstream::MockFault;
use super::*;
use crate::mirror::limits::{CLAIM_AGE_MAX, CLIENT_STALL_MAX};

const LAYER_BYTES: usize = 4 << 20;
const DOWNLOAD: &str = "GET /v2/team/app/blobs";

/// Makes the next download wait halfway, until the token is cancelled.
fn hold(upstream: &MockUpstream) -> CancellationToken {
    let gate = CancellationToken::new();
    upstream.state().faults.push_back(MockFault::Held(gate.clone()));
    gate
}

#[tokio::test]
async fn clients_and_nodes_share_one_download_that_streams_and_outlasts_its_client() {
    let (upstream, image, mirror) = start(MockLogin::Basic, LAYER_BYTES).await;
    let (gate, other) = (hold(&upstream), mirror.other_node());
    let mut first = mirror.open(&image.layer, NOBODY).await.unwrap();
    assert!(image.layer.starts_with(&first.next().await.unwrap().unwrap()));
    let second = mirror.open(&image.layer, NOBODY).await.unwrap();
    let remote = other.open(&image.layer, NOBODY).await.unwrap();
    assert!(!mirror.has(&image.layer).await);
    drop(first);
    gate.cancel();
    assert!(rest_of(second).await == image.layer && rest_of(remote).await == image.layer);
    assert_eq!(upstream.count(DOWNLOAD), 1);
    let claim = format!("claim/{}", ImageDigest::of(&image.layer));
    until("the claim has ended", PATIENCE, async || {
        mirror.record(&claim).await.is_none()
    })
    .await;
}

#[tokio::test]
async fn a_node_takes_over_the_download_of_one_that_has_stopped() {
    let (upstream, image, mirror) = start(MockLogin::Basic, LAYER_BYTES).await;
    let (_gate, stopping) = (hold(&upstream), mirror.other_node());
    let cut = stopping.open(&image.layer, NOBODY).await.unwrap();
    let waiting = mirror.open(&image.layer, NOBODY).await.unwrap();
    drop(stopping);
    assert!(cut.try_collect::<Vec<_>>().await.is_err());
    mirror.now_ms.store(CLAIM_AGE_MAX.as_secs() * 1000, Ordering::Relaxed);
    assert!(rest_of(waiting).await == image.layer);
}

#[tokio::test]
async fn a_client_that_stalls_holds_up_nobody_and_gets_the_rest_later() {
    let (upstream, image, mirror) = start(MockLogin::Basic, LAYER_BYTES).await;
    let stalled = mirror.open(&image.layer, NOBODY).await.unwrap();
    until("the layer is stored", PATIENCE, async || {
        skip(CLIENT_STALL_MAX / 20).await;
        mirror.has(&image.layer).await
    })
    .await;
    assert!(rest_of(stalled).await == image.layer);
    assert_eq!(upstream.count(DOWNLOAD), 1);
}

#[tokio::test]
async fn a_blob_with_a_wrong_digest_never_arrives_whole_and_is_not_stored() {
    for layer_bytes in [1, LAYER_BYTES] {
        let (upstream, image, mirror) = start(MockLogin::Basic, layer_bytes).await;
        upstream.state().faults.push_back(MockFault::Flipped);
        let mut received = 0;
        let read = async {
            let mut stream = mirror.open(&image.layer, NOBODY).await?;
            while let Some(piece) = stream.try_next().await? {
                received += piece.len();
            }
            Ok::<_, RegistryError>(())
        };
        assert!(read.await.unwrap_err().message.contains("its content has the digest"));
        assert!(received < layer_bytes && !mirror.has(&image.layer).await);
        mirror.other_node().pull(&image, NOBODY).await;
    }
}

#[tokio::test]
async fn a_cut_download_is_resumed() {
    for ignores_ranges in [false, true] {
        let (upstream, image, mirror) = start(MockLogin::Token, 9000).await;
        mirror.tag("1", NOBODY).await.unwrap();
        upstream.state().ignores_ranges = ignores_ranges;
        upstream.state().faults = [MockFault::Cut(1000), MockFault::Status(502), MockFault::Cut(2000)].into();
        mirror.pull(&image, NOBODY).await;
        let last = if ignores_ranges { "bytes=2000-" } else { "bytes=3000-" };
        assert_eq!((upstream.count("bytes=1000-"), upstream.count(last)), (2, 1));
    }
}

#[tokio::test]
async fn a_download_that_makes_no_progress_ends_with_an_error() {
    let (upstream, image, mirror) = start(MockLogin::Basic, 9000).await;
    upstream.state().ignores_ranges = true;
    upstream.state().faults = vec![MockFault::Cut(1000); 9].into();
    let stream = mirror.open(&image.layer, NOBODY).await.unwrap();
    assert!(stream.try_collect::<Vec<_>>().await.is_err());
    assert_eq!(upstream.count(DOWNLOAD), 5);
}

#[tokio::test]
async fn a_blob_is_served_only_for_a_repository_that_has_it() {
    let (upstream, image, mirror) = start(MockLogin::Basic, 100).await;
    let digest = ImageDigest::of(&image.layer);
    assert_eq!(mirror.mirror.blob_size(&mirror.repository, digest, None).await, Ok(100));
    assert_eq!(upstream.count(DOWNLOAD), 0);
    mirror.pull(&image, NOBODY).await;
    let mut other = mirror.other_node();
    other.repository.path = "team/other".to_owned();
    assert_eq!(other.blob(&image.layer, NOBODY).await, Err(RegistryCode::BlobUnknown));
}

#[tokio::test]
async fn a_client_cannot_join_the_download_of_a_private_blob_without_credentials() {
    let (upstream, image, mirror) = start(MockLogin::Token, LAYER_BYTES).await;
    upstream.state().is_private = true;
    let _gate = hold(&upstream);
    let _running = mirror.open(&image.layer, ANA).await.unwrap();
    assert_eq!(
        mirror.blob(&image.layer, STRANGER).await,
        Err(RegistryCode::Unauthorized)
    );
}

#[tokio::test]
async fn a_pull_passes_through_when_the_cluster_cannot_store_it() {
    let (upstream, image, mirror) = start(MockLogin::Token, LAYER_BYTES).await;
    let large = upstream.push("2", 2, 9 << 20).layer;
    let both = tokio::join!(mirror.blob(&large, NOBODY), mirror.blob(&large, NOBODY));
    assert_eq!(both, (Ok(()), Ok(())));
    assert!(!mirror.has(&large).await);

    // The quorum is lost during a download, and stays lost.
    let gate = hold(&upstream);
    let first = mirror.open(&image.layer, NOBODY).await.unwrap();
    let second = mirror.open(&image.layer, NOBODY).await.unwrap();
    mirror.keyspace.is_down.store(true, Ordering::Relaxed);
    gate.cancel();
    assert!(rest_of(first).await == image.layer && rest_of(second).await == image.layer);
    upstream.state().is_private = true;
    assert_eq!(mirror.tag("1", ANA).await, Ok(image.digest()));
    assert!(mirror.other_node().serves(&image, ANA).await);
    assert!(!mirror.other_node().serves(&image, NOBODY).await);
}

#[tokio::test]
async fn a_blob_arrives_from_a_registry_or_a_cdn_that_allows_only_get() {
    for status in [401, 403, 405] {
        let (upstream, image, mirror) = start(MockLogin::Token, 100).await;
        upstream.state().blob_head_status = Some(status);
        mirror.pull(&image, NOBODY).await;
    }
    let (upstream, image, mirror) = start(MockLogin::Token, 100).await;
    let cdn = MockUpstream::start(MockLogin::Basic, None).await;
    cdn.push("1", 1, 100);
    cdn.state().blob_head_status = Some(403);
    upstream.state().cdn = Some(format!("http://{}", cdn.address));
    mirror.pull(&image, NOBODY).await;
    assert_eq!(cdn.count("Bearer"), 0);
}
