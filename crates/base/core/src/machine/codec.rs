//! Encodes the state for a checkpoint: roles, chain and staged entries as CBOR, then the keyspace and the versions of
//! resources in their own formats.

use std::io::{self, Read, Write};
use std::sync::Arc;

use revoada_attest::TransitionChain;
use serde::{Deserialize, Serialize};

use super::{CommittedHttpsAuthority, ReplicatedState, StagedRestore};
use crate::cluster_file::ClusterFile;
use crate::declaration::CommittedDeclaration;
use crate::feature_level::FeatureLevel;
use crate::joining::JoinPermits;
use crate::keyspace::KeyspaceView;
use crate::limits;
use crate::roles::Roles;
use crate::roster::Roster;
use crate::untrusted::UntrustedNodes;
use crate::versions::VersionTrails;

#[derive(Serialize)]
struct CheckpointMetadataRef<'a> {
    roles: &'a Roles,
    chain: &'a TransitionChain,
    staged: Option<&'a StagedRestore>,
    roster: &'a Roster,
    /// Absent at the first level, whose versions did not write it.
    #[serde(skip_serializing_if = "Option::is_none")]
    feature_level: Option<FeatureLevel>,
    /// Absent below feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    https_authority: Option<&'a CommittedHttpsAuthority>,
    /// Absent without permits, which clusters below feature level 2 never have.
    #[serde(skip_serializing_if = "Option::is_none")]
    permits: Option<&'a JoinPermits>,
    /// Absent while the declaration of the cluster file is in force.
    #[serde(skip_serializing_if = "Option::is_none")]
    declared: Option<&'a CommittedDeclaration>,
    /// The versions of resources follow the keyspace. Absent if false, as it is below feature level 4.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_versions: bool,
    /// Absent until the first permit for untrusted nodes, which clusters below feature level 5 never have.
    #[serde(skip_serializing_if = "Option::is_none")]
    untrusted: Option<&'a UntrustedNodes>,
}

#[derive(Deserialize)]
struct CheckpointMetadata {
    roles: Roles,
    chain: TransitionChain,
    staged: Option<StagedRestore>,
    #[serde(default)]
    roster: Roster,
    #[serde(default)]
    feature_level: FeatureLevel,
    #[serde(default)]
    https_authority: Option<CommittedHttpsAuthority>,
    #[serde(default)]
    permits: JoinPermits,
    #[serde(default)]
    declared: Option<CommittedDeclaration>,
    #[serde(default)]
    has_versions: bool,
    #[serde(default)]
    untrusted: UntrustedNodes,
}

impl ReplicatedState {
    /// Writes the state and frees it as it does; see [`KeyspaceView::write_checkpoint`]. Equal states write equal bytes.
    pub fn write_checkpoint(self, out: &mut impl Write) -> io::Result<()> {
        let has_versions = !self.versions.is_unused();
        let rest = CheckpointMetadataRef {
            roles: &self.roles,
            chain: &self.chain,
            staged: self.staged.as_deref(),
            roster: &self.roles.roster,
            feature_level: (self.feature_level != FeatureLevel::FIRST).then_some(self.feature_level),
            https_authority: self.https_authority.as_deref(),
            permits: (!self.roles.permits.is_empty()).then_some(&self.roles.permits),
            declared: self.declared.as_deref(),
            has_versions,
            untrusted: (self.untrusted.changes() > 0).then_some(&self.untrusted),
        };
        let rest = cbor4ii::serde::to_vec(Vec::new(), &rest).map_err(io::Error::other)?;
        out.write_all(&(rest.len() as u64).to_le_bytes())?;
        out.write_all(&rest)?;
        self.keyspace.write_checkpoint(out)?;
        if has_versions {
            self.versions.write_checkpoint(out)?;
        }
        Ok(())
    }

    /// Reads what [`ReplicatedState::write_checkpoint`] wrote. Invalid data gives the error `InvalidData`, an early end
    /// `UnexpectedEof`; the container detects a flipped bit in a value by its digest.
    pub fn read_checkpoint(cluster_file: &ClusterFile, input: &mut impl Read) -> io::Result<Self> {
        let invalid = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
        let mut length = [0; 8];
        input.read_exact(&mut length)?;
        let length = u64::from_le_bytes(length);
        if length > limits::CHECKPOINT_ROLES_BYTES_MAX {
            return Err(invalid(format!(
                "the roles and the chain have {length} bytes, which exceeds the limit"
            )));
        }
        let mut bytes = Vec::new();
        if input.take(length).read_to_end(&mut bytes)? as u64 != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let rest: CheckpointMetadata =
            cbor4ii::serde::from_slice(&bytes).map_err(|error| invalid(error.to_string()))?;
        let keyspace = KeyspaceView::read_checkpoint(&mut *input).map_err(|error| invalid(error.to_string()))?;
        let mut state = Self::new(cluster_file);
        state.roles = Arc::new(Roles {
            roster: rest.roster,
            permits: rest.permits,
            ..rest.roles
        });
        state.chain = rest.chain;
        state.untrusted = Arc::new(rest.untrusted);
        state.staged = rest.staged.map(Arc::new);
        state.https_authority = rest.https_authority.map(Arc::new);
        if rest.has_versions {
            state.versions = VersionTrails::read_checkpoint(input, &keyspace)?;
        }
        state.keyspace = keyspace;
        state.feature_level = rest.feature_level;
        state.declared = rest.declared.map(Arc::new);
        Ok(state)
    }
}
