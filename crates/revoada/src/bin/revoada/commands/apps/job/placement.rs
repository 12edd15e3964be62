//! Explains why groups have no node, from the `FailedTGAllocs` of an evaluation or a plan.

use revoada::client::nomad_answers::FailedPlacements;
use revoada_core::text::counted;
use serde_json::Value;

use crate::output::printable;

/// Returns the reasons of each group, for JSON.
pub fn reasons_by_group(failed: &FailedPlacements) -> Value {
    Value::Object(
        failed
            .iter()
            .map(|(group, metrics)| (group.clone(), metrics.reasons().into()))
            .collect(),
    )
}

/// Returns a line for each group, with its reasons.
pub fn explain(failed: &FailedPlacements) -> String {
    let lines = failed.iter().map(|(group, failure)| {
        let count = counted(failure.coalesced_failures + 1, "replica", "replicas");
        printable(&format!(
            "cannot place {count} of {group}: {}",
            failure.reasons().join("; ")
        )) + "\n"
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_group_has_one_line_with_all_its_reasons() {
        let failed = json!({"web": {
            "NodesEvaluated": 3, "CoalescedFailures": 1,
            "ConstraintFiltered": {"${meta.rack} = a": 2}, "DimensionExhausted": {"memory": 1},
        }});
        let expected = "cannot place 2 replicas of web: the constraint \"label rack = a\" is not met on 2 nodes; \
                        not enough memory is free on 1 node\n";
        assert_eq!(explain(&serde_json::from_value(failed).unwrap()), expected);
    }
}
