//! The things that an allocation waits for before its first task starts: its predecessors, their data, and other
//! groups.
//!
//! Each wait is an event of its tasks, and none counts against `healthy_deadline`. While it waits for other groups, its network
//! and its containers are prepared, so that after a failover it starts as soon as its database is healthy.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use revoada_scheduler::{
    AllocatedPort, Allocation, ClientStatus, DesiredStatus, NodeAssignment, PeerAllocation, PortProtocol,
    StartCondition, TaskSpec, WorkId,
};
use revoada_system::socket_table::port_owner;
use revoada_system::task;
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::AllocationRunner;
use super::board::AllocationEnding;
use super::events::event;
use crate::folders;
use crate::own_address::is_own_address;
use crate::task::AllocationContext;

/// The most allocations that are passed on the way to one that was on this node.
const PREDECESSORS_MAX: usize = 64;
/// Time for which the sticky disk of an orphan waits for another allocation of its instance.
const ORPHAN_KEPT: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the sentence for the first group that an allocation still waits for.
fn awaited_group(of: &AllocationContext, assignment: &NodeAssignment) -> Option<String> {
    of.group.meta.depends_on.iter().find_map(|dependency| {
        let group = dependency.name.as_str();
        let (is_met, aim): (fn(&PeerAllocation) -> bool, _) = match dependency.condition {
            StartCondition::Healthy => (|peer| peer.ready, "be healthy"),
            StartCondition::Completed => (|peer| peer.status == ClientStatus::Complete, "complete"),
            StartCondition::Started => (
                |peer| matches!(peer.status, ClientStatus::Running | ClientStatus::Complete),
                "start",
            ),
        };
        let mut peers = assignment
            .peers
            .iter()
            .filter(|peer| peer.job == of.allocation.job && peer.group == group);
        let is_wanted = of.version.job.group(group).is_some_and(|other| other.count > 0);
        (is_wanted && !peers.any(is_met)).then(|| format!("Waiting for group {group:?} to {aim}"))
    })
}

/// Returns true if an allocation may be the first of its job's version to use its mounts. A group that it waits for may then
/// have yet to create them: the first container fills an empty volume, and a missing host path becomes a folder.
fn may_have_new_mounts(of: &AllocationContext) -> bool {
    let is_replacement = of.allocation.previous.is_some() && of.allocation.deployment.is_none();
    let has_mounts = |task: &TaskSpec| {
        ["mount", "mounts", "volumes"]
            .iter()
            .any(|key| task.config.contains_key(*key))
    };
    !is_replacement && of.group.tasks.iter().any(has_mounts)
}

/// Returns the sentence for a port that asks for an address which this machine lacks.
fn foreign_port(of: &AllocationContext) -> Option<String> {
    let networks = of.group.networks.iter();
    let mut requests = networks.flat_map(|network| network.reserved_ports.iter().chain(&network.dynamic_ports));
    requests.find_map(|port| {
        let address = port.host_ip.filter(|ip| *ip != of.settings.address.get() && !is_own_address(*ip))?;
        Some(format!(
            "port {:?} is for the address {address}, which this node does not have: place the service on the node that has it",
            port.label
        ))
    })
}

/// Returns the sentence for a port of an allocation that another program or machine holds. It blocks.
pub(super) fn taken_port(of: &AllocationContext) -> Option<String> {
    if let Some(foreign) = foreign_port(of) {
        return Some(foreign);
    }
    let ports = of.allocation.ports.iter();
    ports
        .filter(|port| port.has_protocol(PortProtocol::Tcp))
        .find_map(|port| {
            let ip: IpAddr = port.host_ip.parse().unwrap_or(of.settings.address.get());
            let address = SocketAddr::new(ip, port.value);
            let socket = if ip.is_ipv4() {
                TcpSocket::new_v4()
            } else {
                TcpSocket::new_v6()
            }
            .ok()?;
            socket.set_reuseaddr(true).ok()?;
            socket
                .bind(address)
                .err()
                .filter(|error| error.kind() == std::io::ErrorKind::AddrInUse)?;
            let holder = port_owner(address).unwrap_or_else(|| "another program".to_owned());
            Some(format!(
                "port {:?} ({address}) is already in use by {holder}: stop that program, or give the job another port",
                port.label
            ))
        })
}

impl AllocationRunner {
    /// Returns the newest allocation before this one that is on this node.
    fn predecessor(&self) -> Option<Arc<Self>> {
        let assignment = Arc::clone(&self.agent.assignment.borrow());
        let before = |id: &WorkId| assignment.allocations.iter().find(|other| other.id == *id)?.previous;
        let chain = std::iter::successors(self.context().allocation.previous, before);
        chain
            .take(PREDECESSORS_MAX)
            .find_map(|id| self.agent.runner(id))
            .filter(|other| other.id != self.id)
    }

    /// Returns the allocation that has yet to take the data of this one.
    pub(super) fn data_successor(&self) -> Option<Arc<Self>> {
        self.agent.all_runners().into_iter().find(|other| {
            let is_waiting = other.read(&|board| !board.progress.has_succeeded && !board.progress.is_over);
            is_waiting && other.is_sticky() && other.predecessor().is_some_and(|before| before.id == self.id)
        })
    }

    /// Returns true if the allocation has a sticky disk, and has vanished from the assignment without a stop. A restore does
    /// that to the allocations that are newer than its snapshot, and no other allocation names them as its predecessor.
    pub(super) fn is_orphan(&self) -> bool {
        let has_vanished = self.read(&|board| {
            board.is_assigned == Some(false)
                && (board.progress.ending > Some(AllocationEnding::Stopped) || board.has_failed())
                && board.context.allocation.desired == DesiredStatus::Run
                && !board.has_handed_over
        });
        has_vanished && self.is_sticky()
    }

    /// Returns the orphans of this allocation's instance, the likeliest holder of its data first.
    fn orphans(&self) -> Vec<Arc<Self>> {
        if self.read(&|board| board.is_assigned != Some(true)) {
            return Vec::new();
        }
        let instance = |of: &Allocation| (of.job.clone(), of.job_create_index, of.group.clone(), of.index);
        let own = instance(&self.context().allocation);
        let mut orphans = self.agent.all_runners();
        orphans.retain(|other| other.is_orphan() && instance(&other.context().allocation) == own);
        orphans.sort_by_cached_key(|other| {
            let allocation = &other.context().allocation;
            (allocation.canary, Reverse(allocation.create_ns))
        });
        orphans
    }

    /// Waits until the assignment lacks the allocation, and its data waits for no other one.
    pub(super) async fn until_unwanted(&self) {
        loop {
            self.until(&|board| board.is_assigned == Some(false)).await;
            let claimed = self.until(&|board| board.has_handed_over || board.is_assigned == Some(true));
            if !self.is_orphan() || timeout(ORPHAN_KEPT, claimed).await.is_err() {
                return;
            }
        }
    }

    pub(super) fn is_sticky(&self) -> bool {
        let disk = &self.context().group.ephemeral_disk;
        disk.sticky || disk.migrate
    }

    /// Waits for the end of an allocation that is stopping.
    async fn wait_for(&self, other: &Self, role: &str) {
        // One that is withdrawn from the ingress begins to stop a little later.
        let is_withdrawn = |board: &super::AllocationBoard| board.context.allocation.desired == DesiredStatus::Stop;
        if other.read(&|board| (board.is_ending() || is_withdrawn(board)) && !board.progress.is_over) {
            let waiting = event(
                "Waiting",
                &format!("Waiting for {role} {} to terminate", other.id.short()),
            );
            self.change(&mut |board| board.note_all(&waiting));
            other.ended().await;
        }
    }

    /// Waits for the allocation that this one replaces, and takes its data. One that is stopped meanwhile does that
    /// too, so that its own replacement finds the data.
    pub(super) async fn succeed(&self) {
        self.until(&|board| board.is_assigned.is_some() || board.is_ending())
            .await;
        if !self.read(&|board| board.progress.has_succeeded) {
            let orphans = if self.is_sticky() { self.orphans() } else { Vec::new() };
            for previous in self.predecessor().into_iter().chain(orphans) {
                self.wait_for(&previous, "the previous replica").await;
                if self.is_sticky() && previous.read(&|board| board.progress.is_over) && self.take_data(&previous).await
                {
                    break;
                }
            }
        }
        self.change(&mut |board| board.progress.has_succeeded = true);
    }

    /// Takes the data of an allocation that has ended. Returns false if that had given its data away already.
    async fn take_data(&self, previous: &Self) -> bool {
        let (from, to) = (previous.context(), self.context());
        let moved = task::blocking(move || {
            let tasks: Vec<&str> = to.group.tasks.iter().map(|task| task.name.as_str()).collect();
            folders::hand_over(&from.folder, &to.folder, &tasks)
        });
        match moved.await {
            Ok(had_data) => {
                previous.change(&mut |board| board.has_handed_over = true);
                had_data
            }
            Err(error) => {
                let message = format!(
                    "cannot take over the data of the replica {}: {error}",
                    previous.id.short()
                );
                let mut failure = event("Setup Failure", &message);
                failure.fails_task = true;
                self.change(&mut |board| board.note_all(&failure));
                true
            }
        }
    }

    /// Waits until the tasks may start.
    pub(super) async fn admit(&self) {
        if self.read(&|board| board.progress.is_admitted) {
            return;
        }
        self.until(&|board| board.progress.has_succeeded).await;
        let context = self.context();
        let is_own = |other: &AllocatedPort| context.allocation.ports.iter().any(|port| port.collides_with(other));
        for other in self.agent.all_runners().iter().filter(|other| other.id != self.id) {
            if other.context().allocation.ports.iter().any(is_own) {
                self.wait_for(other, "the port of the replica").await;
            }
        }
        let mut assignments = self.agent.assignment.subscribe();
        loop {
            let awaited = awaited_group(&context, &assignments.borrow_and_update());
            let Some(message) = awaited else { break };
            self.change(&mut |board| {
                board.note_all(&event("Waiting", &message));
                board.awaited_group = (!may_have_new_mounts(&context)).then(|| message.clone());
            });
            drop(assignments.changed().await);
        }
        self.change(&mut |board| (board.progress.is_admitted, board.awaited_group) = (true, None));
    }
}
