//! Refusals between nodes, for the log and for `status`.
//!
//! A refused node tries again several times a second, so each reason is logged once a minute for each node. Rejected:
//! logging on the refused side alone, whose operator may be somebody else.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::error::ErrorChain;
use revoada_net::handshake::RefusedHandshakeLog;

use super::{ConnectionGate, Hello, NodeRefusal, NodeRefusalKind};
use crate::runtime::{Instant as _, InstantOf, Runtime, elapsed};

/// Time until the refusal of the same node for the same reason is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The most refusals that are logged within that time.
const LOGGED_MAX: usize = 64;
/// Time within which a node learns of a member that has joined.
const JOIN_PROPAGATION_TIME: Duration = Duration::from_secs(5);
/// Time for which `status` shows that another node has refused this one, which tries again sooner.
const SHOWN: Duration = Duration::from_secs(10);

/// Time at which the refusal of a node was last logged.
type LoggedTimes<R> = BTreeMap<(NodeId, NodeRefusalKind), InstantOf<R>>;

/// The refusals of this node by one other, since that last accepted it.
struct RepeatedRefusal<R: Runtime> {
    first: InstantOf<R>,
    last: InstantOf<R>,
    kind: NodeRefusalKind,
    text: String,
}

/// The newest refusals in both directions.
pub(super) struct NewestRefusals<R: Runtime> {
    logged: Arc<Mutex<LoggedTimes<R>>>,
    by_others: Mutex<BTreeMap<NodeId, RepeatedRefusal<R>>>,
    handshakes: RefusedHandshakeLog,
    /// Time of the first refused handshake, from which the time of their log counts.
    first_handshake: Mutex<Option<InstantOf<R>>>,
}

impl<R: Runtime> Default for NewestRefusals<R> {
    fn default() -> Self {
        Self {
            logged: Arc::default(),
            by_others: Mutex::default(),
            handshakes: RefusedHandshakeLog::default(),
            first_handshake: Mutex::default(),
        }
    }
}

impl<R: Runtime> NewestRefusals<R> {
    /// Logs that this node refuses `peer`, unless it has logged that lately. An unknown key is logged only if it stays
    /// unknown to `gate`, because a new member calls the others before they have learned of it.
    pub fn log(
        &self,
        gate: &Arc<dyn ConnectionGate>,
        peer: NodeId,
        address: SocketAddr,
        hello: &Hello,
        refusal: &NodeRefusal,
    ) {
        if !self.is_due(peer, refusal.kind) {
            return;
        }
        let name = hello.name.escape_debug().to_string();
        let reason = refusal.reason.replace(char::is_control, " ");
        let warn = move || tracing::warn!(%address, peer = %peer.short(), %name, %reason, "a node was refused");
        if refusal.kind != NodeRefusalKind::UnknownKey || !is_unknown(&**gate, &peer) {
            return warn();
        }
        let (gate, logged) = (Arc::downgrade(gate), self.logged.clone());
        R::detach(async move {
            match stays_unknown::<R>(gate, peer).await {
                true => warn(),
                // Many joins must not keep other refusals out of the log.
                false => drop(logged.lock().remove(&(peer, NodeRefusalKind::UnknownKey))),
            }
        });
    }

    /// Logs a TLS handshake that was refused, unless it has logged that lately; returns true if it did. A connection that
    /// only closes or times out is no refusal.
    pub fn log_handshake(&self, address: SocketAddr, error: &io::Error) -> bool {
        if error.kind() != io::ErrorKind::InvalidData {
            return false;
        }
        let first = *self.first_handshake.lock().get_or_insert_with(InstantOf::<R>::now);
        self.handshakes
            .log(address, &ErrorChain(error).to_string(), elapsed::<R>(first))
    }

    /// Returns true once per interval for each node and kind of refusal.
    pub(super) fn is_due(&self, peer: NodeId, kind: NodeRefusalKind) -> bool {
        let mut logged = self.logged.lock();
        // Anybody can make a new key, so the number of entries must not depend on their number.
        logged.retain(|_, at| elapsed::<R>(*at) < LOG_INTERVAL);
        if logged.contains_key(&(peer, kind)) || logged.len() >= LOGGED_MAX {
            return false;
        }
        logged.insert((peer, kind), InstantOf::<R>::now());
        true
    }

    /// `peer` has refused this node.
    pub fn refused_by(&self, peer: NodeId, name: &str, refusal: &NodeRefusal) {
        let text = format!("{name} refuses this node: {refusal}");
        let (last, kind) = (InstantOf::<R>::now(), refusal.kind);
        let mut refusals = self.by_others.lock();
        let before = refusals.get(&peer).filter(|before| elapsed::<R>(before.last) < SHOWN);
        let first = before.map_or(last, |before| before.first);
        refusals.insert(
            peer,
            RepeatedRefusal {
                first,
                last,
                kind,
                text,
            },
        );
    }

    /// `peer` has accepted this node.
    pub fn accepted_by(&self, peer: &NodeId) {
        self.by_others.lock().remove(peer);
    }

    /// Describes the present refusals by other nodes, except by those that may not know of this node's join yet.
    pub fn by_others(&self) -> Vec<String> {
        let mut refusals = self.by_others.lock();
        refusals.retain(|_, refusal| elapsed::<R>(refusal.last) < SHOWN);
        let lasting = refusals.values().filter(|refusal| {
            refusal.kind != NodeRefusalKind::UnknownKey || refusal.first + JOIN_PROPAGATION_TIME <= refusal.last
        });
        lasting.map(|refusal| refusal.text.clone()).collect()
    }
}

/// Returns true if `peer` is neither a member nor an untrusted node.
fn is_unknown(gate: &dyn ConnectionGate, peer: &NodeId) -> bool {
    gate.keeps(peer).is_err() && !gate.is_untrusted(peer)
}

/// Returns true if `peer` is still unknown to the gate of a running node after [`JOIN_PROPAGATION_TIME`].
async fn stays_unknown<R: Runtime>(gate: Weak<dyn ConnectionGate>, peer: NodeId) -> bool {
    R::sleep(JOIN_PROPAGATION_TIME).await;
    gate.upgrade().is_some_and(|gate| is_unknown(&*gate, &peer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Tokio;

    #[tokio::test(start_paused = true)]
    async fn each_refusal_is_logged_once_a_minute() {
        let refusals = NewestRefusals::<Tokio>::default();
        let [one, other] = [1, 2].map(|n| NodeId::from_bytes([n; 32]));
        assert!(refusals.is_due(one, NodeRefusalKind::SameKey));
        assert!(!refusals.is_due(one, NodeRefusalKind::SameKey));
        assert!(refusals.is_due(one, NodeRefusalKind::OtherDisk));
        assert!(refusals.is_due(other, NodeRefusalKind::SameKey));
        tokio::time::advance(LOG_INTERVAL).await;
        assert!(refusals.is_due(one, NodeRefusalKind::SameKey));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_by_another_node_is_reported_until_it_accepts_or_is_silent() {
        let refusals = NewestRefusals::<Tokio>::default();
        let refusal = NodeRefusal {
            kind: NodeRefusalKind::SameKey,
            reason: "a copy".to_owned(),
        };
        for peer in [1, 2] {
            refusals.refused_by(NodeId::from_bytes([peer; 32]), &format!("node-{peer}"), &refusal);
        }
        refusals.accepted_by(&NodeId::from_bytes([1; 32]));
        assert_eq!(refusals.by_others(), ["node-2 refuses this node: a copy"]);
        tokio::time::advance(SHOWN).await;
        assert!(refusals.by_others().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_does_not_know_this_one_is_reported_only_if_that_lasts() {
        let refusals = NewestRefusals::<Tokio>::default();
        let refusal = NodeRefusal {
            kind: NodeRefusalKind::UnknownKey,
            reason: "no member".to_owned(),
        };
        let refuse = || refusals.refused_by(NodeId::from_bytes([1; 32]), "node-1", &refusal);
        refuse();
        tokio::time::advance(JOIN_PROPAGATION_TIME).await;
        assert!(refusals.by_others().is_empty());
        refuse();
        assert_eq!(refusals.by_others(), ["node-1 refuses this node: no member"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_handshake_is_logged_and_a_closed_connection_is_not() {
        let refusals = NewestRefusals::<Tokio>::default();
        let is_logged = |kind: io::ErrorKind| refusals.log_handshake(([192, 0, 2, 1], 1).into(), &kind.into());
        assert!(!is_logged(io::ErrorKind::UnexpectedEof));
        assert!(!is_logged(io::ErrorKind::ConnectionReset));
        assert!(!is_logged(io::ErrorKind::TimedOut));
        assert!(is_logged(io::ErrorKind::InvalidData));
        assert!(!is_logged(io::ErrorKind::InvalidData));
        tokio::time::advance(LOG_INTERVAL).await;
        assert!(is_logged(io::ErrorKind::InvalidData));
    }
}
