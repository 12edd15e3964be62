//! Nodes and their pools.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use revoada_core::access::AccessVerb;
use revoada_core::access::cluster_resource::NODES;
use revoada_scheduler::{JobRecord, NodeDrain, WorkCommand, WorkId, WorkNode, WorkState};
use serde_json::Value;
use serde_json::Value::Null;

use super::listing::{ItemForm, by_age, by_name};
use super::render;
use crate::call::{AuditedChange, NomadAnswer, NomadCall, parse_id};
use crate::json::{RequestFields, null_if_empty, strings_of};
use crate::permission::NomadPermission;
use crate::read::{ReadView, record_in};
use crate::refusal::NomadRefusal;

/// The pool that has every node.
const ALL_POOL: &str = "all";
const DEFAULT_POOL: &str = "default";

/// A change of a node.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WorkNodeAction {
    Drain,
    SetEligibility,
    Evaluate,
    Purge,
    ReportDead,
}

impl WorkNodeAction {
    /// Reads its segment of a path.
    pub fn parse(segment: &str) -> Option<Self> {
        Some(match segment {
            "drain" => Self::Drain,
            "eligibility" => Self::SetEligibility,
            "evaluate" => Self::Evaluate,
            "purge" => Self::Purge,
            "dead" => Self::ReportDead,
            _ => return None,
        })
    }
}

fn list_of(view: &ReadView, nodes: &mut dyn Iterator<Item = &Arc<WorkNode>>) -> NomadAnswer {
    let (with_resources, with_os) = (view.query.flag("resources")?, view.query.flag("os")?);
    let nodes = nodes.map(|node| (node.id.to_string(), node));
    view.list(nodes.collect(), &|node, form| match form {
        ItemForm::Listed => render::node_stub(node, with_resources, with_os),
        ItemForm::Whole => render::node(node),
    })
}

pub(crate) fn list(view: &ReadView) -> NomadAnswer {
    list_of(view, &mut view.state.range::<WorkNode>(view.query.id_prefix()?))
}

pub(crate) fn get(view: &ReadView) -> NomadAnswer {
    view.json(&render::node(view.record("node")?))
}

pub(crate) fn allocations(view: &ReadView) -> NomadAnswer {
    let all = view.state.allocations_of_node(parse_id("node", &view.name)?);
    let visible = all.filter(|one| view.may_list_jobs(&one.job.namespace));
    let visible = visible.map(|one| (by_age(one.indexes, one.id), one));
    view.list(visible.collect(), &|one, _| {
        render::allocation(&view.state, one, Some(&view.standing))
    })
}

/// Returns the node that the parameter `node_id` names, or else the one that the client called.
pub(crate) fn addressed<'a>(
    state: &'a WorkState,
    named: Option<&str>,
    called: Option<WorkId>,
) -> Result<&'a Arc<WorkNode>, NomadRefusal> {
    match (named, called) {
        (Some(id), _) => record_in(state, "node", id),
        (None, Some(id)) => record_in(state, "node", &id.to_string()),
        (None, None) => Err(NomadRefusal::bad_request("No local Node and node_id not provided")),
    }
}

pub(crate) fn metadata(view: &ReadView) -> NomadAnswer {
    let node = addressed(&view.state, view.query.get("node_id"), view.called_node)?;
    let meta = strings_of(&node.fingerprint.meta);
    view.json(&object! { Meta: meta.clone(), Dynamic: object! {}, Static: meta })
}

/// Returns the pools. One exists as long as a node names it.
pub(crate) fn pool_names(state: &WorkState) -> BTreeSet<&str> {
    let named = state.all::<WorkNode>().map(|node| node.fingerprint.pool.as_str());
    let named = named.filter(|name| !name.is_empty());
    named.chain([ALL_POOL, DEFAULT_POOL]).collect()
}

pub(crate) fn has_pool(state: &WorkState, name: &str) -> bool {
    [ALL_POOL, DEFAULT_POOL].contains(&name) || state.all::<WorkNode>().any(|node| node.fingerprint.pool == name)
}

fn render_pool(name: &str) -> Value {
    let description = match name {
        ALL_POOL => "Node pool with all nodes in the cluster.",
        DEFAULT_POOL => "Default node pool.",
        _ => "",
    };
    object! {
        Name: name, Description: description, Meta: Null, SchedulerConfiguration: Null, CreateIndex: 1, ModifyIndex: 1,
    }
}

pub(crate) fn pools(view: &ReadView) -> NomadAnswer {
    let names = pool_names(&view.state).into_iter();
    let names = names.filter(|name| name.starts_with(view.query.prefix()));
    let names = names.map(|name| (name.to_owned(), name));
    view.list(names.collect(), &|name, _| render_pool(name))
}

fn named_pool(view: &ReadView) -> Result<&str, NomadRefusal> {
    let pool = pool_names(&view.state).take(&*view.name);
    pool.ok_or_else(|| NomadRefusal::not_found("node pool not found"))
}

pub(crate) fn pool(view: &ReadView) -> NomadAnswer {
    view.json(&render_pool(named_pool(view)?))
}

pub(crate) fn pool_nodes(view: &ReadView) -> NomadAnswer {
    let pool = named_pool(view)?;
    let is_in_pool = |node: &&Arc<WorkNode>| pool == ALL_POOL || node.fingerprint.pool == pool;
    list_of(view, &mut view.state.all::<WorkNode>().filter(is_in_pool))
}

pub(crate) fn pool_jobs(view: &ReadView) -> NomadAnswer {
    let jobs = view.state.all::<JobRecord>().filter(|job| view.lists(&job.key));
    let jobs = jobs.filter_map(|job| Some((by_name(&job.key), (job, view.state.newest_version(&job.key)?))));
    let jobs = jobs.filter(|(_, (_, version))| version.job.node_pool == view.name);
    view.list(jobs.collect(), &|(job, version), _| {
        render::job_stub(job, version, false)
    })
}

/// Answers with the ids of the nodes that Nomad's API has drained or made ineligible, by name.
pub(crate) fn drained(view: &ReadView) -> NomadAnswer {
    let is_drained = |node: &&Arc<WorkNode>| node.ineligible && !node.cordoned && !node.purged;
    let drained = view.state.all::<WorkNode>().filter(is_drained);
    let ids = drained.map(|node| (node.name.clone(), node.id.to_string().into()));
    view.json(&Value::Object(ids.collect()))
}

fn drain_command(node: WorkId, fields: &mut RequestFields) -> Result<WorkCommand, NomadRefusal> {
    let drain = match fields.object("DrainSpec")? {
        Some(mut spec) => Some(NodeDrain {
            deadline_ns: spec.signed_number("Deadline")?.unwrap_or(0),
            ignore_system_jobs: spec.flag("IgnoreSystemJobs")?,
            started_ns: 0,
            pause_ns: crate::limits::DRAIN_PAUSE.as_nanos() as u64,
        }),
        None => None,
    };
    Ok(WorkCommand::Drain {
        node,
        drain,
        mark_eligible: fields.flag("MarkEligible")?,
    })
}

fn eligibility_command(node: WorkId, fields: &mut RequestFields) -> Result<WorkCommand, NomadRefusal> {
    let eligible = match &*fields.text("Eligibility")? {
        "eligible" => true,
        "ineligible" => false,
        other => {
            return Err(NomadRefusal::bad_request(format_args!(
                "invalid scheduling eligibility {other:?}: it is \"eligible\" or \"ineligible\""
            )));
        }
    };
    Ok(WorkCommand::SetEligible { node, eligible })
}

pub(crate) async fn change(call: &mut NomadCall, body: Body, id: &str, action: WorkNodeAction) -> NomadAnswer {
    let (verb, access) = match action {
        WorkNodeAction::Drain => ("drain", AccessVerb::Update),
        WorkNodeAction::SetEligibility => ("set-eligibility", AccessVerb::Update),
        WorkNodeAction::Evaluate => ("evaluate", AccessVerb::Update),
        WorkNodeAction::Purge => ("purge", AccessVerb::Delete),
        WorkNodeAction::ReportDead => ("report-dead", AccessVerb::Delete),
    };
    let found = record_in::<WorkNode>(&*call.newest().await?, "node", id).cloned();
    let name = found.as_ref().map_or(id, |node| &node.name);
    let change = AuditedChange::of_cluster(verb, &format!("Node {name}"));
    let needed = NomadPermission::on_cluster(access, NODES);
    call.authorize(change, needed).await?;
    let (node, mut fields) = (found?.id, call.fields(body).await?);
    let cluster = call.cluster();
    let change = match action {
        WorkNodeAction::Drain => cluster.execute(drain_command(node, &mut fields)?),
        WorkNodeAction::SetEligibility => cluster.execute(eligibility_command(node, &mut fields)?),
        WorkNodeAction::Evaluate => cluster.execute(WorkCommand::EvaluateNode(node)),
        WorkNodeAction::Purge => cluster.execute(WorkCommand::PurgeNode(node)),
        WorkNodeAction::ReportDead => cluster.report_dead(node),
    };
    let outcome = call.recorded(change).await?;
    let fields = object! {
        EvalIDs: null_if_empty(outcome.evaluations.iter().map(ToString::to_string).collect()),
        EvalCreateIndex: if outcome.evaluations.is_empty() { 0 } else { outcome.index },
        NodeModifyIndex: outcome.index,
    };
    call.written(&outcome, fields)
}
