//! Asks the voters whether they answer now, before the leader writes an operator's request to the log.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use revoada_attest::NodeId;
use revoada_core::limits;
use revoada_core::roles::MemberLiveness;
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime, elapsed};

use crate::driver::RoleDriver;

/// Returns the voters that do not answer now although gossip does not report them as dead yet: the failure detector takes
/// a moment to notice that a node was killed.
pub(crate) async fn silent_voters<R: Runtime>(driver: &RoleDriver<R>) -> BTreeSet<NodeId> {
    let limit = driver.probe_limit();
    let voters = driver.consensus.view().voters;
    let expected: Vec<NodeId> = {
        let view = driver.view.borrow();
        let is_expected = |id: &NodeId| {
            let peer = view.get(id);
            peer.is_some_and(|peer| peer.membership != MemberLiveness::Dead)
        };
        voters.into_iter().filter(is_expected).collect()
    };
    let asked = expected.into_iter().filter(|id| *id != driver.me).map(async |id| {
        let answer = R::timeout(limit, driver.consensus.round_trip(id, limit)).await;
        (!matches!(answer, Ok(Ok(_)))).then_some(id)
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Returns the reason why nothing can be committed now, if too many voters do not answer. A request that is written to
/// the log nevertheless would take effect when they are back, to the surprise of its operator.
pub(crate) async fn lacks_quorum<R: Runtime>(driver: &RoleDriver<R>) -> Option<String> {
    let began = InstantOf::<R>::now();
    loop {
        let why = lacks_quorum_now(driver).await?;
        // Voters on busy machines answer late.
        if elapsed::<R>(began) >= Duration::from_millis(limits::QUORUM_SILENCE_MS_MAX) {
            return Some(why);
        }
        R::sleep(Duration::from_millis(limits::ROLE_REQUEST_POLL_MS)).await;
    }
}

async fn lacks_quorum_now<R: Runtime>(driver: &RoleDriver<R>) -> Option<String> {
    let mut missing = silent_voters(driver).await;
    let voters = driver.consensus.view().voters;
    let view = driver.view.borrow();
    let is_down = |id: &&NodeId| {
        let peer = view.get(*id);
        **id != driver.me && peer.is_none_or(|peer| peer.membership == MemberLiveness::Dead)
    };
    missing.extend(voters.iter().filter(is_down).copied());
    // A node that has just started does not know the voters yet.
    if missing.len() * 2 < voters.len() || voters.is_empty() {
        return None;
    }
    let names: Vec<String> = missing.iter().map(|id| driver.consensus.name_of(id)).collect();
    let (count, names) = (voters.len(), names.join(", "));
    Some(format!(
        "the cluster has no quorum: of {count} voters, these are not responding: {names}. Start them first"
    ))
}
