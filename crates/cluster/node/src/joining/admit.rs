//! The leader's decisions about permits and about machines that use them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use revoada_attest::{Block, BlockBody, NodeId, Role, Transition, TransitionKind};
use revoada_core::declaration::BackendKind;
use revoada_core::error::ErrorKind;
use revoada_core::joining::{JoinPermit, JoinPermitChange, JoinTerms, NodeJoin};
use revoada_core::limits;
use revoada_core::machine::{ClusterCommand, CommandRefused, ReplicatedState};
use revoada_core::policy::admission;
use revoada_core::roles::{MemberLiveness, NodeLocation, NodeRecord, Roles, with_requester};
use revoada_core::timestamp::{Timestamp, milliseconds};
use revoada_core::untrusted::{UntrustedChange, UntrustedNodes};
use revoada_mesh::consensus::ProposeError;
use revoada_mesh::failpoints::{self, Failpoint};
use revoada_mesh::runtime::{Instant as _, InstantOf, Runtime, elapsed};
use revoada_store::admin::joining::{
    JoinContact, JoinPermitList, JoinPermitRequest, JoinPermitState, JoinPermitStatus, PermittedJoin,
};
use serde::{Deserialize, Serialize};

use super::message::{JoinRefusal, JoinRefusalKind};
use super::{authors, shared_permit};
use crate::directory::{MemberContacts, MemberDirectory};
use crate::driver::RoleDriver;
use crate::quorum::lacks_quorum;
use crate::refusal::LeaderRefusal;

/// Number of living members whose addresses a machine gets when it joins.
const SEEDS_MAX: usize = 8;

/// A machine that a member has checked.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CheckedJoiner {
    /// Its key.
    pub node: NodeId,
    /// The key of its permit.
    pub permit: NodeId,
    /// Its address.
    pub address: SocketAddr,
    /// The address from which it calls.
    #[serde(default)]
    pub source: Option<IpAddr>,
    /// The member has reached it there. Without that, the leader only decides whether the machine may join.
    pub is_reached: bool,
    /// The name that it asks for, which nobody has validated yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub zone: Option<String>,
    pub rack: Option<String>,
}

/// The new member, as the leader returns it to the node that the machine asked.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AdmittedNode {
    pub name: String,
    pub location: NodeLocation,
    pub directory: MemberDirectory,
    pub seeds: Vec<SocketAddr>,
    /// The ways to the members, for an untrusted node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub untrusted: Option<MemberContacts>,
}

pub(crate) const NOT_LEADING: &str = "this node is no longer the leader: try again";

/// Returns the reason why no machine can join this cluster, if there is one.
pub(crate) fn closed<R: Runtime>(driver: &RoleDriver<R>) -> Option<LeaderRefusal> {
    if driver.declaration().topology_ref().has_roster() {
        let why = "etcd clients manage the members of this cluster: use `etcdctl member add`";
        return Some(LeaderRefusal::new(ErrorKind::Unsupported, why));
    }
    if let Some(backend) = single_node_backend(driver) {
        let why = format!(
            "the backend {backend} stores its data on a single node, so no machine can join: create a cluster with the \
             backend openraft, and copy the resources with `revoada migrate`"
        );
        return Some(LeaderRefusal::new(ErrorKind::Unsupported, why));
    }
    None
}

/// Returns the backend if each node opens a store of its own. Several initial members start only if the program that embeds
/// them gives them one store.
pub(crate) fn single_node_backend<R: Runtime>(driver: &RoleDriver<R>) -> Option<BackendKind> {
    let backend = driver.cluster_file.declaration().backend().kind();
    let is_shared = driver.cluster_file.initial_members().len() > 1;
    (matches!(backend, BackendKind::Memory | BackendKind::Folder) && !is_shared).then_some(backend)
}

/// Finds a node by its name or its key.
pub(crate) fn find<'a>(roles: &'a Roles, node: &str) -> Result<&'a NodeRecord, LeaderRefusal> {
    let by_key = || node.parse().ok().and_then(|id| roles.get(&id));
    let found = roles.by_name(node).or_else(by_key).filter(|record| record.is_member());
    found.ok_or_else(|| LeaderRefusal::new(ErrorKind::NotFound, format!("no node is named {node}")))
}

/// Refuses to replace a node that is not known to be dead. A new leader does not know that of nodes it has not seen.
fn refuse_living<R: Runtime>(driver: &RoleDriver<R>, record: &NodeRecord) -> Result<(), LeaderRefusal> {
    let seen = driver.view.borrow().get(&record.id).map(|peer| peer.membership);
    let seen = seen.or_else(|| (record.id == driver.me).then_some(MemberLiveness::Alive));
    let name = &record.name;
    let is_silent = || {
        let since = driver.unreported_down_since(&record.id, &driver.consensus.view());
        since.is_some_and(|since| elapsed::<R>(since) >= limits::REPLACEMENT_SILENCE_MIN)
    };
    match seen {
        Some(MemberLiveness::Dead) => Ok(()),
        None if is_silent() => Ok(()),
        Some(_) => {
            let why = format!(
                "{name} is alive, and only a dead node can be replaced: stop it, or remove it with `revoada remove {name}`"
            );
            Err(LeaderRefusal::new(ErrorKind::Conflict, why))
        }
        None => {
            let why = format!(
                "the leader has just started, and does not know yet whether {name} is dead: try again in {} seconds",
                limits::REPLACEMENT_SILENCE_MIN.as_secs()
            );
            Err(LeaderRefusal::new(ErrorKind::Unavailable, why))
        }
    }
}

fn refuse_taken(roles: &Roles, name: &str) -> Result<(), LeaderRefusal> {
    match roles.by_name(name) {
        None => Ok(()),
        Some(_) => Err(LeaderRefusal::new(
            ErrorKind::AlreadyExists,
            format!(
                "the name {name} is taken: choose another one, or replace that node, if it is dead, with `revoada \
                 join-token create --replace {name}`"
            ),
        )),
    }
}

/// Creates a permit on the leader.
pub(crate) async fn permit<R: Runtime>(
    driver: &RoleDriver<R>,
    request: JoinPermitRequest,
    created_by: Option<String>,
) -> Result<PermittedJoin, LeaderRefusal> {
    if !driver.consensus.view().leads {
        return Err(LeaderRefusal::new(ErrorKind::Unavailable, NOT_LEADING));
    }
    if let Some(refusal) = closed(driver) {
        return Err(refusal);
    }
    let ttl = request.ttl_ms.map_or(limits::JOIN_TOKEN_VALID, Duration::from_millis);
    if ttl.is_zero() || ttl > limits::JOIN_TOKEN_VALID_MAX {
        let days = limits::JOIN_TOKEN_VALID_MAX.as_secs() / 86_400;
        let why = format!("the TTL of a join token must be above zero and at most {days} days");
        return Err(LeaderRefusal::new(ErrorKind::Invalid, why));
    }
    if let Some(why) = lacks_quorum(driver).await {
        return Err(LeaderRefusal::new(ErrorKind::Unavailable, why));
    }
    let roles = driver.consensus.read(|state| state.roles().clone());
    if let Some(member) = roles.get(&request.key) {
        let why = match member.is_member() {
            true => format!("this machine is already a member: {}", member.name),
            false => format!(
                "this machine was {} and was removed: it gets a new key when it runs `revoada join` again",
                member.name
            ),
        };
        return Err(LeaderRefusal::new(ErrorKind::AlreadyExists, why));
    }
    let permitted = |permit| PermittedJoin {
        permit,
        cluster: driver.cluster_file.declaration().name().to_owned(),
        digest: driver.cluster_file.digest(),
        nodes: contacts(driver, limits::JOIN_TOKEN_NODES_MAX),
    };
    let name = request.name.as_deref().filter(|_| request.uses.unwrap_or(1) == 1);
    let check = |state: &ReplicatedState| state.untrusted().check_unknown(&request.key, name.unwrap_or_default());
    driver.consensus.read(check).map_err(CommandRefused::from)?;
    if let Some(uses) = request.uses {
        name.map_or(Ok(()), |name| refuse_taken(&roles, name))?;
        return Ok(permitted(
            shared_permit::permit(driver, request, uses, ttl, created_by).await?,
        ));
    }
    if !request.from.is_empty() {
        let why = "only a token for untrusted nodes can have address ranges: pass --uses as well";
        return Err(LeaderRefusal::new(ErrorKind::Invalid, why));
    }
    let is_untrusted = |name: &&str| {
        let has_name = |state: &ReplicatedState| state.untrusted().nodes().any(|node| node.name == *name);
        driver.consensus.read(has_name)
    };
    if let Some(name) = request.replace.as_deref().filter(is_untrusted) {
        let why = format!("{name} is untrusted, so no token replaces it: run `revoada remove {name}`, and join again");
        return Err(LeaderRefusal::new(ErrorKind::NotFound, why));
    }
    let replaced = request.replace.as_deref().map(|node| find(&roles, node)).transpose()?;
    if let Some(record) = replaced {
        refuse_living(driver, record)?;
    }
    match (&request.name, replaced) {
        (Some(name), Some(record)) if *name == record.name => {}
        (Some(name), _) => refuse_taken(&roles, name)?,
        (None, _) => {}
    }
    let now_ms = (driver.clock_ms)();
    let permit = JoinPermit {
        key: request.key,
        terms: JoinTerms {
            name: request.name,
            zone: request.zone,
            rack: request.rack,
            replaces: replaced.map(|record| record.id),
        },
        created_ms: now_ms,
        expires_ms: now_ms.saturating_add(milliseconds(ttl)),
        used_by: None,
        created_by,
    };
    let change = JoinPermitChange::Create { permit: permit.clone() };
    commit(driver, ClusterCommand::Permit(change)).await?;
    Ok(permitted(status(&roles, &permit, now_ms)))
}

/// Deletes the permit whose id begins with `id`, on the leader.
pub(crate) async fn revoke<R: Runtime>(driver: &RoleDriver<R>, id: &str) -> Result<(), LeaderRefusal> {
    let key = driver.consensus.read(|state| permit_by_id(state, id))?;
    match driver.consensus.read(|state| state.untrusted().permit(&key).is_some()) {
        true => shared_permit::commit(driver, UntrustedChange::Revoke { key, removal: None }).await,
        false => commit(driver, ClusterCommand::Permit(JoinPermitChange::Revoke { key })).await,
    }
}

/// Returns the key of the permit whose id begins with `id`.
pub(crate) fn permit_by_id(state: &ReplicatedState, id: &str) -> Result<NodeId, LeaderRefusal> {
    let shared = state.untrusted().permits().map(|permit| permit.key);
    let keys = state.roles().permits.iter().map(|permit| permit.key).chain(shared);
    let mut found = keys.filter(|key| key.to_string().starts_with(id));
    match (found.next(), found.next()) {
        (Some(key), None) if !id.is_empty() => Ok(key),
        (None, _) => {
            let why = format!("there is no join token {id}: `revoada join-token list` shows all");
            Err(LeaderRefusal::new(ErrorKind::NotFound, why))
        }
        _ => {
            let why = format!("several join tokens begin with {id:?}: specify more of the id");
            Err(LeaderRefusal::new(ErrorKind::Invalid, why))
        }
    }
}

/// Commits a command. A leader whose machine is busy may be unable to confirm its leadership for a moment.
pub(crate) async fn commit<R: Runtime>(driver: &RoleDriver<R>, command: ClusterCommand) -> Result<(), LeaderRefusal> {
    let began = InstantOf::<R>::now();
    loop {
        let proposed = driver.consensus.propose(command.clone()).await;
        let is_over = elapsed::<R>(began) >= Duration::from_millis(limits::ROLE_REQUEST_SETTLE_MS_MAX);
        match proposed {
            Err(ProposeError::Unavailable(_)) if !is_over => {
                R::sleep(Duration::from_millis(limits::ROLE_REQUEST_POLL_MS)).await;
            }
            proposed => return Ok(proposed?.map(drop)?),
        }
    }
}

/// Returns all permits, the newest first.
pub(crate) fn list(state: &ReplicatedState, now_ms: u64) -> JoinPermitList {
    let roles = state.roles();
    let mut newest_first = BTreeMap::new();
    for permit in roles.permits.iter() {
        newest_first.insert((Reverse(permit.created_ms), permit.key), status(roles, permit, now_ms));
    }
    let mut nodes = BTreeMap::<NodeId, usize>::new();
    for record in state.untrusted().records().filter(|record| record.is_joined(roles)) {
        *nodes.entry(record.permit).or_default() += 1;
    }
    for permit in state.untrusted().permits() {
        let nodes = nodes.get(&permit.key).copied().unwrap_or_default();
        if nodes > 0 || !permit.is_revoked {
            let status = shared_permit::permit_status(permit, nodes, now_ms);
            newest_first.insert((Reverse(permit.created_ms), permit.key), status);
        }
    }
    let items = newest_first.into_values().collect();
    JoinPermitList { items }
}

fn status(roles: &Roles, permit: &JoinPermit, now_ms: u64) -> JoinPermitStatus {
    let name = |id: &NodeId| roles.get(id).map_or_else(|| id.short(), |record| record.name.clone());
    JoinPermitStatus {
        id: permit.key.short(),
        state: match permit.used_by {
            Some(_) => JoinPermitState::Used,
            None if permit.is_open_at(now_ms) => JoinPermitState::Open,
            None => JoinPermitState::Expired,
        },
        name: permit.terms.name.clone(),
        zone: permit.terms.zone.clone(),
        rack: permit.terms.rack.clone(),
        replaces: permit.terms.replaces.as_ref().map(name),
        created: Timestamp::from_ms(permit.created_ms).rfc3339_seconds(),
        expires: Timestamp::from_ms(permit.expires_ms).rfc3339_seconds(),
        used_by: permit.used_by.as_ref().map(name),
        created_by: permit.created_by.clone(),
        shared: None,
    }
}

/// Returns living members with their addresses: this node first, then voters.
fn contacts<R: Runtime>(driver: &RoleDriver<R>, max: usize) -> Vec<JoinContact> {
    let voters = driver.consensus.view().voters.clone();
    let view = driver.view.borrow();
    let alive = view.iter().filter(|(_, peer)| peer.membership == MemberLiveness::Alive);
    let mut others: Vec<(&NodeId, SocketAddr)> = alive.map(|(id, peer)| (id, peer.address)).collect();
    others.sort_by_key(|(id, _)| (!voters.contains(*id), **id));
    std::iter::once((&driver.me, driver.own_address()))
        .chain(others)
        .take(max)
        .map(|(id, address)| JoinContact { id: *id, address })
        .collect()
}

/// Adds a machine on the leader. A machine that has joined before gets the same answer again. Returns nothing for one that
/// may join and was not reached yet.
pub(crate) async fn admit<R: Runtime>(
    driver: &RoleDriver<R>,
    joiner: CheckedJoiner,
) -> Result<Option<AdmittedNode>, JoinRefusal> {
    let later = |why: &dyn std::fmt::Display| JoinRefusal::new(JoinRefusalKind::Later, why.to_string());
    let denied = |why: &dyn std::fmt::Display| JoinRefusal::new(JoinRefusalKind::Denied, why.to_string());
    let acting = driver.acting.lock().await;
    let term = driver.acts_in().map_err(|_| later(&NOT_LEADING))?;
    // A new leader first applies what its predecessor committed.
    driver.consensus.newest().await.map_err(|error| later(&error))?;
    if let Some(refusal) = closed(driver) {
        return Err(denied(&refusal.why));
    }
    let observed = driver.observe();
    let node = joiner.node;
    match observed.roles.get(&node) {
        Some(record) if record.is_member() => {
            if let Some(address) = runs_elsewhere(driver, &joiner).await {
                return Err(denied(&format!(
                    "{} runs at {address} with the same key. If this machine is a copy of that one, run `revoada leave \
                     --force` here, and then `revoada join`",
                    record.name
                )));
            }
            return Ok(Some(admitted(driver, record)));
        }
        Some(record) => {
            let why = format!(
                "this machine was {} and was removed from the cluster: it can join again with a new key, after `revoada leave --force`",
                record.name
            );
            return Err(denied(&why));
        }
        None => {}
    }
    if observed
        .founders
        .keys()
        .any(|initial_member| observed.roles.get(initial_member).is_none())
    {
        return Err(later(
            &"the cluster is starting: not all of its initial members have joined yet",
        ));
    }
    if driver
        .consensus
        .read(|state| shared_permit::is_for_work(state, &joiner))
    {
        return Box::pin(shared_permit::admit(driver, joiner)).await;
    }
    let now_ms = (driver.clock_ms)();
    let permits = &observed.roles.permits;
    let (terms, user) = match permits.check(&joiner.permit, &node, now_ms) {
        Ok(permit) => (permit.terms.clone(), permit.created_by.as_deref()),
        Err(_) if joiner.permit == node && permits.get(&node).is_none() => {
            let why = format!("no operator has admitted this machine yet: run `revoada admit {node}` on a node");
            return Err(JoinRefusal::new(JoinRefusalKind::NotAdmitted, why));
        }
        Err(refused) => return Err(denied(&refused)),
    };
    authors::check(driver, user)?;
    // It may have been removed since the permit was created.
    let lost = terms.replaces.as_ref().and_then(|id| observed.roles.get(id));
    let replaced = lost.filter(|record| record.is_member());
    if let Some(record) = replaced {
        refuse_living(driver, record).map_err(|refusal| match refusal.kind {
            ErrorKind::Unavailable => later(&refusal.why),
            _ => denied(&refusal.why),
        })?;
    }
    let name = match (&terms.name, lost, &joiner.name) {
        (Some(name), _, _) => name.clone(),
        (None, Some(record), _) => record.name.clone(),
        (None, None, Some(asked)) => {
            driver.consensus.read(|state| check_asked_name(state, &node, asked))?;
            asked.clone()
        }
        (None, None, None) => driver
            .consensus
            .read(|state| free_name(&observed.roles, state.untrusted())),
    };
    if replaced.is_none_or(|record| record.name != name) {
        refuse_taken(&observed.roles, &name).map_err(|refusal| denied(&refusal.why))?;
    }
    if !joiner.is_reached {
        return Ok(None);
    }
    let mut transitions = replaced.map_or_else(Vec::new, |record| removal(record, &name, user));
    let reason = match replaced {
        Some(record) => format!("it replaces {}, which is down", record.id.short()),
        None if joiner.permit == node => "an operator admitted its key".to_owned(),
        None => format!("it joined with the token {}", joiner.permit.short()),
    };
    transitions.push(admission(
        &observed,
        &driver.intent(&driver.declaration()),
        node,
        &name,
        &with_requester(reason, user),
    ));
    let was = lost.map(|record| record.location.clone()).unwrap_or_default();
    let location = NodeLocation {
        address: joiner.address.to_string(),
        zone: terms.zone.or(was.zone).or(joiner.zone),
        rack: terms.rack.or(was.rack).or(joiner.rack),
    };
    let join = NodeJoin {
        permit: joiner.permit,
        blocks: seal(driver, transitions, term, now_ms),
        location,
    };
    failpoints::hit(Failpoint::BeforeTransition);
    let reply = driver.consensus.propose(ClusterCommand::Join(join)).await;
    reply
        .map_err(|error| later(&error))?
        .map_err(|refused| match refused.kind {
            // Another block came first.
            ErrorKind::Conflict => later(&refused.reason),
            _ => denied(&refused.reason),
        })?;
    failpoints::hit(Failpoint::AfterTransition);
    drop(acting);
    driver.wake.notify_one();
    tracing::info!(name, node = %node.short(), address = %joiner.address, "a machine has joined the cluster");
    let roles = driver.consensus.read(|state| state.roles().clone());
    let record = roles.get(&node).ok_or_else(|| later(&NOT_LEADING))?;
    Ok(Some(admitted(driver, record)))
}

/// Returns the address of the node that has the key of this machine, if it is another machine and answers.
async fn runs_elsewhere<R: Runtime>(driver: &RoleDriver<R>, joiner: &CheckedJoiner) -> Option<SocketAddr> {
    let node = joiner.node;
    if node == driver.me {
        return Some(driver.address.get());
    }
    let address = driver.view.borrow().get(&node)?.address;
    if address == joiner.address {
        return None;
    }
    let limit = driver.probe_limit();
    let answer = R::timeout(limit, driver.consensus.round_trip(node, limit)).await;
    matches!(answer, Ok(Ok(_))).then_some(address)
}

fn admitted<R: Runtime>(driver: &RoleDriver<R>, record: &NodeRecord) -> AdmittedNode {
    AdmittedNode {
        name: record.name.clone(),
        location: record.location.clone(),
        directory: MemberDirectory::since(&driver.consensus, 0),
        seeds: seeds(driver, &record.id),
        untrusted: None,
    }
}

/// Returns the addresses of living members for a machine that joins.
pub(crate) fn seeds<R: Runtime>(driver: &RoleDriver<R>, node: &NodeId) -> Vec<SocketAddr> {
    let others = contacts(driver, SEEDS_MAX)
        .into_iter()
        .filter(|contact| contact.id != *node);
    others.map(|contact| contact.address).collect()
}

/// Refuses a name that a machine asks for, if it is invalid or an untrusted node has it.
fn check_asked_name(state: &ReplicatedState, node: &NodeId, name: &str) -> Result<(), JoinRefusal> {
    let denied = |why: &dyn std::fmt::Display| JoinRefusal::new(JoinRefusalKind::Denied, why.to_string());
    let terms = JoinTerms {
        name: Some(name.to_owned()),
        ..JoinTerms::default()
    };
    terms.check().map_err(|why| denied(&why))?;
    state.untrusted().check_unknown(node, name).map_err(|why| denied(&why))
}

/// Returns the first unused name of the form `node-N`.
fn free_name(roles: &Roles, untrusted: &UntrustedNodes) -> String {
    let name = |number: usize| format!("node-{number}");
    let mut taken: BTreeSet<&str> = roles.members().map(|record| record.name.as_str()).collect();
    taken.extend(untrusted.nodes().map(|record| record.name.as_str()));
    let free = (1..).map(name).find(|name| !taken.contains(name.as_str()));
    free.unwrap_or_default()
}

/// Returns the transitions that remove a dead node.
fn removal(record: &NodeRecord, successor: &str, user: Option<&str>) -> Vec<Transition> {
    let reason = with_requester(format!("down, and a new machine replaces it as {successor}"), user);
    let transition = |kind, from, to| Transition {
        node: record.id,
        name: record.name.clone(),
        kind,
        from: Some(from),
        to,
        reason: reason.clone(),
    };
    match record.is_voter() {
        true => vec![
            transition(TransitionKind::Demote, record.role, Some(Role::Worker)),
            transition(TransitionKind::Evict, Role::Worker, None),
        ],
        false => vec![transition(TransitionKind::Evict, record.role, None)],
    }
}

/// Seals transitions as the next blocks of the chain.
pub(crate) fn seal<R: Runtime>(
    driver: &RoleDriver<R>,
    transitions: Vec<Transition>,
    term: u64,
    time_ms: u64,
) -> Vec<Block> {
    let (cluster, mut index, mut parent) = driver.consensus.read(|state| {
        let chain = state.chain();
        (chain.cluster(), chain.len(), chain.head())
    });
    let seal = |transition| {
        let body = BlockBody {
            cluster,
            index,
            parent,
            term,
            time_ms,
            proposer: driver.me,
            transition,
        };
        let block = Block::seal(body, &driver.key);
        (index, parent) = (index + 1, block.digest());
        block
    };
    transitions.into_iter().map(seal).collect()
}
