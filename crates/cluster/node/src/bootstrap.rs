//! Bootstraps a cluster: any initial voter may write the first membership, once a majority of the initial members has
//! answered that the cluster was never bootstrapped.
//!
//! All of them write the same membership, because it follows from the cluster file, so it does no harm if several do.
//! The majority keeps a node whose disk was wiped from starting a second cluster beside the running one. Each initial
//! member also records the first disk that it sees of every other. A node writes the membership, or votes before the
//! membership names disks, only after a majority of the others has confirmed that its disk is the first one. If the
//! disk was wiped after the node had voted, one of them knows, even if all nodes that voted with it are down. With
//! three initial members this takes both others, with five three of four.
//!
//! The initial members may be few in a cluster that has grown: `init` has one. So a node never bootstraps if it knows a
//! member that has joined: by its directory, by the addresses that it remembers, or, if it is the only initial
//! member, as one of its seeds. Nor does it once a member of a bootstrapped cluster has refused it, or has named a former
//! disk of it: the wiped members may be a majority. It remembers that until it restarts, because that member may stop.
//!
//! A node waits [`limits::BOOTSTRAP_GRACE_MS`] for missing members. After that, a majority that includes the node
//! itself is enough. The log reports the weaker protection, which ends once the missing members have been there. A node
//! waits equally long for a candidate that it has voted for and that has sent nothing since, because it failed or lost
//! its disk.

mod members_to_ask;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::error::{ErrorChain, causes};
use revoada_core::limits;
use revoada_mesh::consensus::peers::PeerLinks;
use revoada_mesh::consensus::{BootstrapResult, Consensus};
use revoada_mesh::disk_id::{DiskId, PresentedDisk};
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime, elapsed};
use revoada_mesh::transport::{Hello, NodeConnectError, NodeProtocol, NodeRefusalKind};

use crate::contacts::SeedSource;
use crate::directory::StoredDirectory;
use crate::driver::DirectContacts;
use members_to_ask::MembersToAsk;

/// Runs until this node is part of a bootstrapped cluster, or has no part in bootstrapping it.
pub(crate) async fn run<R: Runtime>(
    me: NodeId,
    cluster_file: Arc<ClusterFile>,
    directory: Arc<StoredDirectory>,
    seeds: Arc<dyn SeedSource>,
    peers: PeerLinks<R>,
    consensus: Consensus<R>,
    direct_contacts: Arc<Mutex<DirectContacts<R>>>,
) {
    let first_voters = cluster_file.first_voters();
    let majority = cluster_file.initial_members().len() / 2 + 1;
    let confirmations_min = confirmations_min(cluster_file.initial_members().len());
    let mut confirmations = BTreeSet::new();
    let grace = Duration::from_millis(limits::BOOTSTRAP_GRACE_MS);
    let mut few_since = None;
    let mut voted_since = None;
    let (mut knows_cluster, mut is_wiped, mut has_reported_loss) = (false, false, false);
    let mut refusals = LoggedRefusals::new();
    let mut pause = BootstrapPause::new();
    let (mut members_to_ask, began) = (MembersToAsk::default(), InstantOf::<R>::now());
    loop {
        if consensus.position().index > 0 {
            return;
        }
        let mut addresses = seeds.addresses().await;
        let asks_members = first_voters.contains(&me) && members_to_ask.are_due(elapsed::<R>(began));
        if asks_members {
            let is_confirmed = consensus.shown().confirmed;
            let is_other_member = |id: &NodeId| cluster_file.initial_members().contains_key(id) && *id != me;
            let is_asked = |id: &NodeId| is_other_member(id) && members_to_ask.contains(id, is_confirmed);
            addresses.extend(peers.book().addresses_of(is_asked).into_values());
        }
        let (answers, refused) = ask(&addresses, &peers, &mut refusals).await;
        if asks_members {
            members_to_ask.update(&answers, elapsed::<R>(began));
        }
        let now = InstantOf::<R>::now();
        let contacted_now = answers.keys().map(|id| (*id, now));
        direct_contacts.lock().bootstrap_answers.extend(contacted_now);
        let mine = consensus.shown();
        let members = answers
            .iter()
            .filter(|(id, _)| cluster_file.initial_members().contains_key(id) && **id != me);
        // A confirmation is durable on the node that sent it, and is never withdrawn.
        let confirming = members.filter(|(_, hello)| hello.your_first_disk == Some(mine.disk));
        confirmations.extend(confirming.map(|(id, _)| *id));
        if confirmations.len() + 1 >= majority {
            few_since.get_or_insert(now);
        }
        let knows_former_disk =
            |hello: &Hello| hello.bootstrapped && hello.your_first_disk.is_some_and(|first| first != mine.disk);
        is_wiped |= refused.iter().any(is_refused_by_history) || answers.values().any(knows_former_disk);
        let waited = !is_wiped && few_since.is_some_and(|since| elapsed::<R>(since) >= grace);
        if waited && confirmations.len() < confirmations_min && !mine.confirmed {
            tracing::warn!(
                "bootstrapping the cluster without all of its initial members: until the missing ones have joined, the \
                 others may mistake a member's wiped disk for a new one"
            );
        }
        if !mine.confirmed
            && (confirmations.len() >= confirmations_min || waited)
            && let Err(error) = consensus.confirm_disk().await
        {
            tracing::warn!(error = %ErrorChain(&error), "cannot store that other members have confirmed this disk");
        }
        let bootstrapped = answers.values().any(|hello| hello.bootstrapped);
        if bootstrapped && !first_voters.contains(&me) {
            // It has no part in bootstrapping, and in a large cluster it never receives a log.
            return;
        }
        let is_confirmed = consensus.shown().confirmed;
        let mut lacks = match (is_confirmed, bootstrapped) {
            (false, _) => BootstrapObstacle::Confirmations,
            (true, false) => BootstrapObstacle::InitialMembers,
            (true, true) => BootstrapObstacle::Leader,
        };
        let blank = answers
            .iter()
            .filter(|(id, _)| cluster_file.initial_members().contains_key(id) && **id != me)
            .count()
            + 1;
        let ready = |id: &&NodeId| match **id == me {
            true => is_confirmed,
            false => answers.get(*id).is_some_and(|hello| hello.shown.confirmed),
        };
        let ready_voters = first_voters.iter().filter(ready).count();
        let has_joined = |id: &NodeId| !cluster_file.initial_members().contains_key(id);
        knows_cluster |= directory.has_member(has_joined)
            || peers.book().all().iter().any(|(id, _)| has_joined(id))
            || is_wiped
            || cluster_file.initial_members().len() == 1 && refused.iter().any(is_unknown_here);
        if bootstrapped {
            tracing::debug!("the cluster is already bootstrapped: waiting for the leader");
        } else if knows_cluster {
            if first_voters.contains(&me) && !std::mem::replace(&mut has_reported_loss, true) {
                tracing::warn!(
                    "this node has lost its log, and does not start its cluster again: unless it catches up, remove it on \
                     another node, and add it again; without a quorum, see `revoada recover --help`; if the cluster is \
                     new, restart this node without its seeds"
                );
            }
        } else if blank >= majority
            && ready(&&me)
            && ready_voters > first_voters.len() / 2
            // The seeds alone may all have been wiped, and know nothing of a cluster that another member reports.
            && asks_members
        {
            let outcome = match consensus.bootstrap(&first_voters).await {
                Ok(BootstrapResult::Voted) if elapsed::<R>(*voted_since.get_or_insert(now)) >= grace => {
                    tracing::warn!(
                        "the candidate that this node voted for is down, and no member has a message from it: starting the \
                         bootstrap again"
                    );
                    consensus.bootstrap_without_candidate(&first_voters).await
                }
                outcome => outcome,
            };
            match outcome {
                Ok(BootstrapResult::Written) => return,
                Ok(BootstrapResult::Voted) => lacks = BootstrapObstacle::Leader,
                Err(error) => tracing::warn!(%error, "cannot write the first membership"),
            }
        }
        R::sleep(pause.after_attempt(&answers, lacks, !refused.is_empty())).await;
    }
}

/// The condition that an initial member waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BootstrapObstacle {
    /// More members that confirm its disk.
    Confirmations,
    /// More members that are ready to bootstrap.
    InitialMembers,
    /// A message from the leader; this node has done its part.
    Leader,
}

/// The pause between two attempts. It grows while the answers stay the same, so that a node that waits for a member
/// until tomorrow does not contact all others constantly. It is no [`revoada_mesh::runtime::Backoff`], because the answers
/// decide how fast it grows, and up to which limit.
struct BootstrapPause {
    last: Duration,
    last_answers: BTreeMap<NodeId, (bool, PresentedDisk, Option<DiskId>)>,
}

impl BootstrapPause {
    const fn new() -> Self {
        Self {
            last: Duration::from_millis(limits::BOOTSTRAP_PAUSE_MS),
            last_answers: BTreeMap::new(),
        }
    }

    /// Returns the pause after an attempt with these answers.
    fn after_attempt(
        &mut self,
        answers: &BTreeMap<NodeId, Hello>,
        lacks: BootstrapObstacle,
        refused: bool,
    ) -> Duration {
        let longest = Duration::from_millis(match lacks {
            BootstrapObstacle::Confirmations => limits::BOOTSTRAP_UNCONFIRMED_PAUSE_MS_MAX,
            BootstrapObstacle::InitialMembers | BootstrapObstacle::Leader => limits::BOOTSTRAP_PAUSE_MS_MAX,
        });
        let last_answers = answers
            .iter()
            .map(|(id, hello)| (*id, (hello.bootstrapped, hello.shown, hello.your_first_disk)))
            .collect();
        let has_changed = std::mem::replace(&mut self.last_answers, last_answers) != self.last_answers;
        self.last = if refused {
            // A node that refuses this one does not change its mind soon, and logs each attempt.
            (self.last * 2).min(Duration::from_millis(limits::BOOTSTRAP_REFUSED_PAUSE_MS_MAX))
        } else if lacks == BootstrapObstacle::Leader {
            longest
        } else if has_changed {
            Duration::from_millis(limits::BOOTSTRAP_PAUSE_MS)
        } else {
            // A late member is noticed after at most a quarter more than the time that it took.
            (self.last * 5 / 4).min(longest)
        };
        self.last
    }
}

/// Returns the number of other initial members that have to confirm a disk. Any two groups of this size have a member
/// in common.
const fn confirmations_min(members: usize) -> usize {
    match members.saturating_sub(1) {
        0 => 0,
        others => others / 2 + 1,
    }
}

/// Refusals that were logged already: each is logged once, and not at every attempt.
type LoggedRefusals = BTreeMap<SocketAddr, String>;

/// Contacts all of these seeds. Returns the answers by node, and the refusals between seeds and this node.
async fn ask<R: Runtime>(
    seeds: &BTreeSet<SocketAddr>,
    peers: &PeerLinks<R>,
    refusals: &mut LoggedRefusals,
) -> (BTreeMap<NodeId, Hello>, Vec<NodeConnectError>) {
    let limit = Duration::from_millis(limits::CONNECT_MS_MAX);
    let asked = seeds.iter().map(|seed| async move {
        match peers
            .transport()
            .connect(*seed, None, NodeProtocol::Forward, limit)
            .await
        {
            Ok(connection) => Some(Ok((connection.peer, connection.hello))),
            Err(error @ (NodeConnectError::RefusedByPeer { .. } | NodeConnectError::RefusedHere { .. })) => {
                Some(Err((*seed, error)))
            }
            // Not up yet.
            Err(_) => None,
        }
    });
    let (mut answers, mut refused) = (BTreeMap::new(), Vec::new());
    for answer in futures::future::join_all(asked).await.into_iter().flatten() {
        match answer {
            Ok((peer, hello)) => drop(answers.insert(peer, hello)),
            Err(refusal) => refused.push(refusal),
        }
    }
    // Where one member accepts this node, another that does not know its key has not learned of its join yet.
    let is_accepted = answers.values().any(|hello| hello.bootstrapped);
    for (seed, error) in refused
        .iter()
        .filter(|(_, error)| !(is_accepted && is_unknown_there(error)))
    {
        let reason = causes(error).next().map(ToString::to_string).unwrap_or_default();
        if refusals.get(seed) != Some(&reason) {
            tracing::warn!(%seed, error = error as &dyn Error, "a seed and this node refuse each other");
            refusals.insert(*seed, reason);
        }
    }
    (answers, refused.into_iter().map(|(_, error)| error).collect())
}

/// Returns true if a peer refuses this node for a reason that only a bootstrapped cluster has.
fn is_refused_by_history(error: &NodeConnectError) -> bool {
    use NodeRefusalKind::{Evicted, LogWentBack, OtherDisk};
    matches!(error, NodeConnectError::RefusedByPeer { source, .. } if matches!(source.kind, OtherDisk | LogWentBack | Evicted))
}

/// Returns true if a peer with this cluster file is no member that this node knows.
fn is_unknown_here(error: &NodeConnectError) -> bool {
    matches!(error, NodeConnectError::RefusedHere { source, .. } if source.kind == NodeRefusalKind::UnknownKey)
}

fn is_unknown_there(error: &NodeConnectError) -> bool {
    matches!(error, NodeConnectError::RefusedByPeer { source, .. } if source.kind == NodeRefusalKind::UnknownKey)
}
