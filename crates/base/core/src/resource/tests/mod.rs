//! Tests of all formats: properties, tables of values that are preserved, tables of input that is refused.

mod conversions;
mod encodings;
mod properties;
mod refusals;
mod storage;

use bytes::Bytes;
use serde_json::{Value, json};

use super::{Resource, ResourceFormat};

/// Returns the content of a ConfigMap with this under `data`.
fn config_map(data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "default"}, "data": data})
}

fn parse(document: impl Into<Bytes>, format: ResourceFormat) -> Resource {
    Resource::parse(document.into(), format).unwrap_or_else(|error| panic!("{error}"))
}

/// Returns a YAML manifest with `text` as the value of `data`.
fn yaml_manifest(text: &str) -> Bytes {
    format!("kind: A\nmetadata: {{name: a}}\ndata: {text}\n").into()
}

/// Parses `text` as the value of `data` in a YAML manifest that is stored.
fn stored_yaml_data(text: &str) -> Value {
    let stored = Resource::parse_stored(yaml_manifest(text), ResourceFormat::Yaml);
    stored.unwrap_or_else(|error| panic!("{text}: {error}")).content["data"].clone()
}
