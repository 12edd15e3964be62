//! Reads and writes of images and files.

use super::*;
use crate::service::files::{SharedName, validate_file_name};
use crate::service::placement::next_holder;
use crate::service::reader::{LeaderRecords, page_of};
use crate::service::record::{BlobRecord, ContentChange, RecordBody};
use crate::service::scrubber::scrub;

const ADDRESS: &str = "17762fddd969a453925d65717ac3eea21320b66b54342fde15128d6caf21215f";
const DIGEST: &str = "sha256:ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";

#[tokio::test(start_paused = true)]
async fn records_keep_their_keys_and_their_bytes() {
    let mut node = NodeUnderTest::start(HOUR).await;
    let mut manifest = node.manifest("a", &["a"]).await;
    manifest.subject = Some(manifest.blob.digest);
    node.put(&["1"], &manifest).await;
    let added_ms = node
        .service
        .add_file(manifest.blob, Some("n"), false)
        .await
        .unwrap()
        .added_ms;
    node.service.link("other", &manifest.blob).await.unwrap();
    node.pass(Duration::from_secs(1)).await;
    let blob = format!(r#"{{"address":"{ADDRESS}","digest":"{DIGEST}","size_bytes":1}}"#);
    let text: String = node
        .records()
        .iter()
        .map(|(key, value)| format!("{key}={value}\n"))
        .collect();
    let text = text.replace(&blob, "BLOB").replace(ADDRESS, "A").replace(DIGEST, "D");
    let text = text.replace(&added_ms.to_string(), "7").replace('\0', "|");
    let expected = r#"blob/A={"version":1,"body":{"blob":{"blob":BLOB,"holders":["ME"]}}}
clock={"version":1,"body":{"clock_ms":0}}
file/A={"version":1,"life":{"unused_since_ms":0},"body":{"file":{"blob":BLOB,"names":["n"],"is_pinned":false,"added_ms":7}}}
link/other|D={"version":1,"life":{"unused_since_ms":0,"kept_until_ms":4500000},"body":{"link":BLOB}}
link/shop|D={"version":1,"body":{"link":BLOB}}
manifest/shop|D={"version":1,"body":{"manifest":{"blob":BLOB,"media_type":"m","blobs":["D"],"subject":"D"}}}
name/n|A=
referrer/shop|D|D=
tag/shop|1={"version":1,"body":{"tag":"D"}}
"#;
    assert_eq!(text.replace(&"01".repeat(32), "ME"), expected);
}

#[tokio::test]
async fn a_read_at_the_leader_keeps_its_bytes_and_reaches_only_content() {
    let keyspace = MemoryKeyspace::new();
    let request = b"\x81\xa2ak\xa1ap\x49\0content/al\x01";
    let own = cbor4ii::serde::to_vec(Vec::new(), &&[page_of(keys::of(""), None, 1)][..]).unwrap();
    assert_eq!(own, request);
    let answer = answer_record_read(&keyspace, request).await;
    assert_eq!(&answer[..], b"\xa2\x6dfeature_level\x07\x66ranges\x81\x80");
    assert!(cbor4ii::serde::from_slice::<LeaderRecords>(&answer).is_ok());
    let foreign = answer_record_read(&keyspace, b"\x81\xa1ak\xa1ap\x41e").await;
    assert!(foreign.is_empty());
}

#[tokio::test]
async fn a_manifest_needs_its_parts_and_takes_its_tags_and_side_records_with_it() {
    let node = NodeUnderTest::start(HOUR).await;
    let service = &node.service;
    let mut first = node.manifest("first", &["layer", "layer"]).await;
    first.blobs.push(ImageDigest::of(b"missing"));
    let refused = service.put_manifest("shop", &["1".into()], &first).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::NotFound);
    assert_eq!(service.tags("shop", "", 9).await.unwrap(), Some(vec![]));
    assert_eq!(service.tags("sho", "", 9).await.unwrap(), None);
    first.blobs.pop();
    node.put(&["b", "a", "c"], &first).await;
    let mut second = node.manifest("second", &[]).await;
    second.subject = Some(first.blob.digest);
    node.put(&["c"], &second).await;
    service.put_manifest("shop/a", &[], &second).await.unwrap();
    assert_eq!(service.tags("shop", "a", 1).await.unwrap().unwrap(), ["b"]);
    assert_eq!(service.repositories("", 9).await.unwrap(), ["shop", "shop/a"]);
    assert_eq!(service.repositories("shop", 9).await.unwrap(), ["shop/a"]);
    assert_eq!(
        service.referrers("shop", first.blob.digest).await.unwrap(),
        [second.clone()]
    );
    let images = service.list_images("", &|_| true).await.unwrap();
    assert_eq!(serde_json::to_value(&images.items[0]).unwrap()["size_bytes"], 10);
    assert!(service.list_images("", &|_| false).await.unwrap().items.is_empty());

    let side = "repository/shop\0x";
    assert!(service.replace_record(side, 0, Some("1".into())).await.unwrap());
    assert!(!service.replace_record(side, 0, Some("2".into())).await.unwrap());
    let [first, second] = [first, second].map(|manifest| ImageReference::Digest(manifest.blob.digest));
    assert!(service.delete_manifest("shop", &first).await.unwrap());
    assert_eq!(service.tags("shop", "", 9).await.unwrap().unwrap(), ["c"]);
    assert_eq!(service.record(side).await.unwrap().unwrap().value, "1");
    assert!(service.delete_manifest("shop", &second).await.unwrap());
    assert!(!service.delete_manifest("shop", &second).await.unwrap());
    assert_eq!(service.record(side).await.unwrap(), None);
}

#[tokio::test]
async fn the_largest_manifest_fits_into_a_transaction_and_long_lists_have_pages() {
    let node = NodeUnderTest::start(HOUR).await;
    let mut manifest = node.manifest("large", &[]).await;
    let digests = (0..10_000_u32).map(|number| ImageDigest::of(&number.to_le_bytes()));
    manifest.blobs = digests.collect();
    let links = manifest.blobs.iter().map(|digest| {
        let life = crate::service::record::RecordLife {
            unused_since_ms: Some(0),
            kept_until_ms: None,
        };
        let link = crate::service::record::RecordBody::Link(manifest.blob);
        crate::service::record::put_record(keys::link("shop", *digest), life, link)
    });
    let links = revoada_core::keyspace::Txn::always(links.collect());
    node.cluster.txn(links).await.unwrap();
    let tags: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();
    node.service.put_manifest("shop", &tags, &manifest).await.unwrap();
    manifest.manifests.push(manifest.blob.digest);
    let refused = node.service.put_manifest("shop", &[], &manifest).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::Invalid);
    let digest = ImageReference::Digest(manifest.blob.digest);
    assert!(node.service.delete_manifest("shop", &digest).await.unwrap());
    assert_eq!(node.service.tags("shop", "", 9).await.unwrap(), Some(vec![]));
}

#[tokio::test]
async fn a_node_that_does_not_replicate_reads_the_newest_tag_without_a_log_entry() {
    let node = NodeUnderTest::start(HOUR).await;
    *node.cluster.is_left_out.lock() = true;
    for content in ["old", "new"] {
        let manifest = node.manifest(content, &["layer"]).await;
        node.put(&["1"], &manifest).await;
        let before = node.log_entries();
        assert!(node.service.linked("shop", manifest.blobs[0]).await.unwrap().is_some());
        assert_eq!(node.service.manifest("shop", &tag("1")).await.unwrap(), Some(manifest));
        sweeper::sweep(&node.service).await.unwrap();
        assert_eq!(node.log_entries(), before);
    }
    *node.cluster.has_no_leader.lock() = true;
    assert!(node.service.manifest("shop", &tag("1")).await.unwrap().is_some());
}

#[tokio::test]
async fn a_file_is_found_by_address_prefix_and_name_and_a_layer_is_none() {
    let node = NodeUnderTest::start(HOUR).await;
    let find = async |text: &str, shared| {
        let found = node.service.find_file(text, shared).await;
        found.map(|file| file.blob).map_err(|error| error.kind)
    };
    node.layer("a").await;
    assert_eq!(find(ADDRESS, SharedName::Latest).await, Err(ErrorKind::NotFound));
    let (a, b) = (node.commit("a").await, node.commit("b").await);
    for (blob, is_pinned) in [(a, true), (b, false), (a, false)] {
        let added = node.service.add_file(blob, Some("backup"), is_pinned).await.unwrap();
        assert_eq!(added.is_pinned, blob == a);
        assert_eq!(find("backup", SharedName::Latest).await, Ok(blob));
    }
    assert_eq!(find("backup", SharedName::Refused).await, Err(ErrorKind::Invalid));
    assert_eq!(find(&ADDRESS[..4], SharedName::Refused).await, Ok(a));
    assert_eq!(find(&ADDRESS[..3], SharedName::Refused).await, Err(ErrorKind::NotFound));
    node.service.remove_file(a.address).await.unwrap();
    assert_eq!(find("backup", SharedName::Refused).await, Ok(b));
    for name in ["", "..", "../a", "a\0", "a\n", &"a".repeat(256)] {
        assert!(validate_file_name(name).is_err(), "{name:?}");
    }
}

#[tokio::test]
async fn a_last_copy_counts_only_if_its_node_has_it_and_another_node_could_take_it() {
    let node = NodeUnderTest::start(HOUR).await;
    let (me, other) = (node.cluster.me().to_string(), NodeId::from_bytes([2; 32]));
    let counted = async |name: &str| node.service.last_copies(&[name]).await.unwrap().blobs;
    let (file, _upload) = (node.commit("a").await, node.commit("b").await);
    node.service.add_file(file, None, true).await.unwrap();
    assert_eq!(counted(&me).await, 0, "the only node cannot be removed");
    node.cluster.others.lock().push((other, "here"));
    assert_eq!([counted(&me).await, counted(&other.short()).await], [1, 0]);
    node.service
        .0
        .store
        .delete(file.address, std::time::SystemTime::now() + HOUR)
        .await
        .unwrap();
    assert_eq!(counted(&me).await, 0, "no wait brings it back");
}

#[tokio::test]
async fn a_cached_copy_is_the_last_one_if_no_holder_answers() {
    let node = NodeUnderTest::start(HOUR).await;
    let (blob, holder) = (node.commit("a").await, NodeId::from_bytes([2; 32]));
    node.service.add_file(blob, None, true).await.unwrap();
    let reader = node.service.reader().await.unwrap();
    let [slot] = reader.get([keys::blob(blob.address)]).await.unwrap();
    let (mut change, holders) = (ContentChange::default(), vec![holder]);
    change.put(&slot, slot.life, RecordBody::Blob(BlobRecord { blob, holders }));
    assert!(node.service.apply(change).await.unwrap());
    node.cluster.others.lock().push((holder, "here"));
    let me = node.cluster.me().to_string();
    assert_eq!(node.service.last_copies(&[&me]).await.unwrap().blobs, 1);

    let refused = node.service.last_copies(&[&holder.short()]).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::Unavailable, "the silent holder is alive");
}

#[tokio::test]
async fn a_commit_prefers_another_zone_and_fails_without_a_second_node() {
    let node = NodeUnderTest::start(HOUR).await;
    let [near, far] = [2, 3].map(|byte| NodeId::from_bytes([byte; 32]));
    *node.cluster.others.lock() = vec![(near, "here"), (far, "there")];
    let me = [node.cluster.me()];
    for byte in 0..20 {
        let next = |tried: &[NodeId]| next_holder(&*node.cluster, ContentAddress([byte; 32]), &me, tried);
        assert_eq!(
            [next(&[]), next(&[far]), next(&[far, near])],
            [Some(far), Some(near), None]
        );
    }
    let error = node.try_commit("a").await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unavailable);
    assert!(
        error.message.contains("02020202") && error.message.contains("03030303"),
        "{error}"
    );
    assert_eq!(node.records(), []);
}

#[tokio::test]
async fn a_push_fails_while_a_layer_that_it_has_skipped_lacks_copies() {
    let node = NodeUnderTest::start(HOUR).await;
    let (service, manifest) = (&node.service, node.manifest("image", &["layer"]).await);
    node.cluster.others.lock().push((NodeId::from_bytes([2; 32]), "here"));
    let refused = service.put_manifest("shop", &[], &manifest).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::Unavailable);
    node.cluster.others.lock().clear();

    let layer = service.linked("shop", manifest.blobs[0]).await.unwrap().unwrap();
    let later = std::time::SystemTime::now() + HOUR;
    assert!(service.0.store.delete(layer.address, later).await.unwrap());
    assert!(!service.has_copy(&layer).await.unwrap());
    node.layer("layer").await;
    assert!(service.has_copy(&layer).await.unwrap());
    node.put(&["1"], &manifest).await;
}

#[tokio::test(start_paused = true)]
async fn the_push_of_an_index_fails_while_a_manifest_or_a_layer_below_it_lacks_copies() {
    for lost in ["image", "layer"] {
        let node = NodeUnderTest::start(HOUR).await;
        let mut top = node.manifest("image", &["layer"]).await;
        for content in ["inner index", "outer index"] {
            node.put(&[], &top).await;
            let manifests = vec![top.blob.digest];
            top = ManifestRecord {
                manifests,
                ..node.manifest(content, &[]).await
            };
        }
        let (address, later) = (node.commit(lost).await.address, std::time::SystemTime::now() + HOUR);
        assert!(node.service.0.store.delete(address, later).await.unwrap());
        let refused = node.service.put_manifest("shop", &[], &top).await.unwrap_err();
        assert_eq!(refused.kind, ErrorKind::Unavailable, "{lost}");
        node.commit(lost).await;
        node.put(&["1"], &top).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_scrubber_finds_damage_that_nobody_reads_and_writes_no_record() {
    let node = NodeUnderTest::start(HOUR).await;
    let (good, bad) = (node.commit("good").await, node.commit("layer").await);
    let file = node.folder.path().join(format!("content/{}-5.blob", bad.address));
    std::fs::remove_file(&file).unwrap();
    std::fs::write(&file, "lazer").unwrap();
    let (store, entries) = (&node.service.0.store, node.log_entries());
    assert!(store.has(&bad.address));
    scrub(&node.service, Duration::ZERO).await;
    assert!(store.has(&good.address) && !store.has(&bad.address));
    assert_eq!(node.log_entries(), entries);
}

#[tokio::test]
async fn a_blob_without_a_copy_is_a_loss_only_while_a_file_or_a_pushed_tag_leads_to_it() {
    let node = NodeUnderTest::start(HOUR).await;
    node.put(&["1"], &node.manifest("pushed", &["layer"]).await).await;
    let mut mirrored = node.manifest("mirrored", &["layer"]).await;
    mirrored.is_mirrored = true;
    node.put(&["2"], &mirrored).await;
    let whole = node.manifest("whole", &[]).await;
    node.put(&["3"], &whole).await;
    node.service.suspect_loss(whole.blob.address);
    let file = node.commit("file").await;
    node.service.add_file(file, None, true).await.unwrap();
    let later = std::time::SystemTime::now() + HOUR;
    for blob in [file, node.commit("layer").await, node.commit("upload").await] {
        assert!(node.service.0.store.delete(blob.address, later).await.unwrap());
        node.service.suspect_loss(blob.address);
    }
    let found = losses::find(&node.service).await.unwrap();
    assert_eq!(found.files, [file.address]);
    assert_eq!(found.images, ["shop:1"]);

    node.commit("file").await;
    node.untag("1").await;
    assert!(losses::find(&node.service).await.unwrap().is_empty());
}
