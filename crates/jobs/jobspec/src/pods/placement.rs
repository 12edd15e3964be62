//! The nodes on which a Pod may run: `nodeName`, `nodeSelector` and the required node affinity, as constraints.

use revoada_scheduler::{CONDITION_SEPARATOR, MATCHES_OPERATOR, TERM_SEPARATOR};
use serde_json::{Value, json};

use super::reader::{PodReader, scalar};
use crate::admission::{is_zero, items, text};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
/// Unlike its `meta`, a node cannot claim this for itself.
const TRUSTED_TARGET: &str = "${node.trusted}";

/// A comparison of a node's value, in the words of a constraint.
struct NodeComparison {
    target: String,
    operator: &'static str,
    value: String,
}

impl NodeComparison {
    fn new(label: &str, operator: &'static str, value: &str) -> Self {
        let target = match label {
            HOSTNAME_LABEL => "${node.unique.name}".to_owned(),
            "kubernetes.io/os" => "${attr.kernel.name}".to_owned(),
            "kubernetes.io/arch" => "${attr.cpu.arch}".to_owned(),
            "revoada.dev/trusted" => TRUSTED_TARGET.to_owned(),
            _ => format!("${{meta.{label}}}"),
        };
        // Every node has this attribute, so as a marker it must mean more than that it is set.
        let (operator, value) = match operator {
            "is_set" if target == TRUSTED_TARGET => ("=", "true"),
            "is_not_set" if target == TRUSTED_TARGET => ("!=", "true"),
            _ => (operator, value),
        };
        let value = value.to_owned();
        Self {
            target,
            operator,
            value,
        }
    }

    /// Asks for a label with this value. An empty value only marks nodes, so any value does then.
    fn equal(label: &str, value: &str) -> Self {
        Self::new(label, if value.is_empty() { "is_set" } else { "=" }, value)
    }

    fn constraint(&self) -> Value {
        json!({"LTarget": self.target, "Operand": self.operator, "RTarget": self.value})
    }

    fn text(&self) -> String {
        let words = format!("{} {} {}", self.target, self.operator, self.value);
        words.trim_end().to_owned()
    }
}

/// Returns true if a text has only the characters that Kubernetes allows in the name or the value of a label.
fn is_label_text(text: &str) -> bool {
    text.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_./".contains(&c))
}

/// Translates a requirement on a label; none if its operator and its values do not fit.
fn comparisons(label: &str, operator: &str, values: &[String]) -> Option<Vec<NodeComparison>> {
    let one = |operator, value: &str| vec![NodeComparison::new(label, operator, value)];
    let has_marker = values.iter().any(String::is_empty);
    Some(match (operator, values) {
        ("Exists", []) => one("is_set", ""),
        ("DoesNotExist", []) => one("is_not_set", ""),
        ("In", [_, ..]) if has_marker => one("is_set", ""),
        ("NotIn", [_, ..]) if has_marker => one("is_not_set", ""),
        ("In", [value]) => one("=", value),
        ("In", [_, ..]) => one("set_contains_any", &values.join(",")),
        ("NotIn", [_, ..]) => values.iter().flat_map(|value| one("!=", value)).collect(),
        // The operators `>` and `<` would compare a value that is no number as text.
        ("Gt", [bound]) => one("version", &format!("> {}", bound.parse::<u64>().ok()?)),
        ("Lt", [bound]) => one("version", &format!("< {}", bound.parse::<u64>().ok()?)),
        _ => return None,
    })
}

impl PodReader<'_> {
    pub(super) fn constraints(&mut self) -> Vec<Value> {
        let pod = self.pod;
        let selector = pod["nodeSelector"].as_object().into_iter().flatten();
        let named = Some((HOSTNAME_LABEL, &pod["nodeName"])).filter(|(_, name)| !is_zero(name));
        let labels = selector.map(|(label, value)| (label.as_str(), value)).chain(named);
        let mut constraints: Vec<Value> = labels
            .map(|(label, value)| NodeComparison::equal(label, &scalar(value)).constraint())
            .collect();
        for (kind, rules) in pod["affinity"].as_object().into_iter().flatten() {
            let known = match kind.as_str() {
                "nodeAffinity" => format!("{REQUIRED}:map ~{PREFERRED}"),
                _ => format!("~{PREFERRED}"),
            };
            self.fields(rules, &self.at(&format!("affinity.{kind}")), &known);
        }
        let required = &pod["affinity"]["nodeAffinity"][REQUIRED];
        if required.is_object() {
            constraints.extend(self.required_affinity(required, &format!("affinity.nodeAffinity.{REQUIRED}")));
        }
        constraints
    }

    fn required_affinity(&mut self, required: &Value, path: &str) -> Vec<Value> {
        self.fields(required, &self.at(path), "nodeSelectorTerms:list");
        let path = format!("{path}.nodeSelectorTerms");
        let listed = items(&required["nodeSelectorTerms"]).iter().enumerate();
        let mut terms: Vec<_> = listed
            .map(|(at, term)| self.term(term, &format!("{path}[{at}]")))
            .collect();
        // An empty term matches no node.
        terms.retain(|term| !term.is_empty());
        match &terms[..] {
            [] => {
                self.refuse(
                    &path,
                    format_args!("matches no node; it needs a term with a requirement"),
                );
                Vec::new()
            }
            [only] => only.iter().map(NodeComparison::constraint).collect(),
            several => {
                let text = |term: &Vec<NodeComparison>| {
                    Vec::from_iter(term.iter().map(NodeComparison::text)).join(CONDITION_SEPARATOR)
                };
                let terms = Vec::from_iter(several.iter().map(text)).join(TERM_SEPARATOR);
                vec![json!({"LTarget": "node", "Operand": MATCHES_OPERATOR, "RTarget": terms})]
            }
        }
    }

    fn term(&mut self, term: &Value, path: &str) -> Vec<NodeComparison> {
        self.fields(term, &self.at(path), "matchExpressions:list matchFields:list");
        let mut all = Vec::new();
        for list in ["matchExpressions", "matchFields"] {
            for (at, requirement) in items(&term[list]).iter().enumerate() {
                let field = format!("{path}.{list}[{at}]");
                self.fields(requirement, &self.at(&field), "key:text operator:text values:list");
                let label = match (list, text(&requirement["key"])) {
                    ("matchFields", "metadata.name") => HOSTNAME_LABEL,
                    ("matchFields", _) => {
                        self.refuse(&field, format_args!("must have the key metadata.name"));
                        continue;
                    }
                    (_, label) => label,
                };
                let values: Vec<String> = items(&requirement["values"]).iter().map(scalar).collect();
                if label.is_empty() || !is_label_text(label) || !values.iter().all(|value| is_label_text(value)) {
                    self.refuse(
                        &field,
                        format_args!("needs a key, and values of letters, digits, \"-\", \"_\" and \".\""),
                    );
                    continue;
                }
                // `NotIn` repeats the label for each value.
                if !self.may_copy(label.len().saturating_mul(values.len())) {
                    return all;
                }
                match comparisons(label, text(&requirement["operator"]), &values) {
                    Some(found) => all.extend(found),
                    None => self.refuse(
                        &field,
                        format_args!(
                            "needs the operator In or NotIn with values, Exists or DoesNotExist without, or Gt or Lt with \
                             one whole number"
                        ),
                    ),
                }
            }
        }
        all
    }
}
