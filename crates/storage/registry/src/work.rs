//! Decides which manifests and blobs an untrusted node may pull.
//!
//! The node gets whatever the images of its work lead to, by the records of the cluster. A tag may move while the node pulls, so
//! the manifests that it was given for a tag count too, for a while. Rejected: whole repositories, whose other tags may belong to
//! work with other secrets.

use std::collections::{BTreeSet, VecDeque};

use revoada_content::{ImageDigest, ImageReference};

use crate::RegistryError;
use crate::audience::UntrustedWork;
use crate::limits::WORK_MANIFESTS_MAX;
use crate::route::{RepositoryRoute, image_name};
use crate::state::RegistryState;

impl RegistryState {
    /// Returns an error unless a manifest or a blob belongs to an image of the node's work.
    pub async fn require_needed(
        &self,
        work: UntrustedWork<'_>,
        repository: &str,
        route: &RepositoryRoute<'_>,
    ) -> Result<(), RegistryError> {
        let images = work.images.iter().filter(|image| image.repository == repository);
        let mut roots = self.served_tags.of(work, repository);
        roots.extend(images.map(|image| image.reference.clone()));
        let wanted = match route {
            RepositoryRoute::Manifest(reference) if roots.contains(reference) => return Ok(()),
            RepositoryRoute::Manifest(reference) => reference.clone(),
            RepositoryRoute::Blob(digest) => ImageReference::Digest(*digest),
            _ => return Err(work.refusal("serves only pulls")),
        };
        let is_blob = matches!(route, RepositoryRoute::Blob(_));
        if let ImageReference::Digest(digest) = wanted
            && self.leads_to(repository, roots, digest, is_blob).await?
        {
            return Ok(());
        }
        let name = image_name(repository, &wanted);
        Err(work.refusal(&format!("serves only the images of its own workloads, not {name}")))
    }

    /// Returns true if a blob, or else a manifest, is reachable from `roots`.
    async fn leads_to(
        &self,
        repository: &str,
        roots: Vec<ImageReference>,
        digest: ImageDigest,
        is_blob: bool,
    ) -> Result<bool, RegistryError> {
        let (mut pending, mut seen) = (VecDeque::from(roots), BTreeSet::new());
        for _ in 0..WORK_MANIFESTS_MAX {
            let Some(reference) = pending.pop_front() else { break };
            // A mirrored index lacks the platforms that nobody has pulled.
            let Some(record) = self.content.manifest(repository, &reference).await? else {
                continue;
            };
            let is_found = match is_blob {
                true => record.blobs.contains(&digest),
                false => record.blob.digest == digest || record.manifests.contains(&digest),
            };
            if is_found {
                return Ok(true);
            }
            let children = record.manifests.into_iter().filter(|child| seen.insert(*child));
            pending.extend(
                children
                    .take(WORK_MANIFESTS_MAX - pending.len().min(WORK_MANIFESTS_MAX))
                    .map(ImageReference::Digest),
            );
        }
        Ok(false)
    }
}
