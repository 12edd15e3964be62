//! Replicas behind the ingress: the ports that a new one has to open, and the wait of an old one before it stops.
//!
//! A replica is withdrawn by the ordinary decision to stop it, so every kind of stop waits: for an update, a drain, scaling
//! or the end of its job. Only its node holds the signal back, until the leader has released it.

use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_routes::{BackendPort, OwnerKind, RouteAction};

use crate::jobs::pass::JobPass;
use crate::{
    Allocation, AllocationIngress, ClientStatus, DesiredStatus, JobVersion, TaskGroup, WITHDRAWAL_NS_MAX, WorkId,
    WorkState, route_owner,
};

impl Allocation {
    /// Returns true if its node should stop its tasks now.
    pub fn is_due_to_stop(&self) -> bool {
        self.desired == DesiredStatus::Stop && self.ingress.withdrawn_ns.is_none()
    }
}

impl WorkState {
    /// Begins or ends the wait of an allocation that is about to be written.
    pub(crate) fn note_withdrawal(&self, before: &Allocation, after: &mut Allocation) {
        if after.state.status != ClientStatus::Running || after.no_shutdown_delay {
            // A task that restarts has no requests to finish.
            after.ingress.withdrawn_ns = None;
        } else if (before.desired, after.desired) == (DesiredStatus::Run, DesiredStatus::Stop) && self.has_ingress() {
            after.ingress.withdrawn_ns = Some(self.now_ns());
        }
    }

    pub(crate) fn release_withdrawn(&mut self, id: WorkId) {
        if let Some(allocation) = self.get::<Allocation>(&id).cloned() {
            self.change_allocation(&allocation, |allocation| allocation.ingress.withdrawn_ns = None);
        }
    }

    /// Returns the ports of a group to which HTTP routes of its job lead.
    pub(crate) fn routed_ports(&self, version: &JobVersion, group: &str) -> BTreeSet<BackendPort> {
        let routes = self
            .ingress()
            .and_then(|_| self.routes_asked_by(&route_owner(OwnerKind::Job, &version.job.key())));
        let backends = routes
            .into_iter()
            .flat_map(|routes| &routes.http)
            .filter_map(|route| match &route.action {
                RouteAction::Forward(backend) if backend.service == group => Some(backend.port.clone()),
                _ => None,
            });
        backends.collect()
    }

    /// Returns the part of a new allocation in the ingress.
    ///
    /// Many files publish ports that their program never opens. So a published port is awaited only if another replica listens
    /// on it.
    pub(crate) fn ingress_of_new(&self, version: &JobVersion, group: &TaskGroup) -> AllocationIngress {
        let key = version.job.key();
        let is_newest = self
            .newest_version(&key)
            .is_some_and(|newest| newest.version == version.version);
        if !self.has_ingress() || !is_newest || !version.job.is_networked(group) {
            return AllocationIngress::default();
        }
        let requests = crate::placement::ports::ports_of(group);
        let number = |port: BackendPort| match port {
            BackendPort::Number(number) => Some(number),
            BackendPort::Only => Some(0),
            BackendPort::Name(label) => {
                let request = requests.iter().find(|request| request.label == label)?;
                u16::try_from(request.to)
                    .into_iter()
                    .chain([request.value])
                    .find(|number| *number != 0)
            }
        };
        let mut ports: BTreeSet<u16> = self
            .routed_ports(version, &group.name)
            .into_iter()
            .filter_map(number)
            .collect();
        let routes = self.routes_asked_by(&route_owner(OwnerKind::Job, &key));
        let published = routes.into_iter().flat_map(|routes| &routes.ports);
        let is_open = |port: &u16| {
            let mut replicas = self.allocations_of_job(&key).filter(|one| one.group == group.name);
            replicas.any(|one| one.state.listening.contains(port))
        };
        let own = published.filter(|port| port.service == group.name && !port.published.is_udp);
        ports.extend(own.map(|port| port.target).filter(is_open));
        AllocationIngress {
            awaited_ports: ports.into_iter().collect(),
            withdrawn_ns: None,
        }
    }
}

impl JobPass<'_> {
    /// Releases the allocations that have waited too long, and sets the timer for the others.
    pub fn limit_withdrawals(&mut self, allocations: &[Arc<Allocation>]) {
        for allocation in allocations {
            let Some(since_ns) = allocation.ingress.withdrawn_ns else {
                continue;
            };
            let due_ns = self.state.plausible_ns(since_ns).saturating_add(WITHDRAWAL_NS_MAX);
            if due_ns > self.state.now_ns() {
                self.wake_at(due_ns);
            } else if self.may_write() {
                self.state.release_withdrawn(allocation.id);
            }
        }
    }
}
