//! Changes of the declaration of a running cluster.
//!
//! The cluster file keeps the declaration with which the cluster was bootstrapped, because it is the cluster's identity. A
//! change is an entry of the log, which names the declaration that it replaces: of two operators who change it at the same
//! time, one is refused. Nodes compare digests when they apply the entry, and never read the text. Two versions that read
//! it differently would have different states.

use std::collections::BTreeMap;

use revoada_attest::Digest;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ClusterDeclaration;

/// A change of the declaration, as the log holds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclarationChange {
    /// The digest of the declaration that it replaces.
    pub replaces: Digest,
    /// The digest of the new one, as the proposer computed it.
    pub digest: Digest,
    /// The new one, as canonical JSON.
    pub text: String,
    /// The leader's time, in milliseconds since 1970.
    pub at_ms: u64,
}

/// The newest change of the declaration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedDeclaration {
    /// The term of its entry.
    pub term: u64,
    /// The index of its entry.
    pub index: u64,
    /// The change.
    pub change: DeclarationChange,
}

/// A term and an index of the log, ordered by the term first. A recovery without a majority may lose entries, so the index
/// alone does not order two positions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftPosition {
    /// The term.
    pub term: u64,
    /// The index.
    pub index: u64,
}

impl CommittedDeclaration {
    /// Returns its position: a later change has a higher one.
    pub const fn position(&self) -> RaftPosition {
        RaftPosition {
            term: self.term,
            index: self.index,
        }
    }
}

/// A field in which two declarations differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredDifference {
    /// Its path: `strategy.standbys`.
    pub path: String,
    /// Its present value; none if it has none.
    pub from: Option<Value>,
    /// Its next value; none if it will have none.
    pub to: Option<Value>,
}

/// The effect of a changed field on a running cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FieldChange {
    /// The leader acts on it at once.
    Followed,
    /// Each node acts on it after it has restarted its services.
    Restarts,
    /// It cannot change, for this reason.
    Refused(&'static str),
}

const STORED_THERE: &str = "the resources are stored there: create a new cluster, and copy them with `revoada migrate`";
const OTHER_API: &str =
    "the API decides how resources are stored: create a new cluster, and copy them with `revoada migrate`";
const ADDRESSES: &str = "Pods and Services have addresses in it";
const PROGRAMS: &str = "it follows the Kubernetes binaries, which you upgrade one node at a time";

/// Every field by the beginning of its path; the longest one counts.
const FIELDS: &[(&str, FieldChange)] = &[
    ("apiVersion", FieldChange::Refused("it is the format of the file")),
    ("kind", FieldChange::Refused("it is the format of the file")),
    (
        "name",
        FieldChange::Refused("it identifies the cluster in backups and to its members"),
    ),
    ("topology", FieldChange::Followed),
    ("strategy", FieldChange::Restarts),
    ("strategy.name", FieldChange::Followed),
    ("strategy.placement", FieldChange::Followed),
    ("strategy.standbys", FieldChange::Followed),
    // Nothing acts on these: another value than the default is refused as `not-served`.
    ("strategy.attestation", FieldChange::Followed),
    ("face.requiresOperatorSignature", FieldChange::Followed),
    // It only counts while a cluster is bootstrapped.
    ("strategy.consensus.size", FieldChange::Followed),
    ("face", FieldChange::Refused(OTHER_API)),
    ("face.name", FieldChange::Followed),
    ("face.version", FieldChange::Refused(PROGRAMS)),
    ("face.programs", FieldChange::Restarts),
    ("face.flags", FieldChange::Restarts),
    ("face.outside", FieldChange::Restarts),
    ("face.services", FieldChange::Restarts),
    ("face.controllerLease", FieldChange::Restarts),
    ("face.serviceAccountIssuer", FieldChange::Restarts),
    ("face.metrics", FieldChange::Restarts),
    ("face.scheduler", FieldChange::Restarts),
    ("face.kubelet", FieldChange::Restarts),
    ("face.kubeProxy", FieldChange::Restarts),
    ("face.dns", FieldChange::Restarts),
    (
        "face.managedPrograms",
        FieldChange::Refused("the Pods run in the container runtime that it selects"),
    ),
    ("face.ownPodNetwork", FieldChange::Refused(ADDRESSES)),
    ("face.podCIDR", FieldChange::Refused(ADDRESSES)),
    ("face.serviceCIDR", FieldChange::Refused(ADDRESSES)),
    ("backend", FieldChange::Refused(STORED_THERE)),
    ("backend.audit", FieldChange::Restarts),
    ("backend.patient", FieldChange::Restarts),
    ("backend.apiVersion", FieldChange::Restarts),
    ("backend.ca", FieldChange::Restarts),
    ("backend.cert", FieldChange::Restarts),
    ("backend.key", FieldChange::Restarts),
    ("backend.user", FieldChange::Restarts),
    ("backend.passwordFile", FieldChange::Restarts),
    ("backend.tokenFile", FieldChange::Restarts),
    ("backend.bearerTokenFile", FieldChange::Restarts),
];

fn effect(path: &str) -> Option<FieldChange> {
    let is_in = |prefix: &str| {
        path.strip_prefix(prefix)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let found = FIELDS.iter().filter(|(prefix, _)| is_in(prefix));
    found.max_by_key(|(prefix, _)| prefix.len()).map(|(_, change)| *change)
}

impl DeclaredDifference {
    /// Returns the effect of this change. The native API stays beside Nomad's, so a cluster can switch that on. It cannot
    /// switch it off, which would abandon its jobs and its untrusted nodes.
    fn effect(&self) -> Option<FieldChange> {
        let is = |value: &Option<Value>, kind: &str| value.as_ref().is_some_and(|value| value == kind);
        match self.path.as_str() {
            "face.kind" if is(&self.from, "pure-raft") && is(&self.to, "nomad") => Some(FieldChange::Restarts),
            "face.region" if self.from.is_none() => Some(FieldChange::Restarts),
            path => effect(path),
        }
    }
}

/// Returns the fields in which two declarations differ, in the order of their paths.
pub fn differences(from: &ClusterDeclaration, to: &ClusterDeclaration) -> Vec<DeclaredDifference> {
    let (mut before, after) = (fields(from), fields(to));
    let mut changed = Vec::new();
    for (path, to) in after {
        let from = before.remove(&path);
        if from.as_ref() != Some(&to) {
            changed.push(DeclaredDifference {
                path,
                from,
                to: Some(to),
            });
        }
    }
    let gone = before.into_iter().map(|(path, from)| DeclaredDifference {
        path,
        from: Some(from),
        to: None,
    });
    changed.extend(gone);
    changed.sort_by(|a, b| a.path.cmp(&b.path));
    changed
}

/// Returns the reason for each difference with which a running cluster cannot go on.
pub fn refusals(differences: &[DeclaredDifference]) -> Vec<String> {
    let refused = differences.iter().filter_map(|difference| match difference.effect() {
        Some(FieldChange::Followed | FieldChange::Restarts) => None,
        Some(FieldChange::Refused(why)) => Some(format!("{difference}: {why}")),
        None => Some(format!("{difference}: this version does not support changing it")),
    });
    refused.collect()
}

/// Returns true if nodes act on a difference only after they have restarted their services.
pub fn needs_restart(differences: &[DeclaredDifference]) -> bool {
    let mut effects = differences.iter().map(DeclaredDifference::effect);
    effects.any(|effect| matches!(effect, Some(FieldChange::Restarts)))
}

impl std::fmt::Display for DeclaredDifference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shown = |value: &Option<Value>| match value {
            None => "none".to_owned(),
            Some(Value::String(text)) => text.clone(),
            Some(value) => value.to_string(),
        };
        write!(f, "{}: {} → {}", self.path, shown(&self.from), shown(&self.to))
    }
}

/// Returns the leaves of a declaration by their paths; a list is a leaf.
fn fields(declaration: &ClusterDeclaration) -> BTreeMap<String, Value> {
    let mut leaves = BTreeMap::new();
    let value = serde_json::from_str(&declaration.canonical_json()).unwrap_or_default();
    flatten(String::new(), value, &mut leaves);
    leaves
}

fn flatten(path: String, value: Value, leaves: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (key, value) in fields {
                let path = if path.is_empty() { key } else { format!("{path}.{key}") };
                flatten(path, value, leaves);
            }
        }
        leaf => drop(leaves.insert(path, leaf)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DraftDeclaration, prescribed_for, schema};
    use super::*;

    fn declared(change: impl FnOnce(&mut DraftDeclaration)) -> ClusterDeclaration {
        let mut draft = prescribed_for("quorum-3m", 5).unwrap();
        change(&mut draft);
        ClusterDeclaration::validate(draft).unwrap()
    }

    #[test]
    fn the_difference_names_each_field_and_what_cannot_change() {
        let before = declared(|_| {});
        let after = declared(|draft| {
            draft.name = "other".to_owned();
            draft.strategy.standbys = 1;
        });
        let changed = differences(&before, &after);
        let shown: Vec<String> = changed.iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["name: homelab → other", "strategy.standbys: 2 → 1"]);
        assert_eq!(
            refusals(&changed),
            ["name: homelab → other: it identifies the cluster in backups and to its members"]
        );
        assert!(differences(&before, &before).is_empty());
        assert!(!needs_restart(&changed));
        let slower = declared(|draft| draft.strategy.membership.gossip_cadence *= 2);
        assert!(needs_restart(&differences(&before, &slower)));
        let audited = differences(&before, &declared(|draft| draft.backend.audit = true));
        assert!(needs_restart(&audited) && refusals(&audited).is_empty());
    }

    #[test]
    fn the_nomad_api_can_be_switched_on_but_not_off() {
        use super::super::{FabricFace, FaceSpec};
        let nomad = |region: &str| {
            let region = region.to_owned();
            declared(|draft| draft.face = FabricFace::new(FaceSpec::Nomad { region }))
        };
        let (native, global) = (declared(|_| {}), nomad("global"));
        let on = differences(&native, &global);
        assert!(needs_restart(&on) && refusals(&on).is_empty());
        let etcd = declared(|draft| draft.face = FabricFace::etcd());
        for (from, to) in [(&global, &native), (&etcd, &global), (&global, &nomad("eu"))] {
            assert!(!refusals(&differences(from, to)).is_empty());
        }
    }

    /// A field that is added later cannot be forgotten in the table.
    #[test]
    fn every_field_has_an_effect() {
        fn paths(whole: &Value, schema: &Value, path: &str, found: &mut Vec<String>) {
            found.push(path.to_owned());
            if let Some(place) = schema["$ref"].as_str() {
                paths(whole, whole.pointer(&place[1..]).unwrap(), path, found);
            }
            for choice in ["anyOf", "oneOf", "allOf"]
                .iter()
                .filter_map(|key| schema[key].as_array())
            {
                choice.iter().for_each(|schema| paths(whole, schema, path, found));
            }
            for (key, field) in schema["properties"].as_object().into_iter().flatten() {
                let path = if path.is_empty() {
                    key.clone()
                } else {
                    format!("{path}.{key}")
                };
                paths(whole, field, &path, found);
            }
        }
        let mut found = Vec::new();
        paths(&schema(), &schema(), "", &mut found);
        found.retain(|path| !path.is_empty());
        let unknown: Vec<_> = found.iter().filter(|path| effect(path).is_none()).collect();
        assert!(found.len() > 30 && unknown.is_empty(), "{unknown:?} of {found:?}");
    }
}
