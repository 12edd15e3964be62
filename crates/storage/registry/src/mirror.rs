//! The mirror of the declared upstream registries.
//!
//! Upstream stays the authority: it says which manifest a tag names, and who may pull it. The cluster keeps the bytes, and
//! upstream's last answers for the time while it is down. Rejected: one account for the whole mirror, as Docker's registry has.
//! It gives that account's private images to every client.

mod access;
mod answer;
mod blobs;
mod challenge;
mod claim;
mod client;
mod download;
mod failure;
mod limits;
mod logins;
mod manifests;
mod names;
mod recent;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use revoada_content::{BlobInfo, BlobStream, ContentError, ContentService, ImageDigest, ImageReference};
use revoada_core::declaration::UpstreamRegistry;
use revoada_core::error::ErrorKind;
use revoada_net::web_client::WebClient;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::blobs::RunningDownloads;
use self::client::UpstreamClient;
use self::logins::LoginHasher;
use self::recent::RecentValues;
use crate::RegistryError;

/// The time, in milliseconds since 1970.
pub type RegistryClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// A repository of a declared upstream registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirroredRepository {
    /// Its registry.
    pub upstream: UpstreamRegistry,
    /// Its name there: `library/nginx`.
    pub path: String,
}

impl MirroredRepository {
    /// Returns its name in the cluster: `docker.io/library/nginx`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.upstream.prefix(), self.path)
    }
}

/// The credentials of a client for an upstream registry. They are never a token of this cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct UpstreamCredentials {
    pub user: String,
    pub password: String,
}

impl UpstreamCredentials {
    /// Returns `USER:PASSWORD`, as upstream receives it.
    fn pair(&self) -> String {
        format!("{}:{}", self.user, self.password)
    }
}

/// A verified manifest of a mirrored repository. It has its bytes, because the cluster may be unable to store them.
#[derive(Debug)]
pub struct MirroredManifest {
    pub digest: ImageDigest,
    pub media_type: String,
    pub bytes: Bytes,
}

/// A blob of a mirrored repository.
pub enum MirroredBlob {
    /// The cluster has it.
    Stored(BlobInfo),
    /// It comes from upstream, whole. The stream holds back its end until the digest is verified.
    Arriving { size_bytes: Option<u64>, bytes: BlobStream },
}

/// The mirror of one node. Each method decides who may have what: `Unauthorized` asks for upstream's credentials.
pub struct RegistryMirror {
    node: Arc<MirrorState>,
    /// Ends the downloads when the mirror is dropped.
    _running: DropGuard,
}

/// The state that the requests and downloads of one node share.
struct MirrorState {
    content: ContentService,
    clock_ms: RegistryClock,
    client: UpstreamClient,
    hasher: LoginHasher,
    /// The callers and repositories about which this node has just asked upstream.
    asked: RecentValues<()>,
    downloads: RunningDownloads,
    stop: CancellationToken,
}

/// One caller at one repository.
#[derive(Clone)]
struct MirrorPull {
    node: Arc<MirrorState>,
    repository: MirroredRepository,
    /// The repository's name in the cluster.
    name: String,
    credentials: Option<UpstreamCredentials>,
}

impl RegistryMirror {
    /// Makes the mirror. It does nothing until the first request.
    pub fn new(content: ContentService, clock_ms: RegistryClock, web: WebClient) -> Self {
        let stop = CancellationToken::new();
        Self {
            _running: stop.clone().drop_guard(),
            node: Arc::new(MirrorState {
                content,
                clock_ms,
                client: UpstreamClient::new(web),
                hasher: LoginHasher::default(),
                asked: RecentValues::default(),
                downloads: RunningDownloads::default(),
                stop,
            }),
        }
    }

    /// Returns the mirrored repository that a valid name stands for, with containerd's parameter `ns` if the request has one.
    /// Returns none for one of the cluster's own, and an error for a registry that is not declared.
    pub fn resolve(&self, name: &str, namespace: Option<&str>) -> Result<Option<MirroredRepository>, RegistryError> {
        names::resolve(&self.node.content.strategy().upstream_registries(), name, namespace)
    }

    /// Returns a manifest. A tag is looked up upstream each time.
    pub async fn manifest(
        &self,
        repository: &MirroredRepository,
        reference: &ImageReference,
        credentials: Option<&UpstreamCredentials>,
    ) -> Result<MirroredManifest, RegistryError> {
        let pull = self.pull(repository, credentials);
        match reference {
            ImageReference::Tag(tag) => Box::pin(pull.manifest_by_tag(tag)).await,
            ImageReference::Digest(digest) => Box::pin(pull.manifest_by_digest(*digest)).await,
        }
    }

    /// Returns a blob. Its download continues if the caller drops the stream.
    pub async fn blob(
        &self,
        repository: &MirroredRepository,
        digest: ImageDigest,
        credentials: Option<&UpstreamCredentials>,
    ) -> Result<MirroredBlob, RegistryError> {
        Box::pin(self.pull(repository, credentials).blob(digest)).await
    }

    /// Returns the size of a blob without fetching it.
    pub async fn blob_size(
        &self,
        repository: &MirroredRepository,
        digest: ImageDigest,
        credentials: Option<&UpstreamCredentials>,
    ) -> Result<u64, RegistryError> {
        Box::pin(self.pull(repository, credentials).blob_size(digest)).await
    }

    fn pull(&self, repository: &MirroredRepository, credentials: Option<&UpstreamCredentials>) -> MirrorPull {
        // podman answers a Basic challenge with an empty user and password if it has none.
        let credentials = credentials.filter(|given| !given.user.is_empty() || !given.password.is_empty());
        MirrorPull {
            node: self.node.clone(),
            repository: repository.clone(),
            name: repository.name(),
            credentials: credentials.cloned(),
        }
    }
}

impl MirrorPull {
    /// Returns the name of a record that is deleted with the repository.
    fn record_name(&self, subject: &str) -> String {
        format!("repository/{}\0{subject}", self.name)
    }
}

/// Returns the random bytes of a salt or an id.
fn random_bytes() -> Result<[u8; 16], ContentError> {
    revoada_net::random::random_bytes()
        .map_err(|_| ContentError::new(ErrorKind::Unavailable, "cannot generate random numbers"))
}
