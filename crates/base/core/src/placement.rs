//! Spreading voters and standbys over zones and racks.
//!
//! The initial members choose the first voters by this rule, and the leader every later one, so that a cluster keeps the
//! placement that it started with. Rejected: a rule for each of the two. A cluster would move its voters as soon as it
//! runs, or lose the placement with its first failure.

use std::collections::BTreeMap;

use crate::declaration::Placement;

/// The zone and the rack of a node, as far as they are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeSite<'a> {
    /// The zone. Nodes without a known zone count as one zone, because they may share a failure domain.
    pub zone: Option<&'a str>,
    /// The rack within the zone.
    pub rack: Option<&'a str>,
}

/// Number of nodes that share the site of another one. Less is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Crowding {
    /// The number in the domain that the placement spreads over first.
    outer: usize,
    /// The number in the domain that it spreads over within that one.
    inner: usize,
}

/// The number of nodes in each zone and rack, as far as a placement spreads over them.
#[derive(Debug, Clone)]
pub struct SiteCounts<'a> {
    placement: Placement,
    zones: BTreeMap<Option<&'a str>, usize>,
    /// Racks of different zones may have the same name.
    racks: BTreeMap<NodeSite<'a>, usize>,
}

impl<'a> SiteCounts<'a> {
    /// Counts the nodes at these sites.
    pub fn of(placement: Placement, sites: impl IntoIterator<Item = NodeSite<'a>>) -> Self {
        let mut counts = Self {
            placement,
            zones: BTreeMap::new(),
            racks: BTreeMap::new(),
        };
        sites.into_iter().for_each(|site| counts.add(site));
        counts
    }

    /// Counts one more node.
    pub fn add(&mut self, site: NodeSite<'a>) {
        if matches!(self.placement, Placement::ZoneAware | Placement::Spread) {
            *self.zones.entry(site.zone).or_default() += 1;
        }
        if matches!(self.placement, Placement::RackAware | Placement::Spread) {
            *self.racks.entry(site).or_default() += 1;
        }
    }

    /// Counts one node less, which was counted before.
    pub fn remove(&mut self, site: NodeSite<'a>) {
        let counts = self.zones.get_mut(&site.zone).into_iter();
        for count in counts.chain(self.racks.get_mut(&site)) {
            *count = count.saturating_sub(1);
        }
    }

    /// Returns how many of the nodes share a site.
    pub fn crowding(&self, site: NodeSite<'_>) -> Crowding {
        let zone = self.zones.get(&site.zone).copied().unwrap_or_default();
        let rack = self.racks.get(&site).copied().unwrap_or_default();
        match self.placement {
            Placement::RackAware => Crowding { outer: rack, inner: 0 },
            _ => Crowding {
                outer: zone,
                inner: rack,
            },
        }
    }

    /// Returns the sum over all nodes of how many share their site, themselves included.
    pub fn total(&self) -> Crowding {
        let squares = |count: &usize| count * count;
        let (zones, racks) = (self.zones.values().map(squares), self.racks.values().map(squares));
        match self.placement {
            Placement::RackAware => Crowding {
                outer: racks.sum(),
                inner: 0,
            },
            _ => Crowding {
                outer: zones.sum(),
                inner: racks.sum(),
            },
        }
    }

    /// Returns true if no two nodes share a site, so that no other choice is spread better.
    pub fn is_spread(&self) -> bool {
        self.zones.values().chain(self.racks.values()).all(|count| *count <= 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn site(zone: &'static str, rack: &'static str) -> NodeSite<'static> {
        NodeSite {
            zone: Some(zone),
            rack: Some(rack),
        }
    }

    #[test]
    fn each_placement_counts_crowding_in_its_own_failure_domains() {
        let others = [site("a", "1"), site("a", "2"), site("b", "1")];
        let cases = [
            (Placement::ZoneAware, Crowding { outer: 2, inner: 0 }),
            (Placement::RackAware, Crowding { outer: 1, inner: 0 }),
            (Placement::Spread, Crowding { outer: 2, inner: 1 }),
            (Placement::LatencyAware, Crowding { outer: 0, inner: 0 }),
            (Placement::None, Crowding { outer: 0, inner: 0 }),
        ];
        for (placement, expected) in cases {
            let counts = SiteCounts::of(placement, others);
            assert_eq!(counts.crowding(site("a", "1")), expected, "{placement:?}");
        }
    }

    #[test]
    fn nodes_without_a_zone_share_one() {
        let unknown = NodeSite { zone: None, rack: None };
        let counts = SiteCounts::of(Placement::ZoneAware, [unknown, site("a", "1")]);
        assert_eq!(counts.crowding(unknown), Crowding { outer: 1, inner: 0 });
    }

    #[test]
    fn the_total_is_the_sum_over_all_nodes() {
        let sites = [site("a", "1"), site("a", "2"), site("b", "1"), site("a", "1")];
        for placement in [
            Placement::ZoneAware,
            Placement::RackAware,
            Placement::Spread,
            Placement::None,
        ] {
            let mut counts = SiteCounts::of(placement, sites);
            let each = sites.map(|site| counts.crowding(site));
            let sum = each
                .iter()
                .fold((0, 0), |sum, one| (sum.0 + one.outer, sum.1 + one.inner));
            assert_eq!(
                counts.total(),
                Crowding {
                    outer: sum.0,
                    inner: sum.1
                },
                "{placement:?}"
            );
            assert_eq!(counts.is_spread(), placement == Placement::None);
            for crowded in &sites[1..] {
                counts.remove(*crowded);
            }
            assert!(counts.is_spread(), "{placement:?}");
        }
    }
}
