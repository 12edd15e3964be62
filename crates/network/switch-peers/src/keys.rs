//! The exchange of the switches' keys.
//!
//! Two nodes introduce their switches to each other directly. In a small cluster that happens as soon as their containers
//! may meet, so a first connection does not depend on the nodes' processes. In a large one it happens with the first
//! packet. It is repeated while a peer does not answer, because the peer may have a new key or a new address.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use revoada_core::error::ErrorChain;
use revoada_net::backoff::Backoff;
use revoada_switch::{PeerId, PeerRecord, PublicKey};
use tokio::time::{Instant, MissedTickBehavior};

use crate::calls::{CallError, Introduction, NetworkCall, call};
use crate::node::NetworkSettings;

/// The most other nodes whose keys are fetched before there is a packet for them.
const EARLY_PEERS_MAX: usize = 64;
/// The most exchanges at a time. A trusted node takes 32 requests at a time from an untrusted one.
pub(crate) const EXCHANGES_MAX: usize = 12;
/// The pauses between exchanges with one peer.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));
/// The longest wait for the switch before an introduction is answered.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(1);
/// The interval at which the keys of nodes without endpoints are deleted.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

async fn introduction(node: &NetworkSettings, to: PublicKey) -> Result<Introduction, CallError> {
    let key = node.switch.key().await?;
    Ok(Introduction {
        key: key.public(),
        proof: key.prove(node.me(), to),
        address: (node.address)(),
    })
}

async fn accept(node: &NetworkSettings, peer: PeerId, theirs: Introduction) -> Result<(), CallError> {
    if !node.switch.key().await?.verifies(peer, theirs.key, theirs.proof) {
        return Err(CallError::Refused("the key of a switch has no valid proof".to_owned()));
    }
    let known = node.find(peer).and_then(|peer| node.roster.address(&peer));
    let record = PeerRecord {
        key: theirs.key,
        address: known.unwrap_or(theirs.address),
    };
    node.switch.set_peer(peer, Some(record));
    Ok(())
}

/// Exchanges the keys with a peer.
pub(crate) async fn exchange(node: &NetworkSettings, peer: PeerId) -> Result<(), CallError> {
    let ours = introduction(node, call(node, peer, NetworkCall::Key).await?).await?;
    accept(node, peer, call(node, peer, NetworkCall::Introduce(ours)).await?).await
}

/// Answers a peer's introduction.
pub(crate) async fn answer(
    node: &NetworkSettings,
    peer: PeerId,
    theirs: Introduction,
) -> Result<Introduction, CallError> {
    accept(node, peer, theirs).await?;
    // The peer's handshake follows at once, and would otherwise have to be repeated.
    drop(tokio::time::timeout(SETTLE_TIME_MAX, node.switch.settle()).await);
    introduction(node, theirs.key).await
}

/// Returns the peers whose keys the switch needs.
fn needed(node: &NetworkSettings) -> BTreeSet<PeerId> {
    let report = node.switch.status().borrow().report.clone();
    let (mut needed, remote) = (report.unwrap_or_default().unanswered, node.switch.remote_nodes());
    if remote.len() <= EARLY_PEERS_MAX {
        let known = node.switch.peers();
        needed.extend(remote.into_iter().filter(|peer| !known.contains_key(peer)));
    }
    needed
}

/// Exchanges keys whenever the switch needs them. Runs until it is dropped.
pub(crate) async fn follow(node: &NetworkSettings) {
    let (mut status, mut new_nodes) = (node.switch.status(), node.switch.new_nodes());
    let (mut running, mut in_progress) = (FuturesUnordered::new(), BTreeSet::new());
    let mut retries: BTreeMap<PeerId, (Instant, Backoff)> = BTreeMap::new();
    loop {
        let (needed, now) = (needed(node), Instant::now());
        retries.retain(|peer, _| needed.contains(peer));
        let mut due: Vec<PeerId> = needed.difference(&in_progress).copied().collect();
        due.retain(|peer| retries.get(peer).is_none_or(|(at, _)| *at <= now));
        // New peers come before those that have failed.
        due.sort_by_key(|peer| retries.get(peer).map(|(at, _)| *at));
        for peer in due.into_iter().take(EXCHANGES_MAX - running.len()) {
            in_progress.insert(peer);
            running.push(async move { (peer, exchange(node, peer).await) });
        }
        let next_retry = retries.values().map(|(at, _)| *at).filter(|at| *at > now).min();
        tokio::select! {
            Some((peer, result)) = running.next() => {
                if let Err(error) = result {
                    tracing::debug!(?peer, error = %ErrorChain(&error), "cannot exchange the keys of the switches");
                }
                in_progress.remove(&peer);
                let (at, pauses) = retries.entry(peer).or_insert((now, PAUSES));
                *at = Instant::now() + pauses.next_pause();
            }
            () = tokio::time::sleep_until(next_retry.unwrap_or(now)), if next_retry.is_some() => {}
            _ = status.changed() => {}
            _ = new_nodes.changed() => {}
        }
    }
}

/// Deletes the keys of the nodes that had no endpoints twice in a row, such as removed ones. Runs until it is dropped.
pub(crate) async fn sweep(node: &NetworkSettings) {
    let (mut unused, mut sweeps) = (BTreeSet::new(), tokio::time::interval(SWEEP_INTERVAL));
    sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        sweeps.tick().await;
        let remote = node.switch.remote_nodes();
        let now: BTreeSet<PeerId> = node
            .switch
            .peers()
            .into_keys()
            .filter(|peer| !remote.contains(peer))
            .collect();
        unused
            .intersection(&now)
            .for_each(|peer| node.switch.set_peer(*peer, None));
        unused = now;
    }
}
