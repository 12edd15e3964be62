//! Keeps a node's [directory](crate::directory) of members up to date, and answers the nodes that ask for it.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::declaration::RaftPosition;
use revoada_core::limits;
use revoada_core::roles::MemberLiveness;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::runtime::{PeriodicTimer, Runtime};
use revoada_mesh::transport::NodeTransport;

use crate::directory::{MemberDirectory, StoredDirectory};
use crate::driver::RoleDriver;
use crate::request_codes::MEMBERS;

/// The leader's, or any replicating node's, answer to a node that knows `since` blocks.
pub(crate) fn answer<R: Runtime>(driver: &RoleDriver<R>, directory: &StoredDirectory, since: &Bytes) -> Bytes {
    let since = since[..].try_into().map_or(0, u64::from_le_bytes);
    let mut changes = MemberDirectory::since(&driver.consensus, since);
    directory.add_newer_declaration(&mut changes);
    serde_json::to_vec(&changes)
        .expect("a directory has string keys only")
        .into()
}

/// Keeps the directory up to date while other nodes know more than this one.
pub(crate) async fn keep<R: Runtime>(
    driver: Arc<RoleDriver<R>>,
    directory: Arc<StoredDirectory>,
    transport: Arc<NodeTransport<R>>,
) {
    let mut ticks = PeriodicTimer::<R>::every(Duration::from_millis(limits::DIRECTORY_POLL_MS));
    let mut behind = false;
    // The newest node may be a member that this one does not know yet, and refuses.
    let mut failed = BTreeSet::new();
    loop {
        ticks.tick().await;
        if let Some(changes) = changes_of_log(&driver.consensus, &directory) {
            store(&driver, &directory, changes).await;
        }
        let newest = newest_peer(&driver, &directory, &failed);
        if newest.is_none() {
            failed.clear();
        }
        // A node that replicates has the block a moment later by itself.
        let was_behind = std::mem::replace(&mut behind, newest.is_some());
        let Some(peer) = newest.filter(|_| was_behind) else {
            continue;
        };
        let known = directory.version();
        let since = if peer.epoch > known.epoch { 0 } else { known.blocks };
        let request = Bytes::copy_from_slice(&since.to_le_bytes());
        let limit = Duration::from_millis(limits::STATUS_MS_MAX);
        let changes = match driver.consensus.ask(peer.id, MEMBERS, request, limit).await {
            Ok(answer) => serde_json::from_slice::<MemberDirectory>(&answer),
            Err(error) => {
                tracing::debug!(%error, "cannot ask another node for the members");
                failed.insert(peer.id);
                continue;
            }
        };
        let Some(changes) = changes.ok().filter(|changes| changes.epoch == peer.epoch) else {
            failed.insert(peer.id);
            continue;
        };
        if store(&driver, &directory, changes).await {
            transport.review();
        }
    }
}

/// Returns what a node that replicates has to store of its own log. It needs the declaration before it can read the log.
fn changes_of_log<R: Runtime>(consensus: &Consensus<R>, directory: &StoredDirectory) -> Option<MemberDirectory> {
    let (chain, declared) = consensus.read_versioned(|chain, state| (chain, state.declared().cloned()));
    let declared = declared.filter(|declared| declared.position() > directory.declared_at());
    match chain.epoch.cmp(&directory.version().epoch) {
        Ordering::Less => None,
        Ordering::Equal => declared.map(|declared| MemberDirectory {
            declared: Some((*declared).clone()),
            epoch: chain.epoch,
            ..MemberDirectory::default()
        }),
        // The others ask a node that knows more: their own log may be older than their directory.
        Ordering::Greater => {
            (declared.is_some() || consensus.summary().leads).then(|| MemberDirectory::since(consensus, 0))
        }
    }
}

/// A node that knows more than this one. The greatest knows most.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NewerPeer {
    epoch: u64,
    declared: RaftPosition,
    blocks: u64,
    id: NodeId,
}

fn newest_peer<R: Runtime>(
    driver: &RoleDriver<R>,
    directory: &StoredDirectory,
    skipped: &BTreeSet<NodeId>,
) -> Option<NewerPeer> {
    let applied = driver.consensus.read_versioned(|chain, _| chain);
    let (stored, declared) = (directory.version(), directory.declared_at());
    let known = stored.max(applied);
    let view = driver.view.borrow();
    let alive = view.iter().filter(|(_, peer)| peer.membership != MemberLiveness::Dead);
    alive
        .map(|(id, peer)| NewerPeer {
            epoch: peer.facts.epoch,
            declared: peer.facts.declared,
            blocks: peer.facts.blocks,
            id: *id,
        })
        .filter(|peer| peer.epoch >= known.epoch && peer.id != driver.me && !skipped.contains(&peer.id))
        .filter(|peer| peer.epoch > stored.epoch || peer.blocks > known.blocks || peer.declared > declared)
        .max()
}

/// Stores changes. Returns false if that fails; the next check tries again.
async fn store<R: Runtime>(driver: &RoleDriver<R>, directory: &Arc<StoredDirectory>, changes: MemberDirectory) -> bool {
    let (stored, me) = (directory.clone(), driver.me);
    match R::blocking(move || stored.update(changes, me)).await {
        Ok(Ok(())) => return true,
        Ok(Err(error)) => tracing::warn!(%error, "cannot store the members"),
        Err(error) => tracing::warn!(%error, "the task that stores the members has failed"),
    }
    false
}
