//! Says in a user's words why nodes do not take a replica. The scheduler records the reasons in Nomad's words.

use revoada_core::text::counted;

/// The operators of constraints that compare two values.
const OPERATORS: &str = "= == is != not < <= > >= version semver regexp set_contains set_contains_all set_contains_any \
                         is_set is_not_set";

/// Returns the sentence for a resource that `count` nodes lack.
pub(crate) fn of_dimension(dimension: &str, count: u64) -> String {
    let nodes = counted(count, "node", "nodes");
    if let Some(port) = dimension.strip_prefix("network: reserved port collision ") {
        let number = port.rsplit('=').next().unwrap_or(port);
        return format!("port {number} is taken on {nodes}");
    }
    match dimension {
        "cpu" => format!("not enough CPU is free on {nodes}"),
        "cores" => format!("not enough CPU cores are free on {nodes}"),
        "memory" => format!("not enough memory is free on {nodes}"),
        "disk" => format!("not enough disk space is free on {nodes}"),
        "network: dynamic port selection failed" => format!("no port is free on {nodes}"),
        other => format!("{other} is used up on {nodes}"),
    }
}

/// Returns the sentence for a constraint that `count` nodes do not meet.
pub(crate) fn of_constraint(constraint: &str, count: u64) -> String {
    let nodes = counted(count, "node", "nodes");
    if let Some(property) = constraint.strip_prefix("missing property ") {
        return format!(
            "the {} is not set on {nodes}",
            attribute_name(property.trim_matches('"'))
        );
    }
    if let Some((attribute, rest)) = constraint
        .strip_prefix("distinct_property: ")
        .and_then(|rest| rest.split_once('='))
        && let Some((value, used)) = rest.rsplit_once(" used by ")
    {
        let replicas = counted(
            used.trim_end_matches(" allocs").parse().unwrap_or(1),
            "replica",
            "replicas",
        );
        return match attribute {
            "${node.unique.id}" | "${node.unique.name}" => format!("the limit of {replicas} per node is reached"),
            _ => format!(
                "the limit of {replicas} is reached for the {} {value}",
                attribute_name(attribute)
            ),
        };
    }
    if let Some(terms) = constraint.strip_prefix("node matches ") {
        let words: Vec<String> = terms.split(' ').map(attribute_name).collect();
        return format!("the node affinity \"{}\" is not met on {nodes}", words.join(" "));
    }
    match constraint {
        "missing drivers" => format!("the container engine or the task's driver is not available on {nodes}"),
        "missing compatible host volumes" => format!("a host volume is missing or read-only on {nodes}"),
        "untrusted node" => format!(
            "it does not ask for {}: see `revoada job untrusted --help`",
            counted(count, "untrusted node", "untrusted nodes")
        ),
        "distinct_hosts" => format!("each replica needs its own node, and one already runs on {nodes}"),
        _ => match comparison(constraint) {
            Some(comparison) => format!("the constraint \"{comparison}\" is not met on {nodes}"),
            // The reason why a replica waits for its data is a sentence already.
            None => constraint.to_owned(),
        },
    }
}

/// Returns `LEFT OPERATOR RIGHT` with plain names for the attributes of nodes; none for any other text.
fn comparison(constraint: &str) -> Option<String> {
    let (left, rest) = constraint.split_once(' ')?;
    let (operator, right) = rest.split_once(' ')?;
    let is_operator = OPERATORS.split(' ').any(|known| known == operator);
    let is_sentence = operator == "is" && !constraint.contains("${");
    let text = format!("{} {operator} {}", attribute_name(left), attribute_name(right));
    (left.starts_with("${") || (is_operator && !is_sentence)).then(|| text.trim_end().to_owned())
}

/// Returns the plain name of an attribute such as `${attr.cpu.arch}`. Other text stands for itself.
fn attribute_name(target: &str) -> String {
    let Some(name) = target.strip_prefix("${").and_then(|name| name.strip_suffix('}')) else {
        return target.to_owned();
    };
    match (name, name.strip_prefix("meta.")) {
        (_, Some(label)) => format!("label {label}"),
        ("node.unique.name", _) => "node name".to_owned(),
        ("node.unique.id", _) => "node id".to_owned(),
        ("node.datacenter", _) => "datacenter".to_owned(),
        ("attr.kernel.name", _) => "operating system".to_owned(),
        ("attr.cpu.arch", _) => "architecture".to_owned(),
        _ => name.trim_start_matches("attr.").to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_dimension_has_a_plain_sentence() {
        for (dimension, sentence) in [
            (
                "network: reserved port collision port443=443",
                "port 443 is taken on 2 nodes",
            ),
            ("network: dynamic port selection failed", "no port is free on 2 nodes"),
            ("cpu", "not enough CPU is free on 2 nodes"),
            ("cores", "not enough CPU cores are free on 2 nodes"),
            ("memory", "not enough memory is free on 2 nodes"),
            ("disk", "not enough disk space is free on 2 nodes"),
        ] {
            assert_eq!(of_dimension(dimension, 2), sentence);
        }
    }

    #[test]
    fn every_constraint_has_a_plain_sentence() {
        let waiting = "waits for node node-2, which has its data (db) and is down";
        for (constraint, sentence) in [
            (
                "${meta.rack} = a b",
                "the constraint \"label rack = a b\" is not met on 1 node",
            ),
            (
                "${attr.cpu.arch} is_set ",
                "the constraint \"architecture is_set\" is not met on 1 node",
            ),
            (
                "missing property \"${meta.rack}\"",
                "the label rack is not set on 1 node",
            ),
            (
                "distinct_property: ${node.unique.id}=1234 used by 2 allocs",
                "the limit of 2 replicas per node is reached",
            ),
            (
                "distinct_property: ${meta.rack}=a used by 1 allocs",
                "the limit of 1 replica is reached for the label rack a",
            ),
            (
                "distinct_hosts",
                "each replica needs its own node, and one already runs on 1 node",
            ),
            (
                "missing drivers",
                "the container engine or the task's driver is not available on 1 node",
            ),
            (
                "missing compatible host volumes",
                "a host volume is missing or read-only on 1 node",
            ),
            (waiting, waiting),
        ] {
            assert_eq!(of_constraint(constraint, 1), sentence);
        }
    }
}
