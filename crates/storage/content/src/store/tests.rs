use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bao_tree::BlockSize;
use bao_tree::io::outboard::PostOrderMemOutboard;
use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::{BlobInfo, ImageDigest};

const CHUNK: usize = 256 << 10;

fn sample(size: usize) -> Bytes {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes.into()
}

async fn add(store: &BlobStore, bytes: &Bytes) -> BlobInfo {
    let mut writer = store.writer(u64::MAX).await.unwrap();
    for piece in bytes.chunks(100_000) {
        writer.write(bytes.slice_ref(piece)).await.unwrap();
    }
    writer.finish(Some(ImageDigest::of(bytes))).await.unwrap().blob
}

async fn store_with(bytes: &Bytes) -> (TempDir, BlobStore, BlobInfo) {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    let blob = add(&store, bytes).await;
    (folder, store, blob)
}

fn open(store: &BlobStore, blob: &BlobInfo) -> OpenBlob {
    store.open_blob(blob.address, blob.size_bytes).unwrap()
}

fn file(folder: &TempDir, blob: &BlobInfo, extension: &str) -> PathBuf {
    let name = format!("{}-{}.{extension}", blob.address, blob.size_bytes);
    folder.path().join(name)
}

fn names(folder: &TempDir) -> Vec<String> {
    let entries = fs::read_dir(folder.path()).unwrap();
    let mut names: Vec<_> = (entries.map(|entry| entry.unwrap().file_name().into_string().unwrap())).collect();
    names.sort();
    names
}

async fn chunk(blob: &OpenBlob, index: u32) -> VerifiedChunk {
    match blob.read(index).await.unwrap() {
        ChunkLookup::Found(chunk) => chunk,
        other => panic!("chunk {index} is {other:?}"),
    }
}

/// Completes a copy as a download does, and returns the chunks that it had to take from `source`.
async fn complete(copy: &OpenBlob, source: &OpenBlob) -> Vec<u32> {
    let mut taken = Vec::new();
    while !copy.is_ready_to_seal() {
        if let Some(index) = copy.first_missing(0) {
            let encoded = chunk(source, index).await.encoded;
            copy.write(index, encoded).await.unwrap().unwrap();
            taken.push(index);
        } else {
            copy.verify_some().await.unwrap();
        }
    }
    assert!(!copy.is_complete());
    copy.seal().await.unwrap();
    assert!(copy.is_complete());
    taken
}

#[tokio::test]
async fn blobs_of_any_size_get_the_hash_and_the_outboard_of_the_reference_and_can_be_copied() {
    for size in [
        0,
        1,
        CHUNK,
        CHUNK + 1,
        2 * CHUNK,
        3 * CHUNK,
        7 * CHUNK - 1,
        8 * CHUNK + 5,
    ] {
        let bytes = sample(size);
        let (folder, store, blob) = store_with(&bytes).await;
        assert_eq!(blob.address.0, *blake3::hash(&bytes).as_bytes(), "{size}");
        let reference = PostOrderMemOutboard::create(&bytes, BlockSize::from_chunk_log(8));
        let tree = fs::read(file(&folder, &blob, "tree")).unwrap_or_default();
        assert_eq!(tree, reference.data, "{size}");

        let other = tempfile::tempdir().unwrap();
        let copy = open(&BlobStore::open(other.path()).await.unwrap(), &blob);
        complete(&copy, &open(&store, &blob)).await;
        assert!(fs::read(file(&other, &blob, "blob")).unwrap() == bytes, "{size}");
        assert!(BlobStore::open(other.path()).await.unwrap().has(&blob.address));
    }
}

#[tokio::test]
async fn the_files_of_a_blob_and_the_encoding_of_a_chunk_keep_their_format() {
    let (folder, store, blob) = store_with(&vec![7; 2 * CHUNK + 1].into()).await;
    let stem = "931942d2228a5ae1b2af53c4ad8c7e61c6de8503fac72c41e5b4797c0872d315-524289";
    let tree = fs::read(file(&folder, &blob, "tree")).unwrap();
    assert_eq!(names(&folder), [format!("{stem}.blob"), format!("{stem}.tree")]);
    let hashes = tree
        .chunks(32)
        .map(|hash| blake3::Hash::from_slice(hash).unwrap().to_string());
    let pinned = [
        "683b99fd152fd549791b0524d92b75e8ac0159f3322d496fc185253e6b57af62",
        "2183c873eb69c97dc71fa2615f654d17b9d6ac7f7226ed4ad545f88743d9a317",
        "d61e2b570a40e4cda25fc45e199d535f8a8b5e7fa8281b05831e33979bc12f1c",
        "7da1a2a766b2225ab4e7a549d186f04e491a8c58340d97e7bfa5a0f6ba15988c",
    ];
    assert_eq!(hashes.collect::<Vec<_>>(), pinned);
    let blob = open(&store, &blob);
    assert_eq!(chunk(&blob, 2).await.encoded, [&tree[64..], &[7]].concat());
    assert!(chunk(&blob, 0).await.encoded == [&tree[64..], &tree[..64], &vec![7; CHUNK]].concat());
}

#[tokio::test]
async fn an_unused_store_makes_no_folder() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(&folder.path().join("content")).await.unwrap();
    drop(store.hold(ContentAddress([1; 32])));
    assert!(store.list().is_empty() && store.slots.lock().is_empty() && names(&folder).is_empty());
    add(&store, &sample(1)).await;
    assert_eq!(names(&folder), ["content"]);
}

#[tokio::test]
async fn a_blob_that_is_refused_or_abandoned_leaves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let tuning = StoreTuning {
        is_simulated: true,
        ..StoreTuning::default()
    };
    let store = BlobStore::open_with(folder.path(), tuning).await.unwrap();
    let mut writer = store.writer(10).await.unwrap();
    writer.write(sample(10)).await.unwrap();
    assert_eq!(writer.write(sample(1)).await.unwrap_err().kind, ErrorKind::Exhausted);
    assert_eq!(writer.size_bytes(), 10);
    let wrong = writer.finish(Some(ImageDigest::of(b"other"))).await;
    assert_eq!(wrong.unwrap_err().kind, ErrorKind::Invalid);
    drop(store.writer(10).await.unwrap());
    assert!(store.list().is_empty() && names(&folder).is_empty());

    std::mem::forget(store.writer(10).await.unwrap());
    fs::write(folder.path().join(format!("{}-300000.tree", "0".repeat(64))), [0; 64]).unwrap();
    fs::write(folder.path().join("notes"), "").unwrap();
    assert!(BlobStore::open(folder.path()).await.unwrap().list().is_empty());
    assert_eq!(names(&folder), ["notes"]);
}

#[tokio::test]
async fn the_reserve_of_the_disk_is_refused_to_writers_and_downloads() {
    let (_source_folder, source, blob) = store_with(&sample(10)).await;
    let folder = tempfile::tempdir().unwrap();
    let mut writer = BlobStore::open(folder.path()).await.unwrap().writer(100).await.unwrap();
    let tuning = StoreTuning {
        reserve_bytes: Some(u64::MAX),
        ..StoreTuning::default()
    };
    let other = tempfile::tempdir().unwrap();
    let full = BlobStore::open_with(other.path(), tuning).await.unwrap();
    assert_eq!(full.writer(1).await.err().unwrap().kind, ErrorKind::Exhausted);
    let encoded = chunk(&open(&source, &blob), 0).await.encoded;
    let refused = open(&full, &blob).write(0, encoded).await.unwrap_err();
    assert!(refused.message.contains("disk is full"), "{refused}");

    // The disk fills in the middle of a blob.
    writer.write(sample(10)).await.unwrap();
    writer.store = full.clone();
    assert_eq!(writer.finish(None).await.unwrap_err().kind, ErrorKind::Exhausted);
    assert!(full.list().is_empty() && names(&folder).is_empty());
}

#[tokio::test]
async fn a_cancelled_write_takes_all_of_its_bytes_or_none() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    let bytes = sample(20 << 20);
    let mut writer = store.writer(u64::MAX).await.unwrap();
    while let Some(piece) = bytes[writer.size_bytes() as usize..].chunks(700_000).next() {
        if writer.write(bytes.slice_ref(piece)).now_or_never().is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let CommittedBlob { blob, hold: _hold } = writer.finish(None).await.unwrap();
    assert_eq!(blob.address.0, *blake3::hash(&bytes).as_bytes());
}

#[tokio::test]
async fn damage_is_noticed_survives_a_restart_and_is_healed() {
    type FileHarm = fn(&mut Vec<u8>);
    let cases: [(&str, FileHarm, u32, &[u32]); 4] = [
        ("blob", |bytes| bytes[CHUNK + 9] ^= 1, 1, &[1]),
        ("blob", |bytes| bytes.truncate(2 * CHUNK + 1), 3, &[3, 2]),
        ("tree", |bytes| bytes[0] ^= 1, 0, &[0]),
        ("tree", |bytes| bytes.truncate(130), 2, &[2]),
    ];
    let bytes = sample(4 * CHUNK);
    let (_source_folder, source, _) = store_with(&bytes).await;
    for (extension, harm, noticed, fetched) in cases {
        let (folder, store, blob) = store_with(&bytes).await;
        let mut content = fs::read(file(&folder, &blob, extension)).unwrap();
        harm(&mut content);
        fs::write(file(&folder, &blob, extension), content).unwrap();
        let copy = open(&store, &blob);
        assert!(matches!(copy.read(noticed).await, Ok(ChunkLookup::Damaged)));
        assert!(!store.has(&blob.address));
        assert!(!BlobStore::open(folder.path()).await.unwrap().has(&blob.address));
        assert_eq!(complete(&copy, &open(&source, &blob)).await, fetched);
        assert!(fs::read(file(&folder, &blob, "blob")).unwrap() == bytes);
    }
}

#[tokio::test]
async fn a_file_that_was_truncated_while_the_node_was_down_is_incomplete() {
    for extension in ["blob", "tree"] {
        let (folder, _, blob) = store_with(&sample(2 * CHUNK)).await;
        fs::write(file(&folder, &blob, extension), [0; 5]).unwrap();
        let store = BlobStore::open(folder.path()).await.unwrap();
        assert!(!store.list()[0].is_complete);
        add(&store, &sample(2 * CHUNK)).await;
        assert!(store.has(&blob.address) && names(&folder).len() == 2);
    }
}

#[tokio::test]
async fn a_download_resumes_with_the_chunks_that_a_power_loss_has_left() {
    let (_source_folder, source, blob) = store_with(&sample(5 * CHUNK)).await;
    let source = open(&source, &blob);
    let folder = tempfile::tempdir().unwrap();
    let copy = open(&BlobStore::open(folder.path()).await.unwrap(), &blob);
    for index in [0, 1, 3] {
        copy.write(index, chunk(&source, index).await.encoded).await.unwrap();
    }
    let mut content = fs::read(file(&folder, &blob, "part")).unwrap();
    content[CHUNK..][..4096].fill(0);
    fs::write(file(&folder, &blob, "part"), content).unwrap();
    let copy = open(&BlobStore::open(folder.path()).await.unwrap(), &blob);
    assert_eq!(complete(&copy, &source).await, [4, 1, 2]);
}

#[tokio::test]
async fn a_wrong_chunk_is_not_stored() {
    let (_source_folder, source, blob) = store_with(&sample(2 * CHUNK)).await;
    let right = chunk(&open(&source, &blob), 0).await.encoded;
    let folder = tempfile::tempdir().unwrap();
    let copy = open(&BlobStore::open(folder.path()).await.unwrap(), &blob);
    let flipped = |offset: usize| {
        let mut bytes = right.to_vec();
        bytes[offset] ^= 1;
        bytes
    };
    for wrong in [
        flipped(0),
        flipped(100),
        right[..100].to_vec(),
        [&right[..], &[0]].concat(),
    ] {
        assert!(copy.write(0, wrong.into()).await.unwrap().is_none());
    }
    assert!(copy.write(1, right).await.unwrap().is_none());
    assert!(!copy.expects(0) && !copy.expects(1));
}

#[tokio::test]
async fn only_a_blob_that_is_neither_held_nor_recently_used_is_deleted() {
    let (folder, store, blob) = store_with(&sample(CHUNK + 1)).await;
    let written = store.list()[0].used;
    let reader = open(&store, &blob);
    chunk(&reader, 0).await;
    assert!(!store.delete(blob.address, SystemTime::now()).await.unwrap());
    drop(reader);
    assert!(!store.delete(blob.address, written).await.unwrap());
    assert!(store.delete(blob.address, SystemTime::now()).await.unwrap());
    assert!(store.slots.lock().is_empty() && names(&folder).is_empty());
}

#[test]
fn a_set_of_chunks_finds_gaps_across_its_words() {
    let mut set = ChunkSet::below(128);
    assert_eq!([set.first_absent(0), set.first_absent(500)], [128, 500]);
    set.remove(70);
    set.insert(300);
    assert_eq!([set.first_absent(3), set.first_absent(71)], [70, 128]);
    assert_eq!(set.first_outside(&ChunkSet::below(70)), Some(71));
    assert_eq!(set.first_outside(&ChunkSet::below(301)), None);
}
