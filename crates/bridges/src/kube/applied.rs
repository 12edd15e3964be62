//! Extraction of the applied resource from an object that others have written to as well.
//!
//! The server records the fields of each applier (`fieldsV1`): `f:` names a field of an object, `k:` a list item by its
//! keys, `v:` one by its value, `i:` one by its index; an entry without children covers the whole value. Following this
//! record through the object returns what was applied, without defaults, status, and the fields of others. Rejected:
//! comparing with what was sent. That would be lost after a restart, and unknown to other nodes.
//!
//! A writer that changes a field takes it over. A controller or another applier can write it again, but an edit with
//! `kubectl` exists nowhere else, so its fields count as applied. Their record goes with the resource, so that a restore
//! can give them their owner again: as revoada's alone, the next apply of the user's file would delete them.

use revoada_core::resource::{Resource, ResourceFormat};
use serde_json::{Map, Value, json};

use super::document::{OURS_LABEL, RESTORED_EDITS, is_manual_edit, is_ours};

/// Returns the resource as it was applied; none if it was not applied through revoada.
pub(super) fn applied(there: &Resource) -> Option<Resource> {
    let object = there.content.as_object()?;
    let metadata = object.get("metadata")?.as_object()?;
    let owners = metadata.get("managedFields")?.as_array()?;
    let owned = owners.iter().find(|owner| is_ours(owner))?;
    let (mut fields, mut edited) = (owned["fieldsV1"].clone(), None);
    for edit in owners.iter().filter(|owner| is_manual_edit(owner)) {
        add_fields(&mut fields, &edit["fieldsV1"]);
        add_fields(edited.get_or_insert_with(|| json!({})), &edit["fieldsV1"]);
    }
    let mut content = Map::new();
    for field in ["apiVersion", "kind"] {
        content.insert(field.to_owned(), object.get(field)?.clone());
    }
    let mut address = Map::new();
    for field in ["name", "namespace"] {
        if let Some(value) = metadata.get(field) {
            address.insert(field.to_owned(), value.clone());
        }
    }
    if let Some(edited) = edited {
        let record = json!({"manager": RESTORED_EDITS, "operation": "Update", "apiVersion": object["apiVersion"],
            "fieldsType": "FieldsV1", "fieldsV1": edited});
        address.insert("managedFields".to_owned(), json!([record]));
    }
    content.insert("metadata".to_owned(), address.into());
    // The record uses the field names of the version in which it was applied, and they may differ here. The server has
    // converted the values; so everything that is not plainly the server's counts as applied.
    let same_version = owned["apiVersion"] == object["apiVersion"];
    let Value::Object(ours) = (match same_version {
        true => owned_part(&fields, &there.content),
        false => all_but_the_servers(object),
    }) else {
        return None;
    };
    for (field, value) in ours {
        match (field.as_str(), value) {
            ("metadata", Value::Object(metadata)) => {
                let into = content["metadata"].as_object_mut()?;
                into.extend(metadata.into_iter().filter_map(without_our_label));
            }
            (_, value) => drop(content.insert(field, value)),
        }
    }
    Resource::from_content(content.into(), ResourceFormat::Json).ok()
}

/// Returns the JSON patch that restores the owner of the edits in a result of [`applied`]; none for other documents.
/// `object` is the server's answer to the apply.
pub(super) fn patch_for_edits(resource: &Resource, object: &Value) -> Option<Vec<u8>> {
    let [record] = resource.content["metadata"]["managedFields"].as_array()?.as_slice() else {
        return None;
    };
    if record["manager"] != RESTORED_EDITS {
        return None;
    }
    // Of two records of one manager and version, the server keeps the last. A field without an owner is in no snapshot.
    let mut record = record.clone();
    for owner in object["metadata"]["managedFields"].as_array().into_iter().flatten() {
        if owner["manager"] == RESTORED_EDITS && owner["apiVersion"] == record["apiVersion"] {
            add_fields(&mut record["fieldsV1"], &owner["fieldsV1"]);
        }
    }
    let patch = json!([{"op": "add", "path": "/metadata/managedFields/-", "value": record}]);
    Some(patch.to_string().into_bytes())
}

/// Extends a record of fields by those of another.
fn add_fields(fields: &mut Value, other: &Value) {
    let (Some(fields), Some(other)) = (fields.as_object_mut(), other.as_object()) else {
        return;
    };
    for (name, below) in other {
        add_fields(fields.entry(name).or_insert_with(|| json!({})), below);
    }
}

/// Removes the label that revoada itself added from an entry of the metadata.
fn without_our_label((field, mut value): (String, Value)) -> Option<(String, Value)> {
    if field == "labels"
        && let Value::Object(labels) = &mut value
    {
        labels.shift_remove(OURS_LABEL);
        if labels.is_empty() {
            return None;
        }
    }
    Some((field, value))
}

fn all_but_the_servers(object: &Map<String, Value>) -> Value {
    let mut object = object.clone();
    object.shift_remove("status");
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata
            .retain(|field, _| ["labels", "annotations", "finalizers", "ownerReferences"].contains(&field.as_str()));
    }
    object.into()
}

/// Returns the part of `value` that `fields` covers.
fn owned_part(fields: &Value, value: &Value) -> Value {
    let Some(fields) = fields.as_object().filter(|fields| fields.keys().any(|key| key != ".")) else {
        // The record names a list item or an object without children: it covers the whole value.
        return value.clone();
    };
    match value {
        Value::Object(object) => {
            let part = object.iter().filter_map(|(name, value)| {
                let below = fields.get(&format!("f:{name}"))?;
                Some((name.clone(), owned_part(below, value)))
            });
            Value::Object(part.collect())
        }
        Value::Array(items) => {
            let part = items.iter().enumerate().filter_map(|(index, item)| {
                let (_, below) = fields.iter().find(|(key, _)| names(key, index, item))?;
                // Without the entry `.`, the item is another's, and the owned fields lack its keys.
                let is_foreign = below
                    .as_object()
                    .is_some_and(|below| !below.is_empty() && !below.contains_key("."));
                (!is_foreign).then(|| owned_part(below, item))
            });
            Value::Array(part.collect())
        }
        scalar => scalar.clone(),
    }
}

/// Returns true if an element of a path refers to this list item.
fn names(key: &str, index: usize, item: &Value) -> bool {
    match key.split_once(':') {
        Some(("k", keys)) => {
            let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
            !keys.is_empty() && keys.iter().all(|(field, value)| item.get(field) == Some(value))
        }
        Some(("v", value)) => serde_json::from_str::<Value>(value).is_ok_and(|value| value == *item),
        Some(("i", place)) => place.parse() == Ok(index),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there(fields: Value, object: Value) -> Resource {
        let mut content = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "site", "namespace": "web",
            "labels": {"app": "site", "revoada.dev/applied": "", "of": "others"}, "uid": "1", "resourceVersion": "7",
            "managedFields": [{"manager": "revoada", "operation": "Apply", "apiVersion": "apps/v1", "fieldsType": "FieldsV1", "fieldsV1": fields}]}});
        content
            .as_object_mut()
            .unwrap()
            .extend(object.as_object().unwrap().clone());
        Resource::from_content(content, ResourceFormat::Json).unwrap()
    }

    #[test]
    fn defaults_and_fields_of_others_are_left_out() {
        let there = there(
            json!({
                "f:metadata": {"f:labels": {"f:app": {}, "f:revoada.dev/applied": {}}, "f:finalizers": {"v:\"a.b/c\"": {}}},
                "f:spec": {"f:selector": {}, "f:template": {"f:spec": {
                    "f:containers": {"k:{\"name\":\"web\"}": {".": {}, "f:name": {}, "f:image": {}, "f:ports": {
                        "k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {".": {}, "f:containerPort": {}}}}}}}}
            }),
            json!({
                "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "site"}}, "template": {"spec": {
                    "dnsPolicy": "ClusterFirst",
                    "containers": [
                        {"name": "sidecar", "image": "injected"},
                        {"name": "web", "image": "a:1", "imagePullPolicy": "Always", "ports": [{"containerPort": 80, "protocol": "TCP"}]}]}}},
                "status": {"replicas": 1}
            }),
        );
        let found = applied(&there).unwrap();
        let expected = json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "site", "namespace": "web", "labels": {"app": "site"}},
            "spec": {"selector": {"matchLabels": {"app": "site"}}, "template": {"spec": {
                "containers": [{"name": "web", "image": "a:1", "ports": [{"containerPort": 80}]}]}}}});
        assert_eq!(found.content, expected);
    }

    #[test]
    fn edits_with_kubectl_count_except_in_the_status_and_in_list_items_of_others() {
        let (web, sidecar) = (r#"k:{"name":"web"}"#, r#"k:{"name":"sidecar"}"#);
        let mut there = there(
            json!({"f:containers": {web: {".": {}, "f:name": {}}}}),
            json!({"containers": [{"name": "sidecar", "image": "b:2"}, {"name": "web", "image": "a:2"}],
                "theirs": 1, "status": 1}),
        );
        there.content["metadata"]["managedFields"].as_array_mut().unwrap().extend([
            json!({"manager": "kubectl-set", "operation": "Update", "apiVersion": "apps/v1",
                "fieldsV1": {"f:containers": {web: {"f:image": {}}, sidecar: {"f:image": {}}}}}),
            json!({"manager": "kubectl-edit", "operation": "Update", "apiVersion": "apps/v1", "subresource": "status",
                "fieldsV1": {"f:status": {}}}),
            json!({"manager": "kubectl", "operation": "Apply", "apiVersion": "apps/v1", "fieldsV1": {"f:theirs": {}}}),
        ]);
        let found = applied(&there).unwrap().content;
        assert_eq!(found["containers"], json!([{"name": "web", "image": "a:2"}]));
        assert!(found["status"].is_null() && found["theirs"].is_null(), "{found}");
    }

    #[test]
    fn what_was_never_applied_here_is_not_ours() {
        let mut there = there(json!({}), json!({}));
        there.content["metadata"]["managedFields"][0]["operation"] = "Update".into();
        assert_eq!(applied(&there), None);
        there.content["metadata"]["managedFields"] = json!([]);
        assert_eq!(applied(&there), None);
    }

    #[test]
    fn what_was_applied_in_another_version_comes_whole_without_the_servers_part() {
        let mut there = there(
            json!({"f:spec": {"f:old": {}}}),
            json!({"spec": {"new": 1}, "status": {"x": 1}}),
        );
        there.content["metadata"]["managedFields"][0]["apiVersion"] = "apps/v1beta1".into();
        let found = applied(&there).unwrap().content;
        assert_eq!(found["spec"], json!({"new": 1}));
        assert_eq!(found["metadata"]["labels"], json!({"app": "site", "of": "others"}));
        assert!(
            found.get("status").is_none() && found["metadata"].get("uid").is_none(),
            "{found}"
        );
    }
}
