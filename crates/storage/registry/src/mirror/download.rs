//! Downloads one blob for a client and for the cluster, as long as one of the two takes it.
//!
//! The newest piece is always held back, so a client never gets all bytes of a blob with a wrong digest. Rejected: storing
//! first and serving then. Engines give up on a registry that sends nothing for minutes.

use std::pin::pin;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::CONTENT_RANGE;
use revoada_content::{BlobInfo, BlobWriter, ContentError, ImageDigest};
use revoada_core::error::ErrorKind;
use revoada_net::backoff::Backoff;
use ring::digest::{Context, SHA256};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::MirrorPull;
use super::access::UpstreamAudience;
use super::answer::UpstreamAnswer;
use super::claim::DownloadClaim;
use super::client::{UpstreamRequest, UpstreamResource};
use super::failure::UpstreamError;
use super::limits::{CLAIMED_BYTES_MIN, CLIENT_STALL_MAX, COMMIT_WAIT_MAX, LONG_WAIT, RESUME_PAUSE, RESUMES_MAX};
use crate::RegistryError;

/// A blob that upstream has confirmed for a caller.
#[derive(Clone, Copy)]
pub(super) struct WantedBlob {
    pub digest: ImageDigest,
    pub size_bytes: Option<u64>,
    pub audience: UpstreamAudience,
}

/// The progress of a download.
#[derive(Clone)]
pub(super) enum DownloadPhase {
    /// Upstream has not answered yet.
    Starting,
    /// This node or another one is storing the blob.
    Storing,
    /// The cluster has the blob.
    Stored(BlobInfo),
    /// The blob is not stored: only the first client gets it.
    Passing,
    Failed(RegistryError),
}

/// One download.
pub(super) struct MirrorDownload {
    pull: MirrorPull,
    wanted: WantedBlob,
    phase: watch::Sender<DownloadPhase>,
    /// The first client, until it leaves or stalls.
    client: Option<mpsc::Sender<Option<Bytes>>>,
    /// The cluster's copy, until it fails.
    writer: Option<BlobWriter>,
}

impl MirrorDownload {
    pub fn new(
        pull: MirrorPull,
        wanted: WantedBlob,
        phase: watch::Sender<DownloadPhase>,
        client: mpsc::Sender<Option<Bytes>>,
    ) -> Self {
        Self {
            pull,
            wanted,
            phase,
            client: Some(client),
            writer: None,
        }
    }

    /// Runs to the end, and leaves the result in the phase.
    pub async fn run(mut self, stores: bool) {
        let mut claim = None;
        if stores {
            match self.prepare(&mut claim).await {
                Ok(Some(blob)) => return self.enter(DownloadPhase::Stored(blob)),
                Ok(None) => {}
                Err(error) => self.pass_through(&error),
            }
        }
        let (is_storing, phase) = (self.writer.is_some(), self.phase.clone());
        let claimed = async {
            if let Some(claim) = &claim {
                let mut phase = phase.subscribe();
                let is_over =
                    |phase: &DownloadPhase| !matches!(phase, DownloadPhase::Starting | DownloadPhase::Storing);
                let over = async { phase.wait_for(is_over).await.is_ok() };
                if is_storing {
                    futures::future::select(pin!(over), pin!(claim.renew())).await;
                }
                claim.release().await;
            }
        };
        futures::join!(Box::pin(self.finish()), claimed);
    }

    /// Opens the writer, unless the cluster gets the blob in another way.
    async fn prepare(&mut self, claim: &mut Option<DownloadClaim>) -> Result<Option<BlobInfo>, ContentError> {
        let (content, WantedBlob { digest, size_bytes, .. }) = (self.pull.node.content.clone(), self.wanted);
        if size_bytes.is_some_and(|size_bytes| size_bytes > content.strategy().blob_bytes_max()) {
            let message = "it is larger than strategy.content.maxBlobMiB";
            return Err(ContentError::new(ErrorKind::Exhausted, message));
        }
        let stored = if size_bytes.is_some_and(|size_bytes| size_bytes < CLAIMED_BYTES_MIN) {
            self.pull.stored_blob(digest).await?
        } else {
            let phase = self.phase.clone();
            let waits = move || drop(phase.send_replace(DownloadPhase::Storing));
            claim
                .insert(DownloadClaim::new(&self.pull, digest)?)
                .take(&waits)
                .await?
        };
        if stored.is_none() {
            self.writer = Some(content.writer().await?);
        }
        Ok(stored)
    }

    async fn finish(mut self) {
        match self.copy().await {
            Ok(Some(last)) => self.commit(last).await,
            Ok(None) => self.enter(DownloadPhase::Passing),
            Err(error) => {
                let resource = UpstreamResource::Blob(self.wanted.digest);
                self.enter(DownloadPhase::Failed(self.pull.failed(resource, &error)));
            }
        }
    }

    /// Copies the blob, and returns its last piece once the digest is verified; none if nobody takes it any more.
    async fn copy(&mut self) -> Result<Option<Bytes>, UpstreamError> {
        let mut source = ResumingBody::open(self.pull.clone(), self.wanted).await?;
        self.enter(match self.writer {
            Some(_) => DownloadPhase::Storing,
            None => DownloadPhase::Passing,
        });
        // The writer hashes too, but may fail halfway.
        let (mut hash, mut held) = (Context::new(&SHA256), Bytes::new());
        while let Some(piece) = source.next().await? {
            let hashed = piece.clone();
            let hashing = tokio::task::spawn_blocking(move || {
                hash.update(&hashed);
                hash
            });
            if let Some(writer) = &mut self.writer
                && let Err(error) = writer.write(piece.clone()).await
            {
                self.pass_through(&error);
            }
            self.hand_over(std::mem::replace(&mut held, piece)).await;
            hash = hashing.await.map_err(|error| UpstreamError::down(&error))?;
            if self.client.is_none() && self.writer.is_none() {
                return Ok(None);
            }
        }
        match ImageDigest::from(hash.finish()) {
            digest if digest == self.wanted.digest => Ok(Some(held)),
            digest => Err(UpstreamError::Unusable(format!("its content has the digest {digest}"))),
        }
    }

    /// Gives a piece to the client, and lets go of one that has left or holds up the cluster's copy.
    async fn hand_over(&mut self, piece: Bytes) {
        let Some(client) = self.client.clone().filter(|_| !piece.is_empty()) else {
            return;
        };
        let is_taken = match self.writer {
            Some(_) => client.send_timeout(Some(piece), CLIENT_STALL_MAX).await.is_ok(),
            None => client.send(Some(piece)).await.is_ok(),
        };
        if !is_taken {
            self.client = None;
        }
    }

    /// Stores the verified blob, and ends the client's stream. That waits a little, so a finished pull is usually stored.
    async fn commit(&mut self, last: Bytes) {
        let (writer, client) = (self.writer.take(), self.client.take());
        let (pull, digest, phase) = (self.pull.clone(), self.wanted.digest, self.phase.clone());
        let mut watched = phase.subscribe();
        let store = async {
            let Some(writer) = writer else { return };
            let stored = async {
                let blob = pull.node.content.commit(writer, Some(digest)).await?;
                pull.node.content.link(&pull.name, &blob).await.map(|()| blob)
            };
            match stored.await {
                Ok(blob) => self.enter(DownloadPhase::Stored(blob)),
                Err(error) => self.pass_through(&error),
            }
        };
        let end = async {
            let Some(client) = client else { return };
            let stored = watched.wait_for(|phase| !matches!(phase, DownloadPhase::Storing));
            timeout(COMMIT_WAIT_MAX, stored).await.ok();
            // The client may have left.
            client.send(Some(last)).await.ok();
            client.send(None).await.ok();
        };
        futures::join!(store, end);
    }

    /// Gives up the cluster's copy.
    fn pass_through(&mut self, error: &ContentError) {
        let title = self.pull.title(UpstreamResource::Blob(self.wanted.digest));
        tracing::warn!("serving {title} without storing it: {error}");
        // Clients keep waiting for upstream's answer, which may be an error.
        if !matches!(*self.phase.borrow(), DownloadPhase::Starting) {
            self.enter(DownloadPhase::Passing);
        }
        self.writer = None;
    }

    fn enter(&self, phase: DownloadPhase) {
        self.phase.send_replace(phase);
    }
}

/// The bytes of a blob from upstream, over as many connections as it takes.
struct ResumingBody {
    pull: MirrorPull,
    wanted: WantedBlob,
    answer: UpstreamAnswer,
    /// The position of the answer's next byte in the blob. It is below `offset` if upstream ignores ranges.
    position: u64,
    /// The bytes that were returned.
    offset: u64,
}

impl ResumingBody {
    async fn open(pull: MirrorPull, wanted: WantedBlob) -> Result<Self, UpstreamError> {
        Ok(Self {
            answer: get(&pull, wanted, 0).await?,
            pull,
            wanted,
            position: 0,
            offset: 0,
        })
    }

    /// Returns the next bytes, at least one; none at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, UpstreamError> {
        let mut read = self.read().await;
        let mut backoff = Backoff::new(RESUME_PAUSE, LONG_WAIT);
        for _ in 0..RESUMES_MAX {
            if !read.as_ref().is_err_and(UpstreamError::is_outage) {
                break;
            }
            backoff.wait().await;
            read = self.resume().await;
        }
        read
    }

    async fn resume(&mut self) -> Result<Option<Bytes>, UpstreamError> {
        self.answer = get(&self.pull, self.wanted, self.offset).await?;
        self.position = 0;
        if self.answer.status() == StatusCode::PARTIAL_CONTENT {
            let range = self.answer.header(CONTENT_RANGE.as_str());
            let start = range.and_then(|range| range.strip_prefix("bytes ")?.split('-').next()?.parse().ok());
            let wrong = || UpstreamError::Unusable("it returned a different range than requested".to_owned());
            self.position = start.filter(|start| *start <= self.offset).ok_or_else(wrong)?;
        }
        self.read().await
    }

    async fn read(&mut self) -> Result<Option<Bytes>, UpstreamError> {
        let size_bytes = self.wanted.size_bytes;
        while size_bytes != Some(self.offset) {
            let Some(mut piece) = self.answer.piece().await? else {
                let cut = || UpstreamError::Down(format!("the download ended after {} bytes", self.offset));
                return size_bytes.map_or(Ok(None), |_| Err(cut()));
            };
            let known = self.offset - self.position;
            self.position += piece.len() as u64;
            if size_bytes.is_some_and(|size_bytes| self.position > size_bytes) {
                return Err(UpstreamError::Unusable(
                    "it sent more bytes than it announced".to_owned(),
                ));
            }
            if self.position > self.offset {
                self.offset = self.position;
                return Ok(Some(piece.split_off(known as usize)));
            }
        }
        Ok(None)
    }
}

async fn get(pull: &MirrorPull, wanted: WantedBlob, offset: u64) -> Result<UpstreamAnswer, UpstreamError> {
    let request = UpstreamRequest {
        offset,
        ..pull.request(UpstreamResource::Blob(wanted.digest), wanted.audience, LONG_WAIT)
    };
    Box::pin(pull.node.client.get(request)).await
}
