//! Feature levels: which formats and log entries every member of a cluster can read.
//!
//! A node that meets an unknown log entry has to stop, so a new format is written only once no member needs the old
//! one: the committed level rises when every member has announced it and an operator has finished the upgrade. Until
//! then each node can go back to the previous version. Rejected: comparing version numbers, which reveals nothing about
//! formats and forbids skipping a release that changed none.
//!
//! A program serves two levels: [`FeatureLevel::OLDEST_SERVED`], which is that of the release before it, and its own. It
//! reads the data of all lower levels, but works with no program that old. So the leader of such a cluster raises the
//! level by itself before it writes anything, and every node assumes that this has happened.
//!
//! | level | first version | what it adds |
//! |---|---|---|
//! | 7 | 0.8.0 | |
//! | 8 | 0.9.0 | the records and orders that keep data from being lost by default |

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// The first version with [`FeatureLevel::OLDEST_SERVED`], and so the oldest one that runs in a cluster with this one.
pub const OLDEST_SERVED_VERSION: &str = "0.8.0";

/// Orders versions by their numbers, a pre-release before its release. An unknown one is older than all others.
pub fn version_order(version: &str) -> Vec<u64> {
    let numbers = version.split('-').next().unwrap_or_default().split('.');
    let mut order: Vec<u64> = numbers.filter_map(|number| number.parse().ok()).collect();
    if !order.is_empty() {
        order.push(u64::from(!version.contains('-')));
    }
    order
}

/// Returns true if a version is older than [`OLDEST_SERVED_VERSION`].
pub fn is_too_old(version: &str) -> bool {
    version_order(version) < version_order(OLDEST_SERVED_VERSION)
}

/// The level that a cluster has committed. One above [`FeatureLevel::NEWEST`] cannot be deserialized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize)]
#[serde(transparent)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// The level of a cluster file that names none. The replay of its log keeps lower limits until the level rises.
    pub const FIRST: Self = Self(0);
    /// The level from which the replay of a log accepts untrusted nodes.
    pub(crate) const UNTRUSTED_NODES: Self = Self(5);
    /// The lowest level at which this version writes.
    pub const OLDEST_SERVED: Self = Self(7);
    /// The highest level that this version reads and writes.
    pub const NEWEST: Self = Self(8);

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
    fn versions_are_ordered_by_number() {
        assert!(version_order("0.10.0") > version_order("0.9.1") && version_order("") < version_order("0.1.0"));
        let versions = ["", "0.1.0", "0.7.0", "0.8.0-rc1", "0.8.0", "0.10.0", "1.0.0"];
        assert_eq!(versions.map(is_too_old), [true, true, true, true, false, false, false]);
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
