//! `up` on an existing cluster with other arguments: changes the number of its nodes, and its declaration.
//!
//! Nodes join before they are declared to vote, and leave after they no longer do, so the cluster never has fewer voters
//! than before or afterwards. Each step can be interrupted: the same command continues.

use std::collections::BTreeSet;
use std::time::Duration;

use revoada::node::joining::{JoinProgress, JoiningMachine, join_cluster};
use revoada_core::TransitionKind;
use revoada_core::declaration::{ClusterDeclaration, FaceKind, prescribed_for};
use revoada_core::error::ErrorKind;
use revoada_core::policy::PlannedNodes;
use revoada_core::roles::MemberLiveness;
use revoada_mesh::identity::load_or_create;
use revoada_net::random::random_bytes;
use revoada_store::admin::ClusterStatus;
use revoada_store::admin::declaring::{DeclarationRequest, PlannedDeclaration};
use revoada_store::admin::departure::Departure;
use revoada_store::admin::joining::JoinPermitRequest;
use revoada_system::durable_file::{self, FileReaders};
use tokio::time::Instant;

use super::up::{SHAPES, UpArguments, face_named};
use crate::commands::access::api_token;
use crate::commands::cluster::{declaration_file, declare, role_request};
use crate::confirm::confirm;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::local::process::LocalNodeProcess;
use crate::local::trial::folder::LocalClusterFolder;
use crate::local::trial::record::{LocalClusterRecord, NodeEntry};
use crate::local::trial::start::SpawnedNode;
use crate::local::trial::{jobs, members, start};
use crate::output::note;

/// Time limit for the cluster to follow one step: a node whose role has just changed may have to wait for a minute.
const STEP_LIMIT: Duration = Duration::from_secs(180);
/// Time limit for a removed node to exit by itself.
const EXIT_LIMIT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// A cluster on this machine that `up` changes.
pub struct ReshapedCluster<'a> {
    pub context: &'a CommandContext,
    pub folder: &'a LocalClusterFolder,
    pub record: &'a mut LocalClusterRecord,
    /// The processes that this command has started.
    pub children: &'a mut Vec<SpawnedNode>,
}

/// The requested changes.
struct RequestedChange {
    /// The request with which the cluster has planned them.
    request: DeclarationRequest,
    /// The next declaration, if it differs from the one in force.
    next: Option<ClusterDeclaration>,
    /// The steps that the cluster will take, and the nodes to remove.
    planned: PlannedDeclaration,
}

impl ReshapedCluster<'_> {
    /// Changes what the arguments name. Returns true if anything was changed.
    pub async fn change(&mut self, arguments: &UpArguments, status: &ClusterStatus) -> Result<bool, CliError> {
        self.retire_removed(status).await?;
        let interrupted: Vec<NodeEntry> = self
            .record
            .nodes
            .iter()
            .filter(|node| members::is_joining(self.folder, &node.name))
            .cloned()
            .collect();
        for node in &interrupted {
            self.join(node).await?;
        }
        self.renew_token().await?;
        let Some(change) = self.requested(arguments).await? else {
            return Ok(!interrupted.is_empty());
        };
        note(describe(&change).trim_end());
        let what = format!("this changes the running cluster {}", self.record.name);
        confirm(&what, arguments.yes).await?;
        let RequestedChange {
            mut request,
            next,
            planned,
        } = change;
        for name in std::mem::take(&mut request.nodes.added) {
            let node = members::add(self.folder, self.record, name)?;
            self.join(&node).await?;
        }
        if let Some(next) = next {
            self.declare(next, request.replacing(planned.replaces)).await?;
        }
        if !planned.removed.is_empty() {
            self.remove(&planned.removed).await?;
        }
        Ok(true)
    }

    /// Stops the nodes that were removed while they were down, and deletes them from the record. They missed their
    /// removal, so `up` has started them.
    async fn retire_removed(&mut self, status: &ClusterStatus) -> Result<(), CliError> {
        let is_absent = |node: &&NodeEntry| status.nodes.iter().all(|seen| seen.id != node.id);
        let mut absent: Vec<&NodeEntry> = self.record.nodes.iter().filter(is_absent).collect();
        if absent.is_empty() {
            return Ok(());
        }
        // Other absent nodes are still joining.
        let mut removals = self.context.call(async |client| client.history().await).await?.items;
        removals.retain(|item| item.transition == TransitionKind::Evict);
        absent.retain(|node| removals.iter().any(|item| item.id == node.id));
        let names: Vec<String> = absent.iter().map(|node| node.name.clone()).collect();
        self.retire(&names).await?;
        if !names.is_empty() && !self.context.out.is_json() {
            note(format!(
                "the cluster has removed {}; `up --nodes N` adds nodes",
                names.join(", ")
            ));
        }
        Ok(())
    }

    /// Stops removed nodes and their tasks, and takes them out of the record.
    async fn retire(&mut self, names: &[String]) -> Result<(), CliError> {
        if names.is_empty() {
            return Ok(());
        }
        let borrowed: Vec<&str> = names.iter().map(String::as_str).collect();
        start::stop(self.folder, &borrowed).await?;
        jobs::stop_tasks(self.folder, &borrowed).await?;
        self.children.retain(|spawned| !names.contains(&spawned.name));
        members::retire(self.folder, self.record, names)
    }

    /// Compares the arguments with the running cluster. Returns none if it is so already.
    async fn requested(&mut self, arguments: &UpArguments) -> Result<Option<RequestedChange>, CliError> {
        let asks_for_jobs = arguments.api.as_deref() == Some(FaceKind::Nomad.name());
        if arguments.nodes.is_none()
            && arguments.topology.is_none()
            && arguments.declaration.is_none()
            && !asks_for_jobs
        {
            return Ok(None);
        }
        let status = self.status().await?;
        let names: Vec<String> = self.record.nodes.iter().map(|node| node.name.clone()).collect();
        let is_gone = |name: &String| {
            status.nodes.iter().all(|node| node.name != *name) && LocalNodeProcess::find(self.folder, name).is_none()
        };
        members::retire(
            self.folder,
            self.record,
            &names.into_iter().filter(is_gone).collect::<Vec<_>>(),
        )?;
        let present = self.record.nodes.len();
        let wanted = arguments.nodes.map_or(present, usize::from);
        let taken: BTreeSet<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
        let is_free = |name: &String| !taken.contains(name.as_str()) && !self.folder.node(name).exists();
        let names = (1..).map(|number| format!("node-{number}")).filter(is_free);
        let mut added: Vec<String> = names.take(wanted.saturating_sub(present)).collect();
        let surplus = present.saturating_sub(wanted);
        let in_force = declare::in_force(self.context).await?;
        let next = next_declaration(&in_force, arguments, wanted)?.filter(|next| next.digest() != in_force.digest());
        let declared = next.as_ref().unwrap_or(&in_force);
        if let Some(what) = revoada::node::unserved(declared, wanted) {
            return Err(CliError::new(ErrorKind::Unsupported, what).hint(
                "a cluster keeps its backend: create another one with openraft, and copy the resources with `revoada \
                 migrate`",
            ));
        }
        let least = declared.topology().nodes_min();
        if wanted < least.min(present) {
            let message = format!("{} needs at least {least} nodes, not {wanted}", declared.id());
            return Err(CliError::invalid(message).hint(SHAPES));
        }
        if added.is_empty() && surplus == 0 && next.is_none() {
            return Ok(None);
        }
        // As in a new cluster, a witness of another name is the last node.
        let witness = declared.witness().map(str::to_owned);
        if let Some(witness) = witness.filter(|name| is_free(name) && !added.contains(name))
            && let Some(last) = added.last_mut()
        {
            *last = witness;
        }
        let nodes = self.record.nodes.iter().rev().map(|node| node.name.clone());
        let removable = nodes.filter(|name| Some(name.as_str()) != declared.witness());
        let mut request = DeclarationRequest::dry_run(declared);
        request.nodes = PlannedNodes {
            added,
            surplus,
            removable: removable.collect(),
        };
        let planned = declare::compare(self.context, &request).await?;
        Ok(Some(RequestedChange { request, next, planned }))
    }

    /// Lets a node join that is in the record, and starts it.
    async fn join(&mut self, node: &NodeEntry) -> Result<(), CliError> {
        let permit = JoinPermitRequest {
            key: node.id,
            name: Some(node.name.clone()),
            zone: None,
            rack: None,
            replace: None,
            ttl_ms: None,
            uses: None,
            from: Vec::new(),
        };
        // The cluster refuses a permit for a member, which an interrupted attempt may have made of this node.
        if self.status().await?.nodes.iter().all(|seen| seen.id != node.id) {
            self.context
                .call(async |client| client.permit_join(&permit).await)
                .await?;
        }
        let key = load_or_create(&self.folder.node(&node.name).join("node.key"), random_bytes)
            .map_err(|error| CliError::because(ErrorKind::Invalid, "the key of a node cannot be used", &error))?;
        let others = self.record.nodes.iter().filter(|other| other.name != node.name);
        let machine = JoiningMachine {
            key,
            listen: node.mesh,
            advertise: None,
            zone: None,
            rack: None,
            clock_ms: revoada::system::clock(),
            token: None,
            contacts: others.map(|other| other.mesh).collect(),
        };
        let joined = join_cluster(&machine, |_: JoinProgress| {}).await.map_err(|error| {
            CliError::because(ErrorKind::Unavailable, format!("{} cannot join", node.name), &error)
                .hint("run the same command again to continue")
        })?;
        members::store(self.folder, node, &joined)?;
        let child = start::start(self.folder, self.record, node)?;
        self.children.push(SpawnedNode {
            name: node.name.clone(),
            child,
        });
        self.until(&format!("{} has joined but is not alive yet", node.name), |status| {
            let seen = status.nodes.iter().find(|seen| seen.name == node.name);
            seen.is_some_and(|seen| seen.membership == MemberLiveness::Alive)
        })
        .await?;
        note(format!("{} has joined", node.name));
        Ok(())
    }

    async fn declare(&mut self, next: ClusterDeclaration, request: DeclarationRequest) -> Result<(), CliError> {
        self.context
            .call(async |client| client.change_declaration(&request).await)
            .await?;
        self.until("not all declared voters have been promoted yet", |status| {
            let redundancy = &status.cluster.redundancy;
            redundancy.voters == redundancy.voters_declared && redundancy.voters_caught_up == redundancy.voters_declared
        })
        .await?;
        next.topology().name().clone_into(&mut self.record.topology);
        self.record.declaration = next.digest();
        self.record.write(&self.folder.record())?;
        declare::until_restarted(self.context, &next, self.record.nodes.len()).await
    }

    async fn remove(&mut self, names: &[String]) -> Result<(), CliError> {
        // The removed nodes could read the token, so the cluster refuses it from now on.
        let marker = self.folder.stale_token();
        durable_file::write(&marker, b"", FileReaders::Owner)
            .map_err(|error| CliError::file(format!("cannot write {}", marker.display()), &error))?;
        for name in names {
            role_request::depart(self.context, name, Departure::Remove, false).await?;
        }
        self.until("the removed nodes are not replaced yet", |status| {
            status.nodes.iter().all(|seen| !names.contains(&seen.name))
        })
        .await?;
        for name in names {
            if let Some(process) = LocalNodeProcess::find(self.folder, name) {
                process.ended_within(EXIT_LIMIT).await;
            }
        }
        self.retire(names).await?;
        note(format!("removed {}", names.join(", ")));
        self.renew_token().await
    }

    /// Renews the token after a removal, which may have been interrupted.
    async fn renew_token(&self) -> Result<(), CliError> {
        let marker = self.folder.stale_token();
        if !marker.exists() {
            return Ok(());
        }
        api_token::renew(self.context, &self.folder.token()).await?;
        std::fs::remove_file(&marker)
            .map_err(|error| CliError::file(format!("cannot delete {}", marker.display()), &error))
    }

    async fn status(&self) -> Result<ClusterStatus, CliError> {
        self.context.call(async |client| client.status().await).await
    }

    /// Waits until the cluster reports something. `why` is the error if it takes too long.
    async fn until(&self, why: &str, is_done: impl Fn(&ClusterStatus) -> bool) -> Result<(), CliError> {
        let deadline = Instant::now() + STEP_LIMIT;
        while !self.status().await.is_ok_and(|status| is_done(&status)) {
            if Instant::now() >= deadline {
                return Err(CliError::new(ErrorKind::Unavailable, why)
                    .hint("`revoada status` shows what the cluster is waiting for; then run the same command again"));
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
}

/// Returns the declaration that the arguments name, if they name one.
fn next_declaration(
    in_force: &ClusterDeclaration,
    arguments: &UpArguments,
    nodes: usize,
) -> Result<Option<ClusterDeclaration>, CliError> {
    if let Some(file) = &arguments.declaration {
        return declare::declaration_of(file, in_force).map(Some);
    }
    let mut draft = in_force.draft();
    let topology = arguments.topology.as_ref();
    let topology = topology.filter(|topology| *topology != in_force.topology().name());
    if let Some(topology) = topology {
        let prescribed = prescribed_for(topology, nodes).map_err(|error| {
            CliError::because(error.kind(), "the cluster cannot have this topology", &error).hint(SHAPES)
        })?;
        draft.topology = prescribed.topology;
        draft.strategy.consensus.size = prescribed.strategy.consensus.size;
    }
    let face = arguments.api.as_deref().map(face_named).transpose()?;
    match face.filter(|face| face.kind() != in_force.face().kind()) {
        Some(face) => draft.face = face,
        None if topology.is_none() => return Ok(None),
        None => {}
    }
    declaration_file::validate(draft).map(Some)
}

fn describe(change: &RequestedChange) -> String {
    let mut text = String::new();
    for (what, nodes) in [
        ("add", &change.request.nodes.added),
        ("remove", &change.planned.removed),
    ] {
        if !nodes.is_empty() {
            text.push_str(&format!("nodes to {what}: {}\n", nodes.join(", ")));
        }
    }
    text + &declare::changes(&change.planned)
}
