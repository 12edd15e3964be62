//! Variables.
//!
//! A template can put a variable into a command or a file of its task. So a variable that a job with host options reads is as
//! powerful as that job, and its writer needs the same permission.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::StatusCode;
use revoada_core::access::AccessVerb;
use revoada_core::error::ErrorKind;
use revoada_scheduler::{JobRecord, JobSpec, JobVariable, JobVersion, NamespacedName, WorkCommand, WorkState};
use serde_json::Value;

use super::listing::by_name;
use super::render::with_indexes;
use crate::call::{AuditedChange, NomadAnswer, NomadCall, empty_response, with_index};
use crate::json::{merged, strings_of};
use crate::permission::NomadPermission;
use crate::read::ReadView;
use crate::refusal::NomadRefusal;

/// The path that every job of a namespace reads, and below which each job has its own.
const JOBS_PATH: &str = "nomad/jobs";
pub(crate) const AUDITED_KIND: &str = "NomadVariable";

fn render_metadata(variable: &JobVariable) -> Value {
    let fields = object! {
        Namespace: &*variable.key.namespace, Path: &*variable.key.name, CreateTime: variable.create_ns,
        ModifyTime: variable.modify_ns,
    };
    with_indexes(fields, variable.indexes)
}

fn render(variable: &JobVariable) -> Value {
    let items = object! { Items: strings_of(&variable.items) };
    merged(render_metadata(variable), items)
}

/// Returns the variables that a list shows.
pub(crate) fn visible<'a>(view: &'a ReadView) -> impl Iterator<Item = &'a JobVariable> {
    let may_list = |namespace| NomadPermission::on_variable(AccessVerb::List, namespace, "").is_granted(&view.standing);
    let all = view.state.all::<JobVariable>().map(AsRef::as_ref);
    all.filter(move |one: &&'a JobVariable| view.query.covers(&one.key.namespace) && may_list(&one.key.namespace))
}

pub(crate) fn list(view: &ReadView) -> NomadAnswer {
    let variables = visible(view).filter(|one| one.key.name.starts_with(view.query.prefix()));
    let variables = variables.map(|one| (by_name(&one.key), one));
    view.list(variables.collect(), &|one, _| render_metadata(one))
}

pub(crate) fn get(view: &ReadView) -> NomadAnswer {
    let variable = view.state.get::<JobVariable>(&view.key());
    view.json(&render(variable.ok_or(NomadRefusal::not_found("variable not found"))?))
}

fn reads(job: &JobSpec, path: &str) -> bool {
    let is_own = |id: &String| {
        let below = path.strip_prefix(JOBS_PATH).and_then(|rest| rest.strip_prefix('/'));
        let rest = below.and_then(|rest| rest.strip_prefix(id.as_str()));
        !id.is_empty() && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let mut tasks = job.task_groups.iter().flat_map(|group| &group.tasks);
    (path == JOBS_PATH || is_own(&job.id) || is_own(&job.parent_id)) && tasks.any(|task| !task.templates.is_empty())
}

/// Returns the numbers of the versions that run, or may start without a new submission.
fn live_versions(state: &WorkState, job: &JobRecord) -> BTreeSet<u64> {
    let allocations = state.allocations_of_job(&job.key);
    let running = allocations.filter(|one| !one.state.status.is_terminal());
    let mut numbers: BTreeSet<u64> = running.map(|one| one.job_version).collect();
    if state.newest_version(&job.key).is_some_and(|newest| !newest.stop) {
        let stable = state
            .versions_of(&job.key)
            .rfind(|version| version.stable && !version.stop);
        numbers.extend(stable.map(|version| version.version).into_iter().chain([job.version]));
    }
    numbers
}

/// A job that reads a variable and reaches the host.
#[derive(Debug)]
pub struct PrivilegedReader {
    /// The job.
    pub job: NamespacedName,
    /// Its options that reach the host.
    pub options: Vec<String>,
}

/// Returns a job with host options that reads the variable.
pub fn reader_with_host_options(state: &WorkState, variable: &NamespacedName) -> Option<PrivilegedReader> {
    if !variable.name.starts_with(JOBS_PATH) {
        return None;
    }
    let jobs = state.range::<JobRecord>(NamespacedName::new(&variable.namespace, "")..);
    let mut jobs = jobs.take_while(|job| job.key.namespace == variable.namespace);
    jobs.find_map(|job| {
        let versions = live_versions(state, job).into_iter();
        let versions = versions.filter_map(|number| state.get::<JobVersion>(&(job.key.clone(), number)));
        let readers = versions.filter(|version| reads(&version.job, &variable.name));
        let mut options = readers.map(|version| revoada_jobspec::host_options(&version.job));
        let options = options.find(|options| !options.is_empty())?;
        Some(PrivilegedReader {
            job: job.key.clone(),
            options,
        })
    })
}

/// Writes a variable, or deletes it if there is no body.
pub(crate) async fn change(call: &mut NomadCall, body: Option<Body>, path: &str) -> NomadAnswer {
    let key = call.key_to_change(path)?;
    let asked_index = call.query.number("cas")?;
    let present_index = call.committed().get::<JobVariable>(&key).map(|one| one.indexes.modify);
    let verb = match (&body, asked_index.or(present_index)) {
        (None, _) => AccessVerb::Delete,
        (Some(_), None | Some(0)) => AccessVerb::Create,
        (Some(_), Some(_)) => AccessVerb::Update,
    };
    let needed = |verb| NomadPermission::on_variable(verb, &key.namespace, path);
    let change = AuditedChange::of_data(verb.name(), AUDITED_KIND, &key);
    let standing = call.authorize(change, needed(verb)).await?;
    let may = |verb| needed(verb).is_granted(&standing);
    let items = match body {
        Some(body) => Some(call.fields(body).await?.text_map("Items")?),
        None => None,
    };
    let command = match items.clone() {
        Some(items) => WorkCommand::PutVariable {
            key: key.clone(),
            items,
            // A caller who may only create, or only update, must not do the other.
            check_index: match may(AccessVerb::Create) && may(AccessVerb::Update) {
                true => asked_index,
                false => asked_index.or(present_index).or(Some(0)),
            },
        },
        None => WorkCommand::DeleteVariable {
            key: key.clone(),
            check_index: asked_index,
        },
    };

    let outcome = call.execute(command).await;
    let state = call.committed();
    let stored = state.get::<JobVariable>(&key).map(|one| JobVariable::clone(one));
    let mut variable = stored.unwrap_or_default();
    variable.key = key.clone();
    match (outcome, items) {
        (Ok(outcome), None) => Ok(empty_response(StatusCode::NO_CONTENT, outcome.index)),
        (Ok(outcome), Some(items)) => {
            // Somebody else may have written since: the caller gets its own items and index.
            variable.items = items;
            variable.indexes.modify = variable.indexes.modify.min(outcome.index);
            Ok(with_index(call.json(&render(&variable)), outcome.index))
        }
        (Err(refusal), _) if refusal.kind == ErrorKind::Conflict => {
            let shown = if may(AccessVerb::Get) { render } else { render_metadata };
            let conflict = NomadRefusal::new(StatusCode::CONFLICT, ErrorKind::Conflict, shown(&variable));
            Ok(with_index(conflict.into_response(), state.index()))
        }
        (Err(refusal), _) => Err(refusal.invalid_as_bad_request()),
    }
}
