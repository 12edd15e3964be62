//! The result of applying one resource, which both responses and errors report.

use revoada_core::resource::ResourceRef;
use revoada_store::{ApplyAction, ApplyResult};
use serde::{Deserialize, Serialize};

/// The result of applying one resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedResource {
    /// Its group; empty for the core group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// Its kind.
    pub kind: String,
    /// Its namespace; empty for a resource that has none.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The action that was taken.
    pub action: ApplyAction,
    /// The revision of its last change.
    pub revision: u64,
}

impl From<&ApplyResult> for AppliedResource {
    fn from(applied: &ApplyResult) -> Self {
        let ResourceRef {
            group,
            kind,
            namespace,
            name,
        } = applied.reference.clone();
        Self {
            group,
            kind,
            namespace,
            name,
            action: applied.action,
            revision: applied.revision,
        }
    }
}
