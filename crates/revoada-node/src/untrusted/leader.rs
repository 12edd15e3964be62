//! The leader's decisions about untrusted nodes and their permits.

use std::time::Duration;

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::declaration::FaceKind;
use revoada_core::error::ErrorKind;
use revoada_core::machine::{ClusterCommand, ReplicatedState};
use revoada_core::policy::admission;
use revoada_core::roles::{NodeLocation, with_requester};
use revoada_core::timestamp::{Timestamp, milliseconds};
use revoada_core::untrusted::{
    DEFAULT_NAMES, SharedPermit, TrustState, UntrustedChange, UntrustedRecord, UntrustedRemoval,
};
use revoada_core::{FeatureLevel, limits};
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::joining::{JoinPermitRequest, JoinPermitState, JoinPermitStatus, SharedPermitStatus};
use revoada_store::admin::untrusted::{RevokedWithNodes, TrustedNode};
use revoada_store::admin::{GrantedRoleRequest, RoleRequest};
use serde::{Deserialize, Serialize};

use super::MemberContacts;
use crate::admin::{LeaderRefusal, UNTRUSTED, lacks_quorum, remove_member};
use crate::driver::Driver;
use crate::joining::admit::{self, AdmittedNode, CheckedNewcomer, NOT_LEADING};
use crate::joining::directory::MemberDirectory;
use crate::joining::message::{JoinRefusal, JoinRefusalKind};

/// A request that only the leader can decide. A `node` is a name or a key: a member without the log knows neither.
#[derive(Serialize, Deserialize)]
pub(crate) enum UntrustedQuery {
    Trust {
        node: String,
        user: String,
    },
    Role {
        node: String,
        wish: RoleRequest,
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

/// Returns the reason why no machine can join this cluster as an untrusted node, if there is one.
fn closed<R: Runtime>(driver: &Driver<R>) -> Option<LeaderRefusal> {
    if driver.declaration().face().kind() != FaceKind::Nomad {
        let why = "untrusted nodes only run jobs, and this cluster does not declare the Nomad API: create one token for \
                   each machine, without --uses";
        return Some(LeaderRefusal::new(ErrorKind::Unsupported, why));
    }
    (driver.consensus.read(ReplicatedState::feature_level) < FeatureLevel::JOBS).then(unfinished_upgrade)
}

pub(crate) fn unfinished_upgrade() -> LeaderRefusal {
    let why = "this needs a finished upgrade of the cluster: run `revoada upgrade finish`";
    LeaderRefusal::new(ErrorKind::Conflict, why)
}

/// Lets the leader decide, which may be this node.
pub(crate) async fn ask_leader<R: Runtime>(
    driver: &Driver<R>,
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
pub(crate) async fn answer_member<R: Runtime>(driver: &Driver<R>, body: &[u8]) -> Bytes {
    let answer = match serde_json::from_slice(body) {
        Ok(query) => Box::pin(decide(driver, query)).await,
        Err(error) => Err(LeaderRefusal::new(ErrorKind::Invalid, error.to_string())),
    };
    let answer = serde_json::to_vec(&answer).expect("an answer has string keys only");
    answer.into()
}

async fn decide<R: Runtime>(driver: &Driver<R>, query: UntrustedQuery) -> Result<UntrustedAnswer, LeaderRefusal> {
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
        UntrustedQuery::Role { node, wish, user } => {
            UntrustedAnswer::Granted(grant(driver, &node, wish, user.as_deref()).await?)
        }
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

pub(crate) async fn commit<R: Runtime>(driver: &Driver<R>, change: UntrustedChange) -> Result<(), LeaderRefusal> {
    admit::commit(driver, ClusterCommand::Untrusted(Box::new(change))).await
}

fn removal<R: Runtime>(driver: &Driver<R>, reason: &str, user: Option<&str>) -> UntrustedRemoval {
    UntrustedRemoval {
        at_ms: (driver.clock_ms)(),
        reason: with_requester(reason, user),
    }
}

/// Finds an untrusted node by its name or its key.
fn find<R: Runtime>(driver: &Driver<R>, node: &str) -> Result<UntrustedRecord, LeaderRefusal> {
    let untrusted = driver.consensus.read(|state| state.untrusted().clone());
    let found = untrusted.by_name(node).or_else(|| untrusted.get(&node.parse().ok()?));
    let unknown = || LeaderRefusal::new(ErrorKind::NotFound, format!("no node is named {node}"));
    found.cloned().ok_or_else(unknown)
}

/// Admits an untrusted node as a member, by a block that names the user.
async fn trust<R: Runtime>(driver: &Driver<R>, node: &str, user: &str) -> Result<TrustedNode, LeaderRefusal> {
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
    driver: &Driver<R>,
    node: &str,
    wish: RoleRequest,
    user: Option<&str>,
) -> Result<GrantedRoleRequest, LeaderRefusal> {
    let UntrustedRecord { id: node, name, .. } = find(driver, node)?;
    let change = match wish {
        RoleRequest::MayDrain => None,
        RoleRequest::Drain => Some(UntrustedChange::Drain { node, on: true }),
        RoleRequest::Restore => Some(UntrustedChange::Drain { node, on: false }),
        RoleRequest::Remove => {
            let removal = removal(driver, "an operator removed it", user);
            Some(UntrustedChange::Remove { node, removal })
        }
        RoleRequest::Promote | RoleRequest::Demote | RoleRequest::Quarantine => {
            let wanted = wish.participle();
            let why =
                format!("{name} cannot be {wanted}: it is untrusted, and has no role before `revoada trust {name}`");
            return Err(LeaderRefusal::new(ErrorKind::Conflict, why));
        }
    };
    if let Some(change) = change {
        commit(driver, change).await?;
    }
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
    driver: &Driver<R>,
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

/// Creates a permit for `uses_max` machines.
pub(crate) async fn permit<R: Runtime>(
    driver: &Driver<R>,
    request: JoinPermitRequest,
    uses_max: u32,
    ttl: Duration,
    created_by: Option<String>,
) -> Result<JoinPermitStatus, LeaderRefusal> {
    if let Some(refusal) = closed(driver) {
        return Err(refusal);
    }
    if request.replace.is_some() {
        let why = "an untrusted node cannot replace another node: pass either --uses or --replace";
        return Err(LeaderRefusal::new(ErrorKind::Invalid, why));
    }
    let now_ms = (driver.clock_ms)();
    let permit = SharedPermit {
        key: request.key,
        names: request.name.unwrap_or_else(|| DEFAULT_NAMES.to_owned()),
        zone: request.zone,
        rack: request.rack,
        from: request.from,
        uses_max,
        uses: 0,
        created_ms: now_ms,
        expires_ms: now_ms.saturating_add(milliseconds(ttl)),
        created_by,
        is_revoked: false,
    };
    let status = permit_status(&permit, 0, now_ms);
    commit(driver, UntrustedChange::Permit(permit)).await?;
    Ok(status)
}

/// Describes a permit that has this number of `nodes` in the cluster.
pub(crate) fn permit_status(permit: &SharedPermit, nodes: usize, now_ms: u64) -> JoinPermitStatus {
    JoinPermitStatus {
        id: permit.key.short(),
        state: match permit {
            _ if permit.uses >= permit.uses_max => JoinPermitState::Used,
            _ if permit.is_revoked || now_ms >= permit.expires_ms => JoinPermitState::Expired,
            _ => JoinPermitState::Open,
        },
        name: Some(permit.names.clone()),
        zone: permit.zone.clone(),
        rack: permit.rack.clone(),
        replaces: None,
        created: Timestamp::from_ms(permit.created_ms).rfc3339_seconds(),
        expires: Timestamp::from_ms(permit.expires_ms).rfc3339_seconds(),
        used_by: None,
        shared: Some(SharedPermitStatus {
            uses: permit.uses,
            uses_max: permit.uses_max,
            nodes: nodes as u32,
            from: permit.from.clone(),
            revoked: permit.is_revoked,
        }),
    }
}

/// Returns true if a machine that is no member asks with a permit for untrusted nodes, or has joined with one.
pub(crate) fn is_for_work(state: &ReplicatedState, newcomer: &CheckedNewcomer) -> bool {
    let untrusted = state.untrusted();
    untrusted.record(&newcomer.node).is_some() || untrusted.permit(&newcomer.permit).is_some()
}

/// Adds a machine as an untrusted node; see [`admit::admit`], which holds the lock.
pub(crate) async fn admit<R: Runtime>(
    driver: &Driver<R>,
    newcomer: CheckedNewcomer,
) -> Result<Option<AdmittedNode>, JoinRefusal> {
    let denied = |why: &dyn std::fmt::Display| JoinRefusal::new(JoinRefusalKind::Denied, why.to_string());
    let (roles, untrusted) = driver
        .consensus
        .read(|state| (state.roles().clone(), state.untrusted().clone()));
    let permit = match (untrusted.record(&newcomer.node), untrusted.permit(&newcomer.permit)) {
        (Some(record), _) if record.is_untrusted() => return Ok(Some(admitted(driver, record))),
        (None, Some(permit)) => permit,
        _ => {
            let why = "this machine was removed from the cluster: it can join again with a new key, after `revoada leave \
                       --force`";
            return Err(denied(&why));
        }
    };
    if let Some(refusal) = closed(driver) {
        return Err(denied(&refusal.why));
    }
    let source = newcomer.source.ok_or_else(|| denied(&unfinished_upgrade().why))?;
    let now_ms = (driver.clock_ms)();
    permit.admits(source, now_ms).map_err(|refused| denied(&refused))?;
    if !newcomer.is_reached {
        return Ok(None);
    }
    let record = UntrustedRecord {
        id: newcomer.node,
        name: untrusted.next_name(permit, &roles),
        location: NodeLocation {
            address: newcomer.address.to_string(),
            zone: permit.zone.clone().or(newcomer.zone),
            rack: permit.rack.clone().or(newcomer.rack),
        },
        permit: permit.key,
        source,
        joined_ms: now_ms,
        is_drained: false,
        state: TrustState::Untrusted,
    };
    // With a second reference, applying the entry would copy all records.
    drop(untrusted);
    let committed = commit(driver, UntrustedChange::Join(record.clone())).await;
    committed.map_err(|refusal| match refusal.kind {
        ErrorKind::Unavailable | ErrorKind::OutcomeUnknown => JoinRefusal::new(JoinRefusalKind::Later, refusal.why),
        _ => denied(&refusal.why),
    })?;
    tracing::info!(name = record.name, node = %record.id.short(), %source, "a machine has joined as an untrusted node");
    Ok(Some(admitted(driver, &record)))
}

fn admitted<R: Runtime>(driver: &Driver<R>, record: &UntrustedRecord) -> AdmittedNode {
    AdmittedNode {
        name: record.name.clone(),
        location: record.location.clone(),
        directory: MemberDirectory::since(&driver.consensus, 0),
        seeds: admit::seeds(driver, &record.id),
        untrusted: Some(MemberContacts::of(driver, driver.consensus.book())),
    }
}
