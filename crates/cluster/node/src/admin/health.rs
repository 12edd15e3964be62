//! Health checks. `health` lists all of them, and `status` the warnings among them.

use std::collections::BTreeMap;
use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::declaration::BackendKind;
use revoada_core::limits;
use revoada_core::roles::MemberLiveness;
use revoada_core::text::byte_size;
use revoada_core::timestamp::milliseconds;
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::untrusted::UntrustedNodeStatus;
use revoada_store::admin::{ClusterStatus, ClusterSummary, HealthReport, NodeProblem, NodeStatus, QuorumState};
use revoada_store::{BackendHealth, HealthCheck, KeyspaceRoom};

use super::NodeAdmin;
use crate::joining::admit::single_node_backend;
use crate::subsystem::ComponentApi;

impl<R: Runtime> NodeAdmin<R> {
    /// Returns the problems of the cluster as a whole, as opposed to those of a single node or component.
    pub(super) fn warnings(&self, nodes: &[NodeStatus]) -> Vec<HealthCheck> {
        let now_ms = (self.driver.clock_ms)();
        let disks = disks(nodes);
        let subsystems = self.subsystems.running().unwrap_or_default();
        let of_subsystems = subsystems.iter().flat_map(|subsystem| subsystem.health(now_ms));
        let clocks = Some(clocks(nodes)).filter(|clocks| !clocks.ok);
        let room = self.room.as_ref().and_then(|look| {
            let room = self.driver.consensus.read(|state| look(state.keyspace()));
            quota_warning(&room, self.api())
        });
        let refused = self.peers.transport().refused_by_others();
        let refused = (!refused.is_empty()).then(|| wrong("refused", refused.join("; ")));
        let split = single_node_backend(&self.driver).filter(|_| nodes.len() > 1).map(|backend| {
            format!(
                "with the backend {backend}, each of the {} nodes has different resources: copy them to one node with \
                 `revoada migrate`, and remove the other nodes",
                nodes.len()
            )
        });
        clocks
            .into_iter()
            .chain(split.map(|detail| wrong("backend", detail)))
            .chain(missing_witness(self.driver.declaration().witness(), nodes))
            .chain(refused)
            .chain(disks.map(|detail| wrong("disks", detail)))
            .chain(of_subsystems)
            .chain(self.api().into_iter().flat_map(|api| api.warnings(nodes)))
            .chain(room.map(|detail| wrong("room", detail)))
            .collect()
    }

    /// Returns the API that a subsystem serves instead of the nodes.
    fn api(&self) -> Option<&dyn ComponentApi> {
        self.subsystems.running()?.iter().find_map(|subsystem| subsystem.api())
    }

    /// Checks the backend. A node without a replica cannot read from Raft, which is no fault of the node or the cluster.
    async fn backend_health(&self, status: &ClusterStatus) -> BackendHealth {
        let is_replicated = self.driver.declaration().backend().kind() == BackendKind::Openraft;
        if !(is_replicated && self.holds_no_data(status)) {
            return self.store.health().await;
        }
        BackendHealth {
            checks: vec![HealthCheck {
                name: "replica".to_owned(),
                ok: true,
                detail: "this node holds no data: voters and standbys serve reads".to_owned(),
            }],
            resource_count: 0,
            subscriber_count: 0,
            freshness_ms: milliseconds(self.driver.consensus.leader_silence()),
        }
    }

    /// Checks this node's backups, and fails for each other living node that announces a problem with its own. A node without
    /// data cannot make any, which is no fault as long as a node with data does.
    fn backup_checks(&self, nodes: &[NodeStatus]) -> Vec<HealthCheck> {
        let view = self.driver.view.borrow();
        let living = || nodes.iter().filter(|node| node.membership != MemberLiveness::Dead);
        let has_data = |node: &&NodeStatus| node.voter || node.learner;
        let is_covered = living().filter(has_data).any(|node| match view.get(&node.id) {
            Some(peer) => peer.facts.has_backups.unwrap_or(true),
            None => node.id == self.driver.me && self.backups.is_some(),
        });
        let check = |node: &NodeStatus| {
            if node.id == self.driver.me {
                return Some(self.backups.as_ref()?.check((self.driver.clock_ms)()));
            }
            let problem = &view.get(&node.id)?.facts.backup_problem;
            (!problem.is_empty()).then(|| wrong("backup", format!("{}: {problem}", node.name)))
        };
        let counted = living().filter(|node| has_data(node) || !is_covered);
        let (own, others): (Vec<_>, Vec<_>) = counted.partition(|node| node.id == self.driver.me);
        own.into_iter().chain(others).filter_map(check).collect()
    }

    /// Builds the health report of a cluster with this status.
    pub(super) async fn report(&self, status: ClusterStatus) -> HealthReport {
        let backend = self.backend_health(&status).await;
        let ClusterStatus {
            nodes,
            untrusted,
            cluster,
            warnings,
            ..
        } = status;
        let mut checks = vec![quorum_state(&cluster), redundancy(&cluster), liveness(&nodes)];
        checks.extend(untrusted_liveness(&untrusted));
        checks.extend(nodes.iter().flat_map(problems));
        checks.extend(nodes.iter().filter_map(declaration));
        if warnings.iter().all(|warning| warning.name != CLOCKS) {
            checks.push(clocks(&nodes));
        }
        let api = self.api();
        checks.extend(api.map(|api| api.check(&nodes)));
        let why = self.driver.why.lock().clone();
        if !why.is_empty() {
            checks.push(wrong("shape", why.join("; ")));
        }
        checks.extend(warnings);
        checks.extend(self.backup_checks(&nodes));
        checks.extend(backend.checks.iter().cloned());
        HealthReport {
            healthy: checks.iter().all(|check| check.ok),
            cluster_running: cluster.state == QuorumState::Formed,
            face_running: api.is_none_or(|api| api.is_served(&nodes)),
            resource_count: backend.resource_count,
            subscriber_count: backend.subscriber_count,
            freshness_ms: backend.freshness_ms,
            checks,
        }
    }
}

/// Returns a failed check if the declared witness is no member.
fn missing_witness(witness: Option<&str>, nodes: &[NodeStatus]) -> Option<HealthCheck> {
    let witness = witness.filter(|witness| nodes.iter().all(|node| node.name != *witness))?;
    let detail = format!(
        "the declared witness {witness} is not a member: let it join with a token of `revoada join-token create --witness`, \
         or change topology.witness with `revoada apply`"
    );
    Some(wrong("witness", detail))
}

/// Describes the nodes whose disks are almost full; none if there are none.
fn disks(nodes: &[NodeStatus]) -> Option<String> {
    let full = nodes.iter().filter_map(|node| {
        let free_bytes = node
            .disk_free_bytes
            .filter(|free| *free < limits::DISK_FREE_BYTES_MIN)?;
        Some(format!("{} has {} free", node.name, byte_size(free_bytes)))
    });
    let full: Vec<_> = full.collect();
    (!full.is_empty()).then(|| {
        format!(
            "{}: free space on the disk of the data folder, because a node that cannot write stops, and another one \
             replaces it",
            full.join("; ")
        )
    })
}

/// Describes the size of the keyspace, if it nears its quota or accepts no writes.
fn quota_warning(room: &KeyspaceRoom, api: Option<&dyn ComponentApi>) -> Option<String> {
    if room.is_corrupt {
        let message = "the CORRUPT alarm is active, and the etcd API refuses all changes";
        return Some(format!("{message}: clear it with `etcdctl alarm disarm`"));
    }
    let quota = room.quota_bytes?;
    let percent = room.taken_bytes.saturating_mul(100) / quota.max(1);
    if !room.is_full && percent < limits::QUOTA_WARNING_PERCENT {
        return None;
    }
    let taken = format!("{percent} % of the quota of {}", byte_size(quota));
    Some(match (api, room.is_full) {
        (Some(api), is_full) => api.room(&taken, is_full),
        (None, true) => format!(
            "the etcd API refuses puts, because the keys use {taken}: delete or compact some, or set a larger quota, \
             and then run `etcdctl alarm disarm`"
        ),
        (None, false) => format!(
            "the keys use {taken}, above which the etcd API refuses puts: delete or compact some, or set a larger quota"
        ),
    })
}

/// The name of the check of clocks.
const CLOCKS: &str = "clocks";

fn wrong(name: &str, detail: String) -> HealthCheck {
    HealthCheck {
        name: name.to_owned(),
        ok: false,
        detail,
    }
}

fn quorum_state(cluster: &ClusterSummary) -> HealthCheck {
    HealthCheck {
        name: "state".to_owned(),
        ok: cluster.state == QuorumState::Formed,
        detail: cluster.state.sentence().to_owned(),
    }
}

fn redundancy(cluster: &ClusterSummary) -> HealthCheck {
    let redundancy = &cluster.redundancy;
    HealthCheck {
        name: "redundancy".to_owned(),
        ok: redundancy.voters_caught_up >= redundancy.voters_declared,
        detail: format!(
            "{} of {} declared voters are alive and caught up; {}",
            redundancy.voters_caught_up,
            redundancy.voters_declared,
            match redundancy.survives {
                0 => "the cluster tolerates no further failure".to_owned(),
                1 => "the cluster tolerates 1 more failure".to_owned(),
                losses => format!("the cluster tolerates {losses} more failures"),
            }
        ),
    }
}

fn liveness(nodes: &[NodeStatus]) -> HealthCheck {
    let named = |membership: MemberLiveness| {
        let nodes = nodes.iter().filter(move |node| node.membership == membership);
        nodes.map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let missing: Vec<String> = [
        ("down", MemberLiveness::Dead),
        ("no answer from", MemberLiveness::Suspect),
    ]
    .map(|(what, membership)| (what, named(membership)))
    .into_iter()
    .filter(|(_, names)| !names.is_empty())
    .map(|(what, names)| format!("{what}: {names}"))
    .collect();
    HealthCheck {
        name: "nodes".to_owned(),
        ok: missing.is_empty(),
        detail: match missing.as_slice() {
            [] if nodes.len() == 1 => "the only node is up".to_owned(),
            [] => format!("all {} nodes are up", nodes.len()),
            missing => missing.join("; "),
        },
    }
}

/// Counts the untrusted nodes that are up; none if there are none. The check never fails: the cluster does not depend on
/// these nodes, and their owners may switch them off.
fn untrusted_liveness(nodes: &[UntrustedNodeStatus]) -> Option<HealthCheck> {
    let count = |membership| nodes.iter().filter(|node| node.membership == membership).count();
    let unknown = match count(MemberLiveness::Suspect) {
        0 => String::new(),
        unknown => format!("; the state of {unknown} is unknown"),
    };
    (!nodes.is_empty()).then(|| HealthCheck {
        name: "untrusted".to_owned(),
        ok: true,
        detail: format!(
            "{} of {} untrusted nodes are up{unknown}",
            count(MemberLiveness::Alive),
            nodes.len()
        ),
    })
}

/// Returns a failed check for each problem of a node.
fn problems(node: &NodeStatus) -> impl Iterator<Item = HealthCheck> {
    let describe = |problem: NodeProblem<'_>| wrong(&node.name, format!("since {}, {}", problem.since, problem.text));
    node.problems().into_iter().map(describe)
}

/// Returns a failed check for a living node that cannot start with the changed declaration.
fn declaration(node: &NodeStatus) -> Option<HealthCheck> {
    let why = node
        .refused
        .as_ref()
        .filter(|_| node.membership != MemberLiveness::Dead)?;
    let detail = format!(
        "{} runs with the previous declaration, and no other node restarts: {why}; correct that, and apply the same \
         file again",
        node.name
    );
    Some(wrong("declaration", detail))
}

/// Returns the nodes whose clocks differ too much from the median, with the milliseconds by which they are ahead.
pub(super) fn clocks_apart(now_ms: u64, mut clocks: BTreeMap<NodeId, u64>) -> BTreeMap<NodeId, i64> {
    // A node that has not reported its clock yet.
    clocks.retain(|_, clock_ms| *clock_ms > 0);
    let ahead = |clock_ms: u64| clock_ms.cast_signed() - now_ms.cast_signed();
    let mut all: Vec<i64> = clocks.values().map(|clock_ms| ahead(*clock_ms)).collect();
    all.sort_unstable();
    let middle = all.get(all.len() / 2).copied().unwrap_or_default();
    let apart = clocks
        .into_iter()
        .map(|(node, clock_ms)| (node, ahead(clock_ms) - middle));
    apart
        .filter(|(_, apart_ms)| apart_ms.unsigned_abs() > limits::CLOCK_SKEW_MS_MAX)
        .collect()
}

/// Checks that the clocks of all nodes agree.
fn clocks(nodes: &[NodeStatus]) -> HealthCheck {
    let apart = nodes.iter().filter_map(|node| {
        let ahead_ms = node.clock_ahead_ms?;
        let by = humantime::format_duration(Duration::from_secs(ahead_ms.unsigned_abs() / 1_000));
        let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
        Some(format!("the clock of {} is {by} {way} most others", node.name))
    });
    let apart: Vec<_> = apart.collect();
    HealthCheck {
        name: CLOCKS.to_owned(),
        ok: apart.is_empty(),
        detail: if apart.is_empty() {
            "the clocks of the nodes agree".to_owned()
        } else {
            format!(
                "{}: synchronize the clocks with NTP, because certificates and tokens depend on them",
                apart.join("; ")
            )
        },
    }
}
