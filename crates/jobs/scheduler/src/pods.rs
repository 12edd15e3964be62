//! The parts of a job that stand for features of Kubernetes, which Nomad's jobs lack.

use crate::{JobSpec, NodeConstraint, ServiceCheck, ServiceSpec};

/// The key in the metadata of a batch job's group with the most allocations that run at a time.
pub const META_PARALLELISM: &str = "revoada.parallelism";
/// The key there with the most failed allocations, over all instances. After more, no allocation starts.
pub const META_FAILURES_MAX: &str = "revoada.failures-max";
/// The key there with the time after the version's submission at which its allocations are stopped, in seconds.
pub const META_DEADLINE_SECONDS: &str = "revoada.deadline-seconds";
/// The key in a periodic job's metadata with which each scheduled launch stops the earlier ones; the value is `true`.
pub const META_REPLACES_LAUNCHES: &str = "revoada.replaces-launches";

/// The name of a Pod's startup probe among the checks of a service.
pub const STARTUP_CHECK: &str = "startupProbe";

/// The operator of a constraint with alternatives. Its right side has terms, of which one has to hold. A term has conditions
/// such as `${meta.zone} = a`, all of which have to hold.
pub const MATCHES_OPERATOR: &str = "matches";
/// The text between two terms.
pub const TERM_SEPARATOR: &str = " || ";
/// The text between two conditions of a term.
pub const CONDITION_SEPARATOR: &str = " && ";

impl JobSpec {
    /// Names a part of the job that nodes of version 0.7.0 would misread, if it has one.
    pub(crate) fn part_unknown_before_0_8(&self) -> Option<&'static str> {
        let mut groups = self.task_groups.iter();
        if groups.any(|group| group.meta.contains_key(crate::META_MIRRORS)) {
            return Some("a mirrored volume");
        }
        let networks = self.task_groups.iter().flat_map(|group| &group.networks);
        let mut ports = networks.flat_map(|network| network.reserved_ports.iter().chain(&network.dynamic_ports));
        if ports.any(|port| port.protocol.is_some() || port.host_ip.is_some()) {
            return Some("a port with a protocol or an address");
        }
        if self.task_groups.iter().any(|group| group.connectivity.is_some()) {
            return Some("networks or Pod labels");
        }
        if self.task_groups.iter().any(|group| self.kind_of(group) != self.kind) {
            return Some("global services beside replicated ones");
        }
        if (self.task_groups.iter()).any(|group| group.ingress.is_some() || !group.update_order.is_empty()) {
            return Some("routes or an order of updates");
        }
        let is_grpc = |check: &ServiceCheck| check.kind == "grpc";
        let has_grpc = |services: &[ServiceSpec]| services.iter().any(|service| service.checks.iter().any(is_grpc));
        let has_terms = |constraints: &[NodeConstraint]| constraints.iter().any(|one| one.operand == MATCHES_OPERATOR);
        let of_groups = self.task_groups.iter().flat_map(|group| {
            let of_tasks = group
                .tasks
                .iter()
                .map(|task| (&task.services[..], &task.constraints[..]));
            of_tasks.chain([(&group.services[..], &group.constraints[..])])
        });
        let mut owners = of_groups.chain([(&[][..], &self.constraints[..])]);
        owners.find_map(|(services, constraints)| {
            let grpc = has_grpc(services).then_some("a gRPC check");
            grpc.or(has_terms(constraints).then_some("a constraint with the operator `matches`"))
        })
    }
}
