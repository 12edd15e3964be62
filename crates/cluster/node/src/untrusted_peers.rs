//! The untrusted nodes as one member sees them, besides their committed records.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use revoada_attest::NodeId;
use revoada_core::roles::{MemberLiveness, NodeState};
use revoada_core::untrusted::{UntrustedNodes, UntrustedRecord};
use revoada_mesh::addresses::AddressBook;
use revoada_mesh::transport::Hello;
use revoada_store::admin::untrusted::UntrustedNodeStatus;
use tokio::sync::Notify;

/// The longest version that is shown for an untrusted node, in characters.
const VERSION_CHARS_MAX: usize = 16;

/// Returns true if the heartbeats of a node arrive; none on a node that does not receive them.
pub type LivenessSource = Arc<dyn Fn(&NodeId) -> Option<bool> + Send + Sync>;

/// Addresses, versions and liveness of the untrusted nodes.
#[derive(Default)]
pub struct UntrustedPeers {
    /// Apart from the members' addresses, from which a member derives its own address and the targets of its gossip.
    book: AddressBook,
    versions: Mutex<BTreeMap<NodeId, String>>,
    liveness: RwLock<Option<LivenessSource>>,
    /// Wakes all waiters when the members or the untrusted nodes have changed.
    pub(crate) changed: Notify,
    /// The nodes that wait for such a change.
    pub(crate) waiting: Mutex<BTreeSet<NodeId>>,
}

impl UntrustedPeers {
    /// Returns the newest address that the node has signed, or else the one at which it joined.
    pub fn address(&self, record: &UntrustedRecord) -> Option<SocketAddr> {
        let signed = self.book.address(&record.id);
        signed.or_else(|| record.location.address.parse().ok())
    }

    /// Sets the source of their liveness. The member drops it when it stops.
    pub fn set_liveness(&self, source: Option<LivenessSource>) {
        *self.liveness.write() = source;
    }

    /// Returns true if the heartbeats of a node arrive; none if this member does not know.
    pub(crate) fn is_alive(&self, node: &NodeId) -> Option<bool> {
        let source = self.liveness.read().clone();
        source?(node)
    }

    /// Stores the two things in an untrusted node's hello that count: the address that it has signed, and its version.
    pub(crate) fn met(&self, node: NodeId, hello: &Hello) {
        if let Some(announced) = &hello.announced {
            self.book.learn_signed(node, announced);
        }
        let version = hello.version.chars().filter(char::is_ascii_graphic);
        let version = version.take(VERSION_CHARS_MAX).collect();
        self.versions.lock().insert(node, version);
    }

    /// Forgets the nodes that are no longer untrusted, and wakes those that wait for a change.
    pub(crate) fn follow(&self, committed: &UntrustedNodes) {
        self.book.forget(|id| committed.get(id).is_none());
        self.versions.lock().retain(|id, _| committed.get(id).is_some());
        self.changed.notify_waiters();
    }

    /// Returns the status of each untrusted node, sorted by name.
    pub(crate) fn status(&self, committed: &UntrustedNodes) -> Vec<UntrustedNodeStatus> {
        let status = |record: &UntrustedRecord| UntrustedNodeStatus {
            name: record.name.clone(),
            id: record.id,
            state: match record.is_drained {
                true => NodeState::Draining,
                false => NodeState::Active,
            },
            membership: match self.is_alive(&record.id) {
                Some(true) => MemberLiveness::Alive,
                Some(false) => MemberLiveness::Dead,
                None => MemberLiveness::Suspect,
            },
            address: self.address(record).unwrap_or(([0, 0, 0, 0], 0).into()),
            version: self.versions.lock().get(&record.id).cloned().unwrap_or_default(),
            token: record.permit.short(),
        };
        let mut nodes: Vec<_> = committed.nodes().map(status).collect();
        nodes.sort_by(|a, b| (a.name.len(), &a.name).cmp(&(b.name.len(), &b.name)));
        nodes
    }
}
