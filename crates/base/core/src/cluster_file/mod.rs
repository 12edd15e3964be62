//! The cluster file: the declaration of a cluster and the keys of its initial members.
//!
//! Its digest is the cluster's identity, and every initial member derives the same first voters from it. So a partition
//! during the bootstrap cannot make two clusters, and no node has to be designated to start. Rejected: a random
//! identity, drawn by the node that starts first. Two initial members that cannot reach each other would both be first.

mod error;
mod file;
#[cfg(test)]
mod pinned;
#[cfg(test)]
mod tests;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use revoada_attest::{Digest, NodeId};

pub use error::{ClusterFileError, InitialMembersError};

use crate::declaration::{ClusterDeclaration, check_sealed, is_name, parse_tree};
use crate::feature_level::FeatureLevel;
use crate::topology::TopologyStrategy;

/// The BLAKE3 context of the digest of a cluster file, so that it never equals the digest of anything else (BLAKE3
/// §2.3).
const DIGEST_CONTEXT: &str = "revoada.dev 2026 digest of a genesis v1";

/// An initial member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMember {
    /// Its name, unique among the initial members.
    pub name: String,
    /// Its zone, if known.
    pub zone: Option<String>,
    /// Its rack within the zone, if known.
    pub rack: Option<String>,
}

impl InitialMember {
    /// Returns an initial member without a zone or rack.
    pub fn named(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            zone: None,
            rack: None,
        }
    }

    /// Sets its zone.
    pub fn in_zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = Some(zone.into());
        self
    }

    /// Sets its rack.
    pub fn in_rack(mut self, rack: impl Into<String>) -> Self {
        self.rack = Some(rack.into());
        self
    }
}

/// A valid cluster file: it has enough initial members, with unique names and valid keys. It is immutable; a clone is
/// cheap.
#[derive(Debug, Clone)]
pub struct ClusterFile {
    declaration: ClusterDeclaration,
    /// The declaration with which the cluster continues, if it was changed.
    in_force: Option<ClusterDeclaration>,
    initial_members: Arc<BTreeMap<NodeId, InitialMember>>,
    token_digest: Option<Digest>,
    feature_level: FeatureLevel,
    grows: bool,
    digest: Digest,
    /// The program's own topologies, which a declaration may name.
    own: Arc<[Arc<dyn TopologyStrategy>]>,
}

impl ClusterFile {
    /// Validates the contents of a cluster file. `token_digest` is the digest of the token with which the initial
    /// members admit each other, if they use one.
    ///
    /// # Errors
    /// [`InitialMembersError`], which names the invalid member or number.
    pub fn validate(
        declaration: ClusterDeclaration,
        initial_members: impl IntoIterator<Item = (NodeId, InitialMember)>,
        token_digest: Option<Digest>,
    ) -> Result<Self, InitialMembersError> {
        Self::check(declaration, initial_members, token_digest, false)
    }

    /// Validates the contents of a cluster file for a cluster that starts with fewer nodes than its topology requires,
    /// because other machines join it later.
    ///
    /// # Errors
    /// [`InitialMembersError`], which names the invalid member.
    pub fn growing(
        declaration: ClusterDeclaration,
        initial_members: impl IntoIterator<Item = (NodeId, InitialMember)>,
        token_digest: Option<Digest>,
    ) -> Result<Self, InitialMembersError> {
        Self::check(declaration, initial_members, token_digest, true)
    }

    fn check(
        declaration: ClusterDeclaration,
        initial_members: impl IntoIterator<Item = (NodeId, InitialMember)>,
        token_digest: Option<Digest>,
        grows: bool,
    ) -> Result<Self, InitialMembersError> {
        let mut by_key = BTreeMap::new();
        let mut names = BTreeSet::new();
        for (id, initial_member) in initial_members {
            check_initial_member(&id, &initial_member)?;
            if !names.insert(initial_member.name.clone()) {
                return Err(InitialMembersError::DuplicateName {
                    name: initial_member.name,
                });
            }
            let name = initial_member.name.clone();
            if by_key.insert(id, initial_member).is_some() {
                return Err(InitialMembersError::DuplicateKey { id, name });
            }
        }
        let size = declaration.strategy().consensus.size as usize;
        let founders_min = match grows {
            true => 1,
            false => declaration.topology().nodes_min().max(size),
        };
        if by_key.len() < founders_min {
            let topology = declaration.topology().name().to_owned();
            return Err(InitialMembersError::TooFewFounders {
                topology,
                founders: by_key.len(),
                founders_min,
            });
        }
        if let Some(witness) = declaration.witness()
            && !names.contains(witness)
        {
            return Err(InitialMembersError::NoWitness {
                witness: witness.to_owned(),
            });
        }
        let feature_level = FeatureLevel::FIRST;
        Ok(Self {
            declaration,
            in_force: None,
            initial_members: Arc::new(by_key),
            token_digest,
            feature_level,
            grows,
            digest: Digest::default(),
            own: Arc::default(),
        }
        .with_digest())
    }

    /// Returns the same initial members as a cluster that starts at this feature level. Versions that do not support
    /// the level refuse its file.
    #[must_use]
    pub fn at_level(self, feature_level: FeatureLevel) -> Self {
        Self { feature_level, ..self }.with_digest()
    }

    fn with_digest(self) -> Self {
        let canonical = file::canonical(&self);
        Self {
            digest: Digest::from_bytes(blake3::derive_key(DIGEST_CONTEXT, canonical.as_bytes())),
            ..self
        }
    }

    /// Returns the feature level at which the cluster starts.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Returns the same cluster, with the declaration that operators have changed it to. The file and its digest stay.
    #[must_use]
    pub fn continued_with(self, declaration: ClusterDeclaration) -> Self {
        Self {
            in_force: Some(declaration),
            ..self
        }
    }

    /// Returns the declaration: the one with which the cluster was bootstrapped, or that of [`Self::continued_with`].
    pub fn declaration(&self) -> &ClusterDeclaration {
        self.in_force.as_ref().unwrap_or(&self.declaration)
    }

    /// Returns the declaration with which the cluster was bootstrapped.
    pub fn first_declaration(&self) -> &ClusterDeclaration {
        &self.declaration
    }

    /// Returns the initial members, by key.
    pub fn initial_members(&self) -> &BTreeMap<NodeId, InitialMember> {
        &self.initial_members
    }

    /// Returns the digest of the token with which the initial members admit each other, if they use one.
    pub fn token_digest(&self) -> Option<Digest> {
        self.token_digest
    }

    /// Returns the cluster's identity: a node with another one belongs to another cluster.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the first voters: as many of the initial members as the topology requires, distributed as the strategy
    /// places them, and otherwise the first by name (`node-2` before `node-10`). A declared witness is always among
    /// them.
    pub fn first_voters(&self) -> BTreeSet<NodeId> {
        voters::first(&self.declaration, &self.initial_members)
    }

    /// Parses and validates a cluster file.
    ///
    /// # Errors
    /// [`ClusterFileError`]: the file is not JSON, has the wrong fields, an invalid declaration, or invalid initial
    /// members.
    pub fn parse(bytes: &[u8]) -> Result<Self, ClusterFileError> {
        Self::parse_with(bytes, &[])
    }

    /// [`ClusterFile::parse`] for a program with custom topologies.
    ///
    /// # Errors
    /// As [`ClusterFile::parse`].
    pub fn parse_with(bytes: &[u8], own: &[Arc<dyn TopologyStrategy>]) -> Result<Self, ClusterFileError> {
        let cluster_file = file::parse(bytes, own)?;
        Ok(Self {
            own: own.into(),
            ..cluster_file
        })
    }

    /// Reads another declaration of this cluster, with which it continues. It may name the topologies that the cluster file
    /// may name.
    ///
    /// # Errors
    /// [`ClusterFileError::Syntax`] and [`ClusterFileError::Declaration`].
    pub fn read_declaration(&self, text: &str) -> Result<ClusterDeclaration, ClusterFileError> {
        let tree = parse_tree(text.as_bytes(), None).map_err(|source| ClusterFileError::Syntax { source })?;
        let own: Vec<_> = self.own.iter().cloned().chain([self.declaration.topology()]).collect();
        let read = check_sealed(&tree, &own).into_result();
        read.map_err(|source| ClusterFileError::Declaration { source })
    }

    /// Renders the cluster file as JSON. Parsing it again gives the same digest.
    pub fn render(&self) -> String {
        file::render(self)
    }
}

impl PartialEq for ClusterFile {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Eq for ClusterFile {}

fn check_initial_member(id: &NodeId, initial_member: &InitialMember) -> Result<(), InitialMembersError> {
    let name = || initial_member.name.clone();
    if !is_name(&initial_member.name) {
        return Err(InitialMembersError::InvalidName {
            what: "name",
            name: name(),
        });
    }
    for (what, place) in [("zone", &initial_member.zone), ("rack", &initial_member.rack)] {
        if let Some(place) = place
            && !is_name(place)
        {
            return Err(InitialMembersError::InvalidName {
                what,
                name: place.clone(),
            });
        }
    }
    // For a key of small order anybody can make signatures that verify, so it identifies nobody.
    match ed25519_dalek::VerifyingKey::from_bytes(id.as_bytes()) {
        Ok(key) if !key.is_weak() => Ok(()),
        _ => Err(InitialMembersError::InvalidKey { id: *id, name: name() }),
    }
}
