//! Sends an image to the cluster, without the layers that it has.
//!
//! A registry names a layer by its compressed bytes, and an image's configuration by its plain ones. The other images of the
//! repository pair the two names, so a layer of theirs is not even compressed again, whichever program pushed it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use revoada::client::{Client, ClientError};
use revoada_content::ImageDigest;
use revoada_core::access::AccessVerb;
use revoada_core::error::ErrorKind;
use revoada_core::text::{byte_size, counted};
use revoada_system::task;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::archive::{CompressedLayer, FileSection, ImageArchive};
use super::engine::LocalEngine;
use super::name::ClusterImageName;
use crate::commands::resources::content::add::read_in_thread;
use crate::commands::resources::content::progress_bar;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The most tags of a repository whose layers are looked at.
const COMPARED_TAGS_MAX: usize = 8;
/// The attempts of a push, each of which continues with the first layer that is missing.
const ATTEMPTS: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The media types of a manifest, a configuration and a layer in gzip. podman obeys an image's `HEALTHCHECK` only with Docker's.
const DOCKER_TYPES: [&str; 3] = [
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.container.image.v1+json",
    "application/vnd.docker.image.rootfs.diff.tar.gzip",
];
/// The same of OCI, which alone has zstd.
const OCI_TYPES: [&str; 3] = [
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.oci.image.layer.v1.tar+gzip",
];
const ZSTD_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+zstd";

/// The result of a push.
#[derive(Debug, Serialize)]
pub struct PushedImage {
    /// The name by which jobs run it.
    pub image: String,
    /// The digest of its manifest.
    pub digest: String,
    pub layers: u64,
    /// The number and the size of the layers that the cluster lacked.
    pub layers_sent: u64,
    pub bytes_sent: u64,
}

impl PushedImage {
    /// Returns a line for people.
    pub fn describe(&self) -> String {
        let (layers, size) = (counted(self.layers, "layer", "layers"), byte_size(self.bytes_sent));
        format!("pushed {}: sent {} of {layers}, {size}", self.image, self.layers_sent)
    }
}

/// A layer in a manifest.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LayerDescriptor {
    media_type: String,
    digest: ImageDigest,
    size: u64,
}

/// Returns the digests of an image's plain layers.
fn diff_ids(config: &[u8]) -> Vec<ImageDigest> {
    let config: Value = serde_json::from_slice(config).unwrap_or_default();
    Vec::deserialize(&config["rootfs"]["diff_ids"]).unwrap_or_default()
}

/// Copies an image of the engine to the cluster.
pub async fn push(
    context: &CommandContext,
    engine: &LocalEngine,
    local_name: &str,
    target: &ClusterImageName,
) -> Result<PushedImage, CliError> {
    // A cluster that does not answer is reported before the export, which may take minutes.
    context.find().await?;
    let file = engine.save(local_name).await?;
    let archive = task::blocking(move || ImageArchive::read(file))
        .await
        .map_err(|error| {
            let message = format!("cannot read the archive of {local_name} that {} wrote", engine.name());
            CliError::because(ErrorKind::Unsupported, message, &error)
        })?;
    let mut pushed = PushedImage {
        image: target.to_string(),
        digest: String::new(),
        layers: archive.layers.len() as u64,
        layers_sent: 0,
        bytes_sent: 0,
    };
    let mut attempt = 1;
    loop {
        let outcome = async { send(&context.find().await?.client, &archive, target, &mut pushed).await }.await;
        match outcome {
            Ok(()) => return Ok(pushed),
            Err(error)
                if attempt < ATTEMPTS && matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown) =>
            {
                attempt += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(explained(error, target)),
        }
    }
}

fn explained(error: CliError, target: &ClusterImageName) -> CliError {
    if error.kind() == ErrorKind::NotFound && error.failure.message.starts_with("there is no route") {
        return CliError::new(
            ErrorKind::Unsupported,
            "this node does not accept images through its API",
        )
        .hint("a member of `revoada etcd` has no registry");
    }
    let failed = CliError::new(error.kind(), format!("cannot push {target}"));
    let failed = match error.kind() {
        ErrorKind::Denied => {
            failed.hint("the first part of a name such as team/shop is its namespace, and else `default`")
        }
        _ => failed,
    };
    failed.with_causes_of(error)
}

async fn send(
    client: &Client,
    archive: &ImageArchive,
    target: &ClusterImageName,
    pushed: &mut PushedImage,
) -> Result<(), CliError> {
    let repository = &*target.repository;
    // The configuration goes first, so that a refusal comes before any layer is compressed.
    let (config, config_digest) = (
        Bytes::from(archive.config.clone()),
        ImageDigest::of(&archive.config).to_string(),
    );
    if !client.has_image_blob(repository, &config_digest).await? {
        let chunks = stream::iter([Ok(config)]).boxed();
        client.push_image_blob(repository, &config_digest, chunks).await?;
    }
    let (plain, mut layers) = (diff_ids(&archive.config), Vec::new());
    let known = known_layers(client, target).await;
    for (position, layer) in archive.layers.iter().enumerate() {
        layers.push(match plain.get(position).and_then(|digest| known.get(digest)) {
            Some(known) if client.has_image_blob(repository, &known.digest.to_string()).await? => known.clone(),
            _ => send_layer(client, repository, layer.clone(), pushed).await?,
        });
    }
    let has_zstd = layers.iter().any(|layer| layer.media_type == ZSTD_TYPE);
    let [manifest_type, config_type, gzip_type] = if has_zstd { OCI_TYPES } else { DOCKER_TYPES };
    let listed = |layer: &LayerDescriptor| {
        let media_type = if layer.media_type == ZSTD_TYPE {
            ZSTD_TYPE
        } else {
            gzip_type
        };
        json!({"mediaType": media_type, "digest": layer.digest, "size": layer.size})
    };
    let manifest = json!({
        "schemaVersion": 2, "mediaType": manifest_type,
        "config": {"mediaType": config_type, "digest": config_digest, "size": archive.config.len()},
        "layers": layers.iter().map(listed).collect::<Value>(),
    });
    let manifest = Bytes::from(manifest.to_string());
    pushed.digest = ImageDigest::of(&manifest).to_string();
    Ok(client.push_image_manifest(repository, &target.tag, manifest).await?)
}

async fn send_layer(
    client: &Client,
    repository: &str,
    layer: FileSection,
    pushed: &mut PushedImage,
) -> Result<LayerDescriptor, CliError> {
    let compressed = task::blocking(move || layer.compressed()).await;
    let CompressedLayer { bytes, digest, is_zstd } = compressed.map_err(|error| CliError::temporary_file(&error))?;
    let (name, size) = (digest.to_string(), bytes.size_bytes);
    if !client.has_image_blob(repository, &name).await? {
        let bar = progress_bar("sending", Some(size));
        let (mut chunks, _) = read_in_thread(Box::new(bytes), bar.clone());
        let chunks = stream::poll_fn(move |context| chunks.poll_recv(context));
        let was_sent = client.push_image_blob(repository, &name, chunks.boxed()).await;
        bar.finish_and_clear();
        if was_sent? {
            pushed.layers_sent += 1;
            pushed.bytes_sent += size;
        }
    }
    let media_type = if is_zstd { ZSTD_TYPE } else { DOCKER_TYPES[2] }.to_owned();
    Ok(LayerDescriptor {
        media_type,
        digest,
        size,
    })
}

/// Returns layers of the repository by the digests of their plain bytes. Those of the target's tag win, so that an unchanged
/// image keeps its digest. It only saves work, so an image that cannot be read is left out.
async fn known_layers(client: &Client, target: &ClusterImageName) -> BTreeMap<ImageDigest, LayerDescriptor> {
    if !client.may(target.permission(AccessVerb::Get)).await {
        return BTreeMap::new();
    }
    let images = client.images().await.unwrap_or_default();
    let own = images
        .iter()
        .rev()
        .filter(|image| image.repository == target.repository);
    let others = own.map(|image| &image.tag).filter(|tag| **tag != target.tag);
    let tags: Vec<&String> = [&target.tag]
        .into_iter()
        .chain(others)
        .take(COMPARED_TAGS_MAX)
        .collect();
    let mut known = BTreeMap::new();
    for tag in tags.into_iter().rev() {
        known.extend(layers_of(client, &target.repository, tag).await.unwrap_or_default());
    }
    known
}

async fn layers_of(
    client: &Client,
    repository: &str,
    tag: &str,
) -> Result<Vec<(ImageDigest, LayerDescriptor)>, ClientError> {
    let manifest: Value = serde_json::from_slice(&client.image_manifest(repository, tag).await?).unwrap_or_default();
    let Some(config) = manifest["config"]["digest"].as_str() else {
        return Ok(Vec::new());
    };
    let plain = diff_ids(&client.image_blob(repository, config).await?);
    let layers = Vec::<LayerDescriptor>::deserialize(&manifest["layers"]).unwrap_or_default();
    let is_usual = |layer: &LayerDescriptor| [DOCKER_TYPES[2], OCI_TYPES[2], ZSTD_TYPE].contains(&&*layer.media_type);
    let is_paired = plain.len() == layers.len();
    let pairs = plain.into_iter().zip(layers);
    Ok(pairs.filter(|(_, layer)| is_paired && is_usual(layer)).collect())
}
