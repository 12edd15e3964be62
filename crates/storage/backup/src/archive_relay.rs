//! The backup of an untrusted node, which never gets the repository's credentials: it sends tar archives, and the leader's restic
//! stores each as one file. So the leader unpacks nothing, and needs no room for them.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use bytes::{Buf as _, Bytes, BytesMut};
use futures::StreamExt as _;
use revoada_core::error::ErrorChain;
use revoada_core::text::is_hidden;
use revoada_jobs::{
    JobsLeader, NodeArchiveEvent, NodeArchiveOrder, NodeBackupEvent, NodeBackupOrder, OrderedVolume, SavedVolume,
};
use revoada_restic::{BackupRun, Restic, ResticLauncher};
use revoada_scheduler::WorkNode;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::BackupFailure;
use crate::error::to_json;
use crate::routes::{MESSAGE_BYTES_MAX, request_to};

/// The longest silence of a node, as during a dump command, and the most time for all its archives.
const SILENCE_MAX: Duration = Duration::from_secs(3_600);
const RELAY_TIME_MAX: Duration = Duration::from_secs(6 * 3_600);
/// The largest part of an archive.
const PART_BYTES_MAX: usize = 1 << 20;
/// The most characters of a node's reason that are kept.
const REASON_CHARS_MAX: usize = 600;

type EventSink<'a> = &'a mut (dyn FnMut(NodeBackupEvent) + Send);

fn bounded(reason: &str) -> String {
    reason
        .chars()
        .filter(|letter| !is_hidden(*letter))
        .take(REASON_CHARS_MAX)
        .collect()
}

/// The answer of a node.
struct ArchiveStream {
    chunks: BodyDataStream,
    unread: BytesMut,
}

impl ArchiveStream {
    fn new(body: Body) -> Self {
        Self {
            chunks: body.into_data_stream(),
            unread: BytesMut::new(),
        }
    }

    /// Takes the next event with its bytes, if they have arrived.
    fn take(&mut self) -> io::Result<Option<(NodeArchiveEvent, Bytes)>> {
        let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') else {
            return match self.unread.len() > MESSAGE_BYTES_MAX {
                true => Err(io::Error::other("a line of its answer is too long")),
                false => Ok(None),
            };
        };
        let invalid = || io::Error::other("its answer is not valid");
        let event: NodeArchiveEvent = serde_json::from_slice(&self.unread[..end]).map_err(|_| invalid())?;
        let count = match event {
            NodeArchiveEvent::Data(count) if count > PART_BYTES_MAX => return Err(invalid()),
            NodeArchiveEvent::Data(count) => count,
            _ => 0,
        };
        if self.unread.len() <= end + count {
            return Ok(None);
        }
        self.unread.advance(end + 1);
        Ok(Some((event, self.unread.split_to(count).freeze())))
    }

    /// Returns the next event with its bytes; none at the end. Cancel-safe.
    async fn next(&mut self) -> io::Result<Option<(NodeArchiveEvent, Bytes)>> {
        loop {
            if let Some(next) = self.take()? {
                return Ok(Some(next));
            }
            let Some(chunk) = timeout(SILENCE_MAX, self.chunks.next()).await? else {
                return Ok(None);
            };
            self.unread.extend_from_slice(&chunk.map_err(io::Error::other)?);
        }
    }
}

/// The backup of one untrusted node.
pub(crate) struct ArchiveRelay<'a> {
    pub leader: &'a JobsLeader,
    pub restic: &'a Restic,
    pub node: &'a WorkNode,
    /// The order that a trusted node would get.
    pub order: &'a NodeBackupOrder,
}

impl ArchiveRelay<'_> {
    /// Stores the node's archives. `take` gets the events that a trusted node would send.
    pub async fn run(&self, take: EventSink<'_>) -> io::Result<()> {
        let late = |_| io::Error::other("it has not sent all its volumes within six hours");
        timeout(RELAY_TIME_MAX, self.relay(take)).await.map_err(late)?
    }

    async fn relay(&self, take: EventSink<'_>) -> io::Result<()> {
        let without_snapshots = |volume: &OrderedVolume| OrderedVolume {
            tags: Vec::new(),
            parent: None,
            ..volume.clone()
        };
        let order = NodeArchiveOrder {
            pause_max_ms: self.order.pause_max_ms,
            volumes: self.order.volumes.iter().map(without_snapshots).collect(),
        };
        let request = request_to("/v1/client/volume-archives", to_json(&order)).map_err(io::Error::other)?;
        let answer = self.leader.cluster().ask_agent(self.node.id, request).await?;
        if !answer.status().is_success() {
            return Err(io::Error::other(answer.status().to_string()));
        }
        let mut stream = ArchiveStream::new(answer.into_body());
        let mut open = BTreeSet::from_iter(0..order.volumes.len());
        while let Some((event, _)) = stream.next().await? {
            match event {
                NodeArchiveEvent::Begin {
                    volume,
                    method,
                    paused_ms,
                } if open.remove(&volume) => {
                    let saved = self.store(&mut stream, volume, method.tag(), &mut *take).await;
                    take(match saved {
                        Ok((snapshot, bytes)) => {
                            let saved = SavedVolume {
                                snapshot,
                                method,
                                bytes,
                                paused_ms,
                            };
                            NodeBackupEvent::Saved { volume, saved }
                        }
                        Err(failure) => NodeBackupEvent::Failed {
                            volume,
                            reason: failure.message,
                        },
                    });
                }
                NodeArchiveEvent::Failed {
                    volume,
                    reason,
                    is_left_out,
                } if open.remove(&volume) => {
                    let reason = bounded(&reason);
                    take(match is_left_out {
                        true => NodeBackupEvent::LeftOut { volume, reason },
                        false => NodeBackupEvent::Failed { volume, reason },
                    });
                }
                // The rest of an archive that restic did not take.
                _ => {}
            }
        }
        Ok(())
    }

    /// Stores the archive that has begun, and returns its snapshot and its size.
    async fn store(
        &self,
        stream: &mut ArchiveStream,
        volume: usize,
        method: &str,
        take: EventSink<'_>,
    ) -> Result<(String, u64), BackupFailure> {
        let tags = [&self.order.volumes[volume].tags[..], &[method.to_owned()]].concat();
        let run = BackupRun {
            host: &self.node.name,
            tags: &tags,
            parent: None,
            rest: &["--stdin", "--stdin-filename", NodeArchiveOrder::FILE],
        };
        let mut process = self.restic.backup(&ResticLauncher::default(), &run)?;
        // The end of its input completes the snapshot, so after a failure the input outlives the process.
        let mut input = process.input.take();
        let feed = async {
            let mut bytes = 0;
            loop {
                let next = stream.next().await.map_err(|error| {
                    BackupFailure::unavailable(format!("its node does not answer: {}", ErrorChain(&error)))
                })?;
                match next {
                    Some((NodeArchiveEvent::Data(_), data)) => {
                        // A restic that stops reading has a reason, and reports it.
                        if let Some(input) = &mut input {
                            drop(input.write_all(&data).await);
                        }
                        bytes += data.len() as u64;
                        take(NodeBackupEvent::Progress { volume, bytes });
                    }
                    Some((NodeArchiveEvent::End, _)) => {
                        drop(input.take());
                        return Ok(bytes);
                    }
                    Some((NodeArchiveEvent::Failed { reason, .. }, _)) => {
                        return Err(BackupFailure::unavailable(bounded(&reason)));
                    }
                    _ => return Err(BackupFailure::unavailable("its node has stopped")),
                }
            }
        };
        let saved = async { process.saved(&|_| ()).await.map_err(BackupFailure::from) };
        let (bytes, saved) = futures::try_join!(feed, saved)?;
        take(NodeBackupEvent::Stored(saved.short_id.clone()));
        Ok((saved.short_id, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_taken_only_whole_and_a_huge_one_never() {
        let mut stream = ArchiveStream::new(Body::empty());
        stream.unread.extend_from_slice(b"{\"data\":3}\na\n");
        assert_eq!(stream.take().ok(), Some(None));
        stream.unread.extend_from_slice(b"b\"end\"\n{\"data\":99999999}\n");
        let part = (NodeArchiveEvent::Data(3), Bytes::from_static(b"a\nb"));
        assert_eq!(stream.take().ok(), Some(Some(part)));
        assert_eq!(stream.take().ok(), Some(Some((NodeArchiveEvent::End, Bytes::new()))));
        assert!(stream.take().is_err());
    }
}
