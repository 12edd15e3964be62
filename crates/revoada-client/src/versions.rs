//! The messages and calls for the authors and the last versions of resources.

use hyper::Method;
use revoada_core::resource::ResourceRef;
use revoada_core::versions::{ContentDifferences, VersionAction};
use serde::{Deserialize, Serialize};

pub use crate::changed_by::{AUTHOR_HEADER, ChangedBy, TIME_HEADER};
use crate::error::ClientError;
use crate::http::{Client, OutgoingRequest};
use crate::message::{AppliedResource, Target};
use crate::path::PathBuilder;

/// One change of a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedVersion {
    /// Its revision; 0 for a deletion that was not recorded.
    pub revision: u64,
    /// Its effect.
    pub action: VersionAction,
    /// The user; none if the change was not recorded.
    pub author: Option<String>,
    /// The time in RFC 3339; none if the change was not recorded.
    pub time: Option<String>,
    /// The differences from the version before; none if a content for them is not kept.
    pub differences: Option<ContentDifferences>,
}

/// The last versions of a resource: `history KIND/NAME -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedVersions {
    /// The resource.
    pub resource: ResourceRef,
    /// Oldest first; the last one is the present state.
    pub items: Vec<ListedVersion>,
}

/// A request to return a resource to its version before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoChange {
    /// The resource.
    pub target: Target,
    /// Undo only if the last change, which may be a deletion, has this revision.
    pub if_revision: Option<u64>,
    /// Return what would happen, and change nothing.
    pub dry_run: bool,
}

/// The result of an undo: `undo -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoneChange {
    /// The resource.
    pub resource: ResourceRef,
    /// The revision of the change that is undone.
    pub undone_revision: u64,
    /// The author and the time of that change, if they were recorded.
    pub changed: Option<ChangedBy>,
    /// The revision of the version that the resource returns to.
    pub restored_revision: u64,
    /// The differences that the undo makes.
    pub differences: ContentDifferences,
    /// The result of the write; none in a dry run.
    pub applied: Option<AppliedResource>,
}

fn path(target: &Target, last_segment: Option<&str>) -> PathBuilder {
    let path = PathBuilder::new("/v1/versions")
        .segment(&target.kind)
        .segment(&target.name);
    let path = last_segment.into_iter().fold(path, PathBuilder::segment);
    path.parameter("group", target.group.as_ref()).parameter(
        "namespace",
        Some(&target.namespace).filter(|namespace| !namespace.is_empty()),
    )
}

impl Client {
    /// Reads the last versions of a resource, which may be deleted. The values of a Secret are masked.
    pub async fn versions(&self, target: &Target) -> Result<ListedVersions, ClientError> {
        self.json(self.read(path(target, None).build())).await
    }

    /// Returns a resource to its version before.
    pub async fn undo(&self, request: &UndoChange) -> Result<UndoneChange, ClientError> {
        let path = path(&request.target, Some("undo"))
            .parameter("if_revision", request.if_revision)
            .flag("dry_run", request.dry_run);
        self.json(OutgoingRequest {
            mutation: !request.dry_run,
            ..self.change(Method::POST, path.build())
        })
        .await
    }
}
