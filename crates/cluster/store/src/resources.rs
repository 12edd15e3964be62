//! Resources as a store returns and selects them.
//!
//! Errors and watches contain these types. Rejected: defining them beside the trait of backends, which imports both.

use revoada_core::resource::{Resource, ResourceRef};
use serde::{Deserialize, Serialize};

/// Effect of an apply on one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApplyAction {
    /// The resource did not exist.
    Created,
    /// The content has changed.
    Updated,
    /// The content was the same already, in whatever format; the stored document stays as it was. A document of the
    /// native format is unchanged only if it is the same byte for byte.
    Unchanged,
}

impl ApplyAction {
    /// The name used in every output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Updated => "updated",
            Self::Unchanged => "unchanged",
        }
    }
}

/// Result of an apply for one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyResult {
    /// The resource.
    pub reference: ResourceRef,
    /// Effect of the apply.
    pub action: ApplyAction,
    /// The revision of the resource's last change: of this apply, or of an earlier one if it is unchanged. In a dry run
    /// that would change something, the store's revision at that time.
    pub revision: u64,
}

/// A resource as it is stored.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredResource {
    /// The resource.
    pub resource: Resource,
    /// The revision that created it (this time, if it was deleted before).
    pub create_revision: u64,
    /// The revision of its last change.
    pub revision: u64,
    /// Number of changes since it was created; the creation itself is 1.
    pub version: u64,
}

/// Filter for kinds of resources, in lists and watches.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct KindFilter {
    /// The group: empty for the core group, none for any.
    pub group: Option<String>,
    /// The kind, exactly as written; none for any.
    pub kind: Option<String>,
}

impl KindFilter {
    /// Every kind.
    pub const ANY: Self = Self {
        group: None,
        kind: None,
    };

    /// Exactly this kind of this group.
    pub fn of(group: impl Into<String>, kind: impl Into<String>) -> Self {
        Self {
            group: Some(group.into()),
            kind: Some(kind.into()),
        }
    }

    /// This kind, in whichever group.
    pub fn named(kind: impl Into<String>) -> Self {
        Self {
            group: None,
            kind: Some(kind.into()),
        }
    }

    /// Returns true if `reference` passes the filter.
    pub fn matches(&self, reference: &ResourceRef) -> bool {
        self.group.as_ref().is_none_or(|group| *group == reference.group)
            && self.kind.as_ref().is_none_or(|kind| *kind == reference.kind)
    }
}
