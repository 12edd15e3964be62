//! The content that only this cluster has, for backups: pushed images and pinned files.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::limits::{MANIFEST_TAGS_MAX, MANIFESTS_PAGE};
use super::reader::{RecordReader, page_of};
use super::record::RecordSlot;
use super::{ContentService, keys};
use crate::{BlobInfo, ContentError, ImageDigest, ManifestRecord};

/// A pushed manifest or a pinned file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentItem {
    /// Its records.
    pub kind: ContentItemKind,
    /// Its own bytes, and then the configuration and the layers of a manifest.
    pub blobs: Vec<BlobInfo>,
}

/// The records of a [`ContentItem`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ContentItemKind {
    /// A manifest or an index.
    Manifest {
        /// Its repository.
        repository: String,
        /// Its tags.
        tags: Vec<String>,
        /// Its record.
        record: Box<ManifestRecord>,
    },
    /// A file with these names.
    File(Vec<String>),
}

impl ContentItem {
    /// Names it for a message.
    pub fn describe(&self) -> String {
        match &self.kind {
            ContentItemKind::Manifest {
                repository,
                tags,
                record,
            } => match tags.first() {
                Some(tag) => format!("the image {repository}:{tag}"),
                None => format!("the image {repository}@{}", record.blob.digest),
            },
            ContentItemKind::File(names) => match (names.last(), self.blobs.first()) {
                (None, Some(blob)) => format!("the file {}", blob.address),
                (name, _) => format!("the file {}", name.map_or("", String::as_str)),
            },
        }
    }
}

async fn records_of(reader: &RecordReader<'_>, prefix: Bytes) -> Result<Vec<RecordSlot>, ContentError> {
    let mut slots: Vec<RecordSlot> = Vec::new();
    loop {
        let after = slots.last().map(|slot| slot.key.clone());
        let page = reader.range(page_of(prefix.clone(), after, MANIFESTS_PAGE)).await?;
        for entry in &page {
            slots.push(RecordSlot::of(entry)?);
        }
        if page.len() < MANIFESTS_PAGE {
            return Ok(slots);
        }
    }
}

impl ContentService {
    /// Lists the pushed manifests and the pinned files. An index comes after its manifests, and is left out if the cluster
    /// lacks one of them.
    pub fn inventory(&self) -> BoxFuture<'_, Result<Vec<ContentItem>, ContentError>> {
        Box::pin(async move {
            let reader = self.reader().await?;
            let mut tags: BTreeMap<(String, ImageDigest), Vec<String>> = BTreeMap::new();
            for slot in records_of(&reader, keys::of("tag/")).await? {
                if let Some(digest) = slot.tag() {
                    let of_manifest = tags.entry((keys::repository_of(&slot.key).to_owned(), digest));
                    of_manifest.or_default().push(keys::last_part(&slot.key).to_owned());
                }
            }
            let mut waiting = Vec::new();
            for slot in records_of(&reader, keys::of("manifest/")).await? {
                let pushed = slot.manifest().filter(|record| !record.is_mirrored);
                waiting.extend(pushed.map(|record| (keys::repository_of(&slot.key).to_owned(), record.clone())));
            }
            let (mut items, mut listed) = (Vec::new(), BTreeSet::new());
            loop {
                let is_ready = |(repository, record): &mut (String, ManifestRecord)| {
                    let mut parts = record.manifests.iter();
                    parts.all(|part| listed.contains(&(repository.clone(), *part)))
                };
                let ready: Vec<_> = waiting.extract_if(.., is_ready).collect();
                if ready.is_empty() {
                    break;
                }
                for (repository, record) in ready {
                    let links = record
                        .blobs
                        .iter()
                        .map(|digest| keys::link(&repository, *digest))
                        .collect();
                    let links = reader.slots(links).await?;
                    let layers: Option<Vec<_>> = links.iter().map(RecordSlot::link).collect();
                    // A user can delete a layer from a repository.
                    let Some(layers) = layers else { continue };
                    let name = (repository.clone(), record.blob.digest);
                    items.push(ContentItem {
                        blobs: [record.blob].into_iter().chain(layers).collect(),
                        kind: ContentItemKind::Manifest {
                            repository,
                            tags: tags.remove(&name).unwrap_or_default(),
                            record: Box::new(record),
                        },
                    });
                    listed.insert(name);
                }
            }
            for slot in records_of(&reader, keys::files("")).await? {
                items.extend(slot.file().filter(|file| file.is_pinned).map(|file| ContentItem {
                    kind: ContentItemKind::File(file.names.clone()),
                    blobs: vec![file.blob],
                }));
            }
            Ok(items)
        })
    }

    /// Records an item of an inventory, whose blobs are committed.
    pub fn restore_item<'a>(&'a self, item: &'a ContentItem) -> BoxFuture<'a, Result<(), ContentError>> {
        Box::pin(async move {
            let Some((own, layers)) = item.blobs.split_first() else {
                return Ok(());
            };
            match &item.kind {
                ContentItemKind::Manifest {
                    repository,
                    tags,
                    record,
                } => {
                    for layer in layers {
                        self.link(repository, layer).await?;
                    }
                    let mut parts = tags.chunks(MANIFEST_TAGS_MAX);
                    self.put_manifest(repository, parts.next().unwrap_or_default(), record)
                        .await?;
                    for part in parts {
                        self.put_manifest(repository, part, record).await?;
                    }
                }
                ContentItemKind::File(names) => {
                    self.add_file(*own, None, true).await?;
                    for name in names {
                        self.add_file(*own, Some(name), true).await?;
                    }
                }
            }
            Ok(())
        })
    }
}
