//! Claims that name existing data.

use serde_json::Value;

/// The fields of a claim that say where its data comes from.
const DATA_SOURCES: [&str; 4] = ["volumeName", "selector", "dataSource", "dataSourceRef"];

/// Returns the field of `spec` with which a PersistentVolumeClaim asks for existing data. A claim always gets the volume of its
/// own name, so only that volume can have the data.
pub fn data_source_of_claim(claim: &Value) -> Option<&'static str> {
    let is_set = |value: &Value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        _ => true,
    };
    DATA_SOURCES.into_iter().find(|field| is_set(&claim["spec"][*field]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_field_with_a_value_names_data() {
        for (spec, expected) in [
            (json!({"volumeName": "old"}), Some("volumeName")),
            (json!({"selector": {"matchLabels": {"a": "b"}}}), Some("selector")),
            (json!({"dataSourceRef": {"name": "a"}}), Some("dataSourceRef")),
            (json!({"volumeName": "", "selector": {}, "dataSource": null}), None),
        ] {
            assert_eq!(data_source_of_claim(&json!({"spec": spec})), expected);
        }
    }
}
