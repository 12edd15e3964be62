//! Starts the etcd API of a node, and the member list of one that `revoada etcd` runs.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::opened::OpenedNode;
use super::working::WorkingNode;
use crate::etcd_port::EtcdPortGuard;
use crate::faces::EtcdApiContext;
use crate::group::{ByName, GroupCounters, NodeRaftGroup};
use crate::introduction::port::AdmittingMember;
use crate::listen::{EtcdListener, EtcdRequestHandler};
use crate::options::NodeOptions;
use crate::roster;

/// The etcd API of a node.
pub(super) struct EtcdApi {
    pub handler: EtcdRequestHandler,
    group: Arc<NodeRaftGroup>,
}

impl EtcdApi {
    /// Creates it. Its streams end when `stopping` becomes true.
    pub fn new(
        options: &NodeOptions,
        node: &OpenedNode,
        working: &WorkingNode,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let by_name = |member| ByName::of(member, working.member.roster.clone());
        let group = Arc::new(NodeRaftGroup {
            me: node.me,
            address: node.member.address().clone(),
            cluster_file: node.cluster_file.clone(),
            consensus: node.member.consensus().clone(),
            view: working.gossip.view(),
            facts: working.member.facts.clone(),
            admin: working.member.admin.clone(),
            by_name: options.as_member.as_ref().map(by_name),
            counters: GroupCounters::default(),
        });
        let handler = options.faces.serve_etcd(EtcdApiContext {
            bounds: node.etcd_bounds,
            keyspace: working.keyspace.clone(),
            group: group.clone(),
            clock_ms: options.clock_ms.clone(),
            entropy: options.entropy.clone(),
            metrics: working.metrics.clone(),
            stopping,
        });
        Self { handler, group }
    }

    /// Serves its listeners until `stop`. Clients on other machines have to pass the `guard`.
    pub fn run(
        &self,
        listeners: Vec<EtcdListener>,
        guard: Option<&EtcdPortGuard>,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        tasks.spawn(self.group.clone().count_leaders());
        tasks.spawn(self.group.clone().probe_members());
        let remote = guard.map_or_else(|| self.handler.clone(), |guard| guard.before(self.handler.clone()));
        for listener in listeners {
            let clients = self.group.counters.clients.clone();
            tasks.spawn(listener.serve(self.handler.clone(), remote.clone(), clients, stop.clone()));
        }
    }
}

/// Returns the token that is cancelled when the node was removed. A member in the sense of etcd admits others, and first
/// records its removal.
pub(super) fn follow_membership(
    options: &NodeOptions,
    node: &OpenedNode,
    tasks: &mut JoinSet<()>,
) -> CancellationToken {
    let evicted = node.transport.evicted();
    let Some(as_member) = &options.as_member else {
        return evicted;
    };
    let (me, consensus, removed) = (node.me, node.member.consensus().clone(), CancellationToken::new());
    as_member.introductions.host(AdmittingMember {
        consensus: consensus.clone(),
        cluster_file: node.cluster_file.clone(),
        token: as_member.pins.token.clone(),
        left_out: as_member.left_out(),
    });
    let (word, on_removal) = (as_member.word(options.config.folder.clone()), removed.clone());
    tasks.spawn(async move {
        roster::keep(word, me, consensus, evicted).await;
        on_removal.cancel();
    });
    removed
}
