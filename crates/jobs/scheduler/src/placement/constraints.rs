//! Conditions on one node: the operators of `constraint` and `affinity`, and patterns of datacenters.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

use regex_lite::Regex;

use super::version_ranges::is_in_range;
use crate::{CONDITION_SEPARATOR, MATCHES_OPERATOR, TERM_SEPARATOR, WorkNode};

/// A comparison of two targets, prepared for many nodes.
pub(crate) struct NodeCondition {
    left: String,
    operator: String,
    right: String,
    /// The expression of `regexp`, if that is the same on all nodes.
    expression: Option<Regex>,
    /// The terms of [`MATCHES_OPERATOR`].
    terms: Vec<Vec<NodeCondition>>,
}

impl NodeCondition {
    pub fn new(left: &str, operator: &str, right: &str) -> Self {
        let is_fixed_expression = operator == "regexp" && !right.starts_with("${");
        Self {
            left: left.to_owned(),
            operator: operator.to_owned(),
            right: right.to_owned(),
            expression: is_fixed_expression.then(|| Regex::new(right).ok()).flatten(),
            terms: match operator {
                MATCHES_OPERATOR => right.split(TERM_SEPARATOR).map(Self::of_term).collect(),
                _ => Vec::new(),
            },
        }
    }

    /// Reads the conditions of a term. It compiles no regular expression, because nobody has checked its size.
    fn of_term(term: &str) -> Vec<Self> {
        let condition = |text: &str| {
            let mut words = text.splitn(3, ' ');
            let [left, operator, right] = std::array::from_fn(|_| words.next().unwrap_or_default().to_owned());
            Self {
                left,
                operator,
                right,
                expression: None,
                terms: Vec::new(),
            }
        };
        term.split(CONDITION_SEPARATOR).map(condition).collect()
    }

    pub fn holds_on(&self, node: &WorkNode) -> bool {
        let (left, right) = (resolve_target(&self.left, node), resolve_target(&self.right, node));
        match (self.operator.as_str(), left.as_deref(), right.as_deref()) {
            (MATCHES_OPERATOR, ..) => self.terms.iter().any(|term| term.iter().all(|one| one.holds_on(node))),
            ("is_set", left, _) => left.is_some(),
            ("is_not_set", left, _) => left.is_none(),
            ("!=" | "not", left, right) => left != right,
            (_, Some(left), Some(right)) => self.holds_between(left, right),
            _ => false,
        }
    }

    /// Returns true if it holds, and names an untrusted node by a fact that the node cannot claim for itself.
    pub fn asks_for_untrusted(&self, node: &WorkNode) -> bool {
        let names = |target: &str, value: &str| {
            matches!(target, "${node.unique.name}" | "${node.unique.id}") && !value.starts_with("${")
        };
        let asks = |target: &str, value: &str| names(target, value) || (target, value) == ("${node.trusted}", "false");
        let (left, right) = (self.left.as_str(), self.right.as_str());
        match self.operator.as_str() {
            MATCHES_OPERATOR => self.terms.iter().any(|term| {
                term.iter().all(|one| one.holds_on(node)) && term.iter().any(|one| one.asks_for_untrusted(node))
            }),
            "" | "=" | "==" | "is" => (asks(left, right) || asks(right, left)) && self.holds_on(node),
            // A Pod's `In` with several names.
            "set_contains_any" => names(left, right) && self.holds_on(node),
            _ => false,
        }
    }

    fn holds_between(&self, left: &str, right: &str) -> bool {
        let is_member = |wanted: &str| left.split(',').any(|member| member.trim() == wanted.trim());
        match self.operator.as_str() {
            "" | "=" | "==" | "is" => left == right,
            "<" => compare(left, right).is_lt(),
            "<=" => compare(left, right).is_le(),
            ">" => compare(left, right).is_gt(),
            ">=" => compare(left, right).is_ge(),
            "version" => is_in_range(left, right, false),
            "semver" => is_in_range(left, right, true),
            "set_contains" | "set_contains_all" => right.split(',').all(is_member),
            "set_contains_any" => right.split(',').any(is_member),
            "regexp" => match &self.expression {
                Some(expression) => expression.is_match(left),
                None => self.right.starts_with("${") && Regex::new(right).is_ok_and(|found| found.is_match(left)),
            },
            _ => false,
        }
    }
}

impl fmt::Display for NodeCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.left, self.operator, self.right)
    }
}

/// Compares as integers, else as decimal numbers, else as text. Parsing and comparing floats is exact on every machine.
fn compare(left: &str, right: &str) -> Ordering {
    let as_integers = || Some(left.parse::<i64>().ok()?.cmp(&right.parse().ok()?));
    let as_decimals = || left.parse::<f64>().ok()?.partial_cmp(&right.parse().ok()?);
    as_integers().or_else(as_decimals).unwrap_or_else(|| left.cmp(right))
}

/// Returns a node's value of a target such as `${attr.kernel.name}`. Other text stands for itself.
pub(crate) fn resolve_target<'a>(target: &'a str, node: &'a WorkNode) -> Option<Cow<'a, str>> {
    let Some(name) = target.strip_prefix("${") else {
        return Some(target.into());
    };
    let machine = &node.fingerprint;
    Some(match name.strip_suffix('}')?.split_once('.')? {
        ("node", "unique.id") => node.id.to_string().into(),
        ("node", "unique.name") => node.name.as_str().into(),
        ("node", "datacenter") => machine.datacenter.as_str().into(),
        ("node", "class") => machine.class.as_str().into(),
        ("node", "pool") => machine.pool.as_str().into(),
        ("node", "region") => "global".into(),
        ("node", "trusted") => if node.trusted { "true" } else { "false" }.into(),
        ("attr", key) => machine.attributes.get(key)?.into(),
        ("meta", key) => machine.meta.get(key)?.into(),
        _ => return None,
    })
}

/// Returns true if `text` is the given pieces in their order, with anything between them.
pub(crate) fn matches_pieces<'a>(mut pieces: impl DoubleEndedIterator<Item = &'a str>, text: &str) -> bool {
    let Some(rest) = text.strip_prefix(pieces.next().unwrap_or_default()) else {
        return false;
    };
    let Some(last) = pieces.next_back() else {
        return rest.is_empty();
    };
    let middle = rest.strip_suffix(last);
    let end = middle.and_then(|middle| pieces.try_fold(middle, |rest, piece| Some(rest.split_once(piece)?.1)));
    end.is_some()
}
