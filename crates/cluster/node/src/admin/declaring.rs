//! Changes of the declaration: requests go to the leader, whichever node is asked.

use bytes::Bytes;
use revoada_attest::NodeId;
use revoada_core::declaration::{
    BackendKind, ClusterDeclaration, DeclarationChange, DeclaredDifference, FaceKind, differences, needs_restart,
    refusals,
};
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::machine::{ClusterCommand, ReplicatedState};
use revoada_core::policy::{PlannedNodes, RoleIntent, RoleRehearsal, rehearse, survives};
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::AdminError;
use revoada_store::admin::declaring::{DeclarationRequest, PlannedDeclaration};

use super::{NodeAdmin, forwarding};
use crate::driver::RoleDriver;
use crate::joining::admit::single_node_backend;
use crate::refusal::LeaderRefusal;
use crate::request_codes::DECLARE;

/// Number of nodes of a pair with a witness.
const PAIR_AND_WITNESS: usize = 3;

type DeclarationAnswer = Result<PlannedDeclaration, LeaderRefusal>;

/// Returns the reason why the declaration of this cluster cannot change, if there is one.
fn closed<R: Runtime>(driver: &RoleDriver<R>) -> Option<LeaderRefusal> {
    let why = "etcd clients manage the members of this cluster: use `etcdctl member`";
    let has_roster = driver.declaration().topology_ref().has_roster();
    has_roster.then(|| LeaderRefusal::new(ErrorKind::Unsupported, why))
}

/// Returns true if it declares the Nomad API over a backend with which no node starts.
fn cannot_serve_nomad(declaration: &ClusterDeclaration) -> bool {
    declaration.face().kind() == FaceKind::Nomad && declaration.backend().kind() != BackendKind::Openraft
}

/// Returns the fields in which the next declaration differs from the one in force.
///
/// # Errors
/// The cluster cannot continue with it.
fn compare(
    in_force: &ClusterDeclaration,
    next: &ClusterDeclaration,
    nodes: usize,
    has_node: impl Fn(&str) -> bool,
) -> Result<Vec<DeclaredDifference>, LeaderRefusal> {
    let differences = differences(in_force, next);
    let mut judged = differences.clone();
    if cannot_serve_nomad(in_force) && next.face().kind() == FaceKind::PureRaft {
        // Earlier versions committed that switch. No node has started with it, so there are no jobs to abandon.
        judged.retain(|difference| !matches!(&*difference.path, "face.kind" | "face.region"));
    }
    let mut refused = refusals(&judged);
    if cannot_serve_nomad(next) && !cannot_serve_nomad(in_force) {
        let backend = next.backend().kind();
        refused.push(format!(
            "face.kind: the API nomad needs the backend openraft, not {backend}"
        ));
    }
    match next.witness().filter(|_| next.witness() != in_force.witness()) {
        Some(_) if nodes < PAIR_AND_WITNESS => refused.push(format!(
            "topology.witness: a pair and its witness are at least {PAIR_AND_WITNESS} nodes, and the cluster has {nodes}"
        )),
        Some(witness) if !has_node(witness) => refused.push(format!(
            "topology.witness: no node is named {witness}; `revoada status` lists the nodes"
        )),
        _ => {}
    }
    let is_known = |path: &str| in_force.not_served().any(|finding| finding.path == path);
    let not_served = next.not_served().filter(|finding| !is_known(&finding.path));
    refused.extend(not_served.map(|finding| format!("{}: {}", finding.path, finding.message)));
    if !refused.is_empty() {
        let why = format!(
            "the cluster cannot continue with this declaration: {}",
            refused.join("; ")
        );
        return Err(LeaderRefusal::new(ErrorKind::Invalid, why));
    }
    Ok(differences)
}

/// Plans the change to the next declaration, and the role changes that follow from it and from the planned nodes.
fn prepare<R: Runtime>(
    driver: &RoleDriver<R>,
    next: &ClusterDeclaration,
    planned: &PlannedNodes,
    now_ms: u64,
) -> Result<PlannedDeclaration, LeaderRefusal> {
    let in_force = driver.declaration();
    let observed = driver.observe();
    let nodes = planned.count_after(observed.roles.staying());
    let has_node = |name: &str| observed.roles.by_name(name).is_some() || planned.added.iter().any(|one| one == name);
    let differences = compare(&in_force, next, nodes, has_node)?;
    let least = next.topology_ref().nodes_min();
    let topology = next.topology_ref().name();
    let lacks_nodes = nodes < least && in_force.topology_ref().name() != topology;
    if let Some(backend) = single_node_backend(driver).filter(|_| lacks_nodes) {
        let why = format!(
            "the topology {topology} needs {least} nodes, but the backend {backend} stores its data on a single node: \
             create a cluster with the backend openraft, and copy the resources with `revoada migrate`"
        );
        return Err(LeaderRefusal::new(ErrorKind::Invalid, why));
    }
    let intent = RoleIntent {
        declared_at_ms: now_ms,
        ..driver.intent(next)
    };
    let RoleRehearsal {
        steps,
        removed,
        mut why,
    } = rehearse(&observed, &intent, planned, now_ms);
    if lacks_nodes {
        why.push(format!(
            "{topology} is for {least} nodes or more, and the cluster has {nodes}"
        ));
    }
    let lost = |node: &NodeId| {
        let seen = observed.replication.get(node);
        *node != observed.leader && seen.is_none_or(|seen| !seen.reachable)
    };
    let restarts = match needs_restart(&differences) {
        true => driver
            .restart_order(&observed, next)
            .into_iter()
            .map(|member| member.name)
            .collect(),
        false => Vec::new(),
    };
    Ok(PlannedDeclaration {
        replaces: driver.consensus.read(ReplicatedState::declaration_digest),
        digest: next.digest(),
        differences,
        survives: survives(&observed.voters, lost).unwrap_or(0),
        steps,
        removed,
        restarts,
        warnings: why,
    })
}

/// Decides on the leader.
async fn decide<R: Runtime>(driver: &RoleDriver<R>, request: DeclarationRequest) -> DeclarationAnswer {
    let unavailable = |why: String| LeaderRefusal::new(ErrorKind::Unavailable, why);
    // No plan is half done with the declaration before.
    let acting = driver.acting.lock().await;
    driver.acts_in().map_err(|error| unavailable(error.to_string()))?;
    // A new leader first applies what its predecessor committed.
    let newest = driver.consensus.newest().await;
    newest.map_err(|error| unavailable(error.to_string()))?;
    if let Some(refusal) = closed(driver) {
        return Err(refusal);
    }
    let next = driver.cluster_file.read_declaration(&request.text);
    let next = next.map_err(|error| LeaderRefusal::new(ErrorKind::Invalid, ErrorChain(&error).to_string()))?;
    let at_ms = (driver.clock_ms)();
    let planned = prepare(driver, &next, &request.nodes, at_ms)?;
    if request.dry_run || planned.differences.is_empty() {
        if !request.dry_run && driver.retry_refused().await {
            tracing::info!("an operator asked a node to retry the declaration");
        }
        return Ok(planned);
    }
    let change = DeclarationChange {
        replaces: request.replaces.unwrap_or(planned.replaces),
        digest: next.digest(),
        text: next.canonical_json(),
        at_ms,
    };
    driver.consensus.propose(ClusterCommand::Declare(change)).await??;
    drop(acting);
    driver.wake.notify_one();
    tracing::info!(digest = %planned.digest.short(), "an operator has changed the declaration");
    Ok(planned)
}

/// The leader's answer to another node.
pub(super) async fn answer<R: Runtime>(driver: &RoleDriver<R>, body: &Bytes) -> Bytes {
    forwarding::respond(body, |request| decide(driver, request)).await
}

impl<R: Runtime> NodeAdmin<R> {
    pub(super) async fn ask_to_declare(&self, request: DeclarationRequest) -> Result<PlannedDeclaration, AdminError> {
        // That is known without a leader.
        if let Some(refusal) = closed(&self.driver) {
            return Err(refusal.into());
        }
        let answer: DeclarationAnswer = match self.ask_other_leader(DECLARE, forwarding::encode(&request)?).await? {
            Some(answer) => answer,
            None => decide(&self.driver, request).await,
        };
        answer.map_err(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::declaration::check;

    use super::*;

    fn change(backend: &str, from: &str, to: &str) -> Result<(), String> {
        let [from, to] = [from, to].map(|face| {
            let text = format!(
                "apiVersion: revoada.dev/v1\nkind: Cluster\nname: lab\nstrategy: {{consensus: {{size: 1}}}}\n\
                 face: {{kind: {face}}}\ntopology: {{kind: solo}}\nbackend: {{kind: {backend}}}\n"
            );
            check(text.as_bytes(), None).unwrap().into_result().unwrap()
        });
        compare(&from, &to, 1, |_| true)
            .map(drop)
            .map_err(|refusal| refusal.why)
    }

    #[test]
    fn the_nomad_api_is_switched_on_only_over_openraft_and_off_only_where_it_never_ran() {
        assert_eq!(change("openraft", "pure-raft", "nomad"), Ok(()));
        let refusal = change("memory", "pure-raft", "nomad").unwrap_err();
        assert!(refusal.ends_with("needs the backend openraft, not memory"), "{refusal}");
        assert_eq!(change("memory", "nomad", "pure-raft"), Ok(()));
        let refusal = change("openraft", "nomad", "pure-raft").unwrap_err();
        assert!(refusal.contains("face.kind: nomad → pure-raft"), "{refusal}");
    }
}
