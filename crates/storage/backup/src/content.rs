//! The pushed images and pinned files of a backup: one tar archive with each blob as `blobs/sha256/HEX`, as in an OCI layout.
//!
//! The archive is streamed in both directions, so it needs no room on a disk. The manifest of the backup has the records.

use std::collections::BTreeSet;

use bytes::BytesMut;
use futures::TryStreamExt as _;
use revoada_content::{BlobInfo, ContentItem, ContentItemKind, ContentService};
use revoada_restic::{BackupRun, Restic, ResticLauncher, ResticProcess};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::BackupFailure;
use crate::node::ProgressReporter;

const FILE: &str = "content.tar";
/// The unit of a tar archive.
const BLOCK_BYTES: usize = 512;
/// The size of one read from restic.
const CHUNK_BYTES: usize = 256 << 10;

/// Returns the blobs of items in the order of the archive, each once.
pub(crate) fn blobs_of(items: &[ContentItem]) -> Vec<BlobInfo> {
    let mut seen = BTreeSet::new();
    let blobs = items.iter().flat_map(|item| &item.blobs);
    blobs.filter(|blob| seen.insert(blob.address)).copied().collect()
}

/// Returns a name for the archive with these blobs.
pub(crate) fn digest_of(blobs: &[BlobInfo]) -> String {
    let addresses: Vec<u8> = blobs.iter().flat_map(|blob| blob.address.0).collect();
    blake3::hash(&addresses).to_hex()[..32].to_owned()
}

/// Returns the number of tags of images, and that of files.
pub(crate) fn count(items: &[ContentItem]) -> (u64, u64) {
    items.iter().fold((0, 0), |(images, files), item| match &item.kind {
        ContentItemKind::Manifest { tags, .. } => (images + tags.len() as u64, files),
        ContentItemKind::File(_) => (images, files + 1),
    })
}

fn padding_bytes(blob: &BlobInfo) -> usize {
    (blob.size_bytes.next_multiple_of(BLOCK_BYTES as u64) - blob.size_bytes) as usize
}

/// Returns the items of which the cluster has all blobs. Adds the others to `failures`.
pub(crate) async fn available_items(
    content: &ContentService,
    failures: &mut Vec<String>,
) -> Result<Vec<ContentItem>, BackupFailure> {
    let (mut items, mut lost) = (content.inventory().await?, BTreeSet::new());
    for blob in blobs_of(&items) {
        if !content.has_copy(&blob).await.unwrap_or_default() {
            lost.insert(blob.digest);
        }
    }
    items.retain(|item| {
        let parts = match &item.kind {
            ContentItemKind::Manifest { record, .. } => record.manifests.as_slice(),
            ContentItemKind::File(_) => &[],
        };
        let is_lost = item
            .blobs
            .iter()
            .map(|blob| &blob.digest)
            .chain(parts)
            .any(|digest| lost.contains(digest));
        if is_lost {
            failures.push(format!("{}: no reachable node has all its parts", item.describe()));
            lost.extend(item.blobs.first().map(|own| own.digest));
        }
        !is_lost
    });
    Ok(items)
}

/// Stores the archive of blobs, and returns the id of its snapshot.
pub(crate) async fn save(
    content: &ContentService,
    restic: &Restic,
    blobs: &[BlobInfo],
    run: BackupRun<'_>,
    progress: &ProgressReporter,
) -> Result<String, BackupFailure> {
    let run = BackupRun {
        rest: &["--stdin", "--stdin-filename", FILE],
        ..run
    };
    let mut process = restic.backup(&ResticLauncher::default(), &run)?;
    let mut input = process
        .input
        .take()
        .ok_or_else(|| BackupFailure::unavailable("restic takes no input"))?;
    let feed = async move {
        for blob in blobs {
            let mut header = tar::Header::new_gnu();
            header.set_path(format!("blobs/{}", blob.digest.to_string().replace(':', "/")))?;
            header.set_size(blob.size_bytes);
            header.set_mode(0o644);
            header.set_cksum();
            // A restic that stops reading has a reason, and reports it.
            let mut is_read = input.write_all(header.as_bytes()).await.is_ok();
            let mut chunks = content.read(blob, 0..blob.size_bytes).await?;
            while is_read && let Some(chunk) = chunks.try_next().await? {
                is_read = input.write_all(&chunk).await.is_ok();
            }
            if !is_read || input.write_all(&[0; BLOCK_BYTES][..padding_bytes(blob)]).await.is_err() {
                break;
            }
        }
        drop(input.write_all(&[0; 2 * BLOCK_BYTES]).await);
        Ok::<_, BackupFailure>(())
    };
    let report = |bytes| progress.read("backing up images and files", bytes);
    let ((), saved) = futures::try_join!(feed, async { Ok(process.saved(&report).await?) })?;
    Ok(saved.short_id)
}

/// Reads the next blob of the archive into the cluster. Returns false if the archive ends early.
async fn restore_blob(
    content: &ContentService,
    archive: &mut ResticProcess,
    blob: &BlobInfo,
) -> Result<bool, BackupFailure> {
    let (mut writer, mut block) = (content.writer().await?, [0; BLOCK_BYTES]);
    if archive.output.read_exact(&mut block).await.is_err() {
        return Ok(false);
    }
    while writer.size_bytes() < blob.size_bytes {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let mut rest = (&mut archive.output).take(blob.size_bytes - writer.size_bytes());
        if rest.read_buf(&mut chunk).await? == 0 {
            return Ok(false);
        }
        writer.write(chunk.freeze()).await?;
    }
    content.commit(writer, Some(blob.digest)).await?;
    Ok(archive
        .output
        .read_exact(&mut block[..padding_bytes(blob)])
        .await
        .is_ok())
}

/// Adds the items of a backup to the cluster. Each is recorded as soon as it has its blobs, which keeps those from expiring.
pub(crate) async fn restore(
    content: &ContentService,
    restic: &Restic,
    snapshot: &str,
    items: &[ContentItem],
    progress: &ProgressReporter,
) -> Result<(), BackupFailure> {
    let (mut archive, mut seen) = (restic.dump(snapshot, &format!("/{FILE}"))?, BTreeSet::new());
    for item in items {
        progress.step(format!("restoring {}", item.describe()));
        let about = |failure: BackupFailure| failure.about(&item.describe());
        for blob in &item.blobs {
            if seen.insert(blob.address) && !restore_blob(content, &mut archive, blob).await.map_err(about)? {
                archive.text().await?;
                return Err(about(BackupFailure::invalid("the backup's archive ends early")));
            }
        }
        content.restore_item(item).await.map_err(|error| about(error.into()))?;
    }
    archive.text().await?;
    Ok(())
}
