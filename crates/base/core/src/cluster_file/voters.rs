//! Chooses the first voters from the cluster file alone.
//!
//! Among equals the name decides, in its natural order. Rejected: a hash of the cluster file and the key. It is as
//! deterministic, and nobody could predict which three of five servers will vote.

use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::NodeId;

use super::InitialMember;
use crate::declaration::ClusterDeclaration;
use crate::name_order::NaturalName;
use crate::placement::{NodeSite, SiteCounts};

/// Chooses one initial member after the other: from the zone or rack with the fewest so far, and there the first by
/// name.
pub(super) fn first(
    declaration: &ClusterDeclaration,
    initial_members: &BTreeMap<NodeId, InitialMember>,
) -> BTreeSet<NodeId> {
    let wanted = declaration.topology().voters(initial_members.len());
    let placement = declaration.strategy().placement;
    let mut candidates: Vec<(&NodeId, &InitialMember)> = initial_members.iter().collect();
    candidates.sort_by_key(|(_, initial_member)| NaturalName(&initial_member.name));

    let mut chosen: Vec<(&NodeId, &InitialMember)> = Vec::new();
    if let Some(witness) = declaration.witness()
        && let Some(at) = candidates
            .iter()
            .position(|(_, initial_member)| initial_member.name == witness)
    {
        chosen.push(candidates.remove(at));
    }
    let mut counts = SiteCounts::of(placement, chosen.iter().map(|(_, chosen)| site(chosen)));
    while chosen.len() < wanted && !candidates.is_empty() {
        // The first of equals is the first by name.
        let (at, _) = candidates
            .iter()
            .enumerate()
            .min_by_key(|(_, (_, initial_member))| counts.crowding(site(initial_member)))
            .expect("there are candidates, the loop asked");
        let next = candidates.remove(at);
        counts.add(site(next.1));
        chosen.push(next);
    }
    chosen.into_iter().map(|(id, _)| *id).collect()
}

fn site(initial_member: &InitialMember) -> NodeSite<'_> {
    NodeSite {
        zone: initial_member.zone.as_deref(),
        rack: initial_member.rack.as_deref(),
    }
}
