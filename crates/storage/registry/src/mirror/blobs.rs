//! Serves mirrored blobs, with one download for all clients of a node.
//!
//! The first client gets the bytes as they arrive. Later ones read the blob from the cluster when it is stored, and so does a
//! first one that stalls. Rejected: a copy in memory for those who come late, which a layer of gigabytes does not fit.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::Mutex;
use revoada_content::{BlobInfo, BlobStream, ContentError, ImageDigest};
use revoada_core::error::ErrorKind;
use tokio::sync::{Semaphore, mpsc, watch};

use super::client::UpstreamResource;
use super::download::{DownloadPhase, MirrorDownload, WantedBlob};
use super::failure::UpstreamError;
use super::limits::{DOWNLOADS_MAX, LONG_WAIT, PIECES_WAITING_MAX};
use super::{MirrorPull, MirroredBlob};
use crate::{RegistryCode, RegistryError};

/// The downloads of a node.
pub(super) struct RunningDownloads {
    /// Those that store their blob, by its repository and digest. The sender of one that has ended is dropped.
    shared: Mutex<BTreeMap<(String, ImageDigest), watch::Receiver<DownloadPhase>>>,
    places: Arc<Semaphore>,
}

impl Default for RunningDownloads {
    fn default() -> Self {
        Self {
            shared: Mutex::default(),
            places: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
        }
    }
}

impl MirrorPull {
    pub async fn blob(&self, digest: ImageDigest) -> Result<MirroredBlob, RegistryError> {
        let resource = UpstreamResource::Blob(digest);
        let stored = self.stored_blob(digest).await;
        if let Ok(Some(blob)) = stored {
            self.authorize(resource, digest).await?;
            return Ok(MirroredBlob::Stored(blob));
        }
        // Each caller asks for itself, also one that joins a download.
        let wanted = self.wanted_blob(digest).await?;
        let mut reader = if stored.is_ok() && self.admit(wanted.audience, digest).await {
            self.share_download(wanted)?
        } else {
            self.start_download(wanted, false)?
        };
        let started = reader.phase_after(|phase| matches!(phase, DownloadPhase::Starting));
        Ok(match started.await {
            DownloadPhase::Stored(blob) => MirroredBlob::Stored(blob),
            DownloadPhase::Failed(error) if reader.is_first => return Err(error),
            _ => MirroredBlob::Arriving {
                size_bytes: wanted.size_bytes,
                bytes: reader.into_stream(),
            },
        })
    }

    pub async fn blob_size(&self, digest: ImageDigest) -> Result<u64, RegistryError> {
        let resource = UpstreamResource::Blob(digest);
        if let Ok(Some(blob)) = self.node.content.linked(&self.name, digest).await {
            self.authorize(resource, digest).await?;
            return Ok(blob.size_bytes);
        }
        let unknown = || {
            self.failed(
                resource,
                &UpstreamError::Unusable("its size is not reported".to_owned()),
            )
        };
        self.wanted_blob(digest).await?.size_bytes.ok_or_else(unknown)
    }

    /// Returns a blob of the repository; none if its bytes are lost, so that it is fetched again.
    pub async fn stored_blob(&self, digest: ImageDigest) -> Result<Option<BlobInfo>, ContentError> {
        let content = &self.node.content;
        let Some(blob) = content.linked(&self.name, digest).await? else {
            return Ok(None);
        };
        let first_byte = content.read(&blob, 0..blob.size_bytes.min(1)).await;
        Ok(first_byte.is_ok().then_some(blob))
    }

    async fn wanted_blob(&self, digest: ImageDigest) -> Result<WantedBlob, RegistryError> {
        let resource = UpstreamResource::Blob(digest);
        let grant = self.ask(resource, LONG_WAIT).await;
        let grant = grant.map_err(|error| self.failed(resource, &error))?;
        // An answer of no bytes has no end to hold back, so that size is not trusted.
        let size_bytes = grant.head.size_bytes;
        Ok(WantedBlob {
            digest,
            size_bytes: size_bytes.filter(|size_bytes| *size_bytes > 0 || digest == ImageDigest::of(&[])),
            audience: grant.audience,
        })
    }

    /// Joins the download of a blob, or starts it.
    fn share_download(&self, wanted: WantedBlob) -> Result<ArrivingBlob, RegistryError> {
        let mut shared = self.node.downloads.shared.lock();
        shared.retain(|_, phase| phase.has_changed().is_ok());
        let key = (self.name.clone(), wanted.digest);
        if let Some(phase) = shared.get(&key) {
            return Ok(ArrivingBlob::new(self, wanted, phase.clone(), None));
        }
        let reader = self.start_download(wanted, true)?;
        shared.insert(key, reader.phase.clone());
        Ok(reader)
    }

    fn start_download(&self, wanted: WantedBlob, stores: bool) -> Result<ArrivingBlob, RegistryError> {
        let place = self.node.downloads.places.clone().try_acquire_owned().map_err(|_| {
            let message = format!("this node is already downloading {DOWNLOADS_MAX} layers; try again");
            RegistryError::new(RegistryCode::Toomanyrequests, message)
        })?;
        let (client, live) = mpsc::channel(PIECES_WAITING_MAX);
        let (phase, watched) = watch::channel(DownloadPhase::Starting);
        let download = MirrorDownload::new(self.clone(), wanted, phase, client);
        let stop = self.node.stop.clone();
        tokio::spawn(async move {
            stop.run_until_cancelled(Box::pin(download.run(stores))).await;
            drop(place);
        });
        Ok(ArrivingBlob::new(self, wanted, watched, Some(live)))
    }
}

/// One client's position in a blob that is being downloaded.
struct ArrivingBlob {
    pull: MirrorPull,
    wanted: WantedBlob,
    phase: watch::Receiver<DownloadPhase>,
    /// This client has started the download.
    is_first: bool,
    /// The bytes as they arrive. None marks the verified end.
    live: Option<mpsc::Receiver<Option<Bytes>>>,
    /// The bytes that `live` has brought.
    offset: u64,
    /// The remaining bytes, from the cluster.
    stored: Option<BlobStream>,
}

impl ArrivingBlob {
    fn new(
        pull: &MirrorPull,
        wanted: WantedBlob,
        phase: watch::Receiver<DownloadPhase>,
        live: Option<mpsc::Receiver<Option<Bytes>>>,
    ) -> Self {
        Self {
            pull: pull.clone(),
            wanted,
            phase,
            is_first: live.is_some(),
            live,
            offset: 0,
            stored: None,
        }
    }

    fn into_stream(self) -> BlobStream {
        let next = |mut reader: Self| async move { Ok(reader.next().await?.map(|bytes| (bytes, reader))) };
        futures::stream::try_unfold(self, next).boxed()
    }

    /// Waits until the download has left some phases.
    async fn phase_after(&mut self, is_early: fn(&DownloadPhase) -> bool) -> DownloadPhase {
        let phase = self.phase.wait_for(|phase| !is_early(phase)).await;
        let stopped = || RegistryError::new(RegistryCode::Unavailable, "the node is stopping; try again");
        phase.map_or_else(|_| DownloadPhase::Failed(stopped()), |phase| phase.clone())
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ContentError> {
        let failed = |message: String| ContentError::new(ErrorKind::Unavailable, message);
        loop {
            if let Some(stored) = &mut self.stored {
                return stored.next().await.transpose();
            }
            if let Some(live) = &mut self.live {
                if let Some(piece) = live.recv().await {
                    self.offset += piece.as_ref().map_or(0, |bytes| bytes.len() as u64);
                    return Ok(piece);
                }
                self.live = None;
            }
            let is_running = |phase: &DownloadPhase| matches!(phase, DownloadPhase::Starting | DownloadPhase::Storing);
            match self.phase_after(is_running).await {
                DownloadPhase::Stored(blob) if self.offset == blob.size_bytes => return Ok(None),
                DownloadPhase::Stored(blob) => {
                    self.stored = Some(self.pull.node.content.read(&blob, self.offset..blob.size_bytes).await?);
                }
                // The failure of another client's download need not be this one's.
                _ if !self.is_first => {
                    let own = self.pull.start_download(self.wanted, false);
                    *self = own.map_err(|error| failed(error.message))?;
                }
                DownloadPhase::Failed(error) => return Err(failed(error.message)),
                _ => {
                    return Err(failed(
                        "the client was too slow for a blob that is not stored".to_owned(),
                    ));
                }
            }
        }
    }
}
