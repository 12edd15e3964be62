//! Pins the bytes of stored resources.

use bytes::Bytes;

use super::*;
use crate::pinned_file::compare_pinned;

/// Returns documents with every type of value, and a default namespace.
const JSON: &str = r#"{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
  "spec": {"replicas": 3, "share": -1.50, "on": true, "off": false, "none": null, "list": [1e3, "é"]}}"#;
const YAML: &str = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web}\n";
const HCL: &str = "apiVersion = \"apps/v1\"\nkind = \"Deployment\"\nmetadata = { name = \"web\" }\n";

#[test]
fn a_stored_resource_is_pinned_in_every_format() {
    let json = Resource::parse(JSON.into(), ResourceFormat::Json).unwrap();
    let native = json.render(ResourceFormat::Native).unwrap();
    compare_pinned("resources.txt", |file| {
        for (format, document) in [
            (ResourceFormat::Native, native),
            (ResourceFormat::Yaml, YAML.into()),
            (ResourceFormat::Json, JSON.into()),
            (ResourceFormat::Hcl, HCL.into()),
        ] {
            let resource = Resource::parse(document, format).unwrap();
            let resource = resource.with_default_namespace("prod").unwrap();
            file.case(
                format.name(),
                &resource,
                |resource| stored::encode(resource).to_vec(),
                |stored| stored::decode(&Bytes::copy_from_slice(stored), &resource.reference),
            );
        }
        let reference = json.with_default_namespace("prod").unwrap().reference;
        file.case(
            "key",
            &reference,
            |reference| key(reference).to_vec(),
            |key| parse_key(key).ok_or("it is no key"),
        );
    });
}
