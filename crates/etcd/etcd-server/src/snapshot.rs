//! Streams snapshots for `etcdctl snapshot save`: in etcd's format ([`super::database`]) for a member that replaces an etcd
//! and for callers that ask for it, otherwise in revoada's.
//!
//! The file contains only data that its caller can read anyway: the keys of etcd's clients and, for root, users and roles, as
//! in etcd's own file. Only operators get resources of the native API, on the control socket, in revoada's format.
//!
//! The SHA-256 of the file follows it, and its length is a multiple of 512 bytes: clients check nothing else to decide
//! whether a snapshot is complete (etcd: `client/v3/snapshot`). It is written from a view in the background, in pieces,
//! into a bounded queue to the client.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Wake};
use std::thread;

use bytes::Bytes;
use revoada_core::limits::{ETCD_SNAPSHOT_PIECE_BYTES, ETCD_SNAPSHOT_PIECES_WAITING_MAX, ETCD_SNAPSHOTS_MAX};
use revoada_core::snapshot::SnapshotContent;
use revoada_etcd_proto::bolt::BoltLayout;
use revoada_etcd_proto::database::DIGEST_BYTES;
use revoada_etcd_proto::etcdserverpb::SnapshotResponse;
use revoada_store::{Consistency, SnapshotExtras, write_snapshot};
use sha2::{Digest, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Status;

use crate::auth::EtcdCredentials;
use crate::database::DatabaseContents;
use crate::{API_VERSION, EtcdFace, alarm, refusal};

/// A snapshot's length is a multiple of this many bytes.
const MULTIPLE: usize = 512;

/// Limits the number of concurrent snapshots.
pub fn places() -> Semaphore {
    Semaphore::new(ETCD_SNAPSHOTS_MAX)
}

/// A piece of a snapshot, or the error that ended it.
pub type SnapshotPiece = Result<SnapshotResponse, Status>;

impl EtcdFace {
    /// Writes a snapshot of this node's state in etcd's format, with the data that the caller may read, and returns its
    /// pieces.
    pub(super) async fn database_pieces(
        &self,
        credentials: &EtcdCredentials,
        consistency: Consistency,
    ) -> Result<mpsc::Receiver<SnapshotPiece>, Status> {
        let place = self.snapshots.clone().try_acquire_owned();
        let place = place.map_err(|_| refusal::TOO_MANY_REQUESTS)?;
        let view = self.view(consistency).await?;
        let caller = self.caller_in(&view, credentials)?;
        caller.may_administer()?;
        let users = match caller.is_operator() || caller.is_judged() {
            true => self.users_in(&view)?.map(|users| users.value),
            false => None,
        };
        let contents = DatabaseContents {
            view,
            users,
            standing: self.group.standing(),
        };
        Ok(write_pieces(place, 0, move |sink| {
            let layout = BoltLayout::of(|bolt| contents.write(bolt))?;
            sink.expected = layout.bytes() + DIGEST_BYTES;
            layout.write(sink)
        }))
    }

    /// Writes a snapshot of this node's state, with the data that the caller may read, and returns its pieces.
    pub(super) async fn snapshot_pieces(
        &self,
        credentials: &EtcdCredentials,
    ) -> Result<mpsc::Receiver<SnapshotPiece>, Status> {
        let place = self.snapshots.clone().try_acquire_owned();
        let place = place.map_err(|_| refusal::TOO_MANY_REQUESTS)?;
        let view = self.view(Consistency::Stale).await?;
        let caller = self.caller_in(&view, credentials)?;
        caller.may_administer()?;
        let mut extras = self.keyspace.snapshot_extras();
        if !caller.is_operator() {
            let contents = match caller.is_judged() {
                true => vec![SnapshotContent::EtcdKeys, SnapshotContent::EtcdUsers],
                false => vec![SnapshotContent::EtcdKeys],
            };
            extras = SnapshotExtras::holding(&view, contents);
        }
        let expected = alarm::taken(&view);
        Ok(write_pieces(place, expected, move |sink| {
            complete(write_snapshot(&view, "etcd face", extras, Some(MULTIPLE), sink)).map(drop)
        }))
    }
}

/// Runs `write` on a thread for blocking work, and returns the pieces of what it writes, about `expected` bytes.
fn write_pieces<E: std::error::Error + 'static>(
    place: OwnedSemaphorePermit,
    expected: u64,
    write: impl FnOnce(&mut SnapshotPieceWriter) -> Result<(), E> + Send + 'static,
) -> mpsc::Receiver<SnapshotPiece> {
    let (pieces, written) = mpsc::channel(ETCD_SNAPSHOT_PIECES_WAITING_MAX);
    let mut sink = SnapshotPieceWriter {
        expected,
        sent: 0,
        piece: Vec::with_capacity(ETCD_SNAPSHOT_PIECE_BYTES),
        hasher: Sha256::new(),
        pieces,
    };
    tokio::task::spawn_blocking(move || {
        // Released when the work is done, even if the client has disconnected.
        let _place = place;
        match write(&mut sink) {
            Ok(()) => sink.end(),
            Err(error) => {
                tracing::warn!(error = &error as &dyn std::error::Error, "cannot write a snapshot");
                drop(sink.pieces.blocking_send(Err(Status::unavailable(error.to_string()))));
            }
        }
    });
    written
}

/// Runs a future on a thread for blocking work. The future itself makes blocking calls, which the runtime's `block_on`
/// forbids.
fn complete<F: Future>(future: F) -> F::Output {
    struct Unparks(thread::Thread);
    impl Wake for Unparks {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Arc::new(Unparks(thread::current())).into();
    let mut context = Context::from_waker(&waker);
    let mut future = std::pin::pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        thread::park();
    }
}

/// A writer that sends a snapshot in pieces.
struct SnapshotPieceWriter {
    /// Estimated length of the snapshot, in bytes.
    expected: u64,
    sent: u64,
    piece: Vec<u8>,
    hasher: Sha256,
    pieces: mpsc::Sender<SnapshotPiece>,
}

impl SnapshotPieceWriter {
    fn send(&mut self) -> io::Result<()> {
        let blob = std::mem::replace(&mut self.piece, Vec::with_capacity(ETCD_SNAPSHOT_PIECE_BYTES));
        self.hasher.update(&blob);
        self.sent += blob.len() as u64;
        // The length is not known before the end, and clients take 0 remaining bytes for the end.
        self.answer(self.expected.saturating_sub(self.sent).max(1), blob.into())
    }

    fn answer(&self, remaining_bytes: u64, blob: Bytes) -> io::Result<()> {
        let answer = SnapshotResponse {
            header: None,
            remaining_bytes,
            blob,
            version: API_VERSION.to_owned(),
        };
        self.pieces
            .blocking_send(Ok(answer))
            .map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    }

    /// Sends the rest and the digest, unless the client has disconnected.
    fn end(mut self) {
        if self.send().is_ok() {
            let digest = self.hasher.clone().finalize();
            drop(self.answer(0, Bytes::copy_from_slice(&digest)));
        }
    }
}

impl io::Write for SnapshotPieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = ETCD_SNAPSHOT_PIECE_BYTES - self.piece.len();
        let taken = bytes.len().min(room);
        self.piece.extend_from_slice(&bytes[..taken]);
        if self.piece.len() == ETCD_SNAPSHOT_PIECE_BYTES {
            self.send()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
