//! Upgrades: which feature level each member has announced, and when the cluster may raise its own.
//!
//! Gossip reports the running versions, and is lost with the processes that received it. So each announcement is committed as
//! well, under a key of its own, and a member that is down counts by the program it ran last. Rejected: asking all
//! members when an operator finishes the upgrade. One that is down does not answer, and would start again with a log that
//! it cannot read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::FeatureLevel;
use revoada_core::keyspace::{FIRST_REVISION, KeyRange, KeyspaceOperation, NO_LEASE, RangeQuery, Txn, TxnOp, space};
use revoada_core::machine::{ClusterCommand, ReplicatedState};
use revoada_core::roles::MemberLiveness;
use revoada_mesh::consensus::ProposeError;
use revoada_mesh::membership::NodeFacts;
use revoada_mesh::runtime::{PeriodicTimer, Runtime};
use revoada_store::admin::{OutdatedNode, UpgradeFinished, UpgradeStatus};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::driver::RoleDriver;

/// The program that a member runs or ran last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct VersionAnnouncement {
    /// The highest feature level that it supports.
    level: u32,
    version: String,
    /// When its process started, by its own clock: gossip may still report the process before it.
    started_ms: u64,
}

impl VersionAnnouncement {
    fn of(facts: &NodeFacts) -> Self {
        Self {
            level: facts.feature_level,
            version: facts.version.clone(),
            started_ms: facts.started_ms,
        }
    }

    /// Returns the newer of a node's announcements: that in gossip, or the committed one.
    fn newest(state: &ReplicatedState, node: &NodeId, announced: Option<Self>) -> Option<Self> {
        let committed = Self::committed(state, node);
        [committed, announced]
            .into_iter()
            .flatten()
            .max_by_key(|one| one.started_ms)
    }

    /// The one that is committed for a node.
    fn committed(state: &ReplicatedState, node: &NodeId) -> Option<Self> {
        let version = state.keyspace().get(&key_of(node))?;
        // An unreadable one is ignored and rewritten.
        serde_json::from_slice(&version.value).ok()
    }

    fn put(&self, node: &NodeId) -> TxnOp {
        let value = serde_json::to_vec(self);
        TxnOp::Put {
            key: key_of(node),
            value: value.expect("an announcement has string keys only").into(),
            lease: NO_LEASE,
            keep_value: false,
            keep_lease: false,
            // This node may be behind: what is committed already takes no revision.
            same_prefix_bytes: u32::MAX,
            previous: false,
        }
    }
}

fn key_of(node: &NodeId) -> Bytes {
    [space::ANNOUNCED_LEVELS, node.as_bytes()].concat().into()
}

fn is_finished<R: Runtime>(driver: &RoleDriver<R>) -> bool {
    driver.consensus.feature_level() >= driver.supports
}

/// Commits what this node announces, and what it sees that others run, until the cluster has the newest level.
pub(crate) async fn announce<R: Runtime>(driver: RoleDriver<R>, mine: watch::Receiver<NodeFacts>) {
    if is_finished(&driver) {
        return;
    }
    let mut ticks = PeriodicTimer::<R>::every(driver.cluster_file.declaration().strategy().reconciliation);
    loop {
        ticks.tick().await;
        if is_finished(&driver) {
            return;
        }
        let mine = VersionAnnouncement::of(&mine.borrow());
        let view = driver.view.borrow().clone();
        let announced = view
            .iter()
            .map(|(id, peer)| (*id, VersionAnnouncement::of(&peer.facts)));
        let announced: BTreeMap<NodeId, VersionAnnouncement> = announced.chain([(driver.me, mine)]).collect();
        let changes = driver.consensus.read(|state| changes(state, &announced));
        if changes.is_empty() {
            continue;
        }
        let change = ClusterCommand::Keyspace(KeyspaceOperation::Txn(Txn::always(changes)));
        if let Err(error) = driver.consensus.propose(change).await {
            tracing::debug!(%error, "feature levels are not committed yet; retrying on the next tick");
        }
    }
}

/// The operations that bring the committed announcements up to date with what nodes were `announced` to run.
fn changes(state: &ReplicatedState, announced: &BTreeMap<NodeId, VersionAnnouncement>) -> Vec<TxnOp> {
    // A cluster that nothing was ever written to can still take over the keys of an etcd with their revisions.
    if state.keyspace().revision() == FIRST_REVISION {
        return Vec::new();
    }
    let mut changes = Vec::new();
    let mut went_back = false;
    for (node, now) in announced {
        let committed = VersionAnnouncement::committed(state, node);
        if committed
            .as_ref()
            .is_none_or(|committed| committed.started_ms < now.started_ms)
        {
            went_back |= committed.is_some_and(|committed| committed.level > now.level);
            changes.push(now.put(node));
        }
    }
    // Where a node went back, others may have gone back unseen: what is committed for them proves nothing any more.
    if went_back {
        let announced: BTreeSet<Bytes> = announced.keys().map(key_of).collect();
        let committed = RangeQuery::of(KeyRange::Prefix(Bytes::from_static(space::ANNOUNCED_LEVELS)));
        let committed = state.keyspace().range(&committed).map(|answer| answer.entries);
        let unseen = committed.unwrap_or_default().into_iter().map(|entry| entry.key);
        let unseen = unseen.filter(|key| !announced.contains(key));
        changes.extend(unseen.map(|key| TxnOp::delete(KeyRange::One(key))));
    }
    changes
}

/// The version that a node ran last, as far as it is committed.
pub(crate) fn last_version(state: &ReplicatedState, node: &NodeId) -> Option<String> {
    VersionAnnouncement::committed(state, node).map(|committed| committed.version)
}

/// The upgrade that is under way, as this node sees it; none where the cluster has the newest level.
pub(crate) fn status<R: Runtime>(driver: &RoleDriver<R>) -> Option<UpgradeStatus> {
    if is_finished(driver) {
        return None;
    }
    let view = driver.view.borrow().clone();
    driver.consensus.read(|state| {
        let roles = state.roles();
        let initial_members = driver.cluster_file.initial_members().iter();
        let unadmitted = initial_members.filter(|(id, _)| roles.get(id).is_none());
        let unadmitted = unadmitted.map(|(id, initial_member)| (*id, initial_member.name.clone()));
        let members = roles.members().map(|record| (record.id, record.name.clone()));
        let others = members.chain(unadmitted).filter(|(id, _)| *id != driver.me);
        let mut waits_for: Vec<OutdatedNode> = others
            .filter_map(|(id, node)| {
                let peer = view.get(&id);
                let seen =
                    VersionAnnouncement::newest(state, &id, peer.map(|peer| VersionAnnouncement::of(&peer.facts)));
                let is_up = peer.is_some_and(|peer| peer.membership != MemberLiveness::Dead);
                outdated(driver.supports, node, seen, is_up)
            })
            .collect();
        waits_for.sort_by(|a, b| a.node.cmp(&b.node));
        Some(UpgradeStatus {
            to: driver.supports.number(),
            waits_for,
        })
    })
}

/// A member that does not support a level, and what to do about it; none if it does.
fn outdated(
    newest: FeatureLevel,
    node: String,
    seen: Option<VersionAnnouncement>,
    is_up: bool,
) -> Option<OutdatedNode> {
    let (level, version) = seen.map_or((0, String::new()), |seen| (seen.level, seen.version));
    if level >= newest.number() {
        return None;
    }
    let why = match (is_up, version.as_str()) {
        (true, version) => format!("it runs revoada {version}: stop it and start it with the new version"),
        (false, "") => "it is down and has not announced its version: start it with the new one".to_owned(),
        (false, version) => format!("it is down and ran revoada {version}: start it with the new version"),
    };
    Some(OutdatedNode { node, version, why })
}

/// The level was not raised.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaiseError {
    /// Members would stop.
    #[error("{0}")]
    Outdated(String),
    /// It could not be committed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The state machine refused it.
    #[error("{0}")]
    Refused(String),
}

/// Describes the members that an upgrade waits for, in one line; none if all support the new level.
pub fn outdated_members(status: &UpgradeStatus) -> Option<String> {
    let nodes: Vec<String> = status
        .waits_for
        .iter()
        .map(|outdated| format!("{}: {}", outdated.node, outdated.why))
        .collect();
    (!nodes.is_empty()).then(|| nodes.join("; "))
}

/// Raises the level of the cluster to the newest, where every member supports it.
pub(crate) async fn raise<R: Runtime>(driver: &RoleDriver<R>) -> Result<UpgradeFinished, RaiseError> {
    let level = driver.supports.number();
    let Some(status) = status(driver) else {
        return Ok(UpgradeFinished { level, changed: false });
    };
    if let Some(waiting) = outdated_members(&status) {
        return Err(RaiseError::Outdated(waiting));
    }
    let raised = driver
        .consensus
        .propose(ClusterCommand::RaiseLevel(driver.supports))
        .await?;
    raised.map_err(|refused| RaiseError::Refused(refused.reason))?;
    tracing::info!(
        level,
        "the upgrade is finished: versions with a lower feature level can no longer run"
    );
    Ok(UpgradeFinished { level, changed: true })
}

#[cfg(test)]
mod tests {
    use revoada_attest::NodeKey;
    use revoada_core::cluster_file::{ClusterFile, InitialMember};
    use revoada_core::declaration::{ClusterDeclaration, prescribed_for};
    use revoada_core::machine::CommandPosition;

    use super::*;

    fn node(seed: u8) -> NodeId {
        NodeKey::from_seed([seed; 32]).id()
    }

    fn runs(level: u32, started_ms: u64) -> VersionAnnouncement {
        VersionAnnouncement {
            level,
            version: format!("0.{}.0", level + 1),
            started_ms,
        }
    }

    fn apply(state: &mut ReplicatedState, ops: Vec<TxnOp>) {
        let context = CommandPosition { index: 1, term: 1 };
        let applied = state.apply(
            ClusterCommand::Keyspace(KeyspaceOperation::Txn(Txn::always(ops))),
            context,
        );
        applied.unwrap();
    }

    fn state() -> ReplicatedState {
        let declaration = ClusterDeclaration::validate(prescribed_for("solo", 1).unwrap()).unwrap();
        let cluster_file =
            ClusterFile::validate(declaration, [(node(1), InitialMember::named("node-1"))], None).unwrap();
        ReplicatedState::new(&cluster_file)
    }

    fn levels(state: &ReplicatedState) -> [Option<u32>; 3] {
        [1, 2, 3].map(|seed| VersionAnnouncement::committed(state, &node(seed)).map(|committed| committed.level))
    }

    #[test]
    fn announced_feature_levels_are_committed_and_corrected_after_a_downgrade() {
        let mut state = state();
        let all = BTreeMap::from([(node(1), runs(1, 10)), (node(2), runs(1, 20)), (node(3), runs(1, 30))]);
        assert!(changes(&state, &all).is_empty(), "nothing was ever written");
        apply(&mut state, vec![TxnOp::put("ekey", "value")]);
        let first = changes(&state, &all);
        apply(&mut state, first);
        assert_eq!(levels(&state), [Some(1); 3]);
        assert!(changes(&state, &all).is_empty());
        // The third is down, and gossip of the second is of its process before this one.
        let late = BTreeMap::from([(node(1), runs(1, 10)), (node(2), runs(0, 15))]);
        assert!(changes(&state, &late).is_empty());
        // The second went back, and so may have the third.
        let back = BTreeMap::from([(node(1), runs(1, 40)), (node(2), runs(0, 50))]);
        let corrected = changes(&state, &back);
        apply(&mut state, corrected);
        assert_eq!(levels(&state), [Some(1), Some(0), None]);
    }

    #[test]
    fn a_member_is_waited_for_until_it_has_announced_the_newest_level() {
        let why = |seen: Option<VersionAnnouncement>, is_up| {
            outdated(FeatureLevel::NEWEST, "a".to_owned(), seen, is_up).map(|outdated| outdated.why)
        };
        assert_eq!(why(Some(runs(FeatureLevel::NEWEST.number(), 1)), false), None);
        assert!(why(Some(runs(0, 1)), true).unwrap().contains("it runs revoada 0.1.0"));
        assert!(why(Some(runs(0, 1)), false).unwrap().contains("ran revoada 0.1.0"));
        assert!(why(None, false).unwrap().contains("has not announced its version"));
    }
}
