//! The check of the network between containers.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::error::ClientError;
use super::http::{Client, OutgoingRequest};
use super::path::PathBuilder;

/// The route of the check. The parameter `node` limits it to the pairs with that node.
pub const CHECK_PATH: &str = "/v1/network/check";

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkCheck {
    /// No node and no pair has a problem.
    pub ok: bool,
    /// All nodes.
    pub nodes: Vec<CheckedNode>,
    /// The pairs of the nodes whose switches run.
    pub pairs: Vec<CheckedPair>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedNode {
    /// Its name.
    pub name: String,
    /// Its address, for TCP and for UDP.
    pub address: SocketAddr,
    /// Its problems, as clauses that follow its name.
    pub problems: Vec<String>,
    /// The packets that its switch has dropped since it has started.
    pub dropped: DroppedPackets,
}

/// Numbers of dropped packets, by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DroppedPackets {
    /// They were invalid, or failed their decryption.
    pub malformed: u64,
    /// Their source address did not belong to their sender.
    pub spoofed: u64,
    /// Their source and destination share no network.
    pub denied: u64,
    /// Their destination was not known.
    pub unreachable: u64,
    /// A queue was full.
    pub congested: u64,
}

/// The way that packets take between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PacketPath {
    /// WireGuard over UDP.
    Udp,
    /// WireGuard within the nodes' TLS link.
    Tls,
    /// No packet passes.
    None,
}

/// Two nodes, tested in both directions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedPair {
    /// The node that has sent the probes.
    pub from: String,
    /// The node that has answered them.
    pub to: String,
    /// The best way that works.
    pub path: PacketPath,
    /// The round trip of a full-size packet on that way, in microseconds.
    pub round_trip_us: Option<u32>,
    /// What is wrong, and the remedy.
    pub problem: Option<String>,
}

impl Client {
    /// Tests every pair of nodes, or those with the node of this name.
    pub async fn check_network(&self, node: Option<&str>) -> Result<NetworkCheck, ClientError> {
        self.json(OutgoingRequest {
            timeout: self.options().long_answer_timeout,
            ..self.read(PathBuilder::new(CHECK_PATH).parameter("node", node).build())
        })
        .await
    }
}
