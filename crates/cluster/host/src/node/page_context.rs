//! Connects the web page to the facts of a running node.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;

use revoada_core::cluster_file::ClusterFile;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::membership::GossipView;
use revoada_node::member::ClusterMember;
use tokio::sync::watch;

use crate::options::NodeOptions;
use crate::page::PageContext;

impl PageContext {
    pub(super) fn of(
        options: &NodeOptions,
        cluster_file: &Arc<ClusterFile>,
        member: &ClusterMember,
        view: watch::Receiver<GossipView>,
    ) -> Self {
        let [for_roles, for_digest, for_revision] = [(); 3].map(|()| member.consensus().clone());
        let reachable = |address: SocketAddr| match address.ip().is_unspecified() {
            true => SocketAddr::new(member.address().get().ip(), address.port()),
            false => address,
        };
        Self {
            name: options.config.name.clone(),
            address: options.config.https_address().map(reachable),
            genesis: cluster_file.clone(),
            roles: Arc::new(move || for_roles.read(|state| state.roles().clone())),
            nodes_digest: Arc::new(move || nodes_digest(&for_digest, &view)),
            revision: Arc::new(move || for_revision.read(|state| state.keyspace().revision())),
            clock_ms: options.clock_ms.clone(),
            entropy: options.entropy.clone(),
        }
    }
}

fn nodes_digest(consensus: &Consensus, view: &watch::Receiver<GossipView>) -> u64 {
    let mut hasher = DefaultHasher::new();
    let raft = consensus.view();
    (raft.term, raft.leader, raft.voters, raft.learners).hash(&mut hasher);
    let (roles, blocks) = consensus.read(|state| (state.roles().clone(), state.chain().len()));
    blocks.hash(&mut hasher);
    for record in roles.members() {
        (record.state(), record.lost_since_ms).hash(&mut hasher);
    }
    for peer in view.borrow().values() {
        peer.membership.hash(&mut hasher);
    }
    hasher.finish()
}
