//! Changes of a running cluster's declaration, as operators request them.

use revoada_core::Digest;
use revoada_core::declaration::{ClusterDeclaration, DeclaredDifference};
use revoada_core::policy::{PlannedNodes, RehearsedStep};
use serde::{Deserialize, Serialize};

/// A request to change the declaration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeclarationRequest {
    /// The new declaration, in JSON.
    pub text: String,
    /// The digest of the declaration that the operator has compared it with. Any other one in force refuses the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Digest>,
    /// Changes nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// The nodes that the operator adds and removes together with the change.
    #[serde(default, skip_serializing_if = "PlannedNodes::is_empty")]
    pub nodes: PlannedNodes,
}

impl DeclarationRequest {
    /// Returns a request to find out what a change to this declaration would do.
    pub fn dry_run(next: &ClusterDeclaration) -> Self {
        Self {
            text: next.canonical_json(),
            replaces: None,
            dry_run: true,
            nodes: PlannedNodes::default(),
        }
    }

    /// Returns the request to carry the change out, if the declaration in force is still the one with this digest.
    pub fn replacing(self, digest: Digest) -> Self {
        Self {
            replaces: Some(digest),
            dry_run: false,
            ..self
        }
    }
}

/// A change of the declaration that the cluster accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedDeclaration {
    /// The digest of the declaration that was in force.
    pub replaces: Digest,
    /// The digest of the new one.
    pub digest: Digest,
    /// The fields that change; none if both are the same.
    pub differences: Vec<DeclaredDifference>,
    /// Number of voters that may fail now.
    pub survives: usize,
    /// The steps that the cluster will take, if nothing fails meanwhile.
    pub steps: Vec<RehearsedStep>,
    /// The nodes to remove, if the operator plans to remove some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
    /// The nodes that restart their services for it, one after the other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restarts: Vec<String>,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}
