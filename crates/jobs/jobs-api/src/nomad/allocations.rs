//! Allocations, the evaluations that place them, and the services that they offer.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use revoada_core::access::AccessVerb;
use revoada_scheduler::{Allocation, JobEvaluation, NamespaceService, WorkCommand};
use serde_json::Value;

use super::job_changes::evaluation_fields;
use super::listing::{ItemForm, by_age};
use super::render::{self, AllocationParts};
use crate::call::{AuditedChange, NomadAnswer, NomadCall, parse_id};
use crate::json::word_of;
use crate::permission::{JOBS, NomadPermission};
use crate::query::ALL_NAMESPACES;
use crate::read::{ReadView, record_in};
use crate::refusal::NomadRefusal;

/// Answers with the short form of allocations, Nomad's `AllocationListStub`.
pub(crate) fn list_of(view: &ReadView, allocations: &mut dyn Iterator<Item = &Arc<Allocation>>) -> NomadAnswer {
    let parts = AllocationParts {
        resources: view.query.flag_or("resources", AllocationParts::USUAL.resources)?,
        task_states: view.query.flag_or("task_states", AllocationParts::USUAL.task_states)?,
    };
    let allocations = allocations.map(|one| (by_age(one.indexes, one.id), one));
    view.list(allocations.collect(), &|one, form| match form {
        ItemForm::Listed => render::allocation_stub(&view.state, one, parts),
        ItemForm::Whole => render::allocation(&view.state, one, Some(&view.standing)),
    })
}

pub(crate) fn list(view: &ReadView) -> NomadAnswer {
    let allocations = view.state.range::<Allocation>(view.query.id_prefix()?);
    list_of(view, &mut allocations.filter(|one| view.lists(&one.job)))
}

pub(crate) fn get(view: &ReadView) -> NomadAnswer {
    view.json(&render::allocation(
        &view.state,
        view.record("alloc")?,
        Some(&view.standing),
    ))
}

pub(crate) async fn stop(call: &mut NomadCall, id: &str) -> NomadAnswer {
    let allocation = Arc::clone(record_in::<Allocation>(&*call.newest().await?, "alloc", id)?);
    let needed = NomadPermission::on_job(AccessVerb::Update, JOBS, &allocation.job);
    call.authorize(audited("stop", &allocation), needed).await?;
    let command = WorkCommand::StopAllocation {
        allocation: allocation.id,
        no_shutdown_delay: call.query.flag("no_shutdown_delay")?,
    };
    let outcome = call.execute(command).await?;
    call.written(&outcome, evaluation_fields(&outcome))
}

/// Names a change of an allocation by its job and the beginning of its id.
pub(crate) fn audited(verb: &'static str, allocation: &Allocation) -> AuditedChange {
    let mut key = allocation.job.clone();
    key.name = format!("{}/{}", key.name, allocation.id.short());
    AuditedChange::of_data(verb, "NomadAllocation", &key)
}

pub(crate) fn evaluations(view: &ReadView) -> NomadAnswer {
    let (job, status) = (view.query.get("job"), view.query.get("status"));
    let evaluations = view.state.range::<JobEvaluation>(view.query.id_prefix()?);
    let evaluations = evaluations
        .filter(|one| view.lists(&one.job) && job.is_none_or(|job| job == one.job.name))
        .filter(|one| status.is_none_or(|status| word_of(&one.status) == status))
        .map(|one| (by_age(one.indexes, one.id), one));
    view.list(evaluations.collect(), &|one, _| render::evaluation(one))
}

pub(crate) fn evaluation(view: &ReadView) -> NomadAnswer {
    let evaluation = view.record::<JobEvaluation>("eval")?;
    let mut fields = render::evaluation(evaluation);
    if view.query.flag("related")? {
        let is_related = |other: &&Arc<JobEvaluation>| {
            [evaluation.previous, evaluation.blocked].contains(&Some(other.id)) || other.previous == Some(evaluation.id)
        };
        let related = view.state.evaluations_of_job(&evaluation.job).filter(is_related);
        fields["RelatedEvals"] = related.map(|other| render::evaluation(other)).collect();
    }
    view.json(&fields)
}

pub(crate) fn of_evaluation(view: &ReadView) -> NomadAnswer {
    let evaluation = view.state.get::<JobEvaluation>(&parse_id("eval", &view.name)?);
    let mut allocations = evaluation.into_iter().flat_map(|evaluation| {
        let of_job = view.state.allocations_of_job(&evaluation.job);
        of_job.filter(|one| one.evaluation == evaluation.id)
    });
    list_of(view, &mut allocations)
}

fn offers(view: &ReadView, namespace: &str) -> Vec<NamespaceService> {
    view.state
        .services(Some(namespace).filter(|name| *name != ALL_NAMESPACES))
}

/// Answers with the services in a namespace that `is_wanted` selects.
pub(crate) fn list_services(
    view: &ReadView,
    namespace: &str,
    is_wanted: &dyn Fn(&NamespaceService) -> bool,
) -> NomadAnswer {
    let wanted = offers(view, namespace).into_iter().filter(is_wanted);
    let mut wanted: Vec<_> = wanted.map(|offer| (render::service_id(&offer), offer)).collect();
    if let Some(choice) = view.query.get("choose") {
        // Rendezvous hashing: a key keeps its instances for as long as they exist.
        let choice = choice.split_once('|');
        let choice = choice.and_then(|(count, key)| Some((count.parse().ok()?, key)));
        let (count, key) = choice.ok_or_else(|| NomadRefusal::bad_request("choose must be NUMBER|KEY"))?;
        wanted.sort_by_cached_key(|(id, _)| {
            let mut hasher = DefaultHasher::new();
            (key, id).hash(&mut hasher);
            hasher.finish()
        });
        wanted.truncate(count);
    }
    view.list(wanted, &|offer, _| {
        let allocation = view.state.get::<Allocation>(&offer.allocation);
        render::service(offer, allocation.map(|one| one.indexes).unwrap_or_default())
    })
}

pub(crate) fn services(view: &ReadView) -> NomadAnswer {
    let allocation = view.record::<Allocation>("alloc")?;
    list_services(view, &allocation.job.namespace, &|offer| {
        offer.allocation == allocation.id
    })
}

pub(crate) fn service(view: &ReadView) -> NomadAnswer {
    list_services(view, view.query.namespace(), &|offer| {
        offer.service.name == view.name && view.lists(&offer.job)
    })
}

pub(crate) fn service_names(view: &ReadView) -> NomadAnswer {
    let offers = offers(view, view.query.namespace());
    let mut namespaces = BTreeMap::<&str, BTreeMap<&str, BTreeSet<&str>>>::new();
    for offer in offers.iter().filter(|offer| view.lists(&offer.job)) {
        let services = namespaces.entry(&offer.job.namespace).or_default();
        let tags = services.entry(&offer.service.name).or_default();
        tags.extend(offer.service.tags.iter().map(String::as_str));
    }
    let service = |(name, tags): (&str, BTreeSet<&str>)| object! { ServiceName: name, Tags: Value::from_iter(tags) };
    let namespaces = namespaces.into_iter().map(|(namespace, services)| {
        object! { Namespace: namespace, Services: services.into_iter().map(service).collect::<Value>() }
    });
    view.json(&namespaces.collect())
}
