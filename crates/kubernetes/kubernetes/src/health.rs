//! The health of the Kubernetes API and of its components, for the health report of the cluster.

use revoada_core::Role;
use revoada_core::declaration::FaceKind;
use revoada_core::payloads::{KUBE_APISERVER, ProgramSeen, ProgramState, payloads};
use revoada_core::roles::MemberLiveness;
use revoada_node::subsystem::ComponentApi;
use revoada_store::HealthCheck;
use revoada_store::admin::NodeStatus;

use super::conditions::warning_of;

/// The Kubernetes API, in a cluster that declares it.
pub(super) struct KubernetesApiHealth;

impl ComponentApi for KubernetesApiHealth {
    fn check(&self, nodes: &[NodeStatus]) -> HealthCheck {
        programs(nodes)
    }

    fn warnings(&self, nodes: &[NodeStatus]) -> Vec<HealthCheck> {
        let there = nodes.iter().filter(|node| node.membership != MemberLiveness::Dead);
        let conditions = there.flat_map(|node| node.programs.iter().map(move |seen| (&node.name, seen)));
        let warning = |(node, seen): (&String, &ProgramSeen)| {
            Some(HealthCheck::warning(
                &seen.name,
                &format!("{node}: {}", warning_of(seen)?),
            ))
        };
        conditions.filter_map(warning).collect()
    }

    fn is_served(&self, nodes: &[NodeStatus]) -> bool {
        let is_ready = |seen: &ProgramSeen| seen.name == KUBE_APISERVER && seen.state == ProgramState::Ready;
        let mut there = nodes.iter().filter(|node| node.membership != MemberLiveness::Dead);
        there.any(|node| node.programs.iter().any(is_ready))
    }

    fn room(&self, taken: &str, is_full: bool) -> String {
        match is_full {
            true => format!(
                "the Kubernetes API refuses writes, because its objects use {taken}: delete some, or set a larger \
                 kubernetes.quota in the configuration of each node; it accepts writes again when a tenth is free"
            ),
            false => format!(
                "the Kubernetes objects use {taken}, above which the API refuses writes: delete some, or set a \
                 larger kubernetes.quota in the configuration of each node"
            ),
        }
    }
}

/// Name of the component that `status` lists for a fenced machine.
pub(super) const FENCE: &str = "fence";

/// Returns true if a component is ready and could be restarted, or is not used on its node.
fn is_well(seen: &ProgramSeen) -> bool {
    // The detail of a working fence only explains it.
    let has_no_problem = seen.detail.is_empty() || seen.is_outdated() || seen.name == FENCE;
    let is_ready = seen.state == ProgramState::Ready && has_no_problem;
    is_ready || seen.state == ProgramState::Unused
}

/// Checks that each live control-plane node has its components, and that everything else on live nodes works.
fn programs(nodes: &[NodeStatus]) -> HealthCheck {
    let payloads = payloads(FaceKind::Kubernetes);
    let living = |node: &&NodeStatus| node.role == Role::ControlPlane && node.membership != MemberLiveness::Dead;
    let of_node = |node: &NodeStatus| {
        let missing = payloads.iter().filter_map(|payload| {
            let seen = node.programs.iter().find(|seen| seen.name == payload.program);
            match seen {
                Some(seen) if is_well(seen) => None,
                Some(seen) if seen.detail.is_empty() => Some(format!("{} is {}", seen.name, seen.state)),
                Some(seen) => Some(format!("{} is {}: {}", seen.name, seen.state, seen.detail)),
                None => Some(format!("{} is not running", payload.program)),
            }
        });
        missing.map(|what| format!("{}: {what}", node.name)).collect::<Vec<_>>()
    };
    // Components that run Pods are on every server with a container runtime, whatever its role. Of the control-plane
    // components, other nodes only report those that they would lack.
    let of_machine = |node: &NodeStatus| {
        let is_bound = |seen: &ProgramSeen| payloads.iter().any(|payload| payload.program == seen.name);
        let counts = |seen: &&ProgramSeen| !is_bound(seen) || seen.state == ProgramState::Missing && !living(&node);
        let failing = node.programs.iter().filter(counts).filter(|seen| !is_well(seen));
        failing
            .map(|seen| format!("{}: {} is {}: {}", node.name, seen.name, seen.state, seen.detail))
            .collect::<Vec<_>>()
    };
    let missing = nodes.iter().filter(living).flat_map(of_node);
    let there = nodes.iter().filter(|node| node.membership != MemberLiveness::Dead);
    let missing: Vec<String> = missing.chain(there.flat_map(of_machine)).collect();
    HealthCheck {
        name: "programs".to_owned(),
        ok: missing.is_empty(),
        detail: if missing.is_empty() {
            "all Kubernetes components are ready".to_owned()
        } else {
            missing.join("; ")
        },
    }
}
