//! The leases of addresses: one for each allocation with a network, each service, and each trusted node.
//!
//! Clients cache addresses, and a lost machine may still use its own. So a released address keeps its record for an hour, and
//! goes to another user before that only if the range has nothing else.

use core::net::Ipv4Addr;
use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};

use crate::jobs::evaluations::EvaluationCause;
use crate::jobs::pass::JobPass;
use crate::settle::nanoseconds;
use crate::{
    AddressLease, AddressOwner, Allocation, ClientStatus, ContainerRange, JobSpec, NamespacedName, NetworkCommand,
    NetworkSettings, PodService, RecordIndexes, ServiceKey, WorkId, WorkNode, WorkNodeStatus, WorkRefused, WorkState,
    limits,
};

/// The indexes of the leases.
#[derive(Debug, Clone, Default)]
pub(crate) struct AddressBook {
    /// The address of each lease's owner, also if that has released it.
    by_owner: OrdMap<AddressOwner, Ipv4Addr>,
    /// The released addresses, by the time from which they may be reused.
    released: OrdSet<(u64, Ipv4Addr)>,
    /// The position in the range at which the search for an address without a lease continues.
    cursor: u32,
    /// The jobs that wait for an address.
    waiting: OrdSet<NamespacedName>,
}

impl AddressBook {
    pub fn account(&mut self, lease: &AddressLease, is_added: bool) {
        let released = lease.reusable_ns.map(|time_ns| (time_ns, lease.address));
        if is_added {
            self.by_owner.insert(lease.owner.clone(), lease.address);
            self.released.extend(released);
        } else {
            self.by_owner.remove(&lease.owner);
            released.and_then(|entry| self.released.remove(&entry));
        }
    }
}

impl WorkState {
    fn lease_of(&self, owner: &AddressOwner) -> Option<&AddressLease> {
        let lease = self.get::<AddressLease>(self.memory.addresses.by_owner.get(owner)?)?;
        Some(lease)
    }

    /// Returns the address that an owner uses now.
    pub fn address_of(&self, owner: &AddressOwner) -> Option<Ipv4Addr> {
        let lease = self.lease_of(owner).filter(|lease| lease.reusable_ns.is_none())?;
        Some(lease.address)
    }

    /// Returns the number of addresses that are in use.
    pub fn addresses_in_use(&self) -> usize {
        self.all::<AddressLease>().len() - self.memory.addresses.released.len()
    }

    fn write_lease(&mut self, address: Ipv4Addr, owner: AddressOwner, reusable_ns: Option<u64>) {
        if let Some(old) = self.get::<AddressLease>(&address).cloned() {
            self.memory.addresses.account(&old, false);
        }
        let lease = AddressLease {
            address,
            indexes: RecordIndexes::default(),
            owner,
            reusable_ns,
        };
        self.memory.addresses.account(&lease, true);
        self.put(lease);
    }

    fn remove_lease(&mut self, address: Ipv4Addr) {
        if let Some(lease) = self.remove::<AddressLease>(&address) {
            self.memory.addresses.account(&lease, false);
        }
    }

    /// Returns the released address that may be reused first, with the time from which it may.
    fn next_reusable(&self) -> Option<(u64, Ipv4Addr)> {
        let &(time_ns, address) = self.memory.addresses.released.get_min()?;
        let longest_ns = nanoseconds(limits::LOST_ADDRESS_PAUSE);
        Some((self.plausible_deadline_ns(time_ns, longest_ns), address))
    }

    fn has_unleased_address(&self, range: ContainerRange) -> bool {
        self.all::<AddressLease>().len() < range.capacity() as usize
    }

    fn has_free_address(&self, range: ContainerRange) -> bool {
        self.has_unleased_address(range) || self.next_reusable().is_some_and(|next| next.0 <= self.now_ns())
    }

    /// Gives an owner its address, or a new one. Returns none if the range is exhausted.
    pub(crate) fn acquire_address(&mut self, owner: AddressOwner) -> Option<Ipv4Addr> {
        let range = self.network_range()?;
        if let Some(address) = self.address_of(&owner) {
            return Some(address);
        }
        let former = self.lease_of(&owner).map(|lease| lease.address);
        let address = former.or_else(|| self.unused_address(range))?;
        self.write_lease(address, owner, None);
        self.forget_old_leases();
        Some(address)
    }

    fn unused_address(&mut self, range: ContainerRange) -> Option<Ipv4Addr> {
        if !self.has_unleased_address(range) {
            let (_, address) = self.next_reusable().filter(|next| next.0 <= self.now_ns())?;
            return Some(address);
        }
        let first = self.memory.addresses.cursor;
        let is_unleased = |position: &u32| self.get::<AddressLease>(&range.at(*position)).is_none();
        let position = (first..first + range.capacity()).find(is_unleased)?;
        self.memory.addresses.cursor = (position + 1) % range.capacity();
        Some(range.at(position))
    }

    /// Deletes up to two expired leases for each new one, so that they need no timer.
    fn forget_old_leases(&mut self) {
        for _ in 0..2 {
            let expiry_ns = |time_ns: u64| time_ns.saturating_add(nanoseconds(limits::RELEASED_ADDRESS_KEPT));
            if let Some((_, address)) = self.next_reusable().filter(|next| expiry_ns(next.0) <= self.now_ns()) {
                self.remove_lease(address);
            }
        }
    }

    pub(crate) fn release_address(&mut self, owner: AddressOwner) {
        self.release_address_after(owner, nanoseconds(limits::ADDRESS_PAUSE));
    }

    fn release_address_after(&mut self, owner: AddressOwner, pause_ns: u64) {
        if let Some(address) = self.address_of(&owner) {
            self.write_lease(address, owner, Some(self.now_ns().saturating_add(pause_ns)));
            for job in std::mem::take(&mut self.memory.addresses.waiting) {
                self.memory.mark(&job, EvaluationCause::QUEUED);
            }
        }
    }

    /// Releases the address of an allocation that has just ended.
    pub(crate) fn release_address_of(&mut self, ended: &Allocation) {
        let pause = match ended.state.status {
            ClientStatus::Lost => limits::LOST_ADDRESS_PAUSE,
            _ => limits::ADDRESS_PAUSE,
        };
        self.release_address_after(AddressOwner::Allocation(ended.id), nanoseconds(pause));
    }

    /// Returns the range from which an allocation of a group gets an address on a node; none if it gets none.
    pub(crate) fn range_for(&self, job: &JobSpec, group: &str, node: &WorkNode) -> Option<ContainerRange> {
        let range = self.network_range()?;
        (job.is_networked(job.group(group)?) && node.fingerprint.takes_addresses_of(range)).then_some(range)
    }

    /// Follows a change of a node: avoids its routes while that is free, and gives or takes its gateway address.
    pub(crate) fn update_node_addresses(&mut self, id: WorkId) {
        let Some(settings) = self.get::<NetworkSettings>(&()).cloned() else {
            return;
        };
        let node = self.get::<WorkNode>(&id).filter(|node| node.trusted);
        let collides = node.is_some_and(|node| node.fingerprint.route_overlapping(settings.range).is_some());
        if collides
            && !settings.is_chosen
            && self.allocation_with_address().is_none()
            && let Some(range) = self.free_default_range()
        {
            return self.move_to_range(range, false);
        }
        self.update_gateway(id, settings.range);
    }

    fn update_gateway(&mut self, id: WorkId, range: ContainerRange) {
        let node = self.get::<WorkNode>(&id);
        if node.is_some_and(|node| node.trusted && !node.witness && node.fingerprint.takes_addresses_of(range)) {
            self.acquire_address(AddressOwner::Gateway(id));
        } else {
            self.release_address(AddressOwner::Gateway(id));
        }
    }

    fn free_default_range(&self) -> Option<ContainerRange> {
        let trusted = || self.all::<WorkNode>().filter(|node| node.trusted);
        ContainerRange::defaults()
            .find(|range| trusted().all(|node| node.fingerprint.route_overlapping(*range).is_none()))
    }

    fn allocation_with_address(&self) -> Option<&Allocation> {
        let mut leases = self.all::<AddressLease>().filter(|lease| lease.reusable_ns.is_none());
        leases.find_map(|lease| match &lease.owner {
            AddressOwner::Allocation(id) => self.get::<Allocation>(id).map(|allocation| &**allocation),
            _ => None,
        })
    }

    /// Gives all nodes and services addresses of another range. No allocation may have one.
    fn move_to_range(&mut self, range: ContainerRange, is_chosen: bool) {
        let before = self.clone();
        self.put(NetworkSettings {
            indexes: RecordIndexes::default(),
            range,
            is_chosen,
        });
        if before.network_range() == Some(range) {
            return;
        }
        for lease in before.all::<AddressLease>() {
            self.remove_lease(lease.address);
        }
        self.memory.addresses.cursor = 0;
        for service in before.all::<PodService>().filter(|service| !service.is_headless) {
            self.acquire_address(AddressOwner::Service(ServiceKey::of_pods(&service.key)));
        }
        for node in before.all::<WorkNode>() {
            self.update_gateway(node.id, range);
        }
        self.mark_all_jobs();
    }

    fn set_range(&mut self, range: ContainerRange) -> Result<(), WorkRefused> {
        let present = self.require_network()?;
        if let Some(user) = self.allocation_with_address().filter(|_| present != range) {
            return Err(WorkRefused::Conflict(format!(
                "the range {present} is in use, for example by the job {:?} in the namespace {:?}; stop all jobs with \
                 containers first",
                user.job.name, user.job.namespace
            )));
        }
        for node in self
            .all::<WorkNode>()
            .filter(|node| node.status != WorkNodeStatus::Down)
        {
            if let Some(route) = node.fingerprint.route_overlapping(range) {
                return Err(WorkRefused::Invalid(format!(
                    "the range {range} overlaps the route to {route} on the node {}; choose another range",
                    node.name
                )));
            }
        }
        let services = self.all::<PodService>().filter(|service| !service.is_headless).count();
        let needed = services + self.all::<WorkNode>().filter(|node| node.trusted).count();
        if needed >= range.capacity() as usize {
            return Err(WorkRefused::Invalid(format!(
                "the range {range} has {} addresses, and the nodes and Services alone need {needed}; choose a larger range",
                range.capacity()
            )));
        }
        self.move_to_range(range, true);
        Ok(())
    }

    pub(crate) fn require_network(&self) -> Result<ContainerRange, WorkRefused> {
        let why =
            "this cluster gives containers no addresses, because it serves the Kubernetes API: use its Pod network";
        self.network_range().ok_or_else(|| WorkRefused::Invalid(why.to_owned()))
    }

    pub(crate) fn run_network_command(&mut self, command: NetworkCommand) -> Result<(), WorkRefused> {
        match command {
            NetworkCommand::Enable => {
                let range = self.free_default_range().or_else(|| ContainerRange::defaults().next());
                if let Some(range) = range.filter(|_| self.network_range().is_none()) {
                    self.move_to_range(range, false);
                }
            }
            NetworkCommand::SetRange(range) => self.set_range(range)?,
            NetworkCommand::PutService(service) => self.put_pod_service(service)?,
            NetworkCommand::DeleteService(key) => self.delete_pod_service(&key),
            NetworkCommand::IdentifyPods { job, pod } => self.identify_pods(&job, pod),
        }
        Ok(())
    }
}

impl JobPass<'_> {
    /// Returns true if the range has an address for an allocation of a group. Otherwise it notes why the group waits.
    pub fn has_address_for(&mut self, group: &str, range: ContainerRange) -> bool {
        if self.state.has_free_address(range) {
            return true;
        }
        self.wait_for_address();
        let sentence = format!(
            "waits for an address, because all {} of the range {range} are taken; stop other jobs, or set a larger range \
             with `revoada network range`",
            range.capacity()
        );
        let is_first = !self.plan.failed.contains_key(group);
        let metrics = self.plan.failed.entry(group.to_owned()).or_default();
        metrics.coalesced_failures += u32::from(!is_first);
        metrics.constraint_filtered.insert(sentence.clone(), 1);
        self.waiting.entry(group.to_owned()).or_insert(sentence);
        false
    }

    fn wait_for_address(&mut self) {
        self.state.memory.addresses.waiting.insert(self.key.clone());
        if let Some((time_ns, _)) = self.state.next_reusable() {
            self.wake_at(time_ns);
        }
    }

    /// Gives each group with names an address, and releases those of former groups. Allocations come first: the name of a
    /// service without an address leads to its replicas directly.
    pub fn update_service_addresses(&mut self) {
        let services = self.state.services_of_job(&self.key).into_iter();
        let wanted: BTreeSet<AddressOwner> = services.map(|service| AddressOwner::Service(service.key)).collect();
        let first = AddressOwner::Service(ServiceKey::of_group(&self.key, ""));
        let known = self
            .state
            .memory
            .addresses
            .by_owner
            .range(first..)
            .map(|(owner, _)| owner);
        let own = known.take_while(|owner| matches!(owner, AddressOwner::Service(key) if key.is_of_job(&self.key)));
        for former in own.filter(|owner| !wanted.contains(owner)).cloned().collect::<Vec<_>>() {
            self.state.release_address(former);
        }
        for owner in wanted {
            if self.state.acquire_address(owner).is_none() {
                self.wait_for_address();
            }
        }
    }
}
