//! The other nodes: their addresses, and the links to them.
//!
//! Addresses come from the nodes themselves ([`crate::addresses`]), and never from Raft's log. Each purpose has a link of its own ([`LinkLane`]), so that a heartbeat never waits behind a batch.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use revoada_attest::NodeId;
use revoada_core::limits;

use crate::disk_id::PresentedDisk;
use crate::runtime::{Runtime, Tokio};
use crate::transport::link::NodeLink;
use crate::transport::{NodeConnectError, NodeProtocol, NodeTransport};

pub use crate::addresses::AddressBook;

/// The purpose of a link between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkLane {
    /// Entries of the log.
    Replication,
    /// Heartbeats, votes, and what else must not wait behind entries.
    Urgent,
    /// Checkpoints.
    Snapshot,
    /// Forwarded requests.
    Forward,
}

impl LinkLane {
    const fn protocol(self) -> NodeProtocol {
        match self {
            Self::Replication | Self::Urgent | Self::Snapshot => NodeProtocol::Raft,
            Self::Forward => NodeProtocol::Forward,
        }
    }
}

/// No link to a node can be opened.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// Its address is unknown.
    #[error("the address of {} is unknown", .0.short())]
    NoAddress(NodeId),
    /// Another caller is still connecting to it.
    #[error("another attempt to connect to {} is still in progress", .0.short())]
    Busy(NodeId),
    /// The connection failed, or one side refused it.
    #[error("cannot connect")]
    Connect(#[from] Box<NodeConnectError>),
}

/// An open link, and the address that was called.
type AddressedLink<R> = (SocketAddr, NodeLink<R>);
type LinkSlot<R> = Arc<tokio::sync::Mutex<Option<AddressedLink<R>>>>;
type LinkSlots<R> = BTreeMap<(NodeId, LinkLane), LinkSlot<R>>;

/// The links of one node to all others.
pub struct PeerLinks<R: Runtime = Tokio> {
    transport: Arc<NodeTransport<R>>,
    book: Arc<AddressBook>,
    slots: Arc<parking_lot::Mutex<LinkSlots<R>>>,
    shown: Arc<RwLock<BTreeMap<NodeId, PresentedDisk>>>,
}

impl<R: Runtime> Clone for PeerLinks<R> {
    fn clone(&self) -> Self {
        Self {
            transport: self.transport.clone(),
            book: self.book.clone(),
            slots: self.slots.clone(),
            shown: self.shown.clone(),
        }
    }
}

impl<R: Runtime> PeerLinks<R> {
    /// Makes links through `transport` to the addresses in `book`, each when it is first needed.
    pub fn new(transport: Arc<NodeTransport<R>>, book: Arc<AddressBook>) -> Self {
        Self {
            transport,
            book,
            slots: Arc::default(),
            shown: Arc::default(),
        }
    }

    /// The addresses.
    pub fn book(&self) -> &Arc<AddressBook> {
        &self.book
    }

    /// The transport.
    pub fn transport(&self) -> &Arc<NodeTransport<R>> {
        &self.transport
    }

    /// Returns the open link to `target` in `lane`, or opens one within `limit`. Cancel-safe.
    pub async fn link(&self, target: NodeId, lane: LinkLane, limit: Duration) -> Result<NodeLink<R>, LinkError> {
        let slot = self.slots.lock().entry((target, lane)).or_default().clone();
        // Waits for another caller's attempt to connect, within this caller's limit.
        let mut slot = R::timeout(limit, slot.lock())
            .await
            .map_err(|_| LinkError::Busy(target))?;
        let open = slot.as_ref().filter(|(_, link)| link.is_open()).cloned();
        let address = self.book.address(&target);
        if let Some((called, link)) = &open
            && address.is_none_or(|address| address == *called)
        {
            return Ok(link.clone());
        }
        let mut address = address.ok_or(LinkError::NoAddress(target))?;
        let connected = loop {
            tokio::select! {
                biased;
                connected = self.transport.connect(address, Some(target), lane.protocol(), limit) => break connected,
                // Nobody answers at an address that the node has left.
                next = self.moved(target, address) => address = next,
            }
        };
        let connection = match (connected, open) {
            (Ok(connection), _) => connection,
            // The node has moved, and is still reached at its old address.
            (Err(_), Some((_, link))) if link.is_open() => return Ok(link),
            (Err(error), _) => return Err(LinkError::Connect(Box::new(error))),
        };
        // Calls on a link to the old address still get their answers: their callers hold it.
        let link = NodeLink::start(connection);
        self.shown.write().insert(target, link.shown());
        *slot = Some((address, link.clone()));
        Ok(link)
    }

    /// Waits until `node` has another address than this one.
    pub async fn moved(&self, node: NodeId, address: SocketAddr) -> SocketAddr {
        loop {
            R::sleep(Duration::from_millis(limits::MOVED_POLL_MS)).await;
            if let Some(next) = self.book.address(&node).filter(|next| *next != address) {
                return next;
            }
        }
    }

    /// Returns the disk that `node` presented on the last connection to it.
    pub fn shown(&self, node: &NodeId) -> Option<PresentedDisk> {
        self.shown.read().get(node).copied()
    }

    /// Returns the highest number of unanswered calls on any link. A link that is still connecting counts as having
    /// none.
    pub fn calls_most(&self) -> usize {
        let slots: Vec<_> = self.slots.lock().values().cloned().collect();
        let links = slots
            .iter()
            .filter_map(|slot| slot.try_lock().ok()?.as_ref().map(|(_, link)| link.waiting()));
        links.max().unwrap_or_default()
    }

    /// Closes the link in `lane`; the next use opens a new one.
    pub async fn close(&self, target: NodeId, lane: LinkLane) {
        let slot = self.slots.lock().get(&(target, lane)).cloned();
        if let Some(slot) = slot {
            slot.lock().await.take();
        }
    }
}
