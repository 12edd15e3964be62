//! Merges one Compose document over another, by the rules of the specification ("Merge and override").
//!
//! Mappings merge, lists grow, and scalars are replaced. Some keys have a list form and a mapping form, so both sides get the
//! same form first. The tags `!reset` and `!override` delete the earlier value before the merge.

use serde_json::{Map, Value, json};

use super::yaml::{OVERRIDE_MARK, RESET_MARK};

/// The keys from the top of a document down to a value.
pub type KeyPath = Vec<String>;

/// Removes the marks of `!reset` and `!override` from a document, and returns the places that had them.
pub fn take_tags(document: &mut Value) -> Vec<KeyPath> {
    let mut tagged = Vec::new();
    untag(document, &mut Vec::new(), &mut tagged);
    tagged
}

/// Returns false if the value itself is reset.
fn untag(value: &mut Value, path: &mut KeyPath, tagged: &mut Vec<KeyPath>) -> bool {
    if value.get(RESET_MARK).is_some() {
        tagged.push(path.clone());
        *value = Value::Null;
        return false;
    }
    if let Some(inner) = value.get_mut(OVERRIDE_MARK).map(Value::take) {
        tagged.push(path.clone());
        *value = inner;
    }
    match value {
        Value::Object(fields) => fields.retain(|key, field| {
            path.push(key.clone());
            let stays = untag(field, path, tagged);
            path.pop();
            stays
        }),
        // An item has no counterpart in an earlier list.
        Value::Array(items) => items.retain_mut(|item| untag(item, path, &mut Vec::new())),
        _ => {}
    }
    true
}

/// Deletes a value, also from a list of `KEY=VALUE`.
pub fn remove(tree: &mut Value, path: &[String]) {
    match (tree, path) {
        (Value::Object(fields), [key]) => drop(fields.shift_remove(key)),
        (Value::Array(items), [key]) => items.retain(|item| item.as_str().is_none_or(|text| pair(text).0 != *key)),
        (Value::Object(fields), [key, rest @ ..]) => {
            if let Some(inner) = fields.get_mut(key) {
                remove(inner, rest);
            }
        }
        _ => {}
    }
}

/// Merges `over` into `base`, which are both at `path`.
pub fn merge(base: &mut Value, over: Value, path: &[&str]) {
    let of_service = match path {
        ["services", _, rest @ ..] => rest,
        _ => &[],
    };
    let is_replaced = matches!(
        of_service,
        ["command" | "entrypoint"] | ["healthcheck", "test"] | ["ulimits", _]
    );
    if is_replaced || base.is_null() {
        *base = over;
        return;
    }
    if over.is_null() {
        return;
    }
    let is_pairs = matches!(
        of_service,
        ["environment" | "labels" | "annotations" | "sysctls"]
            | ["build", "args" | "labels" | "additional_contexts"]
            | ["deploy", "labels"]
    ) || matches!(path, ["volumes" | "networks", _, "labels"]);
    let in_one_form = |value: Value| match (of_service, value) {
        (["build"], context @ Value::String(_)) => json!({"context": context}),
        (["extra_hosts"], Value::Object(hosts)) => host_list(&hosts),
        (["depends_on"], value) => mapping(value, |name| (name.to_owned(), json!({"condition": "service_started"}))),
        (["networks" | "models"], value) => mapping(value, |name| (name.to_owned(), Value::Null)),
        (["dns" | "dns_search" | "dns_opt" | "env_file" | "label_file" | "tmpfs"], one @ Value::String(_)) => {
            json!([one])
        }
        (_, value) if is_pairs => mapping(value, pair),
        (_, value) => value,
    };
    *base = in_one_form(base.take());
    match (base, in_one_form(over)) {
        // A key without a value wins too: it takes the value of the caller's environment.
        (Value::Object(fields), Value::Object(others)) if is_pairs => fields.extend(others),
        (Value::Object(fields), Value::Object(others)) => {
            for (key, other) in others {
                let inner = [path, &[key.as_str()]].concat();
                merge(fields.entry(key.clone()).or_insert(Value::Null), other, &inner);
            }
        }
        (Value::Array(items), Value::Array(others)) => {
            let identified = |item: Value| (identity(of_service, &item), item);
            let earlier = std::mem::take(items).into_iter();
            let unique: Map<String, Value> = earlier.chain(others).map(identified).collect();
            items.extend(unique.into_iter().map(|(_, item)| item));
        }
        (base, over) => *base = over,
    }
}

fn pair(text: &str) -> (String, Value) {
    match text.split_once('=') {
        Some((key, value)) => (key.to_owned(), value.into()),
        None => (text.to_owned(), Value::Null),
    }
}

/// Turns a list of strings into a mapping. Any other value stays, so that its reader can refuse it.
fn mapping(value: Value, entry: fn(&str) -> (String, Value)) -> Value {
    let entries = value
        .as_array()
        .and_then(|items| items.iter().map(|item| item.as_str().map(entry)).collect());
    entries.map_or(value, Value::Object)
}

fn host_list(hosts: &Map<String, Value>) -> Value {
    let mut entries = Vec::new();
    for (host, addresses) in hosts {
        let addresses = addresses
            .as_array()
            .map_or(std::slice::from_ref(addresses), Vec::as_slice);
        let entry = |address: &Value| format!("{host}={}", address.as_str().unwrap_or_default());
        entries.extend(addresses.iter().map(entry));
    }
    entries.into()
}

/// Returns the part of a list's item by which a later item replaces it.
fn identity(of_service: &[&str], item: &Value) -> String {
    let granted = |folder: &str| {
        let target = item.as_str().or(item["target"].as_str()).or(item["source"].as_str())?;
        Some(match target.starts_with('/') {
            true => target.to_owned(),
            false => format!("{folder}/{target}"),
        })
    };
    let found = match (of_service, item.as_str()) {
        (["volumes" | "devices"], Some(text)) => {
            let mut parts = text.split(':');
            let (first, second) = (parts.next(), parts.next().filter(|second| second.starts_with('/')));
            second.or(first).map(str::to_owned)
        }
        (["volumes" | "devices"], None) => item["target"].as_str().map(str::to_owned),
        (["secrets"], _) => granted("/run/secrets"),
        (["configs"], _) => granted(""),
        (["env_file"], text) => text.or(item["path"].as_str()).map(str::to_owned),
        (["tmpfs"], Some(text)) => text.split(':').next().map(str::to_owned),
        _ => None,
    };
    found.unwrap_or_else(|| item.to_string())
}
