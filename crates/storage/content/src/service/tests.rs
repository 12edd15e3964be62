//! The records and their collection, on one node with a clock that the tests advance.

mod collection;
mod records;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::declaration::ContentStrategy;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyRange, KeyspaceOperation, KeyspaceOutcome, KeyspaceView, RangeQuery, Revision, space};
use revoada_core::timestamp::milliseconds;
use revoada_mesh::transport::FramedStream;
use revoada_store::{Consistency, Keyspace, KeyspaceError, MemoryKeyspace};

use super::collector::GarbageCollector;
use super::{keys, losses, sweeper};
use crate::*;

const HOUR: Duration = Duration::from_secs(3_600);

/// The environment of the node under test.
#[derive(Default)]
struct FakeCluster {
    keyspace: MemoryKeyspace,
    /// Further members, with their zones. None of them answers.
    others: Mutex<Vec<(NodeId, &'static str)>>,
    needed: Mutex<Option<Vec<NeededImage>>>,
    /// The node does not replicate.
    is_left_out: Mutex<bool>,
    has_no_leader: Mutex<bool>,
    log_entries: AtomicU64,
    /// The time of day is this far ahead, in milliseconds.
    ahead_ms: AtomicU64,
}

#[async_trait]
impl Keyspace for FakeCluster {
    async fn execute(&self, operation: KeyspaceOperation) -> Result<KeyspaceOutcome, KeyspaceError> {
        self.log_entries.fetch_add(1, Ordering::Relaxed);
        self.keyspace.execute(operation).await
    }

    async fn view(&self, consistency: Consistency) -> Result<KeyspaceView, KeyspaceError> {
        if *self.is_left_out.lock() || *self.has_no_leader.lock() {
            return Err(revoada_store::Unavailable::new("there is no current data").into());
        }
        self.keyspace.view(consistency).await
    }

    fn view_at_hand(&self) -> KeyspaceView {
        match *self.is_left_out.lock() {
            true => KeyspaceView::new(),
            false => self.keyspace.view_at_hand(),
        }
    }

    async fn changed(&self, revision: Revision) -> Option<Revision> {
        self.keyspace.changed(revision).await
    }

    fn is_current(&self) -> bool {
        !*self.is_left_out.lock()
    }

    async fn is_left_out(&self) -> bool {
        *self.is_left_out.lock()
    }
}

#[async_trait]
impl ContentPeers for FakeCluster {
    fn me(&self) -> NodeId {
        NodeId::from_bytes([1; 32])
    }

    fn members(&self) -> Vec<NodeId> {
        let others = self.others.lock();
        others.iter().map(|(node, _)| *node).chain([self.me()]).collect()
    }

    fn is_alive(&self, _: &NodeId) -> bool {
        true
    }

    fn name(&self, node: &NodeId) -> String {
        node.short()
    }

    fn zone(&self, node: &NodeId) -> String {
        let others = self.others.lock();
        let found = others.iter().find(|(other, _)| other == node);
        found.map_or("here", |(_, zone)| zone).to_owned()
    }

    fn leader(&self) -> Option<NodeId> {
        Some(self.me())
    }

    async fn ask_leader(&self, request: Bytes) -> Option<Bytes> {
        if *self.has_no_leader.lock() {
            return None;
        }
        Some(answer_record_read(&self.keyspace, &request).await)
    }

    async fn connect(&self, _: NodeId) -> io::Result<Box<dyn FramedStream>> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }
}

#[async_trait]
impl ContentNeeds for FakeCluster {
    async fn images(&self) -> Result<Vec<NeededImage>, ContentError> {
        let needed = self.needed.lock().clone();
        needed.ok_or_else(|| ContentError::new(ErrorKind::Unavailable, "no API server answers"))
    }
}

struct NodeUnderTest {
    service: ContentService,
    cluster: Arc<FakeCluster>,
    collector: GarbageCollector,
    folder: tempfile::TempDir,
}

impl NodeUnderTest {
    async fn start(retention: Duration) -> Self {
        let (folder, cluster) = (tempfile::tempdir().unwrap(), Arc::new(FakeCluster::default()));
        *cluster.needed.lock() = Some(Vec::new());
        let clock = cluster.clone();
        let settings = ContentSettings {
            folder: folder.path().join("content"),
            strategy: ContentStrategy {
                retention,
                ..ContentStrategy::default()
            },
            keyspace: cluster.clone(),
            peers: cluster.clone(),
            needs: cluster.clone(),
            clock_ms: Arc::new(move || {
                milliseconds(UNIX_EPOCH.elapsed().unwrap()) + clock.ahead_ms.load(Ordering::Relaxed)
            }),
        };
        Self {
            service: ContentService::start(settings).await.unwrap(),
            cluster,
            collector: GarbageCollector::default(),
            folder,
        }
    }

    async fn try_commit(&self, content: &str) -> Result<BlobInfo, ContentError> {
        let mut writer = self.service.writer().await?;
        writer.write(Bytes::copy_from_slice(content.as_bytes())).await?;
        self.service.commit(writer, None).await
    }

    async fn commit(&self, content: &str) -> BlobInfo {
        self.try_commit(content).await.unwrap()
    }

    async fn layer(&self, content: &str) -> ImageDigest {
        let blob = self.commit(content).await;
        self.service.link("shop", &blob).await.unwrap();
        blob.digest
    }

    /// Uploads the bytes and the layers of a manifest of `shop`.
    async fn manifest(&self, content: &str, layers: &[&str]) -> ManifestRecord {
        let mut blobs = Vec::new();
        for layer in layers {
            blobs.push(self.layer(layer).await);
        }
        ManifestRecord {
            blob: self.commit(content).await,
            media_type: "m".to_owned(),
            blobs,
            manifests: Vec::new(),
            subject: None,
            artifact_type: None,
            annotations: [].into(),
            is_mirrored: false,
        }
    }

    async fn put(&self, tags: &[&str], manifest: &ManifestRecord) {
        let tags: Vec<String> = tags.iter().map(ToString::to_string).collect();
        self.service.put_manifest("shop", &tags, manifest).await.unwrap();
    }

    async fn untag(&self, name: &str) {
        assert!(self.service.delete_manifest("shop", &tag(name)).await.unwrap());
    }

    /// Lets time pass, with a collection and a sweep at each of their intervals.
    async fn pass(&mut self, time: Duration) {
        let pause = self.service.collection_pause().max(time / 40);
        for _ in 0..time.as_millis().div_ceil(pause.as_millis()) {
            tokio::time::advance(pause).await;
            self.cluster.ahead_ms.fetch_add(milliseconds(pause), Ordering::Relaxed);
            self.collector.collect(&self.service).await.unwrap();
            sweeper::sweep(&self.service).await.unwrap();
        }
    }

    /// Returns the keys below `\0content/` with their values.
    fn records(&self) -> Vec<(String, String)> {
        let all = RangeQuery::of(KeyRange::Prefix(keys::of("")));
        let entries = self.cluster.keyspace.view_at_hand().range(&all).unwrap().entries;
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let texts = entries.iter();
        let texts = texts.map(|entry| (text(&entry.key[space::CONTENT.len()..]), text(&entry.version.value)));
        texts.collect()
    }

    /// Returns the kinds of all records, and the number of blobs on the disk.
    fn summary(&self) -> String {
        let records = self.records();
        let kinds = records.iter().filter_map(|(key, _)| Some(key.split_once('/')?.0));
        let kinds: String = kinds.map(|kind| format!("{kind} ")).collect();
        format!("{kinds}disk={}", self.service.0.store.list().len())
    }

    fn log_entries(&self) -> u64 {
        self.cluster.log_entries.load(Ordering::Relaxed)
    }
}

fn tag(name: &str) -> ImageReference {
    ImageReference::Tag(name.to_owned())
}
