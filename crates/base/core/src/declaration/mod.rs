//! The declaration of a cluster: a strategy, an API and a topology, validated together.
//!
//! A file is parsed into a tree and the tree into a draft, which rules then validate; every step records its errors and
//! continues, so one run shows everything that has to be corrected. Only a draft without errors becomes a
//! [`ClusterDeclaration`]. Rejected: deserializing straight into the types. It stops at the first error, and makes
//! declarations that were never validated.

mod backend;
mod change;
mod commented;
mod component_config;
mod duration;
mod face;
mod file;
mod finding;
mod format;
mod kubernetes;
mod kubernetes_options;
#[cfg(test)]
mod pinned;
mod prescribed;
mod read;
mod reader;
mod spelling;
mod strategy;
#[cfg(test)]
mod tests;
mod tree;
mod upstream;
mod validation;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use revoada_attest::Digest;
use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

pub use backend::{BackendConfig, BackendKind, BackendSpec, FaceNeed, face_needs};
pub use change::{
    CommittedDeclaration, DeclarationChange, DeclaredDifference, RaftPosition, differences, needs_restart, refusals,
};
pub use component_config::ComponentConfig;
pub use face::{ContainerRuntime, FabricFace, FaceKind, FaceSpec};
pub use file::{API_VERSION, KIND, schema};
pub use finding::{DeclarationFinding, FindingCode, FindingSeverity, InvalidDeclaration};
pub use format::{DeclarationFormat, DeclarationSyntaxError};
pub use kubernetes::{AddressRange, NoAddressRange, is_set_by_nodes, programs_with_flags};
pub use kubernetes_options::{DeclaredDns, KubernetesOptions, KubernetesServices, MetricsAddress, MetricsAddresses};
pub use prescribed::{PrescribeError, prescribed_for};
pub use strategy::{
    AttestationStrategy, ConsensusStrategy, ContentStrategy, FabricStrategy, MembershipStrategy, Placement,
    ReconciliationCadence,
};
pub use upstream::UpstreamRegistry;

pub(crate) use format::parse as parse_tree;
pub(crate) use tree::DocumentTree;
pub(crate) use validation::is_name;

use crate::topology::TopologyStrategy;
use file::DeclarationFile;
use reader::DeclarationReader;
use validation::DeclarationParts;

/// The BLAKE3 context of the digest of a declaration, so that it never equals the digest of anything else (BLAKE3
/// §2.3).
const DIGEST_CONTEXT: &str = "revoada.dev 2026 digest of a cluster declaration v1";

/// The parts of a declaration before their validation.
#[derive(Debug, Clone)]
pub struct DraftDeclaration {
    /// The cluster's name.
    pub name: String,
    /// The strategy: timeouts, intervals and placement.
    pub strategy: FabricStrategy,
    /// The API that the cluster serves.
    pub face: FabricFace,
    /// The topology, built-in or custom.
    pub topology: Arc<dyn TopologyStrategy>,
    /// The backend that stores the resources.
    pub backend: BackendSpec,
}

/// A valid declaration: its parts match each other. Only [`check`] and [`ClusterDeclaration::validate`] can make one
/// (invariant 2), and it is immutable. A clone is cheap; two are equal if their digests are.
#[derive(Clone)]
pub struct ClusterDeclaration {
    parts: Arc<DraftDeclaration>,
    findings: Arc<[DeclarationFinding]>,
    digest: Digest,
}

/// The result of validating a file.
#[derive(Debug, Clone, PartialEq)]
pub struct DeclarationValidation {
    /// The valid declaration; none if a finding is an error.
    pub declaration: Option<ClusterDeclaration>,
    /// All findings, in the order of the file.
    pub findings: Vec<DeclarationFinding>,
}

impl DeclarationValidation {
    /// Returns the declaration, or the errors that make it invalid.
    ///
    /// # Errors
    /// [`InvalidDeclaration`] with all findings.
    pub fn into_result(self) -> Result<ClusterDeclaration, InvalidDeclaration> {
        self.declaration.ok_or(InvalidDeclaration {
            findings: self.findings,
        })
    }
}

/// `{"id": …, "digest": …, "findings": […]}`, as `revoada check -o json` prints it.
impl Serialize for DeclarationValidation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut verdict = serializer.serialize_struct("Verdict", 3)?;
        verdict.serialize_field("id", &self.declaration.as_ref().map(ClusterDeclaration::id))?;
        verdict.serialize_field(
            "digest",
            &self
                .declaration
                .as_ref()
                .map(|validated| validated.digest().to_string()),
        )?;
        verdict.serialize_field("findings", &self.findings)?;
        verdict.end()
    }
}

/// Parses and validates a declaration. Without a format it is recognized: JSON begins with `{`, and a text that is not
/// an object in YAML may be HCL.
///
/// # Errors
/// [`DeclarationSyntaxError`] if the bytes are not a document of that format, so that no finding could refer to it. Any document
/// that can be parsed gives a result: it is either valid, or has at least one finding that is an error.
pub fn check(bytes: &[u8], format: Option<DeclarationFormat>) -> Result<DeclarationValidation, DeclarationSyntaxError> {
    check_with(bytes, format, &[])
}

/// [`check`] for a program with custom topologies, which the file may name.
///
/// # Errors
/// As [`check`].
pub fn check_with(
    bytes: &[u8],
    format: Option<DeclarationFormat>,
    own: &[Arc<dyn TopologyStrategy>],
) -> Result<DeclarationValidation, DeclarationSyntaxError> {
    Ok(judge_tree(&format::parse(bytes, format)?, own, Some))
}

/// [`check`] for the declaration of an existing cluster: a rule that is newer than the cluster does not prevent its
/// start as long as the declaration is still usable.
///
/// # Errors
/// As [`check`].
pub fn check_existing(
    bytes: &[u8],
    format: Option<DeclarationFormat>,
) -> Result<DeclarationValidation, DeclarationSyntaxError> {
    Ok(check_sealed(&format::parse(bytes, format)?, &[]))
}

/// Returns true if a document of a text declares a cluster, perhaps with mistakes. A resource has metadata, unless its kind
/// is also that of a declaration.
pub fn is_declaration(bytes: &[u8], format: Option<DeclarationFormat>) -> bool {
    let declares = |tree: &DocumentTree| {
        let DocumentTree::Object(fields) = tree else {
            return false;
        };
        let field = |name: &str| fields.iter().find(|(key, _)| key == name).map(|(_, value)| value);
        let text = |name: &str| match field(name) {
            Some(DocumentTree::Text(text)) => text.as_str(),
            _ => "",
        };
        let group = API_VERSION.split_once('/').map_or(API_VERSION, |(group, _)| group);
        let is_ours = text("apiVersion").split('/').next() == Some(group);
        match field("metadata") {
            Some(_) => text("kind") == KIND && text("apiVersion") == API_VERSION,
            None => text("kind").eq_ignore_ascii_case(KIND) || is_ours || field("topology").is_some(),
        }
    };
    format::documents(bytes, format).is_ok_and(|trees| trees.iter().any(declares))
}

/// [`check_existing`] for the declaration in a cluster file.
pub(crate) fn check_sealed(tree: &DocumentTree, own: &[Arc<dyn TopologyStrategy>]) -> DeclarationValidation {
    judge_tree(tree, own, |finding| {
        (finding.code != FindingCode::SaidTwice).then(|| finding.for_existing())
    })
}

/// Validates a parsed document. `weigh` drops findings or changes their severity.
fn judge_tree(
    tree: &DocumentTree,
    own: &[Arc<dyn TopologyStrategy>],
    weigh: impl Fn(DeclarationFinding) -> Option<DeclarationFinding>,
) -> DeclarationValidation {
    let mut reader = DeclarationReader::default();
    let read = read::read(&mut reader, tree, own);
    let judged = validation::judge(DeclarationParts {
        name: &read.name,
        strategy: &read.strategy,
        face: &read.face,
        topology: read.topology.as_ref(),
        backend: &read.backend,
        unread: &reader.unread,
    });
    let mut findings = reader.findings;
    findings.extend(judged.into_iter().filter_map(weigh));
    put_in_order(&mut findings, tree);
    let draft = read.topology.map(|topology| DraftDeclaration {
        name: read.name,
        strategy: read.strategy,
        face: read.face,
        topology,
        backend: read.backend,
    });
    let declaration = match draft {
        Some(draft) if !findings.iter().any(DeclarationFinding::is_error) => {
            Some(ClusterDeclaration::seal(draft, findings.clone()))
        }
        _ => None,
    };
    DeclarationValidation { declaration, findings }
}

/// Sorts findings by the position of their paths in the file. One about a missing field comes at the position of its
/// parent; those at one position keep the order of the documentation.
fn put_in_order(findings: &mut [DeclarationFinding], tree: &DocumentTree) {
    let mut places = BTreeMap::new();
    number_places(tree, String::new(), &mut places);
    findings.sort_by_key(|finding| (place(&finding.path, &places), finding.code));
}

fn number_places(tree: &DocumentTree, path: String, places: &mut BTreeMap<String, usize>) {
    places.insert(path.clone(), places.len());
    match tree {
        DocumentTree::Object(fields) => {
            fields
                .iter()
                .for_each(|(key, value)| number_places(value, reader::join(&path, key), places));
        }
        DocumentTree::List(items) => {
            items
                .iter()
                .enumerate()
                .for_each(|(nth, item)| number_places(item, format!("{path}[{nth}]"), places));
        }
        _ => {}
    }
}

fn place(path: &str, places: &BTreeMap<String, usize>) -> usize {
    let mut path = path;
    loop {
        if let Some(place) = places.get(path) {
            return *place;
        }
        match path.rfind(['.', '[']) {
            Some(end) => path = &path[..end],
            None => return 0,
        }
    }
}

impl ClusterDeclaration {
    /// Validates a draft, by the same rules as a file. A value that this version does not act on is a warning here,
    /// because a program may continue an existing cluster with it; a caller that starts a new one checks
    /// [`ClusterDeclaration::not_served`].
    ///
    /// # Errors
    /// [`InvalidDeclaration`] with all findings, if at least one is an error.
    pub fn validate(draft: DraftDeclaration) -> Result<Self, InvalidDeclaration> {
        let judged = validation::judge(DeclarationParts {
            name: &draft.name,
            strategy: &draft.strategy,
            face: &draft.face,
            topology: Some(&draft.topology),
            backend: &draft.backend,
            unread: &[],
        });
        let mut findings: Vec<DeclarationFinding> = judged.into_iter().map(DeclarationFinding::for_existing).collect();
        put_in_order(&mut findings, &tree_of(&draft));
        if findings.iter().any(DeclarationFinding::is_error) {
            return Err(InvalidDeclaration { findings });
        }
        Ok(Self::seal(draft, findings))
    }

    fn seal(draft: DraftDeclaration, findings: Vec<DeclarationFinding>) -> Self {
        let digest = blake3::derive_key(DIGEST_CONTEXT, canonical(&draft).as_bytes());
        Self {
            parts: Arc::new(draft),
            findings: findings.into(),
            digest: Digest::from_bytes(digest),
        }
    }

    /// Returns the id `FACE/STRATEGY/TOPOLOGY`, e.g. `native/homelab-3node/quorum-3m`.
    pub fn id(&self) -> String {
        format!(
            "{}/{}/{}",
            self.parts.face.name,
            self.parts.strategy.name,
            self.parts.topology.name()
        )
    }

    /// Returns the cluster's name.
    pub fn name(&self) -> &str {
        &self.parts.name
    }

    /// Returns the strategy.
    pub fn strategy(&self) -> &FabricStrategy {
        &self.parts.strategy
    }

    /// Returns the API that the cluster serves.
    pub fn face(&self) -> &FabricFace {
        &self.parts.face
    }

    /// Returns the topology.
    pub fn topology(&self) -> Arc<dyn TopologyStrategy> {
        Arc::clone(&self.parts.topology)
    }

    /// Returns the topology without a reference of its own.
    pub fn topology_ref(&self) -> &dyn TopologyStrategy {
        &*self.parts.topology
    }

    /// Returns the name of the node that must vote because it breaks the tie of a pair, if one was declared.
    pub fn witness(&self) -> Option<&str> {
        self.parts.topology.witness()
    }

    /// Returns the backend that stores the resources.
    pub fn backend(&self) -> &BackendSpec {
        &self.parts.backend
    }

    /// Returns true if an audit log records every request.
    pub fn audit(&self) -> bool {
        self.parts.backend.audit
    }

    /// Returns the warnings and notes of the validation.
    pub fn findings(&self) -> &[DeclarationFinding] {
        &self.findings
    }

    /// Returns the findings about values that this version does not act on.
    pub fn not_served(&self) -> impl Iterator<Item = &DeclarationFinding> {
        self.findings
            .iter()
            .filter(|finding| finding.code == FindingCode::NotServed)
    }

    /// Returns a copy of its parts, to be changed and validated again.
    pub fn draft(&self) -> DraftDeclaration {
        self.parts.as_ref().clone()
    }

    /// Returns the BLAKE3 digest of [`ClusterDeclaration::canonical_json`], in a context of its own: it is the same for
    /// every file with the same meaning, whatever its format, its order, and whether it states the defaults.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Renders the declaration as a file that states every default. Validating it again gives the same digest.
    pub fn render(&self, format: DeclarationFormat) -> String {
        format::render(&DeclarationFile::of(self), format)
    }

    /// Returns the declaration as compact JSON with sorted keys and every default, for storage: equal declarations give
    /// equal text. [`check`] reads it back.
    pub fn canonical_json(&self) -> String {
        canonical(&self.parts)
    }
}

fn canonical(draft: &DraftDeclaration) -> String {
    const WRITABLE: &str = "a declaration is texts, booleans and finite numbers under texts";
    let mut value = serde_json::to_value(DeclarationFile::of_draft(draft)).expect(WRITABLE);
    value.sort_all_objects();
    value.to_string()
}

/// Returns the file of a draft as a tree, for the order of its paths; a number that is not finite is null in it.
fn tree_of(draft: &DraftDeclaration) -> DocumentTree {
    const WRITABLE: &str = "a draft is texts, booleans and numbers under texts";
    let text = serde_json::to_string(&DeclarationFile::of_draft(draft)).expect(WRITABLE);
    serde_json::from_str(&text).expect("what serde_json wrote it reads")
}

impl fmt::Debug for ClusterDeclaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "ClusterDeclaration({} {} {})",
            self.parts.name,
            self.id(),
            self.digest.short()
        )
    }
}

impl PartialEq for ClusterDeclaration {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Eq for ClusterDeclaration {}

/// Serializes the declaration as its file, with every default.
impl Serialize for ClusterDeclaration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        DeclarationFile::of(self).serialize(serializer)
    }
}
