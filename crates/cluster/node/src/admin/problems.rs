//! Problems of single nodes: the time of their begin, and the remedy.

use revoada_attest::{NodeId, TransitionKind};
use revoada_core::limits;
use revoada_core::roles::{NodeRecord, QuarantinedBy};
use revoada_core::timestamp::Timestamp;
use revoada_mesh::membership::NodeFacts;
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::{NodeOutage, NodeQuarantine};

use super::NodeAdmin;

/// The state of the cluster during the outage of a node.
#[derive(Clone, Copy)]
pub(super) struct OutageContext {
    /// The cluster has no quorum without the node, and no other machine can replace it.
    pub needed: bool,
    /// This node reaches no other, so the fault is probably its own.
    pub reaches_nobody: bool,
    /// Clients of etcd manage the members.
    pub has_roster: bool,
    /// The node sends heartbeats, but no other one can connect to this port of it.
    pub closed_port: Option<u16>,
}

/// Describes the outage of a node that is down since `since_ms`.
pub(super) fn outage(
    name: &str,
    since_ms: u64,
    facts: Option<&NodeFacts>,
    OutageContext {
        needed,
        reaches_nobody,
        has_roster,
        closed_port,
    }: OutageContext,
) -> NodeOutage {
    let since = Timestamp::from_ms(since_ms).rfc3339_millis();
    if let Some(port) = closed_port {
        let remedy = format!(
            "it runs and sends heartbeats, but its TCP port {port} is closed to other nodes: open it in its firewall, for \
             TCP and UDP"
        );
        return NodeOutage { since, remedy };
    }
    let disk_free = facts.and_then(|facts| facts.disk_free_bytes);
    // `revoada up` and `revoada start` configure the nodes that they start in this way.
    let remedy = match facts.is_some_and(|facts| facts.by_operator && !facts.restarted_itself) {
        true => format!("`revoada start {name}` starts it"),
        false if disk_free.is_some_and(|free| free < limits::DISK_FREE_BYTES_MIN) => {
            "its disk was almost full: free space there, and start its machine if the node does not return by itself"
                .to_owned()
        }
        false if has_roster && reaches_nobody => {
            "this machine cannot reach any other member: start them, or check its network. If they are \
             permanently down, restart this member with --force-new-cluster"
                .to_owned()
        }
        false if has_roster && needed => {
            "start its member. If too many members are permanently down, restart a surviving one with \
             --force-new-cluster"
                .to_owned()
        }
        false if has_roster => {
            "start its member. If it is permanently down, replace it with `etcdctl member remove` and `member \
             add`"
                .to_owned()
        }
        false if reaches_nobody => {
            "this machine cannot reach any other node: start them, or check its network. If they have new addresses, \
             `revoada join --to ADDRESS` finds them; if they are permanently down, see `revoada recover --help`"
                .to_owned()
        }
        false if needed => {
            "start its machine or its service. If too many voters are permanently down, see `revoada recover \
             --help`"
                .to_owned()
        }
        false => format!(
            "start its machine or its service. If it is permanently down, `revoada join-token create --replace {name}` \
             lets another machine replace it"
        ),
    };
    NodeOutage { since, remedy }
}

impl<R: Runtime> NodeAdmin<R> {
    /// Returns the port of a node that runs behind a firewall.
    pub(super) fn closed_port_of(&self, node: &NodeId) -> Option<u16> {
        let subsystems = self.subsystems.running()?;
        subsystems.iter().find_map(|subsystem| subsystem.closed_node_port(node))
    }

    /// Describes the quarantine of a node, if there is one.
    pub(super) fn quarantine(&self, record: &NodeRecord) -> Option<NodeQuarantine> {
        let quarantine = record.quarantined.as_ref()?;
        let reason = self.driver.consensus.read(|state| {
            let mut newest = state.chain().iter().rev().map(|sealed| &sealed.block.body.transition);
            let change = newest.find(|change| change.node == record.id && change.kind == TransitionKind::Quarantine);
            change.map(|change| change.reason.clone())
        });
        let command = format!("`revoada restore {}` ends the quarantine", record.name);
        let minutes = limits::QUARANTINE_ALIVE_MS / 60_000;
        let ends = quarantine
            .alive_since_ms
            .filter(|_| quarantine.by == QuarantinedBy::Flapping)
            .map(|alive_ms| Timestamp::from_ms(alive_ms + limits::QUARANTINE_ALIVE_MS).rfc3339_millis());
        Some(NodeQuarantine {
            since: Timestamp::from_ms(quarantine.since_ms).rfc3339_millis(),
            reason: reason.unwrap_or_default(),
            remedy: match (quarantine.by, &ends) {
                (QuarantinedBy::Operator, _) => command,
                (QuarantinedBy::Flapping, Some(ends)) => {
                    format!("it ends at {ends} if the node stays up; {command} now")
                }
                (QuarantinedBy::Flapping, None) => {
                    format!("it ends when the node has been up for {minutes} minutes; {command} now")
                }
            },
            ends,
        })
    }
}
