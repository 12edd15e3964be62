//! The receivers of gossip messages.
//!
//! chitchat identifies a process by the address that it had at its start, and sends its messages there. The process may
//! have moved since. Rejected: a new identity for each address, because a node would look restarted to all others.
//!
//! chitchat begins an exchange with any node, so every node would soon have a connection to each other one. In a large
//! cluster, a node exchanges with a few partners of its own instead. All nodes still get every update after a number of
//! rounds that grows with the logarithm of their number, because each node has different partners.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use revoada_attest::NodeId;

use crate::addresses::AddressBook;

/// Number of partners. With this many or fewer living nodes, a node exchanges with all of them.
const PARTNERS: usize = 8;

/// Finds the receivers of messages by the address in a chitchat id.
#[derive(Debug)]
pub(super) struct GossipRoutes {
    me: NodeId,
    book: Arc<AddressBook>,
    nodes: RwLock<BTreeMap<SocketAddr, NodeId>>,
    partners: RwLock<Vec<NodeId>>,
    /// Number of exchanges that were begun with a partner.
    begun: AtomicUsize,
}

impl GossipRoutes {
    pub(super) fn new(me: NodeId, book: Arc<AddressBook>) -> Self {
        Self {
            me,
            book,
            nodes: RwLock::default(),
            partners: RwLock::default(),
            begun: AtomicUsize::default(),
        }
    }

    /// Replaces the addresses at which the newest known process of each node has started.
    pub(super) fn update(&self, nodes: BTreeMap<SocketAddr, NodeId>) {
        let is_same = *self.nodes.read() == nodes;
        if !is_same {
            *self.nodes.write() = nodes;
        }
    }

    /// Chooses the partners of this node among the living ones.
    pub(super) fn choose_partners(&self, alive: impl Iterator<Item = NodeId>) {
        let mut ranked: Vec<(u64, NodeId)> = alive.map(|id| (rank(&self.me, &id), id)).collect();
        let partners = if ranked.len() > PARTNERS {
            ranked.select_nth_unstable(PARTNERS);
            ranked[..PARTNERS].iter().map(|(_, id)| *id).collect()
        } else {
            Vec::new()
        };
        *self.partners.write() = partners;
    }

    /// Returns the address of the node to begin an exchange with when chitchat has chosen the one at `address`.
    pub(super) fn partner(&self, address: SocketAddr) -> SocketAddr {
        let partners = self.partners.read();
        // A node that is not known yet, or does not live, is called itself.
        let is_known = self.nodes.read().contains_key(&address);
        if partners.is_empty() || !is_known {
            return self.present(address);
        }
        let next = partners[self.begun.fetch_add(1, Ordering::Relaxed) % partners.len()];
        self.book.address(&next).unwrap_or(address)
    }

    /// Returns the present address of the node that has started at `address`, or `address` itself.
    pub(super) fn present(&self, address: SocketAddr) -> SocketAddr {
        let node = self.nodes.read().get(&address).copied();
        node.and_then(|node| self.book.address(&node)).unwrap_or(address)
    }
}

/// Returns a number that orders the possible partners of `node`, differently for each node.
fn rank(node: &NodeId, other: &NodeId) -> u64 {
    let mut hasher = DefaultHasher::new();
    (node, other).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn id(n: u16) -> NodeId {
        let mut bytes = [7; 32];
        bytes[..2].copy_from_slice(&n.to_le_bytes());
        NodeId::from_bytes(bytes)
    }

    fn address(n: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], n))
    }

    fn routes(me: u16, count: u16) -> GossipRoutes {
        let book = Arc::new(AddressBook::default());
        let others = (1..=count).filter(|n| *n != me);
        for n in others.clone() {
            book.learn(id(n), address(n));
        }
        let routes = GossipRoutes::new(id(me), book);
        routes.update(others.clone().map(|n| (address(n), id(n))).collect());
        routes.choose_partners(others.map(id));
        routes
    }

    /// Begins an exchange with each node, and returns the nodes that are really called.
    fn called(routes: &GossipRoutes, count: u16) -> BTreeSet<u16> {
        (1..=count).map(|n| routes.partner(address(n)).port()).collect()
    }

    #[test]
    fn gossip_reaches_all_nodes_directly_in_a_small_cluster_and_through_partners_in_a_large_one() {
        let few = routes(1, 9);
        assert_eq!(called(&few, 9), (1..=9).collect());
        let called: Vec<_> = (1..=200).map(|me| called(&routes(me, 200), 200)).collect();
        assert!(
            called.iter().all(|partners| partners.len() <= PARTNERS + 1),
            "{called:?}"
        );
        // An update from one node reaches all others, each of which forwards it once.
        let mut reached = BTreeSet::from([1]);
        let mut rounds = 0;
        while reached.len() < 200 {
            let passed_on = reached
                .iter()
                .flat_map(|node: &u16| called[usize::from(*node) - 1].clone());
            reached = passed_on.chain(reached.iter().copied()).collect();
            rounds += 1;
        }
        assert!(rounds <= 5, "{rounds}");
    }

    #[test]
    fn an_unknown_node_is_contacted_directly() {
        assert_eq!(routes(1, 200).partner(address(300)), address(300));
    }
}
