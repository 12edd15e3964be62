//! The mirror of a cluster of one node, in front of a mock upstream on loopback.

mod access;
mod blobs;
mod tags;
mod upstream;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt as _;
use revoada_content::{BlobStream, ContentService, ImageDigest, ImageReference};
use revoada_core::declaration::ContentStrategy;
use revoada_core::keyspace::{KeyspaceOperation, KeyspaceOutcome, KeyspaceView, Revision};
use revoada_net::proxy_settings::ProxySettings;
use revoada_net::tls::ServerTrust;
use revoada_net::web_client::WebClient;
use revoada_store::{Consistency, Keyspace, KeyspaceError, MemoryKeyspace};
use tempfile::TempDir;
use test_machines::until;

use self::upstream::{MockImage, MockLogin, MockUpstream};
use super::{MirroredBlob, MirroredRepository, RegistryMirror, UpstreamCredentials};
use crate::{RegistryCode, RegistryError};

/// The user and the password of a client, joined by a colon; empty for none.
type TestCaller = &'static str;

const PATIENCE: Duration = Duration::from_secs(60);

const NOBODY: TestCaller = "";
const ANA: TestCaller = "ana:ana's secret";
const BOB: TestCaller = "bob:bob's secret";
const STRANGER: TestCaller = "ana:a guess";

/// A keyspace that can lose its quorum.
struct FailingKeyspace {
    memory: MemoryKeyspace,
    is_down: AtomicBool,
}

impl FailingKeyspace {
    fn check(&self) -> Result<(), KeyspaceError> {
        match self.is_down.load(Ordering::Relaxed) {
            false => Ok(()),
            true => Err(KeyspaceError::Unavailable {
                what: "there is no quorum".to_owned(),
                source: None,
            }),
        }
    }
}

#[async_trait]
impl Keyspace for FailingKeyspace {
    async fn execute(&self, operation: KeyspaceOperation) -> Result<KeyspaceOutcome, KeyspaceError> {
        self.check()?;
        self.memory.execute(operation).await
    }

    async fn view(&self, consistency: Consistency) -> Result<KeyspaceView, KeyspaceError> {
        self.check()?;
        self.memory.view(consistency).await
    }

    fn view_at_hand(&self) -> KeyspaceView {
        self.memory.view_at_hand()
    }

    async fn changed(&self, revision: Revision) -> Option<Revision> {
        self.memory.changed(revision).await
    }
}

/// A mirror of the repository `team/app`. Blobs have at most 8 MiB.
struct TestMirror {
    mirror: RegistryMirror,
    repository: MirroredRepository,
    content: ContentService,
    keyspace: Arc<FailingKeyspace>,
    now_ms: Arc<AtomicU64>,
    _folder: Arc<TempDir>,
}

/// Starts an upstream with one image under the tag `1`, and its mirror.
async fn start(login: MockLogin, layer_bytes: usize) -> (MockUpstream, MockImage, TestMirror) {
    let upstream = MockUpstream::start(login, None).await;
    let image = upstream.push("1", 1, layer_bytes);
    let mirror = TestMirror::of(&format!("http://{}", upstream.address)).await;
    (upstream, image, mirror)
}

impl TestMirror {
    async fn of(upstream: &str) -> Self {
        let folder = Arc::new(tempfile::tempdir().unwrap());
        let strategy = ContentStrategy {
            upstreams: vec![upstream.to_owned()],
            blob_mib_max: 8,
            retention: Duration::from_secs(4 * 3_600),
            ..ContentStrategy::default()
        };
        let upstream = strategy.upstream_registries().remove(0);
        let keyspace = Arc::new(FailingKeyspace {
            memory: MemoryKeyspace::new(),
            is_down: AtomicBool::new(false),
        });
        let content = ContentService::alone(folder.path().join("content"), strategy, keyspace.clone());
        let content = content.await.unwrap();
        let now_ms = Arc::<AtomicU64>::default();
        Self {
            mirror: mirror_of(&content, &now_ms, ServerTrust::System),
            repository: MirroredRepository {
                upstream,
                path: "team/app".to_owned(),
            },
            content,
            keyspace,
            now_ms,
            _folder: folder,
        }
    }

    /// Returns the mirror of another node, which shares only the cluster's content.
    fn other_node(&self) -> Self {
        Self {
            mirror: mirror_of(&self.content, &self.now_ms, ServerTrust::System),
            repository: self.repository.clone(),
            content: self.content.clone(),
            keyspace: self.keyspace.clone(),
            now_ms: self.now_ms.clone(),
            _folder: self._folder.clone(),
        }
    }

    async fn manifest(&self, reference: ImageReference, caller: TestCaller) -> Result<ImageDigest, RegistryError> {
        let credentials = credentials(caller);
        let found = self.mirror.manifest(&self.repository, &reference, credentials.as_ref());
        let found = found.await?;
        assert_eq!(ImageDigest::of(&found.bytes), found.digest);
        Ok(found.digest)
    }

    async fn tag(&self, tag: &str, caller: TestCaller) -> Result<ImageDigest, RegistryCode> {
        let found = self.manifest(ImageReference::Tag(tag.to_owned()), caller).await;
        found.map_err(|error| error.code)
    }

    async fn open(&self, blob: &Bytes, caller: TestCaller) -> Result<BlobStream, RegistryError> {
        let (digest, credentials) = (ImageDigest::of(blob), credentials(caller));
        match self.mirror.blob(&self.repository, digest, credentials.as_ref()).await? {
            MirroredBlob::Stored(blob) => Ok(self.content.read(&blob, 0..blob.size_bytes).await?),
            MirroredBlob::Arriving { bytes, .. } => Ok(bytes),
        }
    }

    /// Fetches a blob, and checks its bytes.
    async fn blob(&self, blob: &Bytes, caller: TestCaller) -> Result<(), RegistryCode> {
        let stream = self.open(blob, caller).await.map_err(|error| error.code)?;
        assert!(rest_of(stream).await == *blob, "the bytes differ");
        Ok(())
    }

    /// Pulls the tag `1`, which has to be this image, and waits until it is stored.
    async fn pull(&self, image: &MockImage, caller: TestCaller) {
        assert_eq!(self.tag("1", caller).await, Ok(image.digest()));
        assert_eq!(self.blob(&image.layer, caller).await, Ok(()));
        until("the layer is stored", PATIENCE, async || self.has(&image.layer).await).await;
    }

    /// Returns true if a caller gets an image by digest, false if it is asked for credentials. All parts have to agree.
    async fn serves(&self, image: &MockImage, caller: TestCaller) -> bool {
        let manifest = self.manifest(ImageReference::Digest(image.digest()), caller).await;
        let (layer, credentials) = (ImageDigest::of(&image.layer), credentials(caller));
        let size = self
            .mirror
            .blob_size(&self.repository, layer, credentials.as_ref())
            .await;
        let blob = self.blob(&image.layer, caller).await;
        match [
            manifest.err().map(|error| error.code),
            size.err().map(|error| error.code),
            blob.err(),
        ] {
            [None, None, None] => true,
            codes => {
                assert_eq!(codes, [Some(RegistryCode::Unauthorized); 3]);
                false
            }
        }
    }

    async fn has(&self, blob: &Bytes) -> bool {
        let name = self.repository.name();
        self.content
            .linked(&name, ImageDigest::of(blob))
            .await
            .unwrap()
            .is_some()
    }

    /// Returns a record of the repository.
    async fn record(&self, subject: &str) -> Option<Bytes> {
        let name = self.mirror.pull(&self.repository, None).record_name(subject);
        self.content.record(&name).await.unwrap().map(|record| record.value)
    }
}

fn mirror_of(content: &ContentService, now_ms: &Arc<AtomicU64>, trust: ServerTrust) -> RegistryMirror {
    let (now_ms, web) = (now_ms.clone(), WebClient::new(ProxySettings::default(), trust));
    RegistryMirror::new(content.clone(), Arc::new(move || now_ms.load(Ordering::Relaxed)), web)
}

fn credentials(caller: TestCaller) -> Option<UpstreamCredentials> {
    caller.split_once(':').map(|(user, password)| UpstreamCredentials {
        user: user.to_owned(),
        password: password.to_owned(),
    })
}

async fn rest_of(stream: BlobStream) -> Vec<u8> {
    stream.try_collect::<Vec<Bytes>>().await.unwrap().concat()
}

/// Moves the runtime's clock forward.
async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}
