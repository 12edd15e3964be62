//! The retention, and the races between the collector and writers.

use super::*;

const RETENTION: Duration = Duration::from_secs(8);
/// A retention, and the intervals of the collector and the sweeper.
const ENOUGH: Duration = Duration::from_secs(13);
const IMAGE: &str = "blob blob link manifest tag disk=2";
const NOTHING: &str = "disk=0";

#[tokio::test(start_paused = true)]
async fn an_index_with_all_its_parts_is_deleted_one_retention_after_its_tag() {
    let mut node = NodeUnderTest::start(RETENTION).await;
    let image = node.manifest("image", &["layer"]).await;
    node.put(&[], &image).await;
    let mut index = node.manifest("index", &[]).await;
    index.manifests.push(image.blob.digest);
    node.put(&["1"], &index).await;
    let mut signature = node.manifest("signature", &[]).await;
    signature.subject = Some(image.blob.digest);
    node.put(&[], &signature).await;
    let side = node.service.replace_record("repository/shop\0x", 0, Some("1".into()));
    assert!(side.await.unwrap());
    let (whole, written) = (node.summary(), node.log_entries());
    node.pass(3 * HOUR).await;
    assert_eq!((node.summary(), node.log_entries()), (whole.clone(), written));

    node.untag("1").await;
    node.pass(RETENTION).await;
    assert_eq!(node.summary(), whole.replace("tag ", ""));
    node.pass(ENOUGH - RETENTION).await;
    assert_eq!(node.summary(), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn the_parts_of_a_push_wait_an_hour_for_their_manifest() {
    let mut node = NodeUnderTest::start(RETENTION).await;
    let manifest = node.manifest("image", &["layer"]).await;
    node.layer("abandoned").await;
    node.pass(HOUR).await;
    node.put(&["1"], &manifest).await;
    node.pass(HOUR).await;
    assert_eq!(node.summary(), IMAGE);

    // The next push finds the layer after its tag was deleted.
    node.untag("1").await;
    node.pass(RETENTION / 2).await;
    assert!(node.service.linked("shop", manifest.blobs[0]).await.unwrap().is_some());
    node.pass(HOUR).await;
    assert_eq!(node.summary(), "blob link disk=1");
}

#[tokio::test(start_paused = true)]
async fn a_writer_between_the_plan_and_its_deletions_keeps_what_it_refers_to() {
    let mut node = NodeUnderTest::start(RETENTION).await;
    let old = node.manifest("old", &["layer"]).await;
    node.put(&["1"], &old).await;
    let file = node.commit("file").await;
    node.service.add_file(file, None, false).await.unwrap();
    node.untag("1").await;
    node.pass(RETENTION / 2).await;
    // An index writes only its child, whose layers are in another transaction of the collector if there are many.
    let mut index = node.manifest("index", &[]).await;
    index.manifests.push(old.blob.digest);
    tokio::time::advance(RETENTION).await;
    let planned = node.collector.plan(&node.service).await.unwrap();
    node.put(&["2"], &index).await;
    assert!(node.records().iter().any(|(key, _)| key == "rescue"));
    node.collector.execute(&node.service, planned).await.unwrap();

    let planned = node.collector.plan(&node.service).await.unwrap();
    let keeps = format!(r#"{{"keeps":["{}"]}}"#, file.address);
    assert!(
        node.service
            .replace_record("rollout", 0, Some(keeps.into()))
            .await
            .unwrap()
    );
    node.collector.execute(&node.service, planned).await.unwrap();
    node.pass(ENOUGH).await;
    assert_eq!(
        node.summary(),
        "blob blob blob blob file link manifest manifest side tag disk=4"
    );
    let refused = node.service.remove_file(file.address).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::Conflict);
}

#[tokio::test(start_paused = true)]
async fn a_file_of_the_kubernetes_release_expires_only_after_another_release_has_replaced_it() {
    let mut node = NodeUnderTest::start(RETENTION).await;
    let (service, file) = (node.service.clone(), node.commit("kubelet").await);
    service.add_file(file, None, false).await.unwrap();
    for (keeps, expected) in [(vec![file.address], Some(file)), (Vec::new(), None)] {
        let former = service.record(crate::KUBERNETES_RELEASE_RECORD).await.unwrap();
        let record = Some(serde_json::json!({ "keeps": keeps }).to_string().into());
        let revision = former.map_or(0, |former| former.revision);
        let replaced = service.replace_record(crate::KUBERNETES_RELEASE_RECORD, revision, record);
        assert!(replaced.await.unwrap());
        node.pass(ENOUGH).await;
        assert_eq!(service.file(file.address).await.unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirrored_tag_stays_while_work_needs_it_or_may_need_it() {
    let mut node = NodeUnderTest::start(RETENTION).await;
    let mut manifest = node.manifest("image", &[]).await;
    (manifest.is_mirrored, manifest.blobs) = (true, vec![ImageDigest::of(b"layer"), ImageDigest::of(b"not pulled")]);
    node.put(&["1"], &manifest).await;
    node.layer("layer").await;
    node.pass(RETENTION / 2).await;
    let needed = NeededImage {
        repository: "shop".to_owned(),
        reference: tag("1"),
    };
    for needs in [None, Some(vec![needed])] {
        *node.cluster.needed.lock() = needs;
        node.pass(ENOUGH).await;
        assert_eq!(node.summary(), IMAGE);
    }
    *node.cluster.needed.lock() = Some(Vec::new());
    node.pass(RETENTION).await;
    assert_eq!(node.summary(), IMAGE);
    node.pass(ENOUGH - RETENTION).await;
    assert_eq!(node.summary(), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn pulls_of_a_mirrored_image_renew_it_with_few_writes() {
    let mut node = NodeUnderTest::start(8 * HOUR).await;
    let mut manifest = node.manifest("image", &["layer"]).await;
    manifest.is_mirrored = true;
    let mut writes = 0;
    for _ in 0..72 {
        let before = node.log_entries();
        node.put(&["1"], &manifest).await;
        writes += node.log_entries() - before;
        node.pass(HOUR / 6).await;
    }
    assert!((2..=15).contains(&writes), "{writes}");
    for _ in 0..8 {
        node.pass(HOUR).await;
    }
    assert_eq!(node.summary(), IMAGE);
}

#[tokio::test(start_paused = true)]
async fn a_pin_keeps_a_file_and_neither_a_wrong_clock_nor_a_new_leader_shortens_the_retention() {
    let mut node = NodeUnderTest::start(2 * HOUR).await;
    let blob = node.commit("file").await;
    node.service.add_file(blob, Some("a"), true).await.unwrap();
    node.pass(3 * HOUR).await;
    node.service.pin_file(blob.address, false).await.unwrap();
    node.pass(HOUR).await;
    node.cluster.ahead_ms.fetch_add(1 << 40, Ordering::Relaxed);
    node.collector = GarbageCollector::default();
    node.pass(HOUR).await;
    assert_eq!(node.summary(), "blob file name disk=1");
    node.pass(HOUR).await;
    assert_eq!(node.summary(), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deleted_without_a_majority_or_beside_a_record_of_a_newer_version() {
    let mut node = NodeUnderTest::start(RETENTION).await;
    let blob = node.commit("file").await;
    node.service.delete_record(keys::blob(blob.address)).await.unwrap();
    node.cluster.ahead_ms.fetch_add(1 << 40, Ordering::Relaxed);
    sweeper::sweep(&node.service).await.unwrap();
    *node.cluster.has_no_leader.lock() = true;
    tokio::time::advance(HOUR).await;
    assert!(sweeper::sweep(&node.service).await.is_err());
    assert_eq!(node.summary(), "disk=1");

    *node.cluster.has_no_leader.lock() = false;
    let newer = revoada_core::keyspace::TxnOp::put(keys::tag("shop", "1"), r#"{"version":2}"#);
    node.cluster
        .txn(revoada_core::keyspace::Txn::always(vec![newer]))
        .await
        .unwrap();
    let error = node.collector.collect(&node.service).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unsupported);
}
