//! The messages of the native API, for both transports: JSON over HTTP, and CBOR in frames.
//!
//! Server and client share these types on both transports, so they cannot diverge. Responses have the fields of the
//! command line's JSON output, so a command prints what it received. Rejected: a schema compiler, for two dozen types
//! in one language.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use revoada_core::limits::APPLY_DOCUMENTS_MAX;
use revoada_core::resource::{ResourceFormat, ResourceRef};
use revoada_store::WatchEvent;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

pub use crate::applied::AppliedResource;
use crate::changed_by::ChangedBy;

/// The header that carries the revision of an answer whose body is a document.
pub const REVISION_HEADER: &str = "revoada-revision";
/// The header that carries the revision at which the document's resource was created.
pub const CREATE_REVISION_HEADER: &str = "revoada-create-revision";
/// The header that carries how often the document's resource was changed.
pub const VERSION_HEADER: &str = "revoada-version";
/// The name of the framed protocol in `Upgrade` headers.
pub const FRAMES_PROTOCOL: &str = "revoada-frames/1";

/// A document with the resources to apply: one, or several if the format allows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// Its format; none to detect it from the bytes.
    pub format: Option<ResourceFormat>,
    /// The content, unchanged.
    pub document: Bytes,
    /// The namespace for resources in it that have none.
    pub default_namespace: Option<String>,
}

/// A request to apply documents. All of them are parsed before the first resource is applied.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplyDocuments {
    /// The documents, in the order in which they are applied.
    #[serde(deserialize_with = "bounded_documents")]
    pub documents: Vec<Document>,
    /// Apply only if the resource was last changed at this revision; 0: must not exist. Only with one resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_revision: Option<u64>,
    /// Return what would happen, and change nothing.
    #[serde(default, skip_serializing_if = "is_false")]
    pub dry_run: bool,
}

/// The result of an apply: `apply -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AppliedDocuments {
    /// One for each resource, in input order.
    pub results: Vec<AppliedResource>,
}

/// The address of a resource, in which the group may be omitted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Target {
    /// The group; none when the caller knows only the kind, which then has to be unambiguous.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The kind, exactly as written.
    pub kind: String,
    /// The namespace; empty for a resource that has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// The name.
    pub name: String,
}

impl From<ResourceRef> for Target {
    fn from(
        ResourceRef {
            group,
            kind,
            namespace,
            name,
        }: ResourceRef,
    ) -> Self {
        Self {
            group: Some(group),
            kind,
            namespace,
            name,
        }
    }
}

/// Reads one resource.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GetResource {
    /// Which.
    pub target: Target,
    /// At which revision; none for the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Read the state of this node, which may be stale.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stale: bool,
    /// The format of the answer; none for the one that it is stored in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<ResourceFormat>,
}

/// One resource, rendered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GotResource {
    /// The format of the document.
    pub format: ResourceFormat,
    /// The document.
    pub document: Bytes,
    /// The revision that created it.
    pub create_revision: u64,
    /// The revision of its last change.
    pub revision: u64,
    /// Number of changes since its creation, which counts as 1.
    pub version: u64,
    /// The author and the time of its last change, if they were recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<ChangedBy>,
}

/// Deletes one resource.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeleteResource {
    /// Which.
    pub target: Target,
    /// Delete only if it was last changed at this revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_revision: Option<u64>,
}

/// The result of a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedResource {
    /// The revision that deleted it.
    pub revision: u64,
}

/// Reads one page of resources.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListResources {
    /// The group; empty for the core group, none for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The kind, exactly as written; empty for all.
    pub kind: String,
    /// The namespace; none for all, empty for resources that name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// A label selector; none for any labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// At most so many items.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// The token from the page before, to continue behind it. All other fields must be as they were for that page.
    #[serde(default, rename = "continue", skip_serializing_if = "Option::is_none")]
    pub continue_token: Option<String>,
    /// At which revision; none for the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Read the state of this node, which may be stale.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stale: bool,
}

/// One page of a list: `list -o json`, and where the next page starts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ListedResources<Item = serde_json::Value> {
    /// The revision at which all pages are served.
    pub revision: u64,
    /// The resources, as JSON, in the order of group, kind, namespace, name.
    pub items: Vec<Item>,
    /// The token for the next page; none on the last.
    #[serde(default, rename = "continue", skip_serializing_if = "Option::is_none")]
    pub continue_token: Option<String>,
    /// Number of items behind this page, where known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining: Option<u64>,
    /// The last change of each item, in their order, if the request asked for authors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<Option<ChangedBy>>,
}

/// The kinds of which a cluster has resources.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListedKinds {
    /// The kinds, sorted.
    pub items: Vec<ListedKind>,
}

/// One kind of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedKind {
    /// Its group; empty for the core group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// Its name, as resources have it.
    pub kind: String,
}

/// A request to watch resources.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WatchResources {
    /// The group; empty for the core group, none for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The kind, exactly as written.
    pub kind: String,
    /// The namespace; none for all, empty for resources that name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The name; none for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// A label selector; none for any labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// Resume after this revision; none to begin with the existing resources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
}

/// The type of a line in a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LineType {
    /// A resource was created, or now matches the watch.
    Added,
    /// A resource changed.
    Modified,
    /// A resource was deleted, or no longer matches the watch; the object is its previous state.
    Deleted,
    /// All events up to this revision were sent.
    Bookmark,
    /// Events were missed: start again without a revision. Always the last line.
    Reset,
    /// The watch failed; `error` says why. Always the last line.
    Error,
}

impl LineType {
    /// Returns the type of the line for `event`.
    pub const fn of(event: &WatchEvent) -> Self {
        match event {
            WatchEvent::Added(_) => Self::Added,
            WatchEvent::Modified(_) => Self::Modified,
            WatchEvent::Deleted { .. } => Self::Deleted,
            WatchEvent::Bookmark { .. } => Self::Bookmark,
            WatchEvent::Reset { .. } => Self::Reset,
        }
    }
}

/// One line of a watch: `watch -o json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WatchLine<Object = serde_json::Value> {
    /// The type of the event.
    #[serde(rename = "type")]
    pub line_type: LineType,
    /// The revision at which it happened; 0 in an `error` line.
    pub revision: u64,
    /// The resource as JSON; none in lines that are about no resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<Object>,
    /// The error that ended the watch, in an `error` line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<crate::Failure>,
}

/// An operator's request to recover the cluster without a majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoverRequest {
    /// The reason, which is recorded in the chain.
    pub reason: String,
}

/// The result of restoring a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredSnapshot {
    /// The revision now.
    pub revision: u64,
    /// The number of resources now.
    pub entries: u64,
}

/// The result of a successful request without data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Done {}

/// The nodes of a cluster, as in its status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The trusted nodes, sorted by name.
    pub nodes: Vec<revoada_store::admin::NodeStatus>,
    /// The untrusted nodes, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub untrusted: Vec<revoada_store::admin::untrusted::UntrustedNodeStatus>,
}

/// The chain's heads, by node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainHeads {
    /// One for each node that is known.
    pub items: Vec<revoada_store::admin::ChainHead>,
}

fn is_false(value: &bool) -> bool {
    !*value
}

/// Reads the documents of a request. Of too many, only as many are kept as it takes to notice.
fn bounded_documents<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Document>, D::Error> {
    struct BoundedDocuments;
    impl<'de> de::Visitor<'de> for BoundedDocuments {
        type Value = Vec<Document>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of documents")
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
            let mut documents = Vec::new();
            while documents.len() <= APPLY_DOCUMENTS_MAX {
                match items.next_element()? {
                    Some(document) => documents.push(document),
                    None => return Ok(documents),
                }
            }
            while let Some(de::IgnoredAny) = items.next_element()? {}
            Ok(documents)
        }
    }
    deserializer.deserialize_seq(BoundedDocuments)
}

/// The serialized form of a document: text on text transports, or base64 for the native format.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TextDocument<Text> {
    #[serde(default = "Option::default", skip_serializing_if = "Option::is_none")]
    format: Option<ResourceFormat>,
    document: Text,
    #[serde(default = "Option::default", skip_serializing_if = "Option::is_none")]
    default_namespace: Option<String>,
}

impl Serialize for Document {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            format,
            document,
            default_namespace,
        } = self;
        let (format, default_namespace) = (*format, default_namespace.clone());
        if !serializer.is_human_readable() {
            return TextDocument {
                format,
                document,
                default_namespace,
            }
            .serialize(serializer);
        }
        let document = match format {
            Some(ResourceFormat::Native) => BASE64.encode(document),
            Some(ResourceFormat::Yaml | ResourceFormat::Json | ResourceFormat::Hcl) | None => {
                std::str::from_utf8(document)
                    .map_err(|_| serde::ser::Error::custom("the document is not UTF-8"))?
                    .to_owned()
            }
        };
        TextDocument {
            format,
            document,
            default_namespace,
        }
        .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            let TextDocument {
                format,
                document,
                default_namespace,
            } = TextDocument::<Bytes>::deserialize(deserializer)?;
            return Ok(Self {
                format,
                document,
                default_namespace,
            });
        }
        let TextDocument {
            format,
            document,
            default_namespace,
        } = TextDocument::<String>::deserialize(deserializer)?;
        let document = match format {
            Some(ResourceFormat::Native) => BASE64
                .decode(document)
                .map_err(|error| de::Error::custom(format_args!("a native document is base64 in JSON: {error}")))?
                .into(),
            Some(ResourceFormat::Yaml | ResourceFormat::Json | ResourceFormat::Hcl) | None => document.into(),
        };
        Ok(Self {
            format,
            document,
            default_namespace,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_of_every_format_travel_unchanged_as_json_and_as_cbor() {
        let of = |format, document: &'static [u8]| Document {
            format,
            document: Bytes::from_static(document),
            default_namespace: Some("home".to_owned()),
        };
        let request = ApplyDocuments {
            documents: vec![
                of(Some(ResourceFormat::Native), b"\x00\xff\xfe"),
                of(Some(ResourceFormat::Yaml), "kind: A # \u{e9}\n".as_bytes()),
                of(Some(ResourceFormat::Json), b"{}"),
                of(Some(ResourceFormat::Hcl), b"a = 1"),
                of(None, b"---"),
            ],
            if_revision: Some(0),
            dry_run: true,
        };
        let json = serde_json::to_vec(&request).unwrap();
        assert_eq!(serde_json::from_slice::<ApplyDocuments>(&json).unwrap(), request);
        let cbor = cbor4ii::serde::to_vec(Vec::new(), &request).unwrap();
        assert_eq!(cbor4ii::serde::from_slice::<ApplyDocuments>(&cbor).unwrap(), request);
    }
}
