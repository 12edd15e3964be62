//! Searches by prefix, with which `nomad status` and completions find ids, and fuzzy searches in names.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use revoada_core::access::AccessVerb;
use revoada_core::access::cluster_resource::NODES;
use revoada_scheduler::{Allocation, JobDeployment, JobEvaluation, JobRecord, JobSpec, WorkId, WorkNode};
use serde_json::Value;

use super::{namespaces, nodes, variables};
use crate::call::{NomadAnswer, NomadCall};
use crate::json::{null_if_empty, object_of};
use crate::limits::{FUZZY_MATCHES_MAX, PREFIX_MATCHES_MAX};
use crate::permission::NomadPermission;
use crate::read::{ReadView, with_read_headers};
use crate::refusal::NomadRefusal;
use crate::shown::ShownVersion;

const CONTEXTS: [&str; 11] = [
    "allocs",
    "deployment",
    "evals",
    "jobs",
    "namespaces",
    "node_pools",
    "nodes",
    "plugins",
    "scaling_policy",
    "vars",
    "volumes",
];

/// The matches of each context, with one more than is shown if there are more.
type MatchesByContext = BTreeMap<&'static str, Vec<Value>>;

pub(crate) async fn search(call: &mut NomadCall, body: Body, is_fuzzy: bool) -> NomadAnswer {
    let mut fields = call.fields(body).await?;
    let context = fields.text("Context")?;
    let is_asked = |name: &&str| ["", "all", name].contains(&&*context);
    let contexts: Vec<&'static str> = CONTEXTS.into_iter().filter(is_asked).collect();
    if contexts.is_empty() {
        return Err(NomadRefusal::bad_request(format_args!(
            "context must be one of {} or 'all' for all contexts; got {context:?}",
            CONTEXTS.join(", ")
        )));
    }
    let text = fields.text(if is_fuzzy { "Text" } else { "Prefix" })?;
    if is_fuzzy && text.chars().count() < 2 {
        return Err(NomadRefusal::bad_request(
            "fuzzy search query must be at least 2 characters",
        ));
    }
    let view = ReadView {
        standing: call.require_all(&[]).await?,
        state: call.newest().await?,
        query: call.query.clone(),
        name: text,
        cluster: Arc::clone(&call.server.cluster),
        called_node: None,
    };
    let index = view.state.index();
    let search = move || match is_fuzzy {
        true => answer(&view, fuzzy_matches(&view, &contexts), FUZZY_MATCHES_MAX),
        false => {
            let matches = contexts.iter().map(|name| (*name, prefix_matches(&view, name)));
            answer(&view, matches.collect(), PREFIX_MATCHES_MAX)
        }
    };
    Ok(with_read_headers(call.server.offload(Box::new(search)).await?, index))
}

fn answer(view: &ReadView, matches: MatchesByContext, count_max: usize) -> NomadAnswer {
    let truncations = matches
        .iter()
        .map(|(name, all)| (*name, (all.len() > count_max).into()));
    let truncations = object_of(truncations.collect());
    let shown = |(name, all): (_, Vec<Value>)| (name, null_if_empty(all.into_iter().take(count_max).collect()));
    let matches = object_of(matches.into_iter().map(shown).collect());
    view.json(&object! { Matches: matches, Truncations: truncations, Index: view.state.index() })
}

fn may_read_nodes(view: &ReadView) -> bool {
    NomadPermission::on_cluster(AccessVerb::Get, NODES).is_granted(&view.standing)
}

fn prefix_matches(view: &ReadView, context: &str) -> Vec<Value> {
    let (state, prefix) = (&view.state, view.name.as_str());
    let names = |names: &mut dyn Iterator<Item = &str>| {
        let matching = names.filter(|name| name.starts_with(prefix));
        matching.take(PREFIX_MATCHES_MAX + 1).map(Value::from).collect()
    };
    let ids = |ids: &mut dyn Iterator<Item = Option<WorkId>>| {
        let visible = ids.flatten().take(PREFIX_MATCHES_MAX + 1);
        visible.map(|id| id.to_string().into()).collect()
    };
    let listed = |job, id| view.lists(job).then_some(id);
    match (context, WorkId::with_prefix(prefix)) {
        ("jobs", _) => {
            let jobs = state.all::<JobRecord>().filter(|job| view.lists(&job.key));
            names(&mut jobs.map(|job| &*job.key.name))
        }
        ("namespaces", _) => names(&mut namespaces::visible(view).map(|one| &*one.name)),
        ("vars", _) => names(&mut variables::visible(view).map(|one| &*one.key.name)),
        ("node_pools", _) if may_read_nodes(view) => names(&mut nodes::pool_names(state).into_iter()),
        ("nodes", Some(range)) if may_read_nodes(view) => {
            ids(&mut state.range::<WorkNode>(range).map(|node| Some(node.id)))
        }
        ("allocs", Some(range)) => ids(&mut state.range::<Allocation>(range).map(|one| listed(&one.job, one.id))),
        ("evals", Some(range)) => ids(&mut state.range::<JobEvaluation>(range).map(|one| listed(&one.job, one.id))),
        ("deployment", Some(range)) => {
            ids(&mut state.range::<JobDeployment>(range).map(|one| listed(&one.job, one.id)))
        }
        _ => Vec::new(),
    }
}

/// Collects the names that contain a text, in any case.
struct FuzzySearch {
    text: String,
    matches: MatchesByContext,
}

impl FuzzySearch {
    fn offer(&mut self, context: &'static str, name: &str, scope: &[&str]) {
        if name.to_lowercase().contains(&self.text) {
            let matches = self.matches.entry(context).or_default();
            if matches.len() <= FUZZY_MATCHES_MAX {
                matches.push(object! { ID: name, Scope: null_if_empty(scope.into()) });
            }
        }
    }

    fn offer_job(&mut self, job: &JobSpec) {
        self.offer("jobs", &job.name, &[&job.namespace, &job.id]);
        for group in &job.task_groups {
            self.offer("groups", &group.name, &[&job.namespace, &job.id]);
            let scope = [&*job.namespace, &job.id, &group.name];
            for service in &group.services {
                self.offer("services", &service.name, &scope);
            }
            for task in &group.tasks {
                self.offer("tasks", &task.name, &scope);
                let scope = [&*job.namespace, &job.id, &group.name, &task.name];
                for service in &task.services {
                    self.offer("services", &service.name, &scope);
                }
                for (context, option) in [("images", "image"), ("commands", "command")] {
                    let value = task.config.get(option).and_then(Value::as_str);
                    self.offer(context, value.unwrap_or_default(), &scope);
                }
            }
        }
    }
}

fn fuzzy_matches(view: &ReadView, contexts: &[&'static str]) -> MatchesByContext {
    let state = &view.state;
    let mut search = FuzzySearch {
        text: view.name.to_lowercase(),
        matches: MatchesByContext::new(),
    };
    for &context in contexts {
        match context {
            "jobs" => (state.all::<JobRecord>().filter(|job| view.lists(&job.key)))
                .filter_map(|job| state.newest_version(&job.key))
                .for_each(|version| search.offer_job(&ShownVersion::new(&view.standing, version).job)),
            "allocs" => (state.all::<Allocation>().filter(|one| view.lists(&one.job)))
                .for_each(|one| search.offer(context, &one.name(), &[&one.job.namespace, &one.id.to_string()])),
            "nodes" if may_read_nodes(view) => {
                (state.all::<WorkNode>()).for_each(|node| search.offer(context, &node.name, &[&node.id.to_string()]));
            }
            "node_pools" if may_read_nodes(view) => {
                (nodes::pool_names(state).iter()).for_each(|name| search.offer(context, name, &[]));
            }
            "namespaces" => namespaces::visible(view).for_each(|one| search.offer(context, &one.name, &[])),
            "vars" => variables::visible(view)
                .for_each(|one| search.offer(context, &one.key.name, &[&one.key.namespace, &one.key.name])),
            // These have no names, so their ids are matched by prefix.
            "evals" | "deployment" => {
                let ids = prefix_matches(view, context).into_iter();
                search
                    .matches
                    .insert(context, ids.map(|id| object! { ID: id }).collect());
            }
            _ => {}
        }
    }
    search.matches
}
