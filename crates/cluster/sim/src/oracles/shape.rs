//! The cluster has its declared topology again within a bound once faults have stopped: the declared number of voters,
//! all caught up, and no role change under way (`revoada_core::policy`).

use std::collections::BTreeSet;

use revoada_attest::NodeId;
use revoada_core::FeatureLevel;
use revoada_core::policy::voters_declared;

use super::Violation;
use crate::cluster::{SimCluster, SimMachineState};

/// Returns the first difference from the declared topology; `lost` are machines that cannot come back.
pub fn lacks(cluster: &SimCluster, lost: &BTreeSet<NodeId>) -> Option<String> {
    if let Some(place) = cluster.joining().first() {
        return Some(format!("node-{place} has not joined: {:?}", cluster.standing(*place)));
    }
    let places = cluster.members();
    for place in places.iter().copied() {
        if let SimMachineState::Failed(why) = cluster.standing(place)
            && !lost.contains(&cluster.ids[place])
        {
            return Some(format!("node-{place} cannot start: {why}"));
        }
    }
    let Some(leader) = cluster.leader() else {
        return Some("there is no leader".to_owned());
    };
    let running = cluster.running(leader)?;
    let view = running.consensus().view();
    let members = running.consensus().read(|state| state.roles().members().count());
    let text = running.consensus().declaration();
    let topology = match cluster.cluster_file.read_declaration(&text) {
        Ok(declaration) => declaration.topology(),
        Err(error) => return Some(format!("the declaration cannot be read: {error}")),
    };
    let declared = voters_declared(&*topology, members.max(1));
    // Machines that are lost for good leave fewer possible voters.
    let possible = places.len() - lost.len();
    let wanted = if possible >= declared {
        declared
    } else {
        declared.saturating_sub(2).max(1)
    };
    let too_many = possible >= declared && view.voters.len() > wanted;
    if view.voters.len() < wanted || too_many || view.changing {
        return Some(format!(
            "{} voters instead of {wanted}; membership change under way: {}",
            view.voters.len(),
            view.changing
        ));
    }
    // A lost voter without a replacement stays a voter: without it, the next failure would weigh more.
    if let Some(dead) = view.voters.iter().find(|voter| lost.contains(voter))
        && possible >= declared
    {
        return Some(format!("{} is still a voter, and is lost for good", dead.short()));
    }
    for voter in view.voters.difference(lost) {
        let matched = view.matched.get(voter).copied().unwrap_or_default();
        if *voter != cluster.key_at(leader) && matched + 5 < view.last_index {
            return Some(format!("{} lacks {} entries", voter.short(), view.last_index - matched));
        }
    }
    if running.consensus().read(|state| state.feature_level()) < FeatureLevel::NEWEST {
        return Some("the upgrade is not finished".to_owned());
    }
    for place in places.iter().copied() {
        let node = cluster.running(place);
        if node.is_some_and(|node| node.facts.borrow().is_outdated) {
            return Some(format!("node-{place} has not restarted with the changed declaration"));
        }
    }
    running.consensus().read(|state| {
        let waiting = state.roles().members().filter(|record| record.moving.is_some());
        let waiting: Vec<_> = waiting.map(|record| record.name.as_str()).collect();
        if !waiting.is_empty() {
            return Some(format!("these nodes still change their roles: {}", waiting.join(", ")));
        }
        // Members that do not replicate hear of a removal by gossip.
        let mut removed = state.roles().nodes.values().filter(|record| !record.is_member());
        let connected = removed.find(|record| cluster.net.has_old_connection(&record.id, |id| state.is_member(id)))?;
        Some(format!(
            "{} was removed, and is connected with a member",
            connected.name
        ))
    })
}

/// Checks the topology once the permitted time is over.
pub fn check(cluster: &SimCluster, lost: &BTreeSet<NodeId>) -> Result<(), Violation> {
    match lacks(cluster, lost) {
        None => Ok(()),
        Some(what) => Err(Violation::of("shape", what)),
    }
}
