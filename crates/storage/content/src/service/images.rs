//! The repositories: their blobs, manifests, tags and referrers.
//!
//! A manifest and its tags are written in one transaction, which also compares everything that the manifest names. So a tag
//! never leads to a missing layer. Rejected: one record per repository, over which all pushes to it would conflict.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::BoxFuture;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyRange, RangeQuery, TxnOp};

use super::blobs::no_blob;
use super::limits::{
    CHANGE_ATTEMPTS_MAX, MANIFEST_PARTS_MAX, MANIFEST_TAGS_MAX, MANIFESTS_PAGE, PUSH_GRACE_MS, RECORDS_PAGE,
    REFERRERS_MAX, RETENTION_PARTS,
};
use super::reader::{RecordReader, page_of};
use super::record::{ContentChange, RecordBody, RecordLife, RecordSlot, put_record};
use super::repair::require_copies;
use super::{ContentService, contended, keys};
use crate::{BlobInfo, ContentError, ImageDigest, ImageReference, ManifestRecord};

impl ContentService {
    /// Makes a recorded blob a part of a repository.
    pub fn link<'a>(&'a self, repository: &'a str, blob: &'a BlobInfo) -> BoxFuture<'a, Result<(), ContentError>> {
        Box::pin(async move {
            validate_name(repository)?;
            for _ in 0..CHANGE_ATTEMPTS_MAX {
                let wanted = [
                    keys::link(repository, blob.digest),
                    keys::blob(blob.address),
                    keys::clock(),
                ];
                let [link, stored, clock] = self.reader().await?.get(wanted).await?;
                let recorded = stored.blob().ok_or_else(|| no_blob(blob.address))?.blob;
                let mut change = ContentChange::default();
                change.refer_to(&stored);
                change.put(&link, RecordLife::of_push(&clock), RecordBody::Link(recorded));
                if self.apply(change).await? {
                    return Ok(());
                }
            }
            Err(contended())
        })
    }

    /// Returns a blob of a repository. An unreferenced one that was found stays for at least an hour, so that a push can refer
    /// to it; only that costs a write. One that an image has stays as long as that image.
    pub fn linked<'a>(
        &'a self,
        repository: &'a str,
        digest: ImageDigest,
    ) -> BoxFuture<'a, Result<Option<BlobInfo>, ContentError>> {
        Box::pin(async move {
            for _ in 0..CHANGE_ATTEMPTS_MAX {
                let wanted = [keys::link(repository, digest), keys::clock()];
                let [link, clock] = self.reader().await?.get(wanted).await?;
                let (Some(blob), Some(unused_since_ms)) = (link.link(), link.life.unused_since_ms) else {
                    return Ok(link.link());
                };
                let end_ms = unused_since_ms.saturating_add(self.retention_ms());
                if end_ms.max(link.life.kept_until_ms.unwrap_or(0)) >= clock.latest_time_ms() + PUSH_GRACE_MS {
                    return Ok(Some(blob));
                }
                let mut change = ContentChange::default();
                change.put(&link, RecordLife::of_push(&clock), RecordBody::Link(blob));
                match self.apply(change).await {
                    Ok(false) => {}
                    // A pull does not need the write, and the manifest of a push is checked in any case.
                    Ok(true) | Err(_) => return Ok(Some(blob)),
                }
            }
            Err(contended())
        })
    }

    /// Takes a blob out of a repository. Returns false if it was not there.
    pub async fn unlink(&self, repository: &str, digest: ImageDigest) -> Result<bool, ContentError> {
        self.delete_record(keys::link(repository, digest)).await
    }

    /// Records a manifest whose bytes are committed, and points these tags at it, all at once.
    ///
    /// # Errors
    /// `NotFound` if it is not mirrored and the repository lacks one of its blobs or manifests; `Unavailable` if two nodes
    /// cannot keep one of those, or one of their parts.
    pub async fn put_manifest(
        &self,
        repository: &str,
        tags: &[String],
        manifest: &ManifestRecord,
    ) -> Result<(), ContentError> {
        let tags: BTreeSet<&str> = tags.iter().map(String::as_str).collect();
        validate_manifest(repository, &tags, manifest)?;
        if !manifest.is_mirrored {
            Box::pin(require_copies(self, repository, manifest)).await?;
        }
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let reader = self.reader().await?;
            if manifest.is_mirrored && self.is_put_recently(&reader, repository, &tags, manifest).await? {
                return Ok(());
            }
            let change = manifest_change(&reader, repository, &tags, manifest).await?;
            if self.apply(change).await? {
                return Ok(());
            }
        }
        Err(contended())
    }

    /// Restarts the retention of a mirrored tag if it names this manifest. It never moves or creates the tag.
    pub async fn renew_tag(&self, repository: &str, tag: &str, manifest: &ManifestRecord) -> Result<(), ContentError> {
        let tags = BTreeSet::from([tag]);
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let reader = self.reader().await?;
            let [slot] = reader.get([keys::tag(repository, tag)]).await?;
            let has_moved = slot.tag() != Some(manifest.blob.digest);
            if has_moved || self.is_put_recently(&reader, repository, &tags, manifest).await? {
                return Ok(());
            }
            let mut change = manifest_change(&reader, repository, &tags, manifest).await?;
            change.expect(slot.key, slot.revision);
            if self.apply(change).await? {
                return Ok(());
            }
        }
        Err(contended())
    }

    /// Returns true if a mirrored manifest and its tags are recorded, and no mark is older than the collector allows for.
    async fn is_put_recently(
        &self,
        reader: &RecordReader<'_>,
        repository: &str,
        tags: &BTreeSet<&str>,
        manifest: &ManifestRecord,
    ) -> Result<bool, ContentError> {
        let digest = manifest.blob.digest;
        let wanted = [
            keys::manifest(repository, digest),
            keys::blob(manifest.blob.address),
            keys::clock(),
        ];
        let [stored, blob, clock] = reader.get(wanted).await?;
        let tags: Vec<Bytes> = tags.iter().map(|tag| keys::tag(repository, tag)).collect();
        let tags = reader.slots(tags).await?;
        let slack_ms = self.retention_ms() / u64::from(RETENTION_PARTS);
        let is_recent = |slot: &RecordSlot| {
            let mark = slot.life.unused_since_ms;
            mark.is_none_or(|since_ms| clock.latest_time_ms() <= since_ms.saturating_add(slack_ms))
        };
        Ok(stored.manifest() == Some(manifest)
            && is_recent(&stored)
            && blob.life.kept_until_ms.is_none()
            && tags.iter().all(|tag| tag.tag() == Some(digest) && is_recent(tag)))
    }

    /// Returns a manifest.
    pub async fn manifest(
        &self,
        repository: &str,
        reference: &ImageReference,
    ) -> Result<Option<ManifestRecord>, ContentError> {
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let reader = self.reader().await?;
            let digest = match reference {
                ImageReference::Digest(digest) => Some(*digest),
                ImageReference::Tag(tag) => reader.get([keys::tag(repository, tag)]).await?[0].tag(),
            };
            let Some(digest) = digest else { return Ok(None) };
            let [stored] = reader.get([keys::manifest(repository, digest)]).await?;
            // Between two reads at the leader, a tag can move and its former manifest can be deleted.
            if stored.exists() || matches!(reference, ImageReference::Digest(_)) {
                return Ok(stored.manifest().cloned());
            }
        }
        Err(contended())
    }

    /// Deletes a tag, or a manifest with its tags. Returns false if there was none.
    pub async fn delete_manifest(&self, repository: &str, reference: &ImageReference) -> Result<bool, ContentError> {
        let digest = match reference {
            ImageReference::Tag(tag) => return self.delete_record(keys::tag(repository, tag)).await,
            ImageReference::Digest(digest) => *digest,
        };
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let reader = self.reader().await?;
            // Each new tag writes the manifest too, so its revision stands for the tags that the scan has missed.
            let [stored] = reader.get([keys::manifest(repository, digest)]).await?;
            if !stored.exists() {
                return Ok(false);
            }
            let tags = tags_of(&reader, repository, digest).await?;
            let is_whole = tags.len() < MANIFEST_PARTS_MAX;
            let mut change = ContentChange::default();
            tags.iter().for_each(|tag| change.delete(tag));
            if is_whole {
                change.delete(&stored);
            }
            if self.apply(change).await? && is_whole {
                return Ok(true);
            }
        }
        Err(contended())
    }

    /// Returns at most `limit` tags after `after`, in the order of their bytes; none if there is no such repository.
    pub async fn tags(&self, repository: &str, after: &str, limit: usize) -> Result<Option<Vec<String>>, ContentError> {
        let queries = [
            page_of(keys::tags(repository), Some(keys::tag(repository, after)), limit.max(1)),
            page_of(keys::manifests(repository), None, 1),
            page_of(keys::links(repository), None, 1),
        ];
        let ranges = self.reader().await?.ranges(queries.map(without_values).into()).await?;
        let exists = ranges.iter().any(|range| !range.is_empty());
        let tags = ranges.iter().take(1).flatten().take(limit);
        Ok(exists.then(|| tags.map(|entry| keys::last_part(&entry.key).to_owned()).collect()))
    }

    /// Returns at most `limit` repositories with a manifest after `after`, in the order of their bytes.
    pub async fn repositories(&self, after: &str, limit: usize) -> Result<Vec<String>, ContentError> {
        let (reader, mut repositories) = (self.reader().await?, Vec::<String>::new());
        while repositories.len() < limit {
            let last = repositories.last().map_or(after, String::as_str);
            let behind = KeyRange::Prefix(keys::manifests(last)).interval().end;
            let next = reader.range(without_values(page_of(keys::of("manifest/"), behind, 1)));
            let Some(entry) = next.await?.pop() else { break };
            repositories.push(keys::repository_of(&entry.key).to_owned());
        }
        Ok(repositories)
    }

    /// Returns the manifests whose subject is `digest`.
    pub async fn referrers(&self, repository: &str, digest: ImageDigest) -> Result<Vec<ManifestRecord>, ContentError> {
        let reader = self.reader().await?;
        let listed = page_of(keys::referrers(repository, digest), None, REFERRERS_MAX);
        let mut referrers = Vec::new();
        for page in reader.range(listed).await?.chunks(MANIFESTS_PAGE) {
            let digests = page.iter().filter_map(|entry| keys::last_part(&entry.key).parse().ok());
            let wanted: Vec<Bytes> = digests.map(|digest| keys::manifest(repository, digest)).collect();
            let slots = reader.slots(wanted).await?;
            referrers.extend(slots.iter().filter_map(RecordSlot::manifest).cloned());
        }
        Ok(referrers)
    }

    /// Deletes one record. Returns false if there was none.
    pub(super) async fn delete_record(&self, key: Bytes) -> Result<bool, ContentError> {
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let [slot] = self.reader().await?.get([key.clone()]).await?;
            if !slot.exists() {
                return Ok(false);
            }
            let mut change = ContentChange::default();
            change.delete(&slot);
            if self.apply(change).await? {
                return Ok(true);
            }
        }
        Err(contended())
    }
}

fn without_values(query: RangeQuery) -> RangeQuery {
    RangeQuery {
        keys_only: true,
        ..query
    }
}

fn validate_name(name: &str) -> Result<(), ContentError> {
    match name.is_empty() || name.contains(char::is_control) {
        true => Err(ContentError::new(
            ErrorKind::Invalid,
            format!("{name:?} is not a valid repository name or tag"),
        )),
        false => Ok(()),
    }
}

fn validate_manifest(repository: &str, tags: &BTreeSet<&str>, manifest: &ManifestRecord) -> Result<(), ContentError> {
    validate_name(repository)?;
    tags.iter().copied().try_for_each(validate_name)?;
    if manifest.blobs.len() + manifest.manifests.len() > MANIFEST_PARTS_MAX || tags.len() > MANIFEST_TAGS_MAX {
        let message = format!(
            "a manifest can reference at most {MANIFEST_PARTS_MAX} layers and manifests, and get {MANIFEST_TAGS_MAX} \
             tags at once"
        );
        return Err(ContentError::new(ErrorKind::Invalid, message));
    }
    Ok(())
}

/// Returns the keys of the links and manifests that a manifest names, each once.
pub(super) fn parts_of(repository: &str, manifest: &ManifestRecord) -> Vec<Bytes> {
    let links = manifest.blobs.iter().map(|digest| keys::link(repository, *digest));
    let manifests = manifest.manifests.iter();
    let manifests = manifests.map(|digest| keys::manifest(repository, *digest));
    links.chain(manifests).collect::<BTreeSet<_>>().into_iter().collect()
}

async fn manifest_change(
    reader: &RecordReader<'_>,
    repository: &str,
    tags: &BTreeSet<&str>,
    manifest: &ManifestRecord,
) -> Result<ContentChange, ContentError> {
    let BlobInfo { address, digest, .. } = manifest.blob;
    let wanted = [
        keys::manifest(repository, digest),
        keys::manifest(repository, manifest.subject.unwrap_or(digest)),
        keys::blob(address),
        keys::clock(),
    ];
    let [stored, subject, blob, clock] = reader.get(wanted).await?;
    blob.blob().ok_or_else(|| no_blob(address))?;
    let mut change = ContentChange::default();
    change.refer_to(&blob);
    for part in reader.slots(parts_of(repository, manifest)).await? {
        if part.exists() {
            change.refer_to(&part);
        } else if !manifest.is_mirrored {
            let missing = keys::last_part(&part.key);
            let message = format!("the repository {repository} lacks {missing}: push it before the manifest");
            return Err(ContentError::new(ErrorKind::NotFound, message));
        }
    }
    // Without a tag it waits for the rest of its push: an index, or its subject.
    let is_complete = manifest.is_mirrored || !tags.is_empty() || manifest.subject.is_some() && subject.exists();
    let life = match is_complete {
        true => RecordLife::default(),
        false => RecordLife::of_push(&clock),
    };
    change.put(&stored, life, RecordBody::Manifest(Box::new(manifest.clone())));
    if let Some(subject) = manifest.subject {
        change.push(TxnOp::put(keys::referrer(repository, subject, digest), Bytes::new()));
    }
    for tag in tags {
        let key = keys::tag(repository, tag);
        change.push(put_record(key, RecordLife::default(), RecordBody::Tag(digest)));
    }
    Ok(change)
}

/// Returns the tags of a manifest, or as many as one transaction can delete.
async fn tags_of(
    reader: &RecordReader<'_>,
    repository: &str,
    digest: ImageDigest,
) -> Result<Vec<RecordSlot>, ContentError> {
    let (mut tags, mut after) = (Vec::new(), None);
    while tags.len() < MANIFEST_PARTS_MAX {
        let page = page_of(keys::tags(repository), after, RECORDS_PAGE);
        let page = reader.range(page).await?;
        for entry in &page {
            tags.extend(Some(RecordSlot::of(entry)?).filter(|tag| tag.tag() == Some(digest)));
        }
        if page.len() < RECORDS_PAGE {
            break;
        }
        after = page.last().map(|entry| entry.key.clone());
    }
    Ok(tags)
}
