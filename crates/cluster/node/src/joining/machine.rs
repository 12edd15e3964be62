//! The machine's side of a join: it asks one member after the other until one of them answers for good.
//!
//! Its host listens meanwhile, because members connect back, and stores the answer. Asking again with the same key gives
//! the same answer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use revoada_attest::{NodeId, NodeKey};
use revoada_core::FeatureLevel;
use revoada_core::error::ErrorChain;
use revoada_mesh::disk_id::PresentedDisk;
use revoada_mesh::keyspace::WallClock;
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime, elapsed};
use revoada_mesh::transport::{
    ChannelBinding, ConnectionGate, Hello, KnownPositions, NodeConnectError, NodeRefusal, NodeRefusalKind,
    NodeTransport,
};

use super::message::{JoinAnswer, JoinRefusalKind, JoinRequest, JoinTokenProof, JoinedNode, PROTOCOL};
use super::token::JoinToken;
use crate::gate::VERSION;

/// A machine that joins.
pub struct JoiningMachine {
    /// Its key, which identifies it from now on.
    pub key: NodeKey,
    /// The address on which it will listen for other nodes.
    pub listen: SocketAddr,
    /// The address under which other nodes reach it; by default the one that they see, and the port of `listen`.
    pub advertise: Option<SocketAddr>,
    /// Its zone.
    pub zone: Option<String>,
    /// Its rack.
    pub rack: Option<String>,
    /// Its clock.
    pub clock_ms: WallClock,
    /// The token with which it joins. Without one, an operator admits its key.
    pub token: Option<JoinToken>,
    /// Addresses of members to ask, besides those of the token.
    pub contacts: Vec<SocketAddr>,
}

/// An event while a machine joins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinProgress {
    /// A member answers, but cannot let the machine in yet.
    Waiting {
        /// The reason.
        why: String,
    },
    /// No operator has admitted the machine's key yet.
    NotAdmitted,
    /// The machine is a member.
    Joined {
        /// The address of the member that answered.
        member: SocketAddr,
    },
}

/// A machine could not join. Nothing was changed in the cluster, unless the outcome is unknown; asking again is safe.
#[derive(Debug, thiserror::Error)]
pub enum JoinClusterError {
    /// The machine cannot listen on its port.
    #[error("this machine cannot listen for other nodes")]
    Listen(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// No member can be reached.
    #[error("this machine cannot reach any member of the cluster")]
    Silence {
        /// The error for each address.
        tried: BTreeMap<SocketAddr, String>,
    },
    /// A member refused the machine.
    #[error("{why}")]
    Refused {
        /// The reason, and the remedy.
        why: String,
    },
}

/// Pause between two requests.
const PAUSE: Duration = Duration::from_millis(500);
/// Time for which a cluster without a leader is asked again.
const LATER_MAX: Duration = Duration::from_secs(30);

impl JoiningMachine {
    /// The address that it announces. The members fill in an unspecified IP address.
    fn address(&self) -> SocketAddr {
        self.advertise.unwrap_or(self.listen)
    }
}

/// Asks the members of a cluster to let a machine join, until one of them does or refuses. Waits without a limit for an
/// operator to admit the machine's key. The machine asks to be called `name`. `transport` has the machine's key, and
/// listens. Cancel-safe: asking again gives the same result.
///
/// # Errors
/// [`JoinClusterError`].
pub async fn ask_to_join<R: Runtime>(
    machine: &JoiningMachine,
    name: Option<&str>,
    transport: &NodeTransport<R>,
    mut progress: impl FnMut(JoinProgress) + Send,
) -> Result<JoinedNode, JoinClusterError> {
    let of_token = machine.token.iter().flat_map(|token| &token.nodes);
    let contacts: Vec<(Option<NodeId>, SocketAddr)> = of_token
        .map(|contact| (Some(contact.id), contact.address))
        .chain(machine.contacts.iter().map(|address| (None, *address)))
        .collect();
    let began = InstantOf::<R>::now();
    // The operator may admit the key much later, and nodes restart meanwhile.
    let mut awaits_operator = false;
    loop {
        let mut tried = BTreeMap::new();
        let (mut waits, mut unreachable) = (None, None);
        for (expected, member) in &contacts {
            let request = |_: &NodeId, binding: &ChannelBinding| {
                let proof = machine.token.as_ref();
                let proof =
                    proof.map(|token| JoinTokenProof::sign(&token.key, binding, &token.cluster, &machine.key.id()));
                let request = JoinRequest {
                    protocol: PROTOCOL,
                    cluster: machine.token.as_ref().map(|token| token.cluster),
                    address: machine.address(),
                    proof,
                    name: name.map(str::to_owned),
                    zone: machine.zone.clone(),
                    rack: machine.rack.clone(),
                    clock_ms: (machine.clock_ms)(),
                    feature_level: FeatureLevel::NEWEST.number(),
                };
                serde_json::to_vec(&request).expect("a request has string keys only")
            };
            let answer = match transport.ask_to_join(*member, *expected, request).await {
                Ok(reply) => reply.answer,
                Err(error) => {
                    tried.insert(*member, unreached(&error));
                    continue;
                }
            };
            let refusal = match serde_json::from_slice::<JoinAnswer>(&answer) {
                Ok(JoinAnswer::Joined(joined)) => {
                    progress(JoinProgress::Joined { member: *member });
                    return Ok(*joined);
                }
                Ok(JoinAnswer::Refused(refusal)) => refusal,
                Err(_) => {
                    let why = format!("the node at {member} runs a different version of revoada than this machine");
                    return Err(JoinClusterError::Refused { why });
                }
            };
            match refusal.kind {
                JoinRefusalKind::Later => waits = Some(JoinProgress::Waiting { why: refusal.why }),
                JoinRefusalKind::NotAdmitted => {
                    progress(JoinProgress::NotAdmitted);
                    waits = Some(JoinProgress::NotAdmitted);
                    awaits_operator = true;
                    break;
                }
                // Another address may be in a network of both.
                JoinRefusalKind::Unreachable => unreachable = Some(refusal.why),
                JoinRefusalKind::Denied => return Err(JoinClusterError::Refused { why: refusal.why }),
            }
        }
        if let (None, Some(why)) = (&waits, unreachable) {
            return Err(JoinClusterError::Refused { why });
        }
        match waits {
            Some(JoinProgress::Waiting { why }) if !awaits_operator && elapsed::<R>(began) >= LATER_MAX => {
                return Err(JoinClusterError::Refused { why });
            }
            Some(JoinProgress::NotAdmitted) => {}
            Some(waiting) => progress(waiting),
            None if awaits_operator => progress(JoinProgress::Waiting {
                why: "no node of the cluster is responding at the moment".to_owned(),
            }),
            None => return Err(JoinClusterError::Silence { tried }),
        }
        R::sleep(PAUSE).await;
    }
}

/// Describes why a member was not reached, and in which direction.
fn unreached(error: &NodeConnectError) -> String {
    match error {
        NodeConnectError::Unreachable { source, .. } => source.to_string(),
        NodeConnectError::RefusedHere { source, .. } if source.kind == NodeRefusalKind::OtherNode => {
            "the node at that address has changed since the token was created: pass the address of a node of the \
             cluster with --to, or create a new token"
                .to_owned()
        }
        other if other.is_without_protocol() => {
            "no machine can join there: it is another port of a node (7100 is the usual one for nodes), or its version of \
             revoada is older"
                .to_owned()
        }
        other => ErrorChain(other).to_string(),
    }
}

/// Refuses all nodes: a machine that joins has no cluster yet.
pub struct ClosedGate {
    address: SocketAddr,
}

impl ClosedGate {
    /// Returns the gate of this machine.
    pub fn of(machine: &JoiningMachine) -> Self {
        Self {
            address: machine.address(),
        }
    }
}

impl ConnectionGate for ClosedGate {
    fn hello(&self, _: &NodeId) -> Hello {
        Hello {
            cluster: revoada_attest::Digest::default(),
            name: "a machine that joins".to_owned(),
            version: VERSION.to_owned(),
            address: self.address,
            bootstrapped: false,
            term: 0,
            last_index: 0,
            shown: PresentedDisk::default(),
            your_first_disk: None,
            announced: None,
            your_address: None,
        }
    }

    fn admit(&self, _: &NodeId, _: &Hello, _: &KnownPositions) -> Result<(), NodeRefusal> {
        Err(NodeRefusal {
            kind: NodeRefusalKind::UnknownKey,
            reason: "this machine has not joined a cluster yet".to_owned(),
        })
    }

    fn keeps(&self, peer: &NodeId) -> Result<(), NodeRefusal> {
        self.admit(peer, &self.hello(peer), &KnownPositions::new())
    }
}
