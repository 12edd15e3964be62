//! The authors and the last versions of resources.
//!
//! The cluster's replicated state keeps them for every backend (`revoada_core::versions`). A write to the cluster's own
//! keyspace carries its author, so both are committed together. A write to another backend is reported afterwards.
//! Rejected: annotations in the documents, which `get` returns byte for byte, and which their author could forge.

mod history;
mod reporting;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use revoada_core::access::AccessSubject;
use revoada_core::resource::{ResourceRef, key};
use revoada_core::timestamp::Timestamp;
use revoada_core::versions::{Authorship, RecordedVersion};

use crate::backend::StoreBackend;
use crate::error::StoreError;

pub use crate::version_log::{ResourceAuthor, VersionLog};
pub use history::{ResourceHistory, ResourceVersion, UndoPlan};
use reporting::ReportingBackend;

/// Returns the time of a change in RFC 3339.
pub fn time_of(by: &Authorship) -> String {
    Timestamp::from_ms(by.time_ms).rfc3339_millis()
}

/// A backend that records who changes its resources. It checks no permissions.
#[async_trait]
pub trait ResourceVersions: Send + Sync {
    /// Returns the backend whose changes are recorded as those of `author`. `subject` is the same caller as it was
    /// authenticated, for a backend that needs a permission beyond that for the resource.
    fn backend_of(&self, author: &Arc<str>, subject: AccessSubject<'_>) -> Arc<dyn StoreBackend>;

    /// Returns the author of a resource that was read at `revision`, by the state at hand. It calls `fingerprint` only if
    /// the revision does not identify the version.
    fn author_of(
        &self,
        _reference: &ResourceRef,
        _revision: u64,
        _fingerprint: &dyn Fn() -> u64,
    ) -> Option<Authorship> {
        None
    }

    /// Waits until the state at hand has every change that was recorded before the call.
    ///
    /// # Errors
    /// `Unavailable`; `Invalid` if the cluster records no versions.
    async fn confirm(&self) -> Result<(), StoreError> {
        Err(StoreError::invalid("this node records no versions of resources"))
    }

    /// Returns the recorded versions of a resource, oldest first, by the state at hand.
    fn versions_of(&self, _reference: &ResourceRef) -> Vec<RecordedVersion> {
        Vec::new()
    }

    /// Returns the resources with versions whose address is `reference` but for the group, in the order of their groups.
    fn in_any_group(&self, _reference: &ResourceRef) -> Vec<ResourceRef> {
        Vec::new()
    }
}

/// The place where a backend stores its resources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResourceHome {
    /// The keyspace of the cluster that records the versions.
    Keyspace,
    /// Another store, the same for all nodes.
    Shared,
    /// A store that belongs to the machine of the node with this name.
    Machine(Arc<str>),
}

impl ResourceHome {
    /// Returns the key of a resource's trail.
    fn key(&self, reference: &ResourceRef) -> Option<Bytes> {
        reference.check().ok()?;
        Some(match self {
            Self::Keyspace | Self::Shared => key(reference),
            Self::Machine(node) => [&key(reference), node.as_bytes()].concat().into(),
        })
    }
}

/// A backend whose versions a cluster records.
pub struct ClusterVersions {
    /// The backend.
    pub store: Arc<dyn StoreBackend>,
    /// The place of its resources.
    pub home: ResourceHome,
    /// The cluster.
    pub log: Arc<dyn VersionLog>,
}

#[async_trait]
impl ResourceVersions for ClusterVersions {
    fn backend_of(&self, author: &Arc<str>, _: AccessSubject<'_>) -> Arc<dyn StoreBackend> {
        let author = ResourceAuthor {
            name: Arc::clone(author),
            log: Arc::clone(&self.log),
        };
        if self.home == ResourceHome::Keyspace
            && let Some(authored) = self.store.authored_by(&author)
        {
            return authored;
        }
        Arc::new(ReportingBackend {
            inner: Arc::clone(&self.store),
            home: self.home.clone(),
            author,
        })
    }

    fn author_of(&self, reference: &ResourceRef, revision: u64, fingerprint: &dyn Fn() -> u64) -> Option<Authorship> {
        let key = self.home.key(reference)?;
        let look_up = |fingerprint: &mut dyn FnMut() -> u64| {
            let mut found = None;
            self.log
                .look(&mut |trails| found = trails.author_of(&key, revision, &mut *fingerprint));
            found
        };
        // A fingerprint is rarely needed, and takes too long to keep writers waiting.
        let mut needs_fingerprint = false;
        let found = look_up(&mut || {
            needs_fingerprint = true;
            0
        });
        if !needs_fingerprint {
            return found;
        }
        let fingerprint = fingerprint();
        look_up(&mut || fingerprint)
    }

    async fn confirm(&self) -> Result<(), StoreError> {
        Ok(self.log.confirm().await?)
    }

    fn versions_of(&self, reference: &ResourceRef) -> Vec<RecordedVersion> {
        let mut versions = Vec::new();
        if let Some(key) = self.home.key(reference) {
            self.log.look(&mut |trails| versions = trails.versions_of(&key));
        }
        versions
    }

    fn in_any_group(&self, reference: &ResourceRef) -> Vec<ResourceRef> {
        let mut found = Vec::new();
        self.log.look(&mut |trails| {
            let in_group = |group| ResourceRef {
                group,
                ..reference.clone()
            };
            let has_trail = |one: &ResourceRef| self.home.key(one).is_some_and(|key| trails.has(&key));
            found = trails.groups().into_iter().map(in_group).filter(has_trail).collect();
        });
        found
    }
}
