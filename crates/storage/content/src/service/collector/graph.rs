//! Reads all records of one revision as a graph of references.

use std::collections::BTreeSet;

use bytes::Bytes;
use revoada_core::keyspace::{KeyEntry, KeyRange, KeyspaceView, RangeQuery};

use super::plan::{GraphRecord, RecordNeed};
use crate::service::files::KeptFiles;
use crate::service::images::parts_of;
use crate::service::keys;
use crate::service::reader::read_view;
use crate::service::record::{RecordBody, RecordSlot};
use crate::{ContentAddress, ContentError, ContentLosses, ImageReference, NeededImage};

/// The records that can be collected, in the order of their keys.
pub struct RecordGraph {
    pub entries: Vec<KeyEntry>,
    pub records: Vec<GraphRecord>,
}

impl RecordGraph {
    /// Reads the graph; `needed` is none if the images of the work are not known. It computes for long.
    ///
    /// # Errors
    /// A record cannot be read, so its references are not known.
    pub fn read(view: &KeyspaceView, needed: Option<&[NeededImage]>) -> Result<Self, ContentError> {
        let kinds = ["blob/", "file/", "link/", "manifest/", "tag/"];
        let queries = kinds.map(|kind| RangeQuery::of(KeyRange::Prefix(keys::of(kind))));
        let entries: Vec<KeyEntry> = read_view(view, &queries)?.into_iter().flatten().collect();
        let mut graph = Self {
            records: vec![GraphRecord::default(); entries.len()],
            entries,
        };
        let mut mirrored = BTreeSet::new();
        // From the end, so that the manifests of a repository come before its links.
        for index in (0..graph.entries.len()).rev() {
            graph.add(index, needed.is_some(), &mut mirrored)?;
        }
        graph.add_tags_as_roots();
        for image in needed.unwrap_or_default() {
            let key = match &image.reference {
                ImageReference::Tag(tag) => keys::tag(&image.repository, tag),
                ImageReference::Digest(digest) => keys::manifest(&image.repository, *digest),
            };
            graph.need(&key);
        }
        for (record, _) in keys::KEEPERS {
            graph.add_kept(view, record);
        }
        Ok(graph)
    }

    /// Returns the files and the pushed tags that lead to one of the `lost` blobs.
    pub fn losses(&self, lost: &BTreeSet<ContentAddress>) -> ContentLosses {
        let mut users: Vec<Vec<usize>> = vec![Vec::new(); self.records.len()];
        for (index, record) in self.records.iter().enumerate() {
            for part in &record.parts {
                users[*part].push(index);
            }
        }
        let blobs = lost.iter().filter_map(|address| self.find(&keys::blob(*address)));
        let mut pending: Vec<usize> = blobs.collect();
        let mut affected = BTreeSet::new();
        while let Some(index) = pending.pop() {
            affected.insert(index);
            pending.append(&mut users[index]);
        }
        let (files, tags, mut losses) = (keys::files(""), keys::of("tag/"), ContentLosses::default());
        for index in affected {
            let key = &self.entries[index].key;
            let name = keys::last_part(key);
            if key.starts_with(&files) {
                losses.files.extend(name.parse::<ContentAddress>().ok());
            } else if key.starts_with(&tags) && !self.records[index].is_mirrored {
                losses.images.push(format!("{}:{name}", keys::repository_of(key)));
            }
        }
        losses
    }

    fn find(&self, key: &Bytes) -> Option<usize> {
        self.entries.binary_search_by(|entry| entry.key.cmp(key)).ok()
    }

    fn need(&mut self, key: &Bytes) {
        if let Some(index) = self.find(key) {
            self.records[index].need = RecordNeed::Needed;
        }
    }

    /// Adds the references of one record. `mirrored` collects the repositories with a mirrored manifest.
    fn add(&mut self, index: usize, knows_needs: bool, mirrored: &mut BTreeSet<String>) -> Result<(), ContentError> {
        let slot = RecordSlot::of(&self.entries[index])?;
        let repository = keys::repository_of(&slot.key);
        let of_image = match knows_needs {
            true => RecordNeed::None,
            false => RecordNeed::Unknown,
        };
        let (need, is_mirrored, parts) = match &slot.body {
            Some(RecordBody::Tag(digest)) => (of_image, false, vec![keys::manifest(repository, *digest)]),
            Some(RecordBody::Manifest(manifest)) => {
                if manifest.is_mirrored {
                    mirrored.insert(repository.to_owned());
                }
                let subject = manifest.subject.map(|subject| keys::manifest(repository, subject));
                if let Some(subject) = subject.and_then(|key| self.find(&key)) {
                    self.records[subject].referrers.push(index);
                }
                let mut parts = parts_of(repository, manifest);
                parts.push(keys::blob(manifest.blob.address));
                (of_image, manifest.is_mirrored, parts)
            }
            Some(RecordBody::Link(blob)) => (of_image, mirrored.contains(repository), vec![keys::blob(blob.address)]),
            Some(RecordBody::File(file)) if file.is_pinned => {
                (RecordNeed::Needed, false, vec![keys::blob(file.blob.address)])
            }
            Some(RecordBody::File(file)) => (RecordNeed::None, false, vec![keys::blob(file.blob.address)]),
            Some(RecordBody::Blob(_) | RecordBody::ClockMs(_)) | None => (RecordNeed::None, false, Vec::new()),
        };
        self.records[index] = GraphRecord {
            life: slot.life,
            need,
            is_mirrored,
            parts: parts.iter().filter_map(|key| self.find(key)).collect(),
            referrers: std::mem::take(&mut self.records[index].referrers),
        };
        Ok(())
    }

    /// A tag is a root, unless its manifest is mirrored.
    fn add_tags_as_roots(&mut self) {
        let tags = keys::of("tag/");
        for index in self.entries.partition_point(|entry| entry.key < tags)..self.entries.len() {
            let manifest = self.records[index].parts.first();
            match manifest.is_some_and(|manifest| self.records[*manifest].is_mirrored) {
                true => self.records[index].is_mirrored = true,
                false => self.records[index].need = RecordNeed::Needed,
            }
        }
    }

    fn add_kept(&mut self, view: &KeyspaceView, record: &str) {
        let Some(stored) = view.get(&keys::side(record)) else {
            return;
        };
        let Ok(KeptFiles { keeps }) = serde_json::from_slice(&stored.value) else {
            // It may keep any blob or file.
            let images = keys::of("link/");
            let end = self.entries.partition_point(|entry| entry.key < images);
            for record in &mut self.records[..end] {
                record.need = record.need.max(RecordNeed::Unknown);
            }
            return;
        };
        for address in keeps {
            self.need(&keys::file(address));
            self.need(&keys::blob(address));
        }
    }
}
