//! The warning about the network in `status`.
//!
//! A node that has a problem repeats it to the trusted nodes, which forget it when the repetitions stop. So a healthy
//! network sends nothing, and the warning needs no majority.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use revoada_core::text::enumerated;
use revoada_switch::{PeerId, SwitchStatus};
use tokio::time::Instant;

use crate::calls::{NetworkCall, NodeProblems, call, shortened};
use crate::node::{NetworkSettings, peer_id};

/// The interval at which a problem is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The time after which a problem is forgotten.
const MEMORY_TIME: Duration = Duration::from_secs(20);
/// The most other nodes that are told. The leader is always among them.
const LISTENERS_MAX: usize = 32;
/// The most problems, and the most peers, that are kept of one node.
const KEPT_MAX: usize = 8;
/// The most problems, and the most pairs of nodes, that the warning names.
const NAMED_MAX: usize = 3;

impl NodeProblems {
    pub fn of(node: &NetworkSettings, status: &SwitchStatus) -> Self {
        let mut problems = Self {
            own: status.problems.values().cloned().collect(),
            relayed: Vec::new(),
        };
        if let Some(report) = &status.report {
            let listen = node.switch.settings().listen;
            let unbound = report.udp_error.iter().map(|error| {
                format!(
                    "cannot open UDP port {} for the packets of containers: {error}",
                    listen.port()
                )
            });
            problems.own.extend(unbound);
            problems.relayed.extend(&report.relayed);
        }
        problems.bounded()
    }

    pub fn bounded(mut self) -> Self {
        self.own = self.own.iter().take(KEPT_MAX).map(|text| shortened(text)).collect();
        self.relayed.truncate(KEPT_MAX);
        self
    }
}

/// The problems that a trusted node has been told, with the times.
#[derive(Default)]
pub(crate) struct ProblemBoard(Mutex<BTreeMap<PeerId, (Instant, NodeProblems)>>);

impl ProblemBoard {
    pub fn note(&self, node: PeerId, problems: NodeProblems) {
        match problems == NodeProblems::default() {
            true => self.0.lock().remove(&node),
            false => self.0.lock().insert(node, (Instant::now(), problems.bounded())),
        };
    }

    /// Returns the text of the warning; none if there is no problem.
    pub fn warning(&self, node: &NetworkSettings) -> Option<String> {
        let mut board = self.0.lock().clone();
        board.retain(|_, (at, _)| at.elapsed() < MEMORY_TIME);
        if board.is_empty() {
            return None;
        }
        let describe = |id| {
            let (name, port) = (node.roster.standing(&id)?.name, node.roster.address(&id)?.port());
            Some((peer_id(&id), NamedNode { name, port }))
        };
        let nodes = node.roster.nodes().into_iter().filter_map(describe).collect();
        warning(board.into_iter().map(|(id, (_, problems))| (id, problems)), &nodes)
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NamedNode {
    name: String,
    port: u16,
}

fn warning(all: impl Iterator<Item = (PeerId, NodeProblems)>, nodes: &BTreeMap<PeerId, NamedNode>) -> Option<String> {
    let (mut sentences, mut pairs) = (Vec::new(), BTreeSet::new());
    for (node, problems) in all.filter_map(|(id, problems)| Some((nodes.get(&id)?, problems))) {
        sentences.extend(problems.own.iter().map(|clause| format!("{} {clause}", node.name)));
        let others = problems.relayed.iter().filter_map(|other| nodes.get(other));
        pairs.extend(others.map(|other| [node.min(other), node.max(other)]));
    }
    sentences.sort();
    sentences.truncate(NAMED_MAX);
    if !pairs.is_empty() {
        let named = pairs.iter().take(NAMED_MAX);
        let between: Vec<String> = named
            .clone()
            .map(|[a, b]| format!("between {} and {}", a.name, b.name))
            .collect();
        let more = if pairs.len() > NAMED_MAX { ", among others" } else { "" };
        let ports: BTreeSet<u16> = named.flatten().map(|node| node.port).collect();
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        sentences.push(format!(
            "UDP does not pass {}{more}, so the packets of containers use the slower TLS link: allow UDP on {} {}",
            enumerated(&between),
            if ports.len() == 1 { "port" } else { "ports" },
            enumerated(&ports),
        ));
    }
    (!sentences.is_empty()).then(|| format!("{}; `revoada network check` shows more", sentences.join("; ")))
}

/// Tells the trusted nodes this node's problems. Runs until it is dropped.
pub(crate) async fn announce(node: &NetworkSettings) {
    let (mut status, mut told) = (node.switch.status(), NodeProblems::default());
    loop {
        let changed = status.wait_for(|status| NodeProblems::of(node, status) != told);
        let changed = async { drop(changed.await) };
        match told == NodeProblems::default() {
            true => changed.await,
            false => drop(tokio::time::timeout(REPEAT_INTERVAL, changed).await),
        }
        told = NodeProblems::of(node, &status.borrow());
        let mut listeners: BTreeSet<_> = node.roster.trusted().into_iter().take(LISTENERS_MAX).collect();
        listeners.extend(node.roster.leader());
        listeners.extend(node.is_trusted.then(|| node.rpc.me()));
        let tell = |to| call::<()>(node, peer_id(to), NetworkCall::Problems(told.clone()));
        join_all(listeners.iter().map(tell)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_each_pair_once_and_no_stranger() {
        let named = |id, name: &str| {
            (
                PeerId(id),
                NamedNode {
                    name: name.to_owned(),
                    port: 7100,
                },
            )
        };
        let nodes = BTreeMap::from([named(1, "a"), named(2, "b")]);
        let of = |id, own: &[&str], relayed: &[u128]| {
            let own = own.iter().map(ToString::to_string).collect();
            let relayed = relayed.iter().copied().map(PeerId).collect();
            (PeerId(id), NodeProblems { own, relayed })
        };
        let all = [
            of(1, &[], &[2, 9]),
            of(2, &["has no TUN"], &[1]),
            of(9, &["was removed"], &[1]),
        ];
        let expected = "b has no TUN; UDP does not pass between a and b, so the packets of containers use the slower TLS \
                        link: allow UDP on port 7100; `revoada network check` shows more";
        assert_eq!(warning(all.into_iter(), &nodes).unwrap(), expected);
        assert_eq!(warning([of(1, &[], &[9])].into_iter(), &nodes), None);
    }
}
