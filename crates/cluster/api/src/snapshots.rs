//! Saving and restoring snapshots over HTTP.
//!
//! A snapshot goes through an unnamed temporary file, so that a slow client never blocks the backend, an error becomes
//! an error response and not a truncated body, and a restore begins only after the whole upload. Rejected: a bounded
//! pipe, which needs no disk space but has none of these properties.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::stream;
use http_body_util::BodyExt as _;
use revoada_core::error::ErrorKind;
use revoada_core::limits::{HTTP_BODY_DURATION_MAX, SNAPSHOT_TRANSFERS_MAX, SNAPSHOT_UPLOAD_BYTES_MAX};
use revoada_store::access::users::SnapshotUsers;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;

use crate::extract::{QueryFlag, QueryParameters, too_slow};
use crate::message::{REVISION_HEADER, RestoredSnapshot};
use crate::{Failure, NativeCaller, NativeFace};

/// Size of one read from a spool file, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

/// Returns the snapshot file as the body, with its revision in a header.
pub async fn save(State(face): State<NativeFace>, NativeCaller(caller): NativeCaller) -> Result<Response, Failure> {
    let place = place(&face)?;
    let mut spool = spool(&face).await?;
    let backend = Arc::clone(face.backends.of(&caller).store());
    let backend = face.backends.access.in_snapshots_of(backend);
    let runtime = Handle::current();
    let (file, bytes, snapshotted) = blocking(move || {
        let mut sink = BufWriter::with_capacity(CHUNK_BYTES, &mut spool);
        let snapshotted = runtime.block_on(backend.snapshot(&mut sink))?;
        sink.flush().map_err(spool_failure)?;
        drop(sink);
        let bytes = spool.stream_position().map_err(spool_failure)?;
        spool.seek(SeekFrom::Start(0)).map_err(spool_failure)?;
        Ok((spool, bytes, snapshotted))
    })
    .await?;
    let mut response = Body::from_stream(stream::try_unfold((file, place), next_chunk)).into_response();
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/octet-stream"),
    );
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(bytes));
    headers.insert(REVISION_HEADER, HeaderValue::from(snapshotted.revision));
    Ok(response)
}

/// A spool file that is being sent, and its permit.
type OutgoingSpool = (File, OwnedSemaphorePermit);

async fn next_chunk((mut file, place): OutgoingSpool) -> io::Result<Option<(Bytes, OutgoingSpool)>> {
    let read = tokio::task::spawn_blocking(move || {
        let mut chunk = vec![0; CHUNK_BYTES];
        let count = file.read(&mut chunk)?;
        chunk.truncate(count);
        Ok::<_, io::Error>((Bytes::from(chunk), file))
    });
    let (chunk, file) = read.await.map_err(io::Error::other)??;
    Ok(if chunk.is_empty() {
        None
    } else {
        Some((chunk, (file, place)))
    })
}

/// The query of a restore.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreQuery {
    /// The snapshot's users, roles, bindings and tokens replace the present ones.
    #[serde(default)]
    with_users: QueryFlag,
}

/// Restores the snapshot that is the body.
pub async fn restore(
    State(face): State<NativeFace>,
    NativeCaller(caller): NativeCaller,
    QueryParameters(RestoreQuery { with_users }): QueryParameters<RestoreQuery>,
    body: Body,
) -> Result<Json<RestoredSnapshot>, Failure> {
    let place = place(&face)?;
    let mut spool = receive(spool(&face).await?, body).await?;
    tracing::warn!(
        ?caller,
        with_users = with_users.0,
        "an operator is restoring a snapshot"
    );
    let backend = Arc::clone(face.backends.of(&caller).store());
    let runtime = Handle::current();
    let restored = blocking(move || {
        // Released when the work is done, even if the client has disconnected.
        let _place = place;
        spool.seek(SeekFrom::Start(0)).map_err(spool_failure)?;
        let mut source = BufReader::with_capacity(CHUNK_BYTES, spool);
        if !with_users.0 {
            return Ok(runtime.block_on(backend.restore(&mut source))?);
        }
        let users = SnapshotUsers::read(&mut source)?;
        let users = users.ok_or_else(|| Failure::invalid("the snapshot holds no users; nothing was changed"))?;
        source.rewind().map_err(spool_failure)?;
        let access = &face.backends.access;
        Ok(runtime.block_on(access.restore_with_users(&caller, &*backend, &mut source, &users))?)
    })
    .await?;
    Ok(Json(RestoredSnapshot {
        revision: restored.revision,
        entries: restored.entries,
    }))
}

/// Writes a whole body to the spool file. It may be long, but each chunk must arrive in time.
async fn receive(mut spool: File, mut body: Body) -> Result<File, Failure> {
    let mut bytes = 0;
    while let Some(frame) = tokio::time::timeout(HTTP_BODY_DURATION_MAX, body.frame())
        .await
        .map_err(|_| too_slow())?
    {
        let frame = frame.map_err(|error| {
            Failure::because(
                ErrorKind::Invalid,
                "the upload ended before the snapshot was complete",
                &error,
            )
        })?;
        let Ok(chunk) = frame.into_data() else { continue };
        bytes += chunk.len() as u64;
        if bytes > SNAPSHOT_UPLOAD_BYTES_MAX {
            let message = format!("the snapshot is larger than {SNAPSHOT_UPLOAD_BYTES_MAX} bytes");
            return Err(Failure::new(ErrorKind::Exhausted, message));
        }
        spool = blocking(move || {
            spool.write_all(&chunk).map_err(spool_failure)?;
            Ok(spool)
        })
        .await?;
    }
    Ok(spool)
}

fn place(face: &NativeFace) -> Result<OwnedSemaphorePermit, Failure> {
    Arc::clone(&face.snapshot_transfers).try_acquire_owned().map_err(|_| {
        Failure::new(
            ErrorKind::Exhausted,
            format!(
                "this node is already transferring {SNAPSHOT_TRANSFERS_MAX} snapshots; try again when one is complete"
            ),
        )
    })
}

async fn spool(face: &NativeFace) -> Result<File, Failure> {
    let folder = Arc::clone(&face.spool);
    blocking(move || tempfile::tempfile_in(folder.as_path()).map_err(spool_failure)).await
}

fn spool_failure(error: io::Error) -> Failure {
    Failure::because(
        ErrorKind::Unavailable,
        "this node cannot write the snapshot to a temporary file",
        &error,
    )
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Failure> + Send + 'static) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(|error| {
        // The work may have finished, so its outcome is unknown.
        Failure::because(
            ErrorKind::OutcomeUnknown,
            "the snapshot task failed before it was complete",
            &error,
        )
    })?
}
