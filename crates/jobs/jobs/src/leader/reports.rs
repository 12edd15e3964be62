//! Bounds on the sum of what an untrusted node reports, and checks of the addresses that it names.
//!
//! The scheduler cuts each text, which still leaves 140 KB for one task. A node is marked down in one commit that rewrites all
//! its allocations, so their sum needs a bound too. Rejected: to refuse a large report. An honest node with many tasks could
//! then never report their end.

use std::collections::BTreeMap;
use std::net::IpAddr;

use revoada_scheduler::{
    Allocation, AllocationState, ClientStatus, NodeFingerprint, TaskEvent, WorkId, WorkNode, WorkState,
};

use crate::limits::{
    UNTRUSTED_EVENTS_BYTES_MAX, UNTRUSTED_FINGERPRINT_BYTES_MAX, UNTRUSTED_STATE_BYTES_MAX, UNTRUSTED_STATES_BYTES_MAX,
};

/// The most bytes of JSON around the texts of an event or a service.
const ITEM_BYTES: usize = 128;
/// The most bytes of JSON of a port in a list.
const PORT_BYTES: usize = 6;

/// Returns an upper bound of the size of a text in JSON. The scheduler replaces control characters.
fn bytes_of(text: &str) -> usize {
    text.len() + text.bytes().filter(|byte| matches!(byte, b'"' | b'\\')).count() + 4
}

fn event_bytes(event: &TaskEvent) -> usize {
    let details = event.details.iter().flat_map(|(name, value)| [name, value]);
    let texts = details.chain([&event.kind, &event.message]);
    ITEM_BYTES + texts.map(|text| bytes_of(text)).sum::<usize>()
}

/// Returns the size of the parts of a state whose length its node chooses.
fn state_bytes(state: &AllocationState) -> usize {
    let events = state.tasks.values().flat_map(|task| &task.events).map(event_bytes);
    let services = state.services.iter().map(|one| {
        let texts = one
            .tags
            .iter()
            .chain([&one.name, &one.task, &one.port_label, &one.address]);
        ITEM_BYTES + texts.map(|text| bytes_of(text)).sum::<usize>()
    });
    events.chain(services).sum::<usize>() + bytes_of(&state.description) + PORT_BYTES * state.listening.len()
}

/// Drops the oldest events of all tasks until a state has at most `bytes_max`.
fn drop_events(state: &mut AllocationState, bytes_max: usize) {
    let mut excess = state_bytes(state).saturating_sub(bytes_max);
    let events = state.tasks.values().flat_map(|task| &task.events);
    let mut by_age: Vec<(u64, usize)> = events.map(|event| (event.time_ns, event_bytes(event))).collect();
    by_age.sort_unstable();
    let mut dropped_ns = None;
    for (time_ns, bytes) in by_age {
        if excess > 0 {
            (dropped_ns, excess) = (Some(time_ns), excess.saturating_sub(bytes));
        }
    }
    for task in state.tasks.values_mut() {
        task.events.retain(|event| Some(event.time_ns) > dropped_ns);
    }
}

/// Returns the bytes of an allocation that count for its node: a commit about the node may rewrite it.
fn counted_bytes(allocation: &Allocation) -> usize {
    let status = allocation.state.status;
    let is_unfenced = allocation.forbids_overlap() && status == ClientStatus::Lost && !allocation.fenced;
    match !status.is_terminal() || is_unfenced {
        true => state_bytes(&allocation.state),
        false => 0,
    }
}

/// Cuts the states that an untrusted node reports to its share: events first, and never a status. Its services get its own
/// address, unless their job names one.
pub fn bound_states(known: &WorkState, node: WorkId, states: &mut BTreeMap<WorkId, AllocationState>) {
    let mut used: usize = known.allocations_of_node(node).map(|one| counted_bytes(one)).sum();
    let address = known.get::<WorkNode>(&node).map(|node| &node.fingerprint.address);
    states.retain(|id, state| {
        let Some(before) = known.get::<Allocation>(id).filter(|one| one.node == node) else {
            return false;
        };
        if before.state.status.is_terminal() {
            // The scheduler stores nothing of it but the end.
            return true;
        }
        if let Some(address) = address.filter(|_| !names_addresses(known, before)) {
            // A port may be on loopback.
            let is_assigned = |text: &str| before.ports.iter().any(|port| port.host_ip == text);
            for service in state.services.iter_mut().filter(|one| !is_assigned(&one.address)) {
                service.address.clone_from(address);
            }
        }
        used -= counted_bytes(before);
        let room = |bytes_max: usize| bytes_max.saturating_sub(used).min(UNTRUSTED_STATE_BYTES_MAX);
        drop_events(state, room(UNTRUSTED_EVENTS_BYTES_MAX));
        if state_bytes(state) > room(UNTRUSTED_STATES_BYTES_MAX) {
            (state.description, state.services, state.listening) = Default::default();
        }
        used += state_bytes(state);
        true
    });
}

/// Returns true if a service of an allocation's group has an `address`, which needs host access.
fn names_addresses(known: &WorkState, allocation: &Allocation) -> bool {
    let version = known.version_of(allocation);
    let group = version.and_then(|version| version.job.group(&allocation.group));
    group.is_some_and(|group| {
        let mut services = group
            .tasks
            .iter()
            .flat_map(|task| &task.services)
            .chain(&group.services);
        services.any(|service| !service.address.is_empty())
    })
}

/// Drops the attributes, volumes and metadata of an untrusted node that exceed its share.
pub fn bound_fingerprint(machine: &mut NodeFingerprint) {
    let mut room = UNTRUSTED_FINGERPRINT_BYTES_MAX;
    let mut fits = |name: &str, text: &str| {
        let rest = room.checked_sub(bytes_of(name) + bytes_of(text) + ITEM_BYTES / 2);
        rest.map(|rest| room = rest).is_some()
    };
    machine.drivers.retain(|name, driver| fits(name, &driver.description));
    machine.attributes.retain(|name, value| fits(name, value));
    machine.volumes.retain(|name, volume| fits(name, &volume.path));
    machine.meta.retain(|name, value| fits(name, value));
}

/// Returns the address of an untrusted node's tasks: the claimed one, or that of its connection if the claimed one is another
/// node's. With that it would hold the other node's ports, and attract traffic to them. Nodes on one machine share an address.
pub fn checked_address(known: &WorkState, node: WorkId, claimed: &str, source: IpAddr) -> String {
    let (parse, source) = (
        |text: &str| text.parse().ok().map(|ip: IpAddr| ip.to_canonical()),
        source.to_canonical(),
    );
    let is_taken =
        |ip| (known.all::<WorkNode>()).any(|other| other.id != node && parse(&other.fingerprint.address) == Some(ip));
    let own = parse(claimed).filter(|ip| *ip == source || !is_taken(*ip));
    own.unwrap_or(source).to_string()
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::{ServiceInstance, TaskState, WorkCommand, WorkNodeStatus};

    use super::super::fixtures::{cluster, register};
    use super::*;
    use crate::limits::COMMIT_BYTES_MAX;

    const NODE: WorkId = WorkId(1);

    /// Returns a state with ten events, each with this many long details.
    fn reported(details: usize) -> AllocationState {
        let event = |time_ns| TaskEvent {
            time_ns,
            details: (0..details)
                .map(|at| (format!("{at:\"<500}"), "\"".repeat(500)))
                .collect(),
            ..TaskEvent::default()
        };
        let task = TaskState {
            events: (0..10).map(event).collect(),
            ..TaskState::default()
        };
        AllocationState {
            status: ClientStatus::Running,
            tasks: [("main".to_owned(), task)].into(),
            ..AllocationState::default()
        }
    }

    fn running(count: u32) -> (WorkState, Vec<WorkId>) {
        let mut state = cluster(2);
        state.execute(register("web", count, "n1", false), 1).unwrap();
        state.settle(1);
        let ids = state.all::<Allocation>().map(|one| one.id).collect();
        (state, ids)
    }

    #[test]
    fn a_node_that_reports_all_it_can_is_marked_down_in_one_commit() {
        let ((mut state, ids), longest) = (running(150), reported(12));
        for some in ids.chunks(8) {
            let mut states = some.iter().map(|id| (*id, longest.clone())).collect();
            bound_states(&state, NODE, &mut states);
            state.execute(WorkCommand::Report { node: NODE, states }, 1).unwrap();
        }
        assert!(
            state
                .all::<Allocation>()
                .all(|one| one.state.status == ClientStatus::Running)
        );
        state.take_changes();
        let (node, status) = (NODE, WorkNodeStatus::Down);
        state.execute(WorkCommand::SetNodeStatus { node, status }, 1).unwrap();
        let bytes: usize = state
            .take_changes()
            .iter()
            .flat_map(|one| &one.value)
            .map(Vec::len)
            .sum();
        assert!(bytes < COMMIT_BYTES_MAX / 4, "{bytes}");
    }

    #[test]
    fn a_usual_state_stays_and_a_long_one_keeps_its_newest_events() {
        let (state, ids) = running(2);
        let mut states = BTreeMap::from([(ids[0], reported(0)), (ids[1], reported(12)), (WorkId(7), reported(0))]);
        bound_states(&state, NODE, &mut states);
        assert_eq!((states.len(), &states[&ids[0]]), (2, &reported(0)));
        let times = states[&ids[1]].tasks["main"].events.iter().map(|event| event.time_ns);
        assert_eq!(times.collect::<Vec<_>>(), [8, 9]);
    }

    #[test]
    fn neither_a_node_nor_its_services_get_the_address_of_another_node() {
        // Both nodes of the fixture have 127.0.0.1.
        let (state, ids) = running(1);
        for (claimed, source, address) in [
            ("127.0.0.1", "192.0.2.1", "192.0.2.1"),
            ("::ffff:127.0.0.1", "192.0.2.1", "192.0.2.1"),
            ("nonsense", "192.0.2.1", "192.0.2.1"),
            ("192.0.2.9", "192.0.2.1", "192.0.2.9"),
            ("127.0.0.1", "::ffff:127.0.0.1", "127.0.0.1"),
        ] {
            assert_eq!(checked_address(&state, NODE, claimed, source.parse().unwrap()), address);
        }
        let mut offering = reported(0);
        offering.services.push(ServiceInstance {
            address: "192.0.2.7".to_owned(),
            ..ServiceInstance::default()
        });
        let mut states = BTreeMap::from([(ids[0], offering)]);
        bound_states(&state, NODE, &mut states);
        assert_eq!(states[&ids[0]].services[0].address, "127.0.0.1");
    }

    #[test]
    fn a_long_description_of_a_machine_loses_its_metadata_first() {
        let mut machine = NodeFingerprint {
            attributes: [("kernel.name".to_owned(), "linux".to_owned())].into(),
            meta: (0..256).map(|at| (format!("{at:>500}"), "\"".repeat(500))).collect(),
            ..NodeFingerprint::default()
        };
        bound_fingerprint(&mut machine);
        assert!(serde_json::to_vec(&machine).unwrap().len() <= UNTRUSTED_FINGERPRINT_BYTES_MAX);
        assert!(machine.attributes.len() == 1 && !machine.meta.is_empty());
    }
}
