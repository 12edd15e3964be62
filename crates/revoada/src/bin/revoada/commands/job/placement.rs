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

/// Returns a line for each group, and an indented one for each reason.
pub fn explain(failed: &FailedPlacements) -> String {
    let mut text = String::new();
    for (group, metrics) in failed {
        let count = counted(metrics.coalesced_failures + 1, "allocation", "allocations");
        text.push_str(&format!("cannot place {count} of the group {group:?}:\n"));
        text.extend(
            metrics
                .reasons()
                .iter()
                .map(|reason| format!("  {}\n", printable(reason))),
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_constraint_and_dimension_has_a_line() {
        let failed = json!({"web": {
            "NodesEvaluated": 3, "CoalescedFailures": 1,
            "ConstraintFiltered": {"${meta.rack} = a": 2}, "DimensionExhausted": {"memory": 1},
        }});
        let expected = "\
cannot place 2 allocations of the group \"web\":
  constraint \"${meta.rack} = a\" excludes 2 nodes
  dimension \"memory\" is exhausted on 1 node
";
        assert_eq!(explain(&serde_json::from_value(failed).unwrap()), expected);
    }
}
