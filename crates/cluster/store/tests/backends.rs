//! The conformance suite against the backends of this crate. The Raft backend runs it in the crate that builds
//! clusters.

use std::io;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use futures::StreamExt as _;
use revoada_core::error::ErrorKind;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};
use revoada_core::snapshot::{SnapshotHeader, SnapshotWriter};
use revoada_store::audit::{AuditLog, AuditedBackend};
use revoada_store::conformance::{self, FreshBackend};
use revoada_store::{
    ApplyRequest, ApplyResult, BackendHealth, Capabilities, DeleteResult, FolderBackend, FolderConfig, KindFilter,
    ListRequest, MemoryBackend, ReadOptions, ResourcePage, RestoreResult, SnapshotResult, StoreBackend, StoreError,
    StoredResource, WatchEvent, WatchRequest, WatchStream,
};

fn folder(path: &Path) -> FolderBackend {
    FolderBackend::open(&FolderConfig {
        path: path.to_path_buf(),
    })
    .unwrap()
}

fn audited<B: StoreBackend>(backend: B, log: &Path) -> AuditedBackend<B> {
    let log = AuditLog::open(log, Arc::new(|| 7)).unwrap();
    AuditedBackend::new(Arc::new(backend), log, "the suite")
}

/// Empty folders, one per case, kept as long as this lives.
struct Folders(tempfile::TempDir, std::sync::atomic::AtomicU32);

impl Folders {
    fn new() -> Arc<Self> {
        Arc::new(Self(tempfile::tempdir().unwrap(), 0.into()))
    }

    fn next(&self) -> std::path::PathBuf {
        let number = self.1.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.0.path().join(number.to_string())
    }
}

fn fresh(backend: impl StoreBackend + 'static) -> FreshBackend {
    Box::pin(std::future::ready(Arc::new(backend) as Arc<dyn StoreBackend>))
}

#[tokio::test]
async fn memory_passes_the_conformance_suite() {
    let report = conformance::run(|| fresh(MemoryBackend::new())).await;
    report.assert_passed(&[]);
    report.assert_documented();
    assert!(report.passed.len() >= 19, "{report:?}");
}

#[tokio::test]
async fn a_folder_passes_the_conformance_suite() {
    let folders = Folders::new();
    let report = conformance::run(|| fresh(folder(&folders.next()))).await;
    report.assert_passed(&[]);
    report.assert_documented();
}

#[tokio::test]
async fn an_audited_backend_passes_the_conformance_suite() {
    let folders = Folders::new();
    let report = conformance::run(|| {
        let path = folders.next();
        fresh(audited(folder(&path), &path.with_extension("log")))
    })
    .await;
    report.assert_passed(&[]);
}

#[tokio::test]
async fn a_data_set_has_the_same_snapshot_section_in_every_backend_and_restores_into_each() {
    let folders = Folders::new();
    let (memory, plain) = (MemoryBackend::new(), folder(&folders.next()));
    let logged = audited(MemoryBackend::new(), &folders.next());
    conformance::restores_everywhere(&[&memory, &plain, &logged])
        .await
        .unwrap();
}

/// A backend that ignores the expected revision of a delete, a mistake that the suite has to find.
struct Careless(MemoryBackend);

#[async_trait]
impl StoreBackend for Careless {
    fn name(&self) -> &str {
        "careless"
    }

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        self.0.apply(request).await
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        self.0.get(reference, options).await
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        self.0.list(request).await
    }

    async fn delete(&self, reference: &ResourceRef, _: Option<u64>) -> Result<DeleteResult, StoreError> {
        self.0.delete(reference, None).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        self.0.watch(request).await
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        self.0.snapshot(sink).await
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        self.0.restore(source).await
    }

    async fn health(&self) -> BackendHealth {
        self.0.health().await
    }
}

#[tokio::test]
async fn the_suite_finds_a_backend_that_does_not_compare() {
    let report = conformance::run(|| fresh(Careless(MemoryBackend::new()))).await;
    let failed: Vec<&str> = report.failed.iter().map(|(case, _)| *case).collect();
    assert_eq!(failed, ["an expected revision is compared before anything is written"]);
}

/// Returns a snapshot with valid digests that holds this document under this name.
fn crafted(name: &str, document: &str) -> Vec<u8> {
    let header = SnapshotHeader {
        revision: 9,
        declaration: String::new(),
        created_by: "an attacker".to_owned(),
    };
    let reference = ResourceRef {
        group: String::new(),
        kind: "A".to_owned(),
        namespace: String::new(),
        name: name.to_owned(),
    };
    let mut writer = SnapshotWriter::new(Vec::new(), header).unwrap();
    writer
        .entry(&reference, ResourceFormat::Yaml, document.as_bytes())
        .unwrap();
    writer.finish().unwrap().sink
}

#[tokio::test]
async fn a_well_formed_snapshot_with_invalid_documents_restores_nothing() {
    let folders = Folders::new();
    let path = folders.next();
    let (memory, plain) = (MemoryBackend::new(), folder(&path));
    let kept = Resource::parse("kind: A\nmetadata: {name: kept}\n".into(), ResourceFormat::Yaml).unwrap();
    let backends: [&dyn StoreBackend; 2] = [&memory, &plain];
    for backend in backends {
        backend.apply(ApplyRequest::one(kept.clone())).await.unwrap();
        for (name, document) in [
            ("other", "kind: A\nmetadata: {name: a}\n"),
            ("..", "kind: A\nmetadata: {name: ..}\n"),
            ("../../x", "kind: A\nmetadata: {name: ../../x}\n"),
            ("a", "kind: A\nmetadata: {name: a, namespace: elsewhere}\n"),
            ("a", "kind: [\n"),
            ("a", "kind: A\nmetadata: {name: a}\n---\nkind: A\nmetadata: {name: b}\n"),
        ] {
            let file = crafted(name, document);
            let error = backend.restore(&mut file.as_slice()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Invalid, "{name}: {error}");
        }
        let got = backend.get(&kept.reference, ReadOptions::LINEARIZABLE).await.unwrap();
        assert_eq!((got.revision, got.resource), (2, kept.clone()));
        let sound = crafted("a", "kind: A\nmetadata: {name: a}\n");
        backend.restore(&mut sound.as_slice()).await.unwrap();
    }
}

#[tokio::test]
async fn an_empty_namespace_also_matches_the_default_namespace_in_lists_and_watches() {
    let backend = MemoryBackend::new().with_default_namespace(Some("default".to_owned()));
    let config = |namespace: &str| {
        let document = format!("kind: ConfigMap\nmetadata: {{name: a, namespace: \"{namespace}\"}}\n");
        Resource::parse(document.into(), ResourceFormat::Yaml).unwrap()
    };
    let all = ["", "default", "other"].map(config);
    backend.apply(ApplyRequest::many(all.into())).await.unwrap();
    for kind in [KindFilter::named("ConfigMap"), KindFilter::of("", "ConfigMap")] {
        for (asked, meant) in [
            (Some(""), vec!["", "default"]),
            (Some("default"), vec!["default"]),
            (Some("other"), vec!["other"]),
            (None, vec!["", "default", "other"]),
        ] {
            let namespace = asked.map(str::to_owned);
            let mut request = ListRequest {
                namespace: namespace.clone(),
                limit: Some(1),
                ..ListRequest::of(kind.clone())
            };
            let mut listed = Vec::new();
            loop {
                let page = backend.list(request.clone()).await.unwrap();
                listed.extend(page.items.into_iter().map(|got| got.resource.reference.namespace));
                request.continue_token = page.continue_token;
                if request.continue_token.is_none() {
                    break;
                }
            }
            assert_eq!(listed, meant, "{asked:?} of {kind:?}");

            let request = WatchRequest {
                namespace,
                ..WatchRequest::of(kind.clone())
            };
            let mut watch = backend.watch(request).await.unwrap();
            let mut received = Vec::new();
            while let Some(Ok(WatchEvent::Added(got))) = watch.next().await {
                received.push(got.resource.reference.namespace);
            }
            assert_eq!(received, meant, "{asked:?} of {kind:?}");
        }
    }
}
