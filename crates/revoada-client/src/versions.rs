//! The messages and calls for the authors and the last versions of resources.

use hyper::Method;
use hyper::header::{HeaderMap, HeaderValue};
use revoada_core::resource::ResourceRef;
use revoada_core::versions::{ContentDifferences, VersionAction};
use serde::{Deserialize, Serialize};

use crate::error::ClientError;
use crate::http::{Client, OutgoingRequest};
use crate::message::{AppliedResource, Target};
use crate::path::{PathBuilder, escape, unescape};

/// The header that carries the author of a document's last change, percent-encoded.
pub const AUTHOR_HEADER: &str = "revoada-changed-by";
/// The header that carries the time of a document's last change, in RFC 3339.
pub const TIME_HEADER: &str = "revoada-changed-at";

/// The author and the time of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedBy {
    /// The user.
    pub author: String,
    /// The time in RFC 3339, by the clock of the node that took the request.
    pub time: String,
}

impl ChangedBy {
    /// Adds the headers of an answer.
    pub fn add_to(&self, headers: &mut HeaderMap) {
        let mut author = String::new();
        escape(&mut author, &self.author);
        if let (Ok(author), Ok(time)) = (HeaderValue::try_from(author), HeaderValue::try_from(&self.time)) {
            headers.insert(AUTHOR_HEADER, author);
            headers.insert(TIME_HEADER, time);
        }
    }

    pub(crate) fn of_headers(headers: &HeaderMap) -> Option<Self> {
        Some(Self {
            author: unescape(headers.get(AUTHOR_HEADER)?.to_str().ok()?)?,
            time: headers.get(TIME_HEADER)?.to_str().ok()?.to_owned(),
        })
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_author_passes_through_headers_as_text() {
        let changed = ChangedBy {
            author: "zoë %41\r\nx: \u{1b}[2J".to_owned(),
            time: "2025-11-24T16:00:00.000Z".to_owned(),
        };
        let mut headers = HeaderMap::new();
        assert_eq!(ChangedBy::of_headers(&headers), None);
        changed.add_to(&mut headers);
        assert_eq!(ChangedBy::of_headers(&headers), Some(changed));
    }
}
