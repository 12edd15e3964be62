//! The JSON format of the cluster file, which contains the declaration.
//!
//! ```json
//! {"apiVersion": "revoada.dev/v1", "kind": "Genesis",
//!  "declaration": {"apiVersion": "revoada.dev/v1", "kind": "Cluster", "name": "homelab", "...": "..."},
//!  "founders": [{"id": "8a88e3dd…", "name": "node-1", "zone": "a"}],
//!  "tokenDigest": "…", "featureLevel": 2, "grows": true}
//! ```

use std::sync::Arc;

use revoada_attest::{Digest, NodeId};
use serde::Serialize;

use super::{ClusterFile, ClusterFileError, InitialMember};
use crate::declaration::{API_VERSION, ClusterDeclaration, DeclarationFormat, DocumentTree, check_sealed, parse_tree};
use crate::feature_level::FeatureLevel;
use crate::topology::TopologyStrategy;

const KIND: &str = "Genesis";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RenderedClusterFile<'a> {
    api_version: &'a str,
    kind: &'a str,
    declaration: &'a ClusterDeclaration,
    founders: Vec<InitialMemberEntry<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token_digest: Option<Digest>,
    /// Absent in files of versions without feature levels.
    #[serde(skip_serializing_if = "Option::is_none")]
    feature_level: Option<FeatureLevel>,
    /// Present if the cluster starts with fewer nodes than its topology requires.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    grows: bool,
}

#[derive(Serialize)]
struct InitialMemberEntry<'a> {
    id: &'a NodeId,
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rack: Option<&'a str>,
}

const WRITABLE: &str = "a cluster file has only string keys, strings, booleans and finite numbers";

fn file(cluster_file: &ClusterFile) -> RenderedClusterFile<'_> {
    let initial_members = cluster_file
        .initial_members
        .iter()
        .map(|(id, initial_member)| InitialMemberEntry {
            id,
            name: &initial_member.name,
            zone: initial_member.zone.as_deref(),
            rack: initial_member.rack.as_deref(),
        });
    RenderedClusterFile {
        api_version: API_VERSION,
        kind: KIND,
        declaration: &cluster_file.declaration,
        founders: initial_members.collect(),
        token_digest: cluster_file.token_digest,
        feature_level: (cluster_file.feature_level != FeatureLevel::FIRST).then_some(cluster_file.feature_level),
        grows: cluster_file.grows,
    }
}

pub(super) fn render(cluster_file: &ClusterFile) -> String {
    serde_json::to_string_pretty(&file(cluster_file)).expect(WRITABLE) + "\n"
}

/// Returns the canonical JSON of a cluster file: fields sorted, initial members in the order of their keys.
pub(super) fn canonical(cluster_file: &ClusterFile) -> String {
    let mut value = serde_json::to_value(file(cluster_file)).expect(WRITABLE);
    value.sort_all_objects();
    value.to_string()
}

pub(super) fn parse(bytes: &[u8], own: &[Arc<dyn TopologyStrategy>]) -> Result<ClusterFile, ClusterFileError> {
    let tree =
        parse_tree(bytes, Some(DeclarationFormat::Json)).map_err(|source| ClusterFileError::Syntax { source })?;
    let mut fields = UnreadFields::of(&tree, "the cluster file")?;
    fields.fixed("apiVersion", API_VERSION)?;
    fields.fixed("kind", KIND)?;
    let declaration = check_sealed(fields.required("declaration")?, own)
        .into_result()
        .map_err(|source| ClusterFileError::Declaration { source })?;
    let initial_members = match fields.required("founders")? {
        DocumentTree::List(items) => items
            .iter()
            .enumerate()
            .map(initial_member)
            .collect::<Result<Vec<_>, _>>()?,
        other => return Err(fields.shape("founders", format!("it is {}, not a list", other.describe()))),
    };
    let token_digest = match fields.text("tokenDigest")? {
        Some(text) => Some(
            text.parse()
                .map_err(|error| fields.shape("tokenDigest", format!("{error}")))?,
        ),
        None => None,
    };
    let feature_level = match fields.take("featureLevel") {
        None => FeatureLevel::FIRST,
        Some(DocumentTree::Integer(number)) => FeatureLevel::known(u32::try_from(*number).unwrap_or(u32::MAX))
            .map_err(|unknown| fields.shape("featureLevel", unknown.to_string()))?,
        Some(other) => return Err(fields.shape("featureLevel", format!("it is {}, not a number", other.describe()))),
    };
    let grows = match fields.take("grows") {
        None => false,
        Some(DocumentTree::Bool(grows)) => *grows,
        Some(other) => return Err(fields.shape("grows", format!("it is {}, not a boolean", other.describe()))),
    };
    fields.finish()?;
    let cluster_file = ClusterFile::check(declaration, initial_members, token_digest, grows);
    let cluster_file = cluster_file.map_err(|source| ClusterFileError::Founders { source })?;
    Ok(cluster_file.at_level(feature_level))
}

fn initial_member((nth, tree): (usize, &DocumentTree)) -> Result<(NodeId, InitialMember), ClusterFileError> {
    let mut fields = UnreadFields::of(tree, &format!("founders[{nth}] of the cluster file"))?;
    let id = fields
        .required_text("id")?
        .parse()
        .map_err(|error| fields.shape("id", format!("{error}")))?;
    let name = fields.required_text("name")?.to_owned();
    let zone = fields.text("zone")?.map(str::to_owned);
    let rack = fields.text("rack")?.map(str::to_owned);
    fields.finish()?;
    Ok((id, InitialMember { name, zone, rack }))
}

/// The fields of an object that have not been read yet. Programs write cluster files, so the first error is enough.
struct UnreadFields<'t> {
    path: String,
    left: Vec<(&'t str, &'t DocumentTree)>,
}

impl<'t> UnreadFields<'t> {
    fn of(tree: &'t DocumentTree, path: &str) -> Result<Self, ClusterFileError> {
        match tree {
            DocumentTree::Object(fields) => Ok(Self {
                path: path.to_owned(),
                left: fields.iter().map(|(key, value)| (key.as_str(), value)).collect(),
            }),
            other => Err(ClusterFileError::Shape {
                path: path.to_owned(),
                problem: format!("it is {}, not an object", other.describe()),
            }),
        }
    }

    fn shape(&self, key: &str, problem: impl Into<String>) -> ClusterFileError {
        ClusterFileError::Shape {
            path: format!("`{key}` of {}", self.path),
            problem: problem.into(),
        }
    }

    fn take(&mut self, key: &str) -> Option<&'t DocumentTree> {
        let at = self.left.iter().position(|(name, _)| *name == key)?;
        Some(self.left.remove(at).1)
    }

    fn required(&mut self, key: &str) -> Result<&'t DocumentTree, ClusterFileError> {
        self.take(key).ok_or_else(|| self.shape(key, "it is missing"))
    }

    fn text(&mut self, key: &str) -> Result<Option<&'t str>, ClusterFileError> {
        match self.take(key) {
            None => Ok(None),
            Some(DocumentTree::Text(text)) => Ok(Some(text)),
            Some(other) => Err(self.shape(key, format!("it is {}, not a string", other.describe()))),
        }
    }

    fn required_text(&mut self, key: &str) -> Result<&'t str, ClusterFileError> {
        self.text(key)?.ok_or_else(|| self.shape(key, "it is missing"))
    }

    fn fixed(&mut self, key: &str, only: &str) -> Result<(), ClusterFileError> {
        match self.required_text(key)? {
            given if given == only => Ok(()),
            given => Err(self.shape(key, format!("it is {given:?}, not {only:?}"))),
        }
    }

    fn finish(self) -> Result<(), ClusterFileError> {
        match self.left.first() {
            None => Ok(()),
            Some((key, _)) => Err(self.shape(key, "there is no such field; remove it")),
        }
    }
}
