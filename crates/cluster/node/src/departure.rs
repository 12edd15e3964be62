//! The leader's decision about a drain or a removal: it is granted once no subsystem blocks it.
//!
//! A subsystem lets a node go because other nodes have its data, so two removals must not count on each other. The leader notes
//! the members that stay, asks the subsystems without holding a lock, and commits only if all those members still stay.
//! Otherwise it asks again. A removal that is blocked therefore leaves no trace, and holds up no other.

use std::time::Duration;

use futures::future::try_join_all;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime};
use revoada_store::admin::RoleRequest;
use revoada_store::admin::departure::{Departure, DepartureBlocker};

use crate::driver::{RoleDriver, StayingMembers};
use crate::refusal::LeaderRefusal;
use crate::role_grant::{RoleRequestAnswer, grant, grant_if_staying, judge};
use crate::subsystem::AttachedSubsystems;

/// The time for which the leader asks again if a subsystem cannot answer. Gossip notices a node that has just died within it.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(3);

/// Grants a departure, or returns its blockers or the reason for refusing it.
pub(crate) async fn decide<R: Runtime>(
    driver: &RoleDriver<R>,
    subsystems: &AttachedSubsystems,
    node: NodeId,
    departure: Departure,
    user: Option<String>,
) -> RoleRequestAnswer {
    let request = departure.role_request();
    if departure == Departure::ForcedRemove {
        // It waits for nothing, also not for an answer. A subsystem may still refuse it.
        return match blockers::<R>(subsystems, node, departure).await {
            Err(refusal) if refusal.kind == ErrorKind::Conflict => refusal.into(),
            _ => {
                if let Some(running) = subsystems.running() {
                    for subsystem in &*running {
                        subsystem.note_forced_removal(node).await;
                    }
                }
                grant(driver, node, request, user).await
            }
        };
    }
    // A request that will be refused is refused before a subsystem changes anything. A drained node may have Pods left.
    match judge(driver, node, request).await {
        RoleRequestAnswer::Granted(_) => {}
        RoleRequestAnswer::Already(_) if request == RoleRequest::Drain => {}
        answer => return answer,
    }
    // Each further round follows the removal of another member.
    loop {
        let staying = driver.consensus.read(|state| StayingMembers::of(state.roles(), node));
        match blockers::<R>(subsystems, node, departure).await {
            Ok(blockers) if blockers.is_empty() => {}
            Ok(blockers) => return RoleRequestAnswer::Blocked(blockers),
            Err(refusal) => return refusal.into(),
        }
        if request == RoleRequest::Drain {
            return grant(driver, node, request, user).await;
        }
        if let Some(answer) = grant_if_staying(driver, node, user.clone(), &staying).await {
            return answer;
        }
    }
}

/// Collects the blockers of all subsystems.
async fn blockers<R: Runtime>(
    subsystems: &AttachedSubsystems,
    node: NodeId,
    departure: Departure,
) -> Result<Vec<DepartureBlocker>, LeaderRefusal> {
    let (subsystems, deadline) = (subsystems.require()?, InstantOf::<R>::now() + UNAVAILABLE_MAX);
    loop {
        let asked: Vec<_> = subsystems.iter().map(|one| one.blockers(node, departure)).collect();
        match try_join_all(asked).await {
            Err(refusal) if refusal.kind == ErrorKind::Unavailable && InstantOf::<R>::now() < deadline => {
                R::sleep(Duration::from_millis(limits::ROLE_REQUEST_POLL_MS)).await;
            }
            answers => return Ok(answers?.concat()),
        }
    }
}
