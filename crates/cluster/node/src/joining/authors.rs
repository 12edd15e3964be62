//! Ends a permit when its author is no administrator any more.
//!
//! The leader checks the author before it admits a machine. It also revokes such permits, so that none returns when its
//! author, or a new user with the same name, gets the role again. A permit without an author stays.

use std::cell::LazyCell;

use revoada_attest::NodeId;
use revoada_core::keyspace::space;
use revoada_core::machine::ReplicatedState;
use revoada_mesh::runtime::{Runtime, changed};
use revoada_store::access::AccessState;
use revoada_store::admin::joining::{JoinPermitList, JoinPermitState};

use super::admit;
use super::message::{JoinRefusal, JoinRefusalKind};
use crate::driver::RoleDriver;

/// Returns a function that is true for an author who has lost the permission. It reads the users at most once.
fn lapse_check<R: Runtime>(driver: &RoleDriver<R>) -> impl Fn(Option<&str>) -> bool + use<R> {
    let view = driver.consensus.read(|state| state.keyspace().clone());
    let access = LazyCell::new(move || AccessState::of(&view));
    move |author: Option<&str>| author.is_some_and(|author| !access.is_administrator(author))
}

/// Refuses a machine if the author of its permit has lost the permission.
pub(super) fn check<R: Runtime>(driver: &RoleDriver<R>, author: Option<&str>) -> Result<(), JoinRefusal> {
    if lapse_check(driver)(author) {
        let why = "this join token was revoked, because the user who created it is no longer an administrator: create \
                   one with `revoada join-token create`";
        return Err(JoinRefusal::new(JoinRefusalKind::Denied, why.to_owned()));
    }
    Ok(())
}

/// Marks the listed permits that admit nobody, although the leader has not revoked them yet.
pub(crate) fn mark_lapsed<R: Runtime>(driver: &RoleDriver<R>, list: &mut JoinPermitList) {
    let has_lapsed = lapse_check(driver);
    for permit in &mut list.items {
        if permit.state == JoinPermitState::Open && has_lapsed(permit.created_by.as_deref()) {
            permit.state = JoinPermitState::Expired;
        }
    }
}

/// Returns the keys of the open permits whose authors have lost the permission.
fn lapsed<R: Runtime>(driver: &RoleDriver<R>) -> Vec<NodeId> {
    let now_ms = (driver.clock_ms)();
    let mut open: Vec<(NodeId, Option<String>)> = driver.consensus.read(|state| {
        let single = state.roles().permits.iter().filter(|permit| permit.is_open_at(now_ms));
        let shared = state.untrusted().permits();
        let shared = shared.filter(|permit| !permit.is_revoked && now_ms < permit.expires_ms);
        let single = single.map(|permit| (permit.key, permit.created_by.clone()));
        let shared = shared.map(|permit| (permit.key, permit.created_by.clone()));
        single.chain(shared).collect()
    });
    let has_lapsed = lapse_check(driver);
    open.retain(|(_, author)| has_lapsed(author.as_deref()));
    open.into_iter().map(|(key, _)| key).collect()
}

/// Returns a number that rises whenever an author may have lost the permission.
fn revision_of_users(state: &ReplicatedState) -> u64 {
    let revision = |key: &[u8]| state.keyspace().get(key).map_or(0, |version| version.mod_revision);
    revision(space::ACCESS_GENERATION).max(revision(space::API_TOKEN))
}

/// Revokes the permits whose authors have lost the permission, while this node leads. Returns when consensus stops.
pub(crate) async fn revoke_lapsed<R: Runtime>(driver: RoleDriver<R>) {
    let (mut applied, mut settled) = (driver.consensus.applied(), None);
    loop {
        let revision = Some(driver.consensus.read(revision_of_users));
        if settled != revision {
            let keys = lapsed(&driver);
            let leads = driver.consensus.view().leads;
            if keys.is_empty() {
                settled = revision;
            } else if leads {
                for key in keys {
                    // After a failure, the next log entry repeats it.
                    if admit::revoke(&driver, &key.to_string()).await.is_ok() {
                        tracing::info!(id = %key.short(), "revoked a join token whose author is no administrator");
                    }
                }
            }
        }
        if !changed::<R, _>(&mut applied).await {
            return;
        }
    }
}
