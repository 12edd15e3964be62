//! Feature levels: which formats and log entries every member of a cluster can read.
//!
//! A node that meets an unknown log entry has to stop, so a new format is written only once no member needs the old
//! one: the committed level rises when every member has announced it and an operator has finished the upgrade. Until
//! then each node can go back to the previous version. Rejected: comparing version numbers, which reveals nothing about
//! formats and forbids skipping a release that changed none.
//!
//! | level | first version | what it adds |
//! |---|---|---|
//! | 0 | 0.1.0 | |
//! | 1 | 0.2.0 | the log entry that raises the level; checkpoints of format 2; snapshots without the secret that signs etcd logins; values up to 32 MiB, and more operations in a transaction |
//! | 2 | 0.3.0 | machines join with a permit, and nodes are removed; cluster files of clusters that start with one node |
//! | 3 | 0.4.0 | the declaration can be changed |
//! | 4 | 0.5.0 | users, roles and tokens; the authors and last versions of resources; one CA for the HTTPS API; the requesters of role changes and permits; addresses in `audit.log` |
//! | 5 | 0.6.0 | jobs; untrusted nodes, and permits for many machines |
//! | 6 | 0.7.0 | the records of images, files and rollouts; `strategy.content` in the declaration |
//! | 7 | 0.8.0 | the leader decides when a node can be removed; the records of volumes and of their transfers; the services and component settings of Kubernetes in the declaration |
//! | 8 | 0.9.0 | no format: only members of 0.9.0 or newer are admitted |

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// The level that a cluster has committed. One above [`FeatureLevel::NEWEST`] cannot be deserialized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize)]
#[serde(transparent)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// The level of a cluster that was bootstrapped before there were levels.
    pub const FIRST: Self = Self(0);
    /// The highest level that this version reads and writes.
    pub const NEWEST: Self = Self(8);
    /// The level from which machines can join, and nodes can be removed.
    pub const JOINS: Self = Self(2);
    /// The level from which the declaration can be changed.
    pub const DECLARES: Self = Self(3);
    /// The level from which nodes can be fenced.
    pub const FENCES: Self = Self(3);
    /// The level from which a cluster has users, and records who changed a resource. An older node would ignore a
    /// revocation.
    pub const USERS: Self = Self(4);
    /// The level from which a cluster runs jobs, and can have untrusted nodes.
    pub const JOBS: Self = Self(5);
    /// The level from which nodes share images and files.
    pub const CONTENT: Self = Self(6);
    /// The level from which the leader refuses a removal that a subsystem blocks.
    pub const REMOVAL_BLOCKERS: Self = Self(7);
    /// The level from which a declaration has the services of Kubernetes, and the settings of its components.
    pub const KUBERNETES_OPTIONS: Self = Self(7);

    /// Returns the level with this number.
    ///
    /// # Errors
    /// [`UnknownLevel`]: a newer version wrote it.
    pub const fn known(number: u32) -> Result<Self, UnknownLevel> {
        if number > Self::NEWEST.0 {
            return Err(UnknownLevel { found: number });
        }
        Ok(Self(number))
    }

    /// Returns the level with this number, or [`Self::NEWEST`] for a number of a newer version.
    pub const fn up_to(number: u32) -> Self {
        match Self::known(number) {
            Ok(level) => level,
            Err(_) => Self::NEWEST,
        }
    }

    /// Returns its number.
    pub const fn number(self) -> u32 {
        self.0
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl<'de> Deserialize<'de> for FeatureLevel {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::known(u32::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// The cluster uses formats that this version does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster has feature level {found}, and this program supports up to {}: start a newer version of revoada",
    FeatureLevel::NEWEST
)]
pub struct UnknownLevel {
    /// The level of the cluster.
    pub found: u32,
}

#[cfg(test)]
mod tests {
    use revoada_attest::NodeKey;

    use super::*;
    use crate::cluster_file::{ClusterFile, InitialMember};
    use crate::declaration::{ClusterDeclaration, DeclarationChange, prescribed_for};
    use crate::keyspace::{KeyspaceOperation, Txn, TxnOp};
    use crate::limits::{FIRST_LEVEL_TXN_OPS_MAX, FIRST_LEVEL_VALUE_BYTES_MAX};
    use crate::machine::{ClusterCommand, CommandPosition, ReplicatedState};
    use crate::pinned_file::compare_pinned;

    fn cluster_file() -> ClusterFile {
        let declaration = ClusterDeclaration::validate(prescribed_for("solo", 1).unwrap()).unwrap();
        let initial_member = (NodeKey::from_seed([1; 32]).id(), InitialMember::named("node-1"));
        ClusterFile::validate(declaration, [initial_member], None).unwrap()
    }

    fn checkpoint(state: &ReplicatedState) -> Vec<u8> {
        let mut written = Vec::new();
        state.clone().write_checkpoint(&mut written).unwrap();
        written
    }

    #[test]
    fn the_feature_level_only_rises_and_is_kept_in_checkpoints() {
        let cluster_file = cluster_file();
        let mut state = ReplicatedState::new(&cluster_file);
        assert_eq!(state.feature_level(), FeatureLevel::FIRST);
        let context = CommandPosition { index: 1, term: 1 };
        state
            .apply(ClusterCommand::RaiseLevel(FeatureLevel::NEWEST), context)
            .unwrap();
        state
            .apply(ClusterCommand::RaiseLevel(FeatureLevel::FIRST), context)
            .unwrap();
        assert_eq!(state.feature_level(), FeatureLevel::NEWEST, "it never goes back");
        let read = ReplicatedState::read_checkpoint(&cluster_file, &mut checkpoint(&state).as_slice()).unwrap();
        assert_eq!(read.feature_level(), FeatureLevel::NEWEST);
        let new = ReplicatedState::new(&cluster_file.at_level(FeatureLevel::NEWEST));
        assert_eq!(new.feature_level(), FeatureLevel::NEWEST);
    }

    #[test]
    fn a_cluster_of_the_first_level_keeps_its_lower_limits() {
        let long = Txn::always(vec![TxnOp::put("long", vec![0; FIRST_LEVEL_VALUE_BYTES_MAX + 1])]);
        let many = Txn::always(
            (0..=FIRST_LEVEL_TXN_OPS_MAX)
                .map(|op| TxnOp::put(op.to_string(), ""))
                .collect(),
        );
        let context = CommandPosition { index: 1, term: 1 };
        for level in [FeatureLevel::FIRST, FeatureLevel::NEWEST] {
            let mut state = ReplicatedState::new(&cluster_file().at_level(level));
            for txn in [&long, &many] {
                let command = ClusterCommand::Keyspace(KeyspaceOperation::Txn(txn.clone()));
                let reply = state.apply(command, context);
                assert_eq!(reply.is_ok(), level == FeatureLevel::NEWEST, "level {level}");
            }
        }
    }

    #[test]
    fn the_formats_of_level_1_are_pinned() {
        let newest = cluster_file().at_level(FeatureLevel(1));
        compare_pinned("feature-level-1.txt", |file| {
            let raise = vec![ClusterCommand::RaiseLevel(FeatureLevel(1))];
            let encode = |commands: &Vec<ClusterCommand>| ClusterCommand::encode_batch(commands).to_vec();
            file.case("log entry", &raise, encode, ClusterCommand::decode_batch);
            let render = |cluster_file: &ClusterFile| cluster_file.render().into_bytes();
            file.case("cluster file", &newest, render, ClusterFile::parse);
            file.written("state in a checkpoint", &checkpoint(&ReplicatedState::new(&newest)));
        });
    }

    #[test]
    fn the_https_ca_takes_no_revision_and_is_kept_in_checkpoints() {
        let mut state = ReplicatedState::new(&cluster_file());
        for (index, replaces, is_applied) in [(4, 0, true), (5, 0, false), (6, 4, true)] {
            let text = index.to_string();
            let command = ClusterCommand::ReplaceHttpsAuthority { replaces, text };
            assert_eq!(
                state.apply(command, CommandPosition { index, term: 1 }).is_ok(),
                is_applied
            );
        }
        let read = ReplicatedState::read_checkpoint(&cluster_file(), &mut checkpoint(&state).as_slice()).unwrap();
        assert_eq!(read.https_authority().unwrap().text, "6");
        assert_eq!(read.keyspace().revision(), crate::keyspace::FIRST_REVISION);
    }

    fn change(replaces: &ClusterDeclaration, next: &ClusterDeclaration) -> ClusterCommand {
        ClusterCommand::Declare(DeclarationChange {
            replaces: replaces.digest(),
            digest: next.digest(),
            text: next.canonical_json(),
            at_ms: 5,
        })
    }

    #[test]
    fn a_declaration_replaces_only_the_one_that_its_operator_has_seen() {
        let cluster_file = cluster_file();
        let first = cluster_file.first_declaration().clone();
        let with_standbys = |standbys| {
            let mut draft = first.draft();
            draft.strategy.standbys = standbys;
            ClusterDeclaration::validate(draft).unwrap()
        };
        let (second, third) = (with_standbys(7), with_standbys(8));
        let mut state = ReplicatedState::new(&cluster_file);
        let mut apply = |index, command| state.apply(command, CommandPosition { index, term: 1 }).is_ok();
        assert!(apply(1, change(&first, &second)));
        assert!(!apply(2, change(&first, &third)), "another operator was faster");
        assert!(
            apply(3, change(&first, &second)),
            "the same change again, after a lost answer"
        );
        assert!(apply(4, change(&second, &third)));
        assert_eq!(state.declaration_digest(), third.digest());
        let read = ReplicatedState::read_checkpoint(&cluster_file, &mut checkpoint(&state).as_slice()).unwrap();
        assert_eq!(read.declared(), state.declared());
        compare_pinned("feature-level-3.txt", |file| {
            let encode = |commands: &Vec<ClusterCommand>| ClusterCommand::encode_batch(commands).to_vec();
            file.case(
                "log entry",
                &vec![change(&first, &second)],
                encode,
                ClusterCommand::decode_batch,
            );
            file.written("state in a checkpoint", &checkpoint(&state));
        });
    }

    #[test]
    fn a_log_entry_of_a_newer_level_is_not_read() {
        let entry = ClusterCommand::encode_batch(&[ClusterCommand::RaiseLevel(FeatureLevel(9))]);
        let error = ClusterCommand::decode_batch(&entry).unwrap_err().to_string();
        assert!(error.contains("feature level 9"), "{error}");
    }

    #[test]
    fn a_newer_feature_level_is_refused_with_its_number() {
        let read = |text: &str| serde_json::from_str::<FeatureLevel>(text);
        assert_eq!(read("0").unwrap(), FeatureLevel::FIRST);
        assert_eq!(read("8").unwrap(), FeatureLevel::NEWEST);
        let refused = read("9").unwrap_err().to_string();
        assert!(
            refused.contains("feature level 9, and this program supports up to 8"),
            "{refused}"
        );
    }
}
