//! Looks up the digests of the tags that jobs name in the cluster's registry.

use std::io;

use async_trait::async_trait;
use revoada_content::{ContentService, ImageReference};
use revoada_core::image_name::RegistryAndPath;
use revoada_jobs::{LoopbackRegistry, PushedTags, RegistryNames};

use super::image_names::needed;

/// The cluster's own repositories.
pub(super) struct RegistryTags {
    pub content: ContentService,
    /// The port of the registry on this machine.
    pub port: Option<u16>,
}

#[async_trait]
impl PushedTags for RegistryTags {
    async fn digest_of(&self, image: &str) -> io::Result<Option<String>> {
        let name = image.split_once("://").map_or(image, |(_, name)| name);
        let registry = RegistryAndPath::split(name).registry;
        let upstreams = self.content.strategy().upstream_registries();
        let is_pushed = |repository: &str| {
            let first = repository.split('/').next().unwrap_or_default();
            LoopbackRegistry::is_name(registry, self.port) && upstreams.iter().all(|one| one.prefix() != first)
        };
        let Some(image) = needed(image, &upstreams).filter(|image| is_pushed(&image.repository)) else {
            return Ok(None);
        };
        if !matches!(image.reference, ImageReference::Tag(_)) {
            return Ok(None);
        }
        let record = self.content.manifest(&image.repository, &image.reference).await;
        Ok(record
            .map_err(io::Error::other)?
            .map(|record| record.blob.digest.to_string()))
    }

    fn names(&self) -> RegistryNames {
        let upstreams = self.content.strategy().upstream_registries();
        RegistryNames {
            port: self.port,
            mirror_prefixes: upstreams.iter().map(|upstream| upstream.prefix()).collect(),
        }
    }
}
