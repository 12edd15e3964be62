//! `revoada network check`: starts the switch of every node, and lets each pair exchange probes on every path.
//!
//! The probes take the way of the containers' packets, and are as large as the largest of them. One node of each pair sends
//! them, because an answer tests the other direction. Meanwhile the TCP ports of the ingress and of mirrored volumes are tested.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream;
use revoada_attest::NodeId;
use revoada_client::Failure;
use revoada_client::network::{CheckedNode, CheckedPair, DroppedPackets, NetworkCheck, PacketPath};
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_switch::{DropCounts, MTU, PeerId, PeerProbe};
use serde::{Deserialize, Serialize};

use crate::calls::NodeProblems;
use crate::calls::{CallError, NetworkCall, call, shortened};
use crate::keys;
use crate::node::{NetworkSettings, peer_id};

/// The most nodes of which all pairs are tested.
const ALL_PAIRS_NODES_MAX: usize = 100;
/// The most nodes that are called at a time.
const CALLS_MAX: usize = 128;
/// The bytes that WireGuard, UDP and the IP header of each version add to a packet.
const IPV4_OVERHEAD_BYTES: usize = 60;
const IPV6_OVERHEAD_BYTES: usize = 80;

/// The tests of the nodes' TCP ports, which another subsystem makes.
#[async_trait]
pub trait PortChecks: Send + Sync {
    /// Returns the closed ports of a trusted node with their remedies, as clauses that follow its name.
    async fn closed_ports(&self, node: NodeId) -> Vec<String>;

    /// Returns true if a node sends heartbeats, although this one cannot connect to its port.
    async fn runs_behind_closed_port(&self, node: NodeId) -> bool;
}

/// The answer to [`NetworkCall::Prepare`].
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PreparedNode {
    pub is_running: bool,
    pub problems: NodeProblems,
    pub drops: DropCounts,
}

/// The answer to [`NetworkCall::Probe`] for one peer: the round trips, or the reason why there are none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProbedPeer {
    Probed(PeerProbe),
    Failed(String),
}

/// Starts this node's switch.
pub(crate) async fn prepare(node: &NetworkSettings) -> PreparedNode {
    node.switch.keep_running();
    let is_running = node.switch.settle().await.is_ok();
    let status = node.switch.status().borrow().clone();
    PreparedNode {
        is_running,
        problems: NodeProblems::of(node, &status),
        drops: status.report.unwrap_or_default().drops,
    }
}

/// Probes other nodes from this one.
pub(crate) async fn probe(node: &NetworkSettings, peers: Vec<PeerId>) -> BTreeMap<PeerId, ProbedPeer> {
    let one = async |peer| {
        let exchanged = keys::exchange(node, peer).await;
        exchanged.map_err(|error| format!("they cannot exchange their keys over TCP: {}", ErrorChain(&error)))?;
        node.switch.probe(peer).await.map_err(|error| error.to_string())
    };
    let all = stream::iter(peers).map(|peer| {
        let probing = one(peer);
        async move { (peer, probing.await.map_or_else(ProbedPeer::Failed, ProbedPeer::Probed)) }
    });
    all.buffer_unordered(keys::EXCHANGES_MAX).collect().await
}

/// A node of the cluster.
#[derive(Debug, Clone)]
struct Member {
    id: PeerId,
    key: NodeId,
    is_trusted: bool,
    name: String,
    address: SocketAddr,
}

fn members(node: &NetworkSettings) -> Vec<Member> {
    let describe = |id| {
        let standing = node.roster.standing(&id)?;
        Some(Member {
            id: peer_id(&id),
            key: id,
            is_trusted: standing.trusted,
            name: standing.name,
            address: node.roster.address(&id)?,
        })
    };
    let mut members: Vec<Member> = node.roster.nodes().into_iter().filter_map(describe).collect();
    members.sort_by(|a, b| (a.name.len(), &a.name).cmp(&(b.name.len(), &b.name)));
    members
}

/// Checks all pairs of nodes, or those with the node of this name.
pub(crate) async fn run(
    node: &NetworkSettings,
    ports: Option<&dyn PortChecks>,
    only: Option<&str>,
) -> Result<NetworkCheck, Failure> {
    let members = members(node);
    match only {
        Some(name) if members.iter().all(|member| member.name != name) => {
            let message = format!("no node is named {name:?}: `revoada status` lists the nodes");
            return Err(Failure::new(ErrorKind::NotFound, message));
        }
        None if members.len() > ALL_PAIRS_NODES_MAX => {
            return Err(Failure::invalid(format!(
                "all pairs are tested only for up to {ALL_PAIRS_NODES_MAX} nodes, and the cluster has {}: run `revoada \
                 network check NODE` to test one node with all others",
                members.len()
            )));
        }
        _ => {}
    }
    let preparing = stream::iter(members).map(|member| async move {
        let prepared = call(node, member.id, NetworkCall::Prepare).await;
        (member, prepared)
    });
    let prepared: Vec<(Member, Result<PreparedNode, CallError>)> = preparing.buffered(CALLS_MAX).collect().await;
    let is_ready = |answer: &Result<PreparedNode, CallError>| answer.as_ref().is_ok_and(|node| node.is_running);
    let ready = prepared.iter().filter(|(_, answer)| is_ready(answer));
    let ready: Vec<Member> = ready.map(|(member, _)| member.clone()).collect();
    let probing = stream::iter(shares(&ready, only)).map(|(from, others)| probe_share(node, from, others));
    let judging = stream::iter(prepared).map(|(member, answer)| check_node(ports, only, member, answer));
    let (pairs, nodes): (Vec<CheckedPair>, Vec<CheckedNode>) = futures::join!(
        probing.buffered(CALLS_MAX).concat(),
        judging.buffered(CALLS_MAX).collect()
    );
    Ok(NetworkCheck {
        ok: nodes.iter().all(|node| node.problems.is_empty()) && pairs.iter().all(|pair| pair.problem.is_none()),
        nodes,
        pairs,
    })
}

/// Returns each node that sends probes, with the nodes that it sends them to.
fn shares(members: &[Member], only: Option<&str>) -> Vec<(Member, Vec<Member>)> {
    let share = |(index, member): (usize, &Member)| {
        let others = match only {
            None => members[index + 1..].to_vec(),
            Some(name) if name == member.name => Vec::new(),
            Some(name) => members.iter().filter(|other| other.name == name).cloned().collect(),
        };
        (!others.is_empty()).then(|| (member.clone(), others))
    };
    members.iter().enumerate().filter_map(share).collect()
}

async fn probe_share(node: &NetworkSettings, from: Member, others: Vec<Member>) -> Vec<CheckedPair> {
    let order = NetworkCall::Probe(others.iter().map(|other| other.id).collect());
    let answer = call::<BTreeMap<PeerId, ProbedPeer>>(node, from.id, order).await;
    let judge = |to: &Member| {
        let probed = match &answer {
            Ok(probed) => probed
                .get(&to.id)
                .cloned()
                .unwrap_or(ProbedPeer::Probed(PeerProbe::default())),
            Err(error) => ProbedPeer::Failed(format!("{} has not reported: {}", from.name, ErrorChain(error))),
        };
        judge_pair(&from, to, &probed)
    };
    others.iter().map(judge).collect()
}

/// Judges a node, and tests its ports unless the check is `only` for another one.
async fn check_node(
    ports: Option<&dyn PortChecks>,
    only: Option<&str>,
    member: Member,
    answer: Result<PreparedNode, CallError>,
) -> CheckedNode {
    let (key, has_answered) = (member.key, answer.is_ok());
    let has_ports = member.is_trusted && only.is_none_or(|name| name == member.name);
    let mut checked = judge_node(member, answer);
    let Some(ports) = ports else {
        return checked;
    };
    if has_answered && has_ports {
        checked.problems.extend(ports.closed_ports(key).await);
    } else if !has_answered && ports.runs_behind_closed_port(key).await {
        checked.problems = vec![format!(
            "runs and sends heartbeats, but does not answer at {}, and was not tested. That port is closed: open {} in its \
             firewall, for TCP and UDP",
            checked.address,
            checked.address.port()
        )];
    }
    checked
}

fn judge_node(member: Member, answer: Result<PreparedNode, CallError>) -> CheckedNode {
    let (mut problems, drops) = match &answer {
        Ok(prepared) => (prepared.problems.clone().bounded().own, prepared.drops),
        Err(error) => {
            let problem = format!(
                "does not answer at {}, and was not tested: {}",
                member.address,
                ErrorChain(error)
            );
            (vec![problem], DropCounts::default())
        }
    };
    if problems.is_empty() && answer.is_ok_and(|prepared| !prepared.is_running) {
        problems.push("has a switch that does not answer, and was not tested".to_owned());
    }
    CheckedNode {
        name: member.name,
        address: member.address,
        problems,
        dropped: DroppedPackets {
            malformed: drops.malformed,
            spoofed: drops.spoofed,
            denied: drops.denied,
            unreachable: drops.unreachable,
            congested: drops.congested,
        },
    }
}

fn judge_pair(from: &Member, to: &Member, probed: &ProbedPeer) -> CheckedPair {
    let probe = match probed {
        ProbedPeer::Probed(probe) => *probe,
        ProbedPeer::Failed(_) => PeerProbe::default(),
    };
    let (path, meanwhile) = match (probe.udp_us, probe.tls_us) {
        (Some(_), _) => (PacketPath::Udp, ""),
        (None, Some(_)) => (PacketPath::Tls, "packets use the slower TLS link"),
        (None, None) => (PacketPath::None, "the TLS link carries no packets either"),
    };
    let overhead = if to.address.is_ipv4() {
        IPV4_OVERHEAD_BYTES
    } else {
        IPV6_OVERHEAD_BYTES
    };
    let problem = match (probed, probe.small_udp_us) {
        (ProbedPeer::Failed(reason), _) => Some(shortened(reason)),
        _ if path == PacketPath::Udp => {
            let problem = "UDP works, but the TLS link would carry no packets if it failed";
            probe.tls_us.is_none().then(|| problem.to_owned())
        }
        (_, Some(_)) => Some(format!(
            "small UDP packets pass, but those of {} bytes are lost, and {meanwhile}. Raise the MTU of the path, or allow \
             IP fragments on it",
            MTU + overhead
        )),
        (_, None) => Some(format!(
            "UDP is blocked, and {meanwhile}. Allow UDP between {} and {}",
            from.address, to.address
        )),
    };
    CheckedPair {
        from: from.name.clone(),
        to: to.name.clone(),
        path,
        round_trip_us: probe.udp_us.or(probe.tls_us),
        problem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: u8) -> Member {
        Member {
            id: PeerId(number.into()),
            key: NodeId::from_bytes([number; 32]),
            is_trusted: true,
            name: format!("n{number}"),
            address: ([192, 0, 2, number], 7100).into(),
        }
    }

    #[test]
    fn each_pair_is_tested_once() {
        let pairs = |only| -> Vec<String> {
            let shares = shares(&[1, 2, 3].map(member), only).into_iter();
            shares
                .flat_map(|(from, others)| others.into_iter().map(move |to| from.name.clone() + &to.name))
                .collect()
        };
        assert_eq!(pairs(None), ["n1n2", "n1n3", "n2n3"]);
        assert_eq!(pairs(Some("n2")), ["n1n2", "n3n2"]);
    }

    #[test]
    fn a_blocked_port_and_a_small_mtu_have_different_remedies() {
        let judge = |small_udp_us, udp_us, tls_us| {
            let probe = PeerProbe {
                small_udp_us,
                udp_us,
                tls_us,
            };
            let pair = judge_pair(&member(1), &member(2), &ProbedPeer::Probed(probe));
            (pair.path, pair.problem.unwrap_or_default())
        };
        assert_eq!(judge(Some(1), Some(1), Some(2)), (PacketPath::Udp, String::new()));
        let blocked =
            "UDP is blocked, and packets use the slower TLS link. Allow UDP between 192.0.2.1:7100 and 192.0.2.2:7100";
        assert_eq!(judge(None, None, Some(2)), (PacketPath::Tls, blocked.to_owned()));
        assert!(judge(Some(1), None, Some(2)).1.contains("those of 1340 bytes are lost"));
        assert_eq!(judge(None, None, None).0, PacketPath::None);
    }
}
