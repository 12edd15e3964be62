//! The trusted nodes, as the content of a member sees them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use revoada_attest::NodeId;
use revoada_content::ContentPeers;
use revoada_core::roles::MemberLiveness;
use revoada_mesh::addresses::AddressBook;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::membership::GossipView;
use revoada_mesh::runtime::Runtime;
use revoada_mesh::transport::{FramedStream, NodeProtocol, NodeTransport};
use revoada_node::member::ClusterMember;
use revoada_node::subsystem::SubsystemRequest;
use tokio::sync::watch;
use tokio::time::Instant;

/// The longest wait for a connection.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(1);
/// The longest wait for the leader's answer to a read.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);

pub(super) struct MemberPeers {
    consensus: Consensus,
    transport: Arc<NodeTransport>,
    book: Arc<AddressBook>,
    view: watch::Receiver<GossipView>,
    /// The zone of this node, which its view of the others lacks.
    own_zone: String,
    /// Names the declared witness.
    witness: Box<dyn Fn() -> Option<String> + Send + Sync>,
    /// The time until which the view may lack or suspect members that are alive.
    warm_at: Instant,
}

impl MemberPeers {
    pub fn new(member: &ClusterMember, view: watch::Receiver<GossipView>, own_zone: &str, warm_up: Duration) -> Self {
        Self {
            consensus: member.consensus().clone(),
            transport: member.transport().clone(),
            book: member.book().clone(),
            view,
            own_zone: own_zone.to_owned(),
            witness: Box::new(member.witness()),
            warm_at: Instant::now() + warm_up,
        }
    }

    /// Returns true if gossip reports every other member as alive or dead.
    fn knows_all_members(&self) -> bool {
        let members = self.members();
        let view = self.view.borrow();
        let is_known = |node: &NodeId| {
            view.get(node)
                .is_some_and(|seen| seen.membership != MemberLiveness::Suspect)
        };
        members.iter().all(|node| *node == self.me() || is_known(node))
    }
}

#[async_trait]
impl ContentPeers for MemberPeers {
    fn me(&self) -> NodeId {
        self.transport.id()
    }

    /// A node that does not replicate has old records or none, so gossip completes them. The leader counts before gossip reports
    /// it, or a node that has just started would take itself for a cluster of one, and keep a single copy.
    fn members(&self) -> Vec<NodeId> {
        let mut members: BTreeSet<NodeId> = self.view.borrow().keys().copied().collect();
        members.extend(self.consensus.leader());
        self.consensus.read(|state| {
            members.retain(|id| state.roles().get(id).is_none_or(|record| record.is_member()));
            members.extend(state.roles().members().map(|record| record.id));
        });
        members.insert(self.me());
        members.into_iter().collect()
    }

    fn is_alive(&self, node: &NodeId) -> bool {
        let view = self.view.borrow();
        *node == self.me()
            || view
                .get(node)
                .is_some_and(|seen| seen.membership == MemberLiveness::Alive)
    }

    async fn wait_for_liveness(&self) {
        let mut view = self.view.clone();
        while Instant::now() < self.warm_at && !self.knows_all_members() {
            let Ok(Ok(())) = tokio::time::timeout_at(self.warm_at, view.changed()).await else {
                return;
            };
        }
    }

    fn is_leaving(&self, node: &NodeId) -> bool {
        self.consensus
            .read(|state| state.roles().get(node).is_some_and(|record| record.leaving))
    }

    fn is_witness(&self, node: &NodeId) -> bool {
        (self.witness)().is_some_and(|witness| witness == self.name(node))
    }

    fn name(&self, node: &NodeId) -> String {
        let seen = self.view.borrow().get(node).map(|seen| seen.facts.name.clone());
        let recorded = || self.consensus.read(|state| Some(state.roles().get(node)?.name.clone()));
        seen.or_else(recorded).unwrap_or_else(|| node.short().to_string())
    }

    fn zone(&self, node: &NodeId) -> String {
        if *node == self.me() {
            return self.own_zone.clone();
        }
        self.view
            .borrow()
            .get(node)
            .map(|seen| seen.facts.zone.clone())
            .unwrap_or_default()
    }

    fn leader(&self) -> Option<NodeId> {
        self.consensus.leader()
    }

    async fn ask_leader(&self, request: Bytes) -> Option<Bytes> {
        ask_leader(self.consensus.clone(), request).await
    }

    async fn connect(&self, node: NodeId) -> io::Result<Box<dyn FramedStream>> {
        let address = self
            .book
            .address(&node)
            .ok_or_else(|| io::Error::other("its address is not known"))?;
        let connecting = self
            .transport
            .connect(address, Some(node), NodeProtocol::Content, CONNECT_WAIT_MAX);
        Ok(Box::new(Box::pin(connecting).await.map_err(io::Error::other)?.frames))
    }
}

/// Sends the read of a node that does not replicate. Generic and boxed, because only then does the compiler see that the future
/// is `Send`.
fn ask_leader<R: Runtime>(consensus: Consensus<R>, request: Bytes) -> BoxFuture<'static, Option<Bytes>> {
    let verb = SubsystemRequest::ContentRecord.verb();
    Box::pin(async move { consensus.ask_leader(verb, request, ANSWER_WAIT_MAX).await.ok() })
}
