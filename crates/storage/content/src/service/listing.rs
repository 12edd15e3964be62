//! Files and images as the native API shows them, a page at a time.

use std::collections::BTreeSet;

use bytes::Bytes;
use revoada_core::timestamp::Timestamp;
use serde::Serialize;

use super::images::parts_of;
use super::limits::{IMAGES_PAGE, RECORDS_PAGE, SIZED_MANIFESTS_MAX};
use super::reader::{RecordReader, page_of};
use super::record::{FileRecord, RecordSlot};
use super::{ContentService, keys};
use crate::{ContentAddress, ContentError, ImageDigest};

#[derive(Debug, Serialize)]
pub(super) struct FileDescription {
    address: ContentAddress,
    digest: ImageDigest,
    size_bytes: u64,
    names: Vec<String>,
    pinned: bool,
    /// Number of its holders that are alive.
    copies: usize,
    added: String,
}

#[derive(Debug, Serialize)]
pub(super) struct ImageDescription {
    pub repository: String,
    tag: String,
    digest: ImageDigest,
    /// The size of its parts that the cluster has.
    size_bytes: u64,
    mirrored: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct DescriptionPage<T> {
    pub items: Vec<T>,
    /// The parameter `after` for the next page; none on the last.
    next: Option<String>,
}

impl ContentService {
    /// Describes a file with the record of its blob.
    fn describe(&self, file: FileRecord, blob: Option<&RecordSlot>) -> FileDescription {
        let holders = blob.and_then(RecordSlot::blob).into_iter();
        let holders = holders.flat_map(|record| &record.holders);
        FileDescription {
            address: file.blob.address,
            digest: file.blob.digest,
            size_bytes: file.blob.size_bytes,
            names: file.names,
            pinned: file.is_pinned,
            copies: holders.filter(|node| self.peers().is_alive(node)).count(),
            added: Timestamp::from_ms(file.added_ms).rfc3339_seconds(),
        }
    }

    /// Describes a file. It never fails, because it also reports a change that has happened: unknown copies count as none.
    pub(super) async fn describe_file(&self, file: FileRecord) -> FileDescription {
        let key = keys::blob(file.blob.address);
        let blob = async { self.reader().await?.get([key]).await }.await;
        self.peers().wait_for_liveness().await;
        self.describe(file, blob.iter().flatten().next())
    }

    pub(super) async fn list_files(&self, after: &str) -> Result<DescriptionPage<FileDescription>, ContentError> {
        let reader = self.reader().await?;
        let page = page_of(keys::files(""), Some(keys::files(after)), RECORDS_PAGE);
        let entries = reader.range(page).await?;
        let mut files = Vec::new();
        for entry in &entries {
            files.extend(RecordSlot::of(entry)?.file().cloned());
        }
        let blobs: Vec<Bytes> = files.iter().map(|file| keys::blob(file.blob.address)).collect();
        let blobs = reader.slots(blobs).await?;
        self.peers().wait_for_liveness().await;
        let items = files.into_iter().zip(&blobs);
        let last = entries.get(RECORDS_PAGE - 1);
        Ok(DescriptionPage {
            items: items.map(|(file, blob)| self.describe(file, Some(blob))).collect(),
            next: last.map(|entry| keys::within_kind(&entry.key).to_owned()),
        })
    }

    /// Lists the tags of the repositories that are `visible`.
    pub(super) async fn list_images(
        &self,
        after: &str,
        is_visible: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<DescriptionPage<ImageDescription>, ContentError> {
        let reader = self.reader().await?;
        let (mut items, mut after) = (Vec::new(), keys::of(&format!("tag/{after}")));
        loop {
            let page = page_of(keys::of("tag/"), Some(after), RECORDS_PAGE);
            let entries = reader.range(page).await?;
            for entry in &entries {
                if is_visible(keys::repository_of(&entry.key)) {
                    items.extend(describe_image(&reader, &RecordSlot::of(entry)?).await?);
                }
                if items.len() == IMAGES_PAGE {
                    let next = Some(keys::within_kind(&entry.key).to_owned());
                    return Ok(DescriptionPage { items, next });
                }
            }
            let Some(last) = entries.get(RECORDS_PAGE - 1) else {
                return Ok(DescriptionPage { items, next: None });
            };
            after = last.key.clone();
            tokio::task::yield_now().await;
        }
    }
}

async fn describe_image(reader: &RecordReader<'_>, tag: &RecordSlot) -> Result<Option<ImageDescription>, ContentError> {
    let (repository, Some(digest)) = (keys::repository_of(&tag.key), tag.tag()) else {
        return Ok(None);
    };
    let mut image = ImageDescription {
        repository: repository.to_owned(),
        tag: keys::last_part(&tag.key).to_owned(),
        digest,
        size_bytes: 0,
        mirrored: false,
    };
    let (mut next, mut seen, mut manifests) = (vec![keys::manifest(repository, digest)], BTreeSet::new(), 0);
    while !next.is_empty() {
        for part in reader.slots(std::mem::take(&mut next)).await? {
            image.size_bytes += part.link().map_or(0, |blob| blob.size_bytes);
            if let Some(manifest) = part.manifest().filter(|_| manifests < SIZED_MANIFESTS_MAX) {
                manifests += 1;
                image.size_bytes += manifest.blob.size_bytes;
                image.mirrored |= manifest.is_mirrored;
                let parts = parts_of(repository, manifest).into_iter();
                next.extend(parts.filter(|key| seen.insert(key.clone())));
            }
        }
    }
    Ok(Some(image))
}
