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

/// Returns the groups of a job that still have allocations without a node, each with its entry in the `FailedTGAllocs` of
/// the newest evaluation that has any.
pub fn unplaced_groups<'a>(
    evaluations: &'a Value,
    summary: &'a Value,
) -> impl Iterator<Item = (&'a String, &'a Value)> {
    let failures = |evaluation: &'a Value| fields(&evaluation["FailedTGAllocs"]);
    let failed = items(evaluations).iter().filter(|one| failures(one).next().is_some());
    let newest = failed.max_by_key(|one| number(&one["ModifyIndex"]));
    let is_queued = move |group: &str| number(&summary["Summary"][group]["Queued"]) > 0;
    newest
        .into_iter()
        .flat_map(failures)
        .filter(move |(group, _)| is_queued(group))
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
