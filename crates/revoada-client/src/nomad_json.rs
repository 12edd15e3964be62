//! Reads the untyped answers of [Nomad's API](crate::nomad).
//!
//! Go writes an empty list or map as null, and omits fields, so each reader has a value for what is missing.

use serde_json::Value;

/// Returns a string; empty for anything else.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns a count; 0 for anything else.
pub fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

/// Returns the items of a list; none for null.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the fields of an object; none for null.
pub fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns the reasons why a group has no node, from its entry in the `FailedTGAllocs` of an evaluation or a plan.
pub fn placement_failures(metrics: &Value) -> Vec<String> {
    let nodes = |count: &Value| match number(count) {
        1 => "1 node".to_owned(),
        count => format!("{count} nodes"),
    };
    let mut reasons = Vec::new();
    if number(&metrics["NodesEvaluated"]) == 0 {
        reasons.push("no node of its pool and datacenters is ready and eligible".to_owned());
    }
    for (constraint, count) in fields(&metrics["ConstraintFiltered"]) {
        reasons.push(format!("constraint \"{constraint}\" excludes {}", nodes(count)));
    }
    for (dimension, count) in fields(&metrics["DimensionExhausted"]) {
        reasons.push(format!("dimension \"{dimension}\" is exhausted on {}", nodes(count)));
    }
    reasons
}
