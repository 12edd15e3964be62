//! The files that the nodes share, and the list of images.
//!
//! A transfer may take hours, so it has no time limit as a whole: it ends when it stands still. Rejected: a limit by size,
//! which is too short for a slow link and too long for a dead one.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::{Method, StatusCode};
use revoada_net::http_client::SentBody;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::error::{Cause, ClientError};
use super::http::{BufferedAnswer, Client, OutgoingRequest};
use super::path::PathBuilder;

/// The longest standstill of an upload. The node's own limit is shorter, so that it names the reason if it can.
const UPLOAD_STALL_MAX: Duration = Duration::from_secs(90);
/// The slowest copy to a second node that a client waits for, in bytes per second.
const COPY_RATE_MIN: u64 = 1 << 20;
/// Stands for no time limit.
pub(super) const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// A file that the nodes share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedFile {
    /// Its BLAKE3 hash, in hexadecimal.
    pub address: String,
    /// Its SHA-256 digest, as `sha256:HEX`.
    pub digest: String,
    /// Its size.
    pub size_bytes: u64,
    /// The names under which it was added, the latest last.
    pub names: Vec<String>,
    /// It stays until it is unpinned or removed.
    pub pinned: bool,
    /// Number of the nodes that have to keep it and are alive.
    pub copies: u32,
    /// The time of its last addition, in RFC 3339.
    pub added: String,
}

/// A tag in the cluster's registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaggedImage {
    /// Its repository.
    pub repository: String,
    /// The tag.
    pub tag: String,
    /// The digest of its manifest, as `sha256:HEX`.
    pub digest: String,
    /// The size of its parts that the cluster has.
    pub size_bytes: u64,
    /// It is a copy from an upstream registry.
    pub mirrored: bool,
}

/// The properties of a file that is added.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileAddition {
    /// A name by which it can be found.
    pub name: Option<String>,
    /// It stays until it is unpinned or removed.
    pub is_pinned: bool,
    /// Its size, if that is known, so that the node refuses one that is too large at once.
    pub size_bytes: Option<u64>,
}

#[derive(Deserialize)]
struct ContentPage<T> {
    items: Vec<T>,
    next: Option<String>,
}

/// The bytes of a file, while they arrive. The caller verifies them against the address.
pub struct FileDownload {
    pub(super) client: Client,
    pub(super) body: Incoming,
}

impl FileDownload {
    /// Receives the next part; none after the last.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        match tokio::time::timeout(self.client.options().answer_timeout, self.body.frame()).await {
            Ok(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
            Ok(Some(Err(error))) => Err(self.client.no_answer(false, error)),
            Ok(None) => Ok(None),
            Err(error) => Err(self.client.no_answer(false, error)),
        }
    }
}

#[derive(Clone, Copy, Default)]
struct UploadProgress {
    sent_bytes: u64,
    is_complete: bool,
}

/// Returns the path of a file by its address, the beginning of its address, or its name.
fn path_of(file: &str) -> PathBuilder {
    PathBuilder::new("/v1/content/files").segment(file)
}

impl Client {
    /// Adds a file, and returns when two nodes have it. An error of `chunks` adds nothing.
    pub async fn add_file(
        &self,
        addition: &FileAddition,
        chunks: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<SharedFile, ClientError> {
        let path = PathBuilder::new("/v1/content/files")
            .parameter("name", addition.name.as_ref())
            .parameter("pin", Some(addition.is_pinned))
            .parameter("size_bytes", addition.size_bytes);
        let answer = self.upload_blob(Method::POST, path.build(), chunks).await?;
        match answer.status.is_success() {
            true => self.parse(&answer.bytes, true),
            false => Err(self.refused(answer.status, &answer.bytes, true)),
        }
    }

    /// Sends a blob, and returns the answer, whatever its status.
    pub(super) async fn upload_blob(
        &self,
        method: Method,
        path: String,
        chunks: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<BufferedAnswer, ClientError> {
        let (report, mut progress) = watch::channel(UploadProgress::default());
        // It outlives the body, so that the end of the body does not look like a change.
        let reports = report.clone();
        let frames = stream::unfold((chunks, reports), |(mut chunks, reports)| async move {
            let chunk = chunks.next().await;
            reports.send_modify(|progress| match &chunk {
                Some(chunk) => progress.sent_bytes += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64),
                None => progress.is_complete = true,
            });
            Some((chunk?.map(Frame::data).map_err(Cause::from), (chunks, reports)))
        });
        let request = OutgoingRequest {
            body: SentBody::new(StreamBody::new(frames.fuse().boxed())),
            content_type: Some("application/octet-stream"),
            timeout: YEAR,
            ..self.change(method, path)
        };
        let stalled = async {
            loop {
                let seen = *progress.borrow_and_update();
                let limit = match seen.is_complete {
                    true => self.options().long_answer_timeout + Duration::from_secs(seen.sent_bytes / COPY_RATE_MIN),
                    false => UPLOAD_STALL_MAX,
                };
                if let Err(elapsed) = tokio::time::timeout(limit, progress.changed()).await {
                    return self.no_answer(true, elapsed);
                }
            }
        };
        let outcome = tokio::select! {
            outcome = async { self.whole(self.send(request).await?, true, YEAR).await } => outcome,
            error = stalled => Err(error),
        };
        let is_complete = report.borrow().is_complete;
        match outcome {
            // The node adds a blob only when it has its end.
            Err(ClientError::NoAnswer { endpoint, source, .. }) if !is_complete => {
                Err(ClientError::NotSent { endpoint, source })
            }
            outcome => outcome,
        }
    }

    /// Describes a file. Of several files with one name, it takes the one that was added last.
    pub async fn file(&self, file: &str) -> Result<SharedFile, ClientError> {
        self.json(self.read(path_of(file).build())).await
    }

    /// Begins to download a file from one of its bytes.
    pub async fn download_file(&self, file: &str, first_byte: u64) -> Result<FileDownload, ClientError> {
        let request = OutgoingRequest {
            first_byte,
            ..self.read(path_of(file).segment("data").build())
        };
        let response = self.streamed(request).await?;
        if first_byte > 0 && response.status() != StatusCode::PARTIAL_CONTENT {
            return Err(self.bad_answer(false, "it ignores the range".to_owned()));
        }
        Ok(FileDownload {
            client: self.clone(),
            body: response.into_body(),
        })
    }

    /// Pins or unpins a file.
    pub async fn pin_file(&self, file: &str, is_pinned: bool) -> Result<SharedFile, ClientError> {
        let method = if is_pinned { Method::PUT } else { Method::DELETE };
        self.json(self.change(method, path_of(file).segment("pin").build()))
            .await
    }

    /// Removes a file, and returns it. If `file` is one of its several names, the file only loses that name.
    pub async fn remove_file(&self, file: &str) -> Result<SharedFile, ClientError> {
        self.json(self.change(Method::DELETE, path_of(file).build())).await
    }

    /// Lists all files, by address.
    pub async fn files(&self) -> Result<Vec<SharedFile>, ClientError> {
        self.content_pages("/v1/content/files").await
    }

    /// Lists the tags that the caller may see, by repository.
    pub async fn images(&self) -> Result<Vec<TaggedImage>, ClientError> {
        self.content_pages("/v1/content/images").await
    }

    async fn content_pages<T: DeserializeOwned>(&self, route: &str) -> Result<Vec<T>, ClientError> {
        let (mut items, mut after) = (Vec::new(), None::<String>);
        loop {
            let path = PathBuilder::new(route).parameter("after", after);
            let page: ContentPage<T> = self.json(self.read(path.build())).await?;
            items.extend(page.items);
            after = page.next;
            if after.is_none() {
                return Ok(items);
            }
        }
    }
}
