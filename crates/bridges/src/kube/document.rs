//! Conversion of documents for an API server, and of its objects for the mirror.
//!
//! The document is sent as it was applied, without the fields that only the server writes, so that the output of a read
//! can be applied again. Objects are stored as the server's JSON, but without its record of field owners: that is often
//! half of an object, and [`applied`](super::applied) needs only the parts of revoada and of manual edits. Rejected:
//! storing the applied document in an annotation. It doubles each object, and repeats secrets in the output of other
//! tools.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use revoada_core::resource::{ManifestError, Resource, ResourceFormat, ResourceRef};
use revoada_store::{StoreError, StoredResource};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::kinds::KubeKind;

/// Field manager of all applies.
pub const FIELD_MANAGER: &str = "revoada";
/// Label of all resources that were applied through revoada, for searches on the server.
pub const OURS_LABEL: &str = "revoada.dev/applied";

/// Field manager of the manual edits that a restore or a migration has written.
pub(super) const RESTORED_EDITS: &str = "revoada-restored-edits";
/// Field managers of manual edits. `kubectl scale` and `rollout undo` send no name, so the server records the program's.
const EDITING_MANAGERS: [&str; 10] = [
    RESTORED_EDITS,
    "kubectl",
    "kubectl.exe",
    "kubectl-annotate",
    "kubectl-edit",
    "kubectl-label",
    "kubectl-patch",
    "kubectl-replace",
    "kubectl-rollout",
    "kubectl-set",
];

/// Fields of the metadata that only the server writes.
const SERVERS_OWN: [&str; 8] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// A `resourceVersion` that no object ever has, because a server's first write is its second revision. An apply with
/// this version creates a missing object and is refused by an existing one.
const NO_VERSION: &str = "1";

/// A document in the form in which it is sent.
pub(super) struct OutgoingDocument {
    /// API version of the document.
    pub(super) version: String,
    pub(super) body: Vec<u8>,
}

/// Returns the API version in the document, without its group.
pub(super) fn stated_version(resource: &Resource) -> Option<&str> {
    let stated = resource.content.get("apiVersion")?.as_str()?;
    Some(stated.rsplit('/').next().unwrap_or_default())
}

/// Returns the document that applies `resource`. With `expected`, the server accepts it only if that object is
/// unchanged, or if there is none.
pub(super) fn outgoing(
    kind: &KubeKind,
    resource: &Resource,
    expected: Option<Option<&StoredResource>>,
) -> Result<OutgoingDocument, StoreError> {
    let Value::Object(content) = &resource.content else {
        return Err(StoreError::invalid(format_args!(
            "{} is not an object",
            resource.reference
        )));
    };
    let mut content = content.clone();
    let version = stated_version(resource).unwrap_or_else(|| kind.version()).to_owned();
    if !kind.versions().contains(&version) {
        return Err(StoreError::invalid(format_args!(
            "{} has the API version {version}, but the API server supports {} in {}",
            resource.reference,
            kind.kind,
            kind.versions().join(", ")
        )));
    }
    content.insert("apiVersion".to_owned(), kind.api_version(&version).into());

    let mut metadata = match content.remove("metadata") {
        Some(Value::Object(metadata)) => metadata,
        _ => Map::new(),
    };
    SERVERS_OWN.iter().for_each(|field| drop(metadata.remove(*field)));
    metadata.insert("name".to_owned(), resource.reference.name.clone().into());
    if kind.namespaced {
        metadata.insert("namespace".to_owned(), resource.reference.namespace.clone().into());
    }
    match metadata.get_mut("labels") {
        Some(Value::Object(labels)) => drop(labels.insert(OURS_LABEL.to_owned(), "".into())),
        _ => drop(metadata.insert("labels".to_owned(), json!({ OURS_LABEL: "" }))),
    }
    match expected {
        None => {}
        Some(None) => drop(metadata.insert("resourceVersion".to_owned(), NO_VERSION.into())),
        Some(Some(there)) => {
            // With the version alone, the server would create an object again that was deleted meanwhile.
            for field in ["resourceVersion", "uid"] {
                metadata.insert(field.to_owned(), there.resource.content["metadata"][field].clone());
            }
        }
    }
    content.insert("metadata".to_owned(), metadata.into());
    if kind.is("", "Secret") {
        encode_texts(&mut content);
    }
    let body = serde_json::to_vec(&content).map_err(|error| {
        StoreError::invalid_because(format_args!("{} cannot be written", resource.reference), error)
    })?;
    Ok(OutgoingDocument { version, body })
}

/// Moves a Secret's `stringData` into `data`, as the server would. The server never returns `stringData`, but its
/// record of field owners would still list it. Invalid values stay, so that the server refuses them.
fn encode_texts(content: &mut Map<String, Value>) {
    let Some(Value::Object(texts)) = content.get("stringData") else {
        return;
    };
    let texts = texts
        .iter()
        .map(|(name, text)| Some((name.clone(), BASE64.encode(text.as_str()?).into())));
    let Some(texts) = texts.collect::<Option<Map<String, Value>>>() else {
        return;
    };
    match content.get_mut("data") {
        Some(Value::Object(data)) => data.extend(texts),
        None | Some(Value::Null) => drop(content.insert("data".to_owned(), texts.into())),
        Some(_) => return,
    }
    content.remove("stringData");
}

/// Converts an object from the server for the mirror. Items of a list have no `kind`, so it is added.
pub(super) fn seen(kind: &KubeKind, object: Value) -> Result<Resource, ManifestError> {
    let mut content = Map::new();
    // The same order in every case, so that equal objects have equal bytes.
    content.insert("apiVersion".to_owned(), kind.api_version(kind.version()).into());
    content.insert("kind".to_owned(), kind.kind.clone().into());
    if let Value::Object(object) = object {
        content.extend(
            object
                .into_iter()
                .filter(|(field, _)| field != "apiVersion" && field != "kind"),
        );
    }
    if let Some(Value::Object(metadata)) = content.get_mut("metadata")
        && let Some(Value::Array(mut owners)) = metadata.shift_remove("managedFields")
        && owners.iter().any(is_ours)
    {
        owners.retain(|owner| is_ours(owner) || is_manual_edit(owner));
        for owner in owners.iter_mut().filter_map(Value::as_object_mut) {
            owner.shift_remove("time");
        }
        metadata.insert("managedFields".to_owned(), owners.into());
    }
    Resource::from_content(content.into(), ResourceFormat::Json)
}

/// Returns true for the record of the fields that revoada applied.
pub(super) fn is_ours(owner: &Value) -> bool {
    owner["manager"] == FIELD_MANAGER && owner["operation"] == "Apply" && owner.get("subresource").is_none()
}

/// Returns true for the record of a `kubectl` command that changes an object in place. `kubectl apply` and `create` are
/// not among them: their fields come from another owner's file.
pub(super) fn is_manual_edit(owner: &Value) -> bool {
    owner["operation"] == "Update"
        && owner.get("subresource").is_none_or(|part| part == "scale")
        && EDITING_MANAGERS.iter().any(|name| owner["manager"] == *name)
}

/// Returns the `resourceVersion` of an object.
pub(super) fn version_of(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

/// Identifying metadata of a mirrored object, parsed from its document without the rest.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ObjectIdentity {
    pub(super) uid: String,
    resource_version: String,
    pub(super) deletion_timestamp: Option<String>,
    pub(super) finalizers: Vec<String>,
}

impl ObjectIdentity {
    /// Parses the metadata of a mirrored document.
    pub(super) fn of(document: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Object {
            metadata: ObjectIdentity,
        }
        // Mirrored documents were written by this module, so they are valid.
        serde_json::from_slice::<Object>(document).map_or_else(|_| Self::default(), |object| object.metadata)
    }

    pub(super) fn version(&self) -> u64 {
        self.resource_version.parse().unwrap_or(0)
    }
}

/// Returns the address of an object that cannot be mirrored, as far as it has one.
pub(super) fn address(kind: &KubeKind, object: &Value) -> ResourceRef {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    ResourceRef {
        group: kind.group.clone(),
        kind: kind.kind.clone(),
        namespace: text("namespace"),
        name: text("name"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secrets_texts_are_encoded_only_if_they_are_texts() {
        let encoded = |content: Value| {
            let Value::Object(mut content) = content else {
                panic!("{content}")
            };
            encode_texts(&mut content);
            Value::Object(content)
        };
        let given = json!({"data": {"a": "eA=="}, "stringData": {"b": "y"}});
        assert_eq!(encoded(given), json!({"data": {"a": "eA==", "b": "eQ=="}}));
        assert_eq!(
            encoded(json!({"stringData": {"b": "y"}})),
            json!({"data": {"b": "eQ=="}})
        );
        for odd in [
            json!({"stringData": {"port": 80, "b": "y"}}),
            json!({"stringData": ["y"]}),
            json!({"data": "x", "stringData": {"b": "y"}}),
        ] {
            assert_eq!(encoded(odd.clone()), odd, "the server is to refuse it");
        }
    }
}
