//! The leader's decisions about untrusted nodes that have joined, and about revoking their permits.

use std::time::Duration;

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_core::policy::admission;
use revoada_core::roles::with_requester;
use revoada_core::untrusted::{UntrustedChange, UntrustedRecord, UntrustedRemoval};
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::untrusted::{RevokedWithNodes, TrustedNode};
use revoada_store::admin::{GrantedRoleRequest, RoleRequest};
use serde::{Deserialize, Serialize};

use crate::driver::RoleDriver;
use crate::joining::admit::{self, NOT_LEADING};
use crate::joining::shared_permit::commit;
use crate::quorum::lacks_quorum;
use crate::refusal::LeaderRefusal;
use crate::request_codes::UNTRUSTED;
use crate::role_grant::remove_member;

/// A request that only the leader can decide. A `node` is a name or a key: a member without the log knows neither.
#[derive(Serialize, Deserialize)]
pub(crate) enum UntrustedQuery {
    Trust {
        node: String,
        user: String,
    },
    Role {
        node: String,
        #[serde(rename = "wish")]
        role_request: RoleRequest,
        user: Option<String>,
    },
    RevokeWithNodes {
        id: String,
        user: String,
    },
    /// The node itself asks to be removed.
    Leave(NodeId),
}

/// The leader's answer.
#[derive(Serialize, Deserialize)]
pub(crate) enum UntrustedAnswer {
    Trusted(TrustedNode),
    Granted(GrantedRoleRequest),
    Revoked(RevokedWithNodes),
    Left,
}

/// Lets the leader decide, which may be this node.
pub(crate) async fn ask_leader<R: Runtime>(
    driver: &RoleDriver<R>,
    query: UntrustedQuery,
) -> Result<UntrustedAnswer, LeaderRefusal> {
    if driver.consensus.view().leads {
        return Box::pin(decide(driver, query)).await;
    }
    let body = serde_json::to_vec(&query).expect("a request has string keys only");
    let limit = Duration::from_millis(limits::ROLE_REQUEST_MS_MAX);
    let answer = driver.consensus.ask_leader(UNTRUSTED, body.into(), limit).await?;
    let unread = |error| {
        LeaderRefusal::new(
            ErrorKind::OutcomeUnknown,
            format!("the leader's response is invalid: {error}"),
        )
    };
    serde_json::from_slice(&answer).map_err(unread)?
}

/// The leader's answer to another member.
pub(crate) async fn answer_member<R: Runtime>(driver: &RoleDriver<R>, body: &[u8]) -> Bytes {
    let answer = match serde_json::from_slice(body) {
        Ok(query) => Box::pin(decide(driver, query)).await,
        Err(error) => Err(LeaderRefusal::new(ErrorKind::Invalid, error.to_string())),
    };
    let answer = serde_json::to_vec(&answer).expect("an answer has string keys only");
    answer.into()
}

async fn decide<R: Runtime>(driver: &RoleDriver<R>, query: UntrustedQuery) -> Result<UntrustedAnswer, LeaderRefusal> {
    let unavailable = |why: String| LeaderRefusal::new(ErrorKind::Unavailable, why);
    driver.acts_in().map_err(|_| unavailable(NOT_LEADING.to_owned()))?;
    if let Some(why) = lacks_quorum(driver).await {
        return Err(unavailable(why));
    }
    // A new leader first applies what its predecessor committed.
    let newest = driver.consensus.newest().await;
    newest.map_err(|error| unavailable(error.to_string()))?;
    Ok(match query {
        UntrustedQuery::Trust { node, user } => UntrustedAnswer::Trusted(trust(driver, &node, &user).await?),
        UntrustedQuery::Role {
            node,
            role_request,
            user,
        } => UntrustedAnswer::Granted(grant(driver, &node, role_request, user.as_deref()).await?),
        UntrustedQuery::RevokeWithNodes { id, user } => {
            UntrustedAnswer::Revoked(revoke_with_nodes(driver, &id, &user).await?)
        }
        UntrustedQuery::Leave(node) => {
            let removal = removal(driver, "it has left the cluster", None);
            commit(driver, UntrustedChange::Remove { node, removal }).await?;
            UntrustedAnswer::Left
        }
    })
}

fn removal<R: Runtime>(driver: &RoleDriver<R>, reason: &str, user: Option<&str>) -> UntrustedRemoval {
    UntrustedRemoval {
        at_ms: (driver.clock_ms)(),
        reason: with_requester(reason, user),
    }
}

/// Finds an untrusted node by its name or its key.
fn find<R: Runtime>(driver: &RoleDriver<R>, node: &str) -> Result<UntrustedRecord, LeaderRefusal> {
    let untrusted = driver.consensus.read(|state| state.untrusted().clone());
    let found = untrusted.by_name(node).or_else(|| untrusted.get(&node.parse().ok()?));
    let unknown = || LeaderRefusal::new(ErrorKind::NotFound, format!("no node is named {node}"));
    found.cloned().ok_or_else(unknown)
}

/// Admits an untrusted node as a member, by a block that names the user.
async fn trust<R: Runtime>(driver: &RoleDriver<R>, node: &str, user: &str) -> Result<TrustedNode, LeaderRefusal> {
    let acting = driver.acting.lock().await;
    let deposed = |_| LeaderRefusal::new(ErrorKind::Unavailable, NOT_LEADING);
    let term = driver.acts_in().map_err(deposed)?;
    let observed = driver.observe();
    if let Ok(member) = admit::find(&observed.roles, node) {
        let (node, id, index) = (member.name.clone(), member.id, None);
        return Ok(TrustedNode { node, id, index });
    }
    let UntrustedRecord { id, name, permit, .. } = find(driver, node)?;
    let reason = format!("trusted, after it joined with the token {}", permit.short());
    let (reason, declaration) = (with_requester(reason, Some(user)), driver.declaration());
    let admission = admission(&observed, &driver.intent(&declaration), id, &name, &reason);
    let mut index = None;
    for block in admit::seal(driver, vec![admission], term, (driver.clock_ms)()) {
        index = Some(block.body.index);
        commit(driver, UntrustedChange::Trust(block)).await?;
    }
    drop(acting);
    driver.wake.notify_one();
    tracing::info!(name, node = %id.short(), user, "an untrusted node is a member now");
    Ok(TrustedNode { node: name, id, index })
}

/// Drains, restores or removes an untrusted node. It has no role that could change.
async fn grant<R: Runtime>(
    driver: &RoleDriver<R>,
    node: &str,
    role_request: RoleRequest,
    user: Option<&str>,
) -> Result<GrantedRoleRequest, LeaderRefusal> {
    let UntrustedRecord { id: node, name, .. } = find(driver, node)?;
    let change = match role_request {
        RoleRequest::Drain => UntrustedChange::Drain { node, on: true },
        RoleRequest::Restore => UntrustedChange::Drain { node, on: false },
        RoleRequest::Remove => {
            let removal = removal(driver, "an operator removed it", user);
            UntrustedChange::Remove { node, removal }
        }
        RoleRequest::Promote | RoleRequest::Demote | RoleRequest::Quarantine => {
            let wanted = role_request.participle();
            let why =
                format!("{name} cannot be {wanted}: it is untrusted, and has no role before `revoada trust {name}`");
            return Err(LeaderRefusal::new(ErrorKind::Conflict, why));
        }
    };
    commit(driver, change).await?;
    Ok(GrantedRoleRequest {
        node: name,
        index: None,
        done: true,
        already: None,
        why: Vec::new(),
    })
}

/// Revokes a token and removes every machine that joined with it. Repeating it continues with those that are left.
async fn revoke_with_nodes<R: Runtime>(
    driver: &RoleDriver<R>,
    id: &str,
    user: &str,
) -> Result<RevokedWithNodes, LeaderRefusal> {
    let state = || {
        driver
            .consensus
            .read(|state| (state.roles().clone(), state.untrusted().clone()))
    };
    let key = driver.consensus.read(|state| admit::permit_by_id(state, id))?;
    let mut done = RevokedWithNodes {
        revoked: key.short(),
        removed: Vec::new(),
        removed_trusted: Vec::new(),
        refused: Vec::new(),
    };
    // No machine joins, and none is trusted, between the check and the revocation.
    let acting = driver.acting.lock().await;
    let (roles, untrusted) = state();
    let single = roles.permits.get(&key);
    let joined = || untrusted.records().filter(|record| record.permit == key);
    let used_by = single.and_then(|permit| permit.used_by);
    if single.is_none() {
        let reason = format!("its token {} was revoked", key.short());
        let removal = Some(removal(driver, &reason, Some(user)));
        commit(driver, UntrustedChange::Revoke { key, removal }).await?;
        let removed = joined().filter(|record| record.is_untrusted());
        done.removed = removed.map(|record| record.name.clone()).collect();
        done.removed.sort();
    } else if used_by.is_none() {
        admit::revoke(driver, id).await?;
    }
    drop(acting);
    let trusted: Vec<NodeId> = joined().map(|record| record.id).chain(used_by).collect();
    for node in trusted {
        let Some(member) = roles.get(&node).filter(|record| record.is_member()) else {
            continue;
        };
        match remove_member(driver, node, user).await {
            Ok(()) => done.removed_trusted.push(member.name.clone()),
            Err(why) => done.refused.push(format!("{}: {why}", member.name)),
        }
    }
    // A used token for one machine admits no other, and is the only record of the machine that it admitted.
    if used_by.is_some() && done.refused.is_empty() {
        admit::revoke(driver, id).await?;
    }
    Ok(done)
}
