//! Mirrors manifests, and follows upstream's tags.
//!
//! A node that has moved or removed a tag asks upstream once more, so the last writer corrects a tag that a race has set back.
//! Rejected: the time of each lookup in the tag, which trusts the nodes' clocks.

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use hyper::header::CONTENT_TYPE;
use revoada_content::{ContentError, ImageDigest, ImageReference, ManifestRecord};

use super::access::{UpstreamAudience, UpstreamGrant};
use super::client::{UpstreamResource, digest_of};
use super::failure::UpstreamError;
use super::limits::{LONG_WAIT, SHORT_WAIT, TAG_LOOKUPS_MAX};
use super::{MirrorPull, MirroredManifest};
use crate::RegistryError;
use crate::manifest::{self, MANIFEST_BYTES_MAX, ParsedManifest};

/// A manifest for a client.
struct FoundManifest {
    manifest: MirroredManifest,
    /// Its record, if the cluster has its bytes.
    record: Option<ManifestRecord>,
}

/// The result of one lookup of a tag.
struct TagLookup {
    answer: Result<MirroredManifest, RegistryError>,
    /// It has changed the cluster's tag.
    has_written: bool,
}

impl MirrorPull {
    pub async fn manifest_by_tag(&self, tag: &str) -> Result<MirroredManifest, RegistryError> {
        let mut lookups = 0;
        loop {
            let lookup = Box::pin(self.look_up(tag)).await;
            lookups += 1;
            if !lookup.has_written || lookups == TAG_LOOKUPS_MAX {
                return lookup.answer;
            }
        }
    }

    pub async fn manifest_by_digest(&self, digest: ImageDigest) -> Result<MirroredManifest, RegistryError> {
        let resource = UpstreamResource::Manifest(digest);
        let stored = self.stored_manifest(&ImageReference::Digest(digest)).await;
        if let Ok(Some(mut found)) = stored {
            self.authorize(resource, digest).await?;
            self.keep_manifest(&mut found, &[]).await;
            return Ok(found.manifest);
        }
        let failed = |error| self.failed(resource, &error);
        let audience = self.ask(resource, LONG_WAIT).await.map_err(failed)?.audience;
        let mut found = self
            .fetch_manifest(resource, audience, LONG_WAIT)
            .await
            .map_err(failed)?;
        if stored.is_ok() && self.admit(audience, digest).await {
            self.keep_manifest(&mut found, &[]).await;
        }
        Ok(found.manifest)
    }

    async fn look_up(&self, tag: &str) -> TagLookup {
        let (resource, reference) = (UpstreamResource::Tag(tag), ImageReference::Tag(tag.to_owned()));
        let known = self.stored_manifest(&reference).await;
        // Without a quorum, each further request to the cluster would only wait in vain.
        let (has_cluster, known) = (known.is_ok(), known.unwrap_or_default());
        let wait = if known.is_some() { SHORT_WAIT } else { LONG_WAIT };
        let current = async {
            let grant = self.ask(resource, wait).await?;
            let found = self.tagged_manifest(tag, &grant, has_cluster, wait).await?;
            Ok::<_, UpstreamError>((found, grant.audience))
        };
        let mut has_written = false;
        let answer = match (current.await, known) {
            (Ok((mut found, audience)), _) => {
                let digest = found.manifest.digest;
                if has_cluster && self.admit(audience, digest).await {
                    // Another node may have moved the tag while upstream answered.
                    let before = self.node.content.manifest(&self.name, &reference).await;
                    let moves = before
                        .unwrap_or_default()
                        .is_none_or(|before| before.blob.digest != digest);
                    has_written = self.keep_manifest(&mut found, &[tag.to_owned()]).await && moves;
                }
                Ok(found.manifest)
            }
            (Err(error), Some(known)) if error.is_outage() => self.instead(tag, known, &error).await,
            (Err(error), known) => {
                // A caller from whom upstream merely hides the tag must not remove it.
                if let (UpstreamError::Missing, Some(known)) = (&error, known)
                    && self.was_allowed(known.manifest.digest).await
                {
                    has_written = self.node.content.delete_manifest(&self.name, &reference).await == Ok(true);
                }
                Err(self.failed(resource, &error))
            }
        };
        TagLookup { answer, has_written }
    }

    /// Returns the manifest that upstream has named for a tag, from the cluster if possible.
    async fn tagged_manifest(
        &self,
        tag: &str,
        grant: &UpstreamGrant,
        has_cluster: bool,
        wait: Duration,
    ) -> Result<FoundManifest, UpstreamError> {
        if let Some(digest) = grant.head.digest {
            if has_cluster && let Ok(Some(found)) = self.stored_manifest(&ImageReference::Digest(digest)).await {
                return Ok(found);
            }
            match self
                .fetch_manifest(UpstreamResource::Manifest(digest), grant.audience, wait)
                .await
            {
                // The tag has just moved on.
                Err(UpstreamError::Missing) => {}
                fetched => return fetched,
            }
        }
        self.fetch_manifest(UpstreamResource::Tag(tag), grant.audience, wait)
            .await
    }

    /// Answers with the newest known manifest of a tag while upstream is down, and restarts the tag's retention.
    async fn instead(
        &self,
        tag: &str,
        known: FoundManifest,
        error: &UpstreamError,
    ) -> Result<MirroredManifest, RegistryError> {
        let (resource, reference) = (UpstreamResource::Tag(tag), ImageReference::Tag(tag.to_owned()));
        // A node that reaches upstream may have moved or removed the tag while this one waited.
        let Some(known) = self.stored_manifest(&reference).await.unwrap_or(Some(known)) else {
            return Err(self.failed(resource, error));
        };
        let digest = known.manifest.digest;
        if !self.was_allowed(digest).await {
            return Err(self.unconfirmed(resource, error));
        }
        if let Some(record) = &known.record
            && let Err(error) = Box::pin(self.node.content.renew_tag(&self.name, tag, record)).await
        {
            tracing::warn!("cannot restart the retention of {}:{tag}: {error}", self.name);
        }
        let (registry, title) = (&self.repository.upstream.name, self.title(resource));
        tracing::warn!("{registry} is down ({error}): serving the newest known {title}, which is {digest}");
        Ok(known.manifest)
    }

    /// Returns a manifest of the cluster; none if its bytes are lost, so that it is fetched again.
    async fn stored_manifest(&self, reference: &ImageReference) -> Result<Option<FoundManifest>, ContentError> {
        let content = &self.node.content;
        let Some(record) = content.manifest(&self.name, reference).await? else {
            return Ok(None);
        };
        let read = async {
            let pieces = content.read(&record.blob, 0..record.blob.size_bytes).await?;
            pieces.try_collect::<Vec<Bytes>>().await
        };
        let pieces = read.await.ok().filter(|_| record.is_mirrored);
        Ok(pieces.map(|pieces| FoundManifest {
            manifest: MirroredManifest {
                digest: record.blob.digest,
                media_type: record.media_type.clone(),
                bytes: pieces.concat().into(),
            },
            record: Some(record),
        }))
    }

    /// Fetches a manifest, and verifies it by the digest of the request, or else by that of the answer.
    async fn fetch_manifest(
        &self,
        resource: UpstreamResource<'_>,
        audience: UpstreamAudience,
        wait: Duration,
    ) -> Result<FoundManifest, UpstreamError> {
        let get = |audience| Box::pin(self.node.client.get(self.request(resource, audience, wait)));
        let is_public = audience == UpstreamAudience::Everybody;
        let answer = match (get(audience).await, resource) {
            // An account has its own rate limit, and upstream has confirmed that this digest is public.
            (Err(UpstreamError::Limited), UpstreamResource::Manifest(_)) if is_public && self.credentials.is_some() => {
                let answer = get(UpstreamAudience::Login).await;
                answer.map_err(|_| UpstreamError::Limited)?
            }
            (answer, _) => answer?,
        };
        let expected = match resource {
            UpstreamResource::Manifest(digest) => Some(digest),
            _ => digest_of(&answer),
        };
        let content_type = answer.header(CONTENT_TYPE.as_str()).map(str::to_owned);
        let bytes = answer.bytes(MANIFEST_BYTES_MAX, wait).await?;
        Ok(FoundManifest {
            manifest: verified(bytes, content_type.as_deref(), expected).await?,
            record: None,
        })
    }

    /// Stores a manifest or restarts its retention, and points these tags at it. Returns false if the cluster cannot; the pull
    /// continues then.
    async fn keep_manifest(&self, found: &mut FoundManifest, tags: &[String]) -> bool {
        let (content, manifest) = (&self.node.content, &found.manifest);
        let kept = async {
            let mut record = match found.record.take() {
                Some(record) => record,
                None => {
                    let (bytes, media_type) = (manifest.bytes.clone(), Some(manifest.media_type.as_str()));
                    manifest::store(content, bytes, media_type, Some(manifest.digest)).await?
                }
            };
            record.is_mirrored = true;
            Ok::<_, RegistryError>(content.put_manifest(&self.name, tags, &record).await?)
        };
        let kept = Box::pin(kept).await;
        if let Err(error) = &kept {
            tracing::warn!("serving {}@{} without storing it: {error}", self.name, manifest.digest);
        }
        kept.is_ok()
    }
}

async fn verified(
    bytes: Bytes,
    content_type: Option<&str>,
    expected: Option<ImageDigest>,
) -> Result<MirroredManifest, UpstreamError> {
    let hashed = bytes.clone();
    let digest = tokio::task::spawn_blocking(move || ImageDigest::of(&hashed)).await;
    let digest = digest.map_err(|error| UpstreamError::down(&error))?;
    if let Some(expected) = expected.filter(|expected| *expected != digest) {
        let reason = format!("the manifest has the digest {digest} instead of {expected}");
        return Err(UpstreamError::Unusable(reason));
    }
    let parsed = ParsedManifest::parse(bytes.clone(), content_type).await;
    let parsed = parsed.map_err(|error| UpstreamError::Unusable(error.message))?;
    Ok(MirroredManifest {
        digest,
        media_type: parsed.media_type.to_owned(),
        bytes,
    })
}
