//! The file format of a declaration: its serialization, and the source of `check --schema`.

use schemars::JsonSchema;
use serde::Serialize;

use super::backend::BackendSpec;
use super::face::FabricFace;
use super::strategy::FabricStrategy;
use super::{ClusterDeclaration, DraftDeclaration};

/// The only `apiVersion`.
pub const API_VERSION: &str = "revoada.dev/v1";
/// The only `kind`.
pub const KIND: &str = "Cluster";

/// The declaration of a cluster: its strategy, its API, its topology and its backend.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields, rename = "Cluster")]
pub(super) struct DeclarationFile<'a> {
    /// Always `revoada.dev/v1`.
    #[schemars(extend("const" = API_VERSION))]
    api_version: &'static str,
    /// Always `Cluster`.
    #[schemars(extend("const" = KIND))]
    kind: &'static str,
    /// The cluster's name.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?$")
    )]
    name: &'a str,
    /// The strategy: the name of a predefined one, or an object; omitted fields have the values of `homelab-3node`.
    #[schemars(with = "StrategyOrName")]
    strategy: &'a FabricStrategy,
    /// The API that the cluster serves.
    face: &'a FabricFace,
    /// The topology: the number of voters, and the role of the other nodes.
    topology: TopologyFile<'a>,
    /// The backend that stores the resources.
    #[schemars(default = "openraft")]
    backend: &'a BackendSpec,
}

/// Returns the default backend.
fn openraft() -> &'static BackendSpec {
    static OPENRAFT: BackendSpec = BackendSpec::openraft();
    &OPENRAFT
}

/// The topology of a cluster.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(deny_unknown_fields, rename = "Topology")]
struct TopologyFile<'a> {
    /// `solo`, `pair`, `quorum-3m`, `cluster-3m-nw`, `mesh-all-peers`, `phalanx`, or a custom topology of the program.
    #[schemars(extend("examples" = crate::topology::NAMES))]
    kind: &'a str,
    /// Only for `pair`: the name of the third node that votes.
    #[serde(skip_serializing_if = "Option::is_none")]
    witness: Option<&'a str>,
}

/// Exists only for the schema: a handwritten reader accepts both forms of a strategy.
#[derive(JsonSchema)]
#[schemars(untagged, description = "A strategy, or the name of a predefined one.")]
#[allow(dead_code, reason = "it exists for its schema")]
enum StrategyOrName {
    /// The name of a predefined strategy.
    Name(#[schemars(extend("enum" = FabricStrategy::NAMES))] String),
    /// A strategy.
    Whole(Box<FabricStrategy>),
}

impl<'a> DeclarationFile<'a> {
    pub(super) fn of_draft(draft: &'a DraftDeclaration) -> Self {
        Self {
            api_version: API_VERSION,
            kind: KIND,
            name: &draft.name,
            strategy: &draft.strategy,
            face: &draft.face,
            topology: TopologyFile {
                kind: draft.topology.name(),
                witness: draft.topology.witness(),
            },
            backend: &draft.backend,
        }
    }

    pub(super) fn of(declaration: &'a ClusterDeclaration) -> Self {
        Self::of_draft(&declaration.parts)
    }
}

/// Returns the JSON Schema (2020-12) of a declaration, generated from the types.
pub fn schema() -> serde_json::Value {
    schemars::schema_for!(DeclarationFile<'static>).to_value()
}
