//! State that survives the process: the applied resources, the range of issued revisions, and the last status of
//! completed Pods.
//!
//! systemd and the container engine keep what runs, and neither keeps a manifest. So manifests are stored in a folder
//! of this backend, by the code of the folder backend. Revisions are those of the mirror, which counts every change of
//! a status: storing each of them would cost a sync, so an upper limit far ahead is stored instead, and a new process
//! starts above it. Rejected: manifests in the comments of unit files; every user of the machine can read those, and
//! Secrets have no unit.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use revoada_core::keyspace::{KeyRange, RangeQuery};
use revoada_core::limits::RESTORE_REVISION_MAX;
use revoada_core::resource::{RESOURCE_PREFIX, Resource, ResourceRef, content_digest, key, parse_key, stored};
use revoada_store::{
    ApplyRequest, FolderBackend, FolderConfig, Keyspace as _, OpenFolderError, StoreBackend as _, StoreError,
};
use revoada_system::durable_file::{self, FileReaders};
use serde_json::{Value, json};

use crate::limits::CONTAINERS_REVISIONS_AHEAD;

/// Store of the backend, in one folder.
pub(crate) struct ManifestStore {
    resources: FolderBackend,
    limit: RevisionLimit,
    ends: PathBuf,
}

/// A resource as it was applied, and the revision of its creation, which is unique.
pub(crate) struct StoredManifest {
    pub(crate) resource: Resource,
    pub(crate) created: u64,
}

impl StoredManifest {
    /// Returns the resource's UID, which changes each time that it is created.
    pub(crate) fn uid(&self) -> String {
        let digest = content_digest(&json!([self.resource.reference.to_string(), self.created])).to_string();
        let hex: String = digest.chars().filter(char::is_ascii_hexdigit).collect();
        let part = |from: usize, to: usize| hex.get(from..to).unwrap_or_default().to_owned();
        // Version 8 of RFC 9562 is for custom formats.
        format!(
            "{}-{}-8{}-8{}-{}",
            part(0, 8),
            part(8, 12),
            part(12, 15),
            part(15, 18),
            part(18, 30)
        )
    }
}

impl ManifestStore {
    /// Opens the folder `state`, and creates it if necessary. Blocks while it reads.
    pub(crate) fn open(state: &Path) -> Result<Self, OpenFolderError> {
        let failed = |did| {
            move |source| OpenFolderError::File {
                path: state.to_owned(),
                did,
                source,
            }
        };
        let ends = state.join("ends");
        durable_file::create_folder(&ends, FileReaders::Everyone).map_err(failed("made"))?;
        let only_ours = <fs::Permissions as std::os::unix::fs::PermissionsExt>::from_mode(0o700);
        fs::set_permissions(state, only_ours).map_err(failed("made private"))?;
        let resources = FolderBackend::open(&FolderConfig {
            path: state.join("resources"),
        })?;
        let limit = RevisionLimit::read(state.join("revision")).map_err(failed("read"))?;
        Ok(Self { resources, limit, ends })
    }

    /// Returns a resource as it was applied.
    pub(crate) fn get(&self, reference: &ResourceRef) -> Option<StoredManifest> {
        let view = self.resources.keyspace().view_at_hand();
        let query = RangeQuery::of(KeyRange::One(key(reference)));
        // The newest revision of a keyspace is always readable.
        let entry = view.range(&query).ok()?.entries.into_iter().next()?;
        Some(StoredManifest {
            resource: stored::decode(&entry.version.value, reference).ok()?,
            created: entry.version.create_revision,
        })
    }

    /// Returns all resources as they were applied.
    pub(crate) fn all(&self) -> Vec<StoredManifest> {
        let view = self.resources.keyspace().view_at_hand();
        let all = view.range(&RangeQuery::of(KeyRange::Prefix(RESOURCE_PREFIX.into())));
        let entries = all.map(|range| range.entries).unwrap_or_default();
        let kept = entries.into_iter().filter_map(|entry| {
            let reference = parse_key(&entry.key)?;
            Some(StoredManifest {
                resource: stored::decode(&entry.version.value, &reference).ok()?,
                created: entry.version.create_revision,
            })
        });
        kept.collect()
    }

    /// Stores a resource; it is durable when this returns.
    pub(crate) async fn put(&self, resource: &Resource) -> Result<(), StoreError> {
        self.resources.apply(ApplyRequest::one(resource.clone())).await?;
        Ok(())
    }

    /// Deletes a resource.
    pub(crate) async fn delete(&self, reference: &ResourceRef) -> Result<(), StoreError> {
        match self.resources.delete(reference, None).await {
            Ok(_) | Err(StoreError::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the lowest revision that was never issued.
    pub(crate) fn first_revision(&self) -> u64 {
        *self.limit.written.lock() + 1
    }

    /// Reserves all revisions up to this one.
    pub(crate) fn reach(&self, revision: u64) -> io::Result<()> {
        self.limit.reach(revision)
    }

    /// Returns the last status of a completed Pod.
    pub(crate) fn end(&self, pod: &str) -> Option<Value> {
        serde_json::from_slice(&fs::read(self.ends.join(pod)).ok()?).ok()
    }

    /// Stores the last status of a Pod, so that it does not run again after a reboot; `None` removes it.
    pub(crate) fn keep_end(&self, pod: &str, status: Option<&Value>) -> io::Result<()> {
        let path = self.ends.join(pod);
        match status {
            Some(status) => durable_file::write(&path, status.to_string().as_bytes(), FileReaders::Everyone),
            None => match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            },
        }
    }
}

/// Upper limit of the revisions that were ever issued.
struct RevisionLimit {
    path: PathBuf,
    written: Mutex<u64>,
}

impl RevisionLimit {
    fn read(path: PathBuf) -> io::Result<Self> {
        let written = match fs::read_to_string(&path) {
            Ok(text) => text.trim().parse().map_err(|_| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("{} does not contain a number", path.display()),
                )
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        Ok(Self {
            path,
            written: Mutex::new(written),
        })
    }

    fn reach(&self, revision: u64) -> io::Result<()> {
        let mut written = self.written.lock();
        if revision > *written {
            let ahead = revision.saturating_add(CONTAINERS_REVISIONS_AHEAD);
            // The next process starts above the limit, and needs revisions of its own.
            if ahead.saturating_add(CONTAINERS_REVISIONS_AHEAD) >= RESTORE_REVISION_MAX {
                let why = format!("revision {revision} is too high: it leaves too few for later changes");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
            }
            durable_file::write(&self.path, ahead.to_string().as_bytes(), FileReaders::Everyone)?;
            *written = ahead;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_revision_is_handed_out_twice_over_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("state");
        let store = ManifestStore::open(&state).unwrap();
        let first = store.first_revision();
        store.reach(first + 10).unwrap();
        drop(store);
        assert!(ManifestStore::open(&state).unwrap().first_revision() > first + 10);
    }

    #[test]
    fn a_revision_that_leaves_none_above_it_is_refused_and_not_written_down() {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("state");
        let store = ManifestStore::open(&state).unwrap();
        for revision in [RESTORE_REVISION_MAX - 1, RESTORE_REVISION_MAX, u64::MAX] {
            let refused = store.reach(revision).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::InvalidInput);
        }
        drop(store);
        assert_eq!(ManifestStore::open(&state).unwrap().first_revision(), 1);
    }

    #[test]
    fn the_files_that_outlive_a_process_are_pinned() {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("state");
        fs::create_dir_all(state.join("ends")).unwrap();
        fs::write(state.join("revision"), "300").unwrap();
        fs::write(state.join("ends/web"), r#"{"phase":"Succeeded"}"#).unwrap();
        let store = ManifestStore::open(&state).unwrap();
        assert_eq!(store.first_revision(), 301);
        assert_eq!(store.end("web"), Some(json!({"phase": "Succeeded"})));

        store.reach(400).unwrap();
        let reached = (400 + CONTAINERS_REVISIONS_AHEAD).to_string();
        assert_eq!(fs::read_to_string(state.join("revision")).unwrap(), reached);
        store.keep_end("db", Some(&json!({"phase": "Failed"}))).unwrap();
        assert_eq!(
            fs::read_to_string(state.join("ends/db")).unwrap(),
            r#"{"phase":"Failed"}"#
        );
    }

    /// With another UID, every running Pod would appear as a new one.
    #[test]
    fn the_identity_of_a_pod_is_pinned() {
        let document = r#"{"kind": "Pod", "metadata": {"name": "web", "namespace": "prod"}}"#;
        let format = revoada_core::resource::ResourceFormat::Json;
        let resource = Resource::parse(document.into(), format).unwrap();
        assert_eq!(
            StoredManifest { resource, created: 300 }.uid(),
            "d5b7a85a-3423-8724-8ef6-192ffb86117f"
        );
    }
}
