//! The volumes of an untrusted node as tar archives, which the leader stores in the repository.
//!
//! Such a node has no restic, and so no second pass. It packs the volumes of a pause into files on its own disk, so that the pause
//! depends on neither the network nor the leader. Any other volume is sent while it is read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Stdio;

use bytes::{Bytes, BytesMut};
use futures::{Stream, stream};
use revoada_core::timestamp::milliseconds;
use revoada_restic::{ResticError, ResticProcess};
use revoada_system::task;
use revoada_volume_archive::{ArchiveError, ArchiveFailure, FrameReader};
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc::Sender;
use tokio::time::Instant;

use super::messages::{CopyMethod, NodeArchiveEvent, NodeArchiveOrder, OrderedVolume, VolumeRestoreOrder};
use super::pause::ContainerPause;
use super::store::{StoredVolume, VolumeStore};
use super::writers::{DumpCommands, can_pause, containers_of, pause_limit, with_common_writers};
use super::{VolumeBackupError, restic_of};
use crate::allocation::AgentShared;
use crate::subprocess::SessionLeader;
use crate::volume_program::{SEND, SEND_CHANGING};

/// The size of one part of an archive.
const CHUNK_BYTES: usize = 256 << 10;

fn message(event: &NodeArchiveEvent, data: &[u8]) -> Bytes {
    let line = serde_json::to_vec(event).unwrap_or_else(|_| unreachable!("it has no map"));
    [line.as_slice(), b"\n", data].concat().into()
}

fn unpacked(error: ArchiveError) -> VolumeBackupError {
    match error {
        ArchiveError::Sender(ArchiveFailure { is_change: true, .. }) => VolumeBackupError::ChangedInPause,
        error => io::Error::other(ArchiveFailure::from(error)).into(),
    }
}

/// Sends the archive in the output of `revoada task volume send`. It blocks.
fn send_data(source: &mut dyn Read, output: &Sender<Bytes>) -> Result<(), VolumeBackupError> {
    let (mut frames, mut part) = (FrameReader::new(source), vec![0; CHUNK_BYTES]);
    while let count @ 1.. = frames.next_part(&mut part).map_err(unpacked)? {
        let sent = output.blocking_send(message(&NodeArchiveEvent::Data(count), &part[..count]));
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
    }
    Ok(())
}

/// Creates a file without a name, which is deleted when it is closed.
fn spool_for(volume: &StoredVolume) -> io::Result<File> {
    let (path, mut options) = (volume.place.join("archive"), File::options());
    let file = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

async fn send_failure(agent: &AgentShared, output: &Sender<Bytes>, volume: usize, error: &VolumeBackupError) {
    let event = NodeArchiveEvent::Failed {
        volume,
        reason: error.with_advice(agent.settings.role),
        is_left_out: matches!(error, VolumeBackupError::LeftOut(_)),
    };
    drop(output.send(message(&event, &[])).await);
}

struct NodeArchives<'a> {
    store: VolumeStore<'a>,
    order: &'a NodeArchiveOrder,
    output: &'a Sender<Bytes>,
}

impl NodeArchives<'_> {
    async fn run(&self) {
        let (mut dumps, mut found, mut pausable) = (DumpCommands::default(), BTreeMap::new(), BTreeMap::new());
        for (position, volume) in self.order.volumes.iter().enumerate() {
            let stored = match self.find(volume).await {
                Ok(stored) => stored,
                Err(error) => {
                    self.fail(position, &error).await;
                    continue;
                }
            };
            let writers = self.store.writers(volume).await;
            let method = match (can_pause(volume, &writers), writers.is_empty()) {
                (true, false) => {
                    pausable.insert(position, writers.into_iter().map(|writer| writer.container).collect());
                    found.insert(position, stored);
                    continue;
                }
                (true, true) => Ok(CopyMethod::Instant),
                (false, _) => dumps.run(writers).await,
            };
            let sent = match method {
                Ok(method) => self.send_while_reading(position, &stored, method).await,
                Err(error) => Err(error),
            };
            if let Err(error) = sent {
                self.fail(position, &error).await;
            }
        }
        for group in with_common_writers(pausable) {
            match self.pack_in_pause(&group, &found).await {
                Ok((spools, paused_ms)) => {
                    for (position, spool) in group.into_iter().zip(spools) {
                        if let Err(error) = self.send(position, CopyMethod::Instant, paused_ms, spool).await {
                            self.fail(position, &error).await;
                        }
                    }
                }
                Err(error) => {
                    for position in group {
                        self.fail(position, &error).await;
                    }
                }
            }
        }
    }

    async fn fail(&self, position: usize, error: &VolumeBackupError) {
        send_failure(self.store.agent, self.output, position, error).await;
    }

    async fn find(&self, volume: &OrderedVolume) -> Result<StoredVolume, VolumeBackupError> {
        let stored = self.store.find(volume).await?;
        match stored.is_file || !stored.skipped.is_empty() {
            true => Err(VolumeBackupError::NoArchive),
            false => Ok(stored),
        }
    }

    fn start_packing(&self, volume: &StoredVolume, mode: &str, output: Stdio) -> io::Result<SessionLeader> {
        let command = self.store.task(&["volume", mode, &volume.folder.to_string_lossy()]);
        SessionLeader::start(&command, [Stdio::null(), output, Stdio::null()], false)
    }

    async fn send(
        &self,
        volume: usize,
        method: CopyMethod,
        paused_ms: u64,
        mut source: impl Read + Send + 'static,
    ) -> Result<(), VolumeBackupError> {
        let (begin, output) = (
            NodeArchiveEvent::Begin {
                volume,
                method,
                paused_ms,
            },
            self.output.clone(),
        );
        drop(self.output.send(message(&begin, &[])).await);
        task::blocking(move || send_data(&mut source, &output)).await?;
        drop(self.output.send(message(&NodeArchiveEvent::End, &[])).await);
        Ok(())
    }

    async fn send_while_reading(
        &self,
        position: usize,
        volume: &StoredVolume,
        method: CopyMethod,
    ) -> Result<(), VolumeBackupError> {
        let (reader, writer) = io::pipe()?;
        let mode = if method == CopyMethod::Instant {
            SEND
        } else {
            SEND_CHANGING
        };
        let _packing = self.start_packing(volume, mode, writer.into())?;
        self.send(position, method, 0, reader).await
    }

    /// Packs volumes while their writers are paused. Returns the files in the same order, and the length of the pause.
    async fn pack_in_pause(
        &self,
        positions: &[usize],
        found: &BTreeMap<usize, StoredVolume>,
    ) -> Result<(Vec<File>, u64), VolumeBackupError> {
        let (mut writers, mut spools) = (Vec::new(), Vec::new());
        for position in positions {
            writers.extend(self.store.writers(&self.order.volumes[*position]).await);
            spools.push(spool_for(&found[position])?);
        }
        let (agent, limit, began) = (
            self.store.agent,
            pause_limit(&writers, self.order.pause_max_ms),
            Instant::now(),
        );
        let mut pause = ContainerPause::begin(agent, &containers_of(&writers), limit)?;
        let pack = async {
            pause.reached().await?;
            for (position, spool) in positions.iter().zip(&mut spools) {
                let mut packing = self.start_packing(&found[position], SEND, spool.try_clone()?.into())?;
                if packing.wait().await? != 0 {
                    return Err(VolumeBackupError::NoSpool);
                }
                spool.rewind()?;
            }
            Ok(())
        };
        let packed = tokio::time::timeout_at(began + limit, pack).await;
        pause.end(agent).await;
        packed.map_err(|_| VolumeBackupError::PackTooLong(limit.into()))??;
        Ok((spools, milliseconds(began.elapsed())))
    }
}

/// Sends the archives of an order, or a failure for each.
pub(super) async fn send_archives(agent: &AgentShared, order: NodeArchiveOrder, output: &Sender<Bytes>) {
    let has_volumes = order.volumes.iter().any(|volume| volume.host_path.is_none());
    match VolumeStore::open(agent, None, has_volumes).await {
        Ok(store) => {
            NodeArchives {
                store,
                order: &order,
                output,
            }
            .run()
            .await
        }
        Err(error) => {
            for volume in 0..order.volumes.len() {
                send_failure(agent, output, volume, &error).await;
            }
        }
    }
}

async fn next_chunk(mut dump: ResticProcess) -> io::Result<Option<(Bytes, ResticProcess)>> {
    let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
    if dump.output.read_buf(&mut chunk).await? > 0 {
        return Ok(Some((chunk.freeze(), dump)));
    }
    dump.text().await.map_err(io::Error::other)?;
    Ok(None)
}

/// Reads the archive in a snapshot, on a trusted node.
pub(crate) fn stored_archive(
    agent: &AgentShared,
    order: VolumeRestoreOrder,
) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + use<>, ResticError> {
    let file = format!("/{}", NodeArchiveOrder::FILE);
    let dump = restic_of(agent, order.repository)?.dump(&order.snapshot, &file)?;
    Ok(stream::try_unfold(dump, next_chunk))
}

#[cfg(test)]
mod tests {
    use revoada_volume_archive::FileChanges;

    use super::*;

    #[test]
    fn the_parts_are_a_bare_archive_and_a_cut_one_is_a_failure() {
        let (folder, mut frames) = (tempfile::tempdir().unwrap(), Vec::new());
        std::fs::write(folder.path().join("rows"), "apples").unwrap();
        revoada_volume_archive::send(folder.path(), FileChanges::Refused, &mut frames).unwrap();
        let (output, mut sent) = tokio::sync::mpsc::channel(64);
        send_data(&mut frames.as_slice(), &output).unwrap();
        let mut archive = Vec::new();
        while let Ok(part) = sent.try_recv() {
            let end = part.iter().position(|byte| *byte == b'\n').unwrap();
            let event: NodeArchiveEvent = serde_json::from_slice(&part[..end]).unwrap();
            assert_eq!(event, NodeArchiveEvent::Data(part.len() - end - 1));
            archive.extend_from_slice(&part[end + 1..]);
        }
        let copy = tempfile::tempdir().unwrap();
        revoada_volume_archive::import(copy.path(), &mut archive.as_slice()).unwrap();
        assert_eq!(std::fs::read(copy.path().join("rows")).unwrap(), b"apples");
        assert!(send_data(&mut &frames[..frames.len() - 1], &output).is_err());
    }
}
