//! The background task of a member: creates the member list, publishes this member's name, keeps the stored copy of the
//! list up to date, and notices its own removal.

use std::time::Duration;

use revoada_attest::NodeId;
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_core::machine::ClusterCommand;
use revoada_core::roster::{Roster, RosterChange, RosterMember};
use revoada_mesh::consensus::Consensus;
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime, elapsed};
use tokio_util::sync::CancellationToken;

use super::MemberPublication;
use crate::introduction::MembershipStatus;
use crate::introduction::meet::standing;

/// Pause before a member that is refused as removed asks the others again.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the member was removed and the membership is without it. `evicted` is cancelled when a member refuses this
/// one as removed.
pub(crate) async fn keep<R: Runtime>(
    word: MemberPublication,
    me: NodeId,
    consensus: Consensus<R>,
    evicted: CancellationToken,
) {
    let confirmed = async {
        evicted.cancelled().await;
        // Only the members at their listed URLs count: a forced copy of a data-dir elsewhere refuses this one too.
        while standing(&word.pins, me, word.introductions.tls()).await != MembershipStatus::Removed {
            R::sleep(REFUSED_PAUSE).await;
        }
    };
    tokio::select! {
        () = follow(&word, me, &consensus) => {}
        () = confirmed => {}
    }
}

/// Runs until the member's own log shows its removal.
async fn follow<R: Runtime>(word: &MemberPublication, me: NodeId, consensus: &Consensus<R>) {
    make_known(word, consensus).await;
    word.ready.cancel();
    let mut pins = word.pins.clone();
    let mut removed_since = None;
    loop {
        let roles = consensus.read(|state| state.roles().clone());
        let roster = &roles.roster;
        if roster.was_removed(pins.id) {
            let since = *removed_since.get_or_insert_with(InstantOf::<R>::now);
            let raft = consensus.view();
            let replicates = raft.voters.contains(&me) || raft.learners.contains(&me);
            // In a group of two, the other member needs this one's vote to remove it. After that, nobody may be left
            // who would send this node the end of the log, so it also asks the others.
            let late = elapsed::<R>(since) > Duration::from_millis(limits::REMOVED_MS_MAX);
            if !replicates || late || standing(&pins, me, word.introductions.tls()).await == MembershipStatus::Removed {
                return;
            }
        } else if !pins.members.iter().eq(roster.members()) {
            pins.members = roster.members().cloned().collect();
            let (saved, folder) = (pins.clone(), word.folder.clone());
            match R::blocking(move || saved.save(&folder, None)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(error = %ErrorChain(&error), "cannot store the member list"),
                Err(error) => tracing::warn!(%error, "the task that stores the member list has failed"),
            }
        }
        R::sleep(Duration::from_millis(limits::ROSTER_POLL_MS)).await;
    }
}

/// Publishes this member's name and client URLs, and returns when they are committed.
async fn make_known<R: Runtime>(word: &MemberPublication, consensus: &Consensus<R>) {
    loop {
        if consensus.newest().await.is_ok() {
            let roles = consensus.read(|state| state.roles().clone());
            match missing(word, &roles.roster) {
                None => return,
                Some(change) => match consensus.propose(ClusterCommand::Roster(change)).await {
                    Ok(Ok(_)) => continue,
                    Ok(Err(refused)) => tracing::warn!(%refused, "cannot publish this member's name and client URLs"),
                    Err(error) => tracing::debug!(%error, "this member's name and client URLs are not published yet"),
                },
            }
        }
        R::sleep(Duration::from_millis(limits::BOOTSTRAP_PAUSE_MS)).await;
    }
}

/// Returns the next change that this member has to propose. Returns none if it was removed, because nobody would accept
/// it.
fn missing(word: &MemberPublication, roster: &Roster) -> Option<RosterChange> {
    let id = word.pins.id;
    if !roster.is_founded() {
        let unnamed = |member: &RosterMember| RosterMember {
            name: String::new(),
            client_urls: Vec::new(),
            ..member.clone()
        };
        let members = word.pins.members.iter().map(unnamed).collect();
        return Some(RosterChange::Found { members });
    }
    // The roster refuses to remove its last voter.
    if word.alone && roster.get(id).is_some_and(|member| member.learner) {
        return Some(RosterChange::Promote { id });
    }
    if word.alone
        && let Some(other) = roster.members().find(|member| member.id != id)
    {
        return Some(RosterChange::Remove { id: other.id });
    }
    let member = roster.get(id)?;
    let is_published = member.name == word.name && member.client_urls == word.client_urls;
    (!is_published).then(|| RosterChange::Publish {
        id,
        name: word.name.clone(),
        client_urls: word.client_urls.clone(),
    })
}
