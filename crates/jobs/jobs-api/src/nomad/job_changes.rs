//! Changes of a job that exists.

use axum::body::Body;
use base64::Engine as _;
use revoada_core::access::AccessVerb;
use revoada_scheduler::{NamespacedName, RouteChecks, WorkCommand, WorkId, WorkNode, WorkOutcome, WorkState};
use serde_json::Value;

use crate::call::{AuditedChange, NomadAnswer, NomadCall};
use crate::json::{RequestFields, id_of, merged};
use crate::permission::{JOB_DISPATCH, JOB_SCALE, JOBS, NomadPermission};
use crate::refusal::NomadRefusal;

/// Returns `EvalID` and `EvalCreateIndex`.
pub(crate) fn evaluation_fields(outcome: &WorkOutcome) -> Value {
    let evaluation = outcome.evaluations.first().copied();
    object! { EvalID: id_of(evaluation), EvalCreateIndex: evaluation.map_or(0, |_| outcome.index) }
}

pub(crate) fn registration_fields(outcome: &WorkOutcome) -> Value {
    let more = object! { JobModifyIndex: outcome.job_modify_index, Warnings: "" };
    merged(evaluation_fields(outcome), more)
}

impl NomadCall {
    /// Checks that the caller may update a job of the request's namespace, and returns its key.
    async fn authorize_update(&mut self, verb: &'static str, id: &str) -> Result<NamespacedName, NomadRefusal> {
        let job = self.key_to_change(id)?;
        let needed = NomadPermission::on_job(AccessVerb::Update, JOBS, &job);
        self.authorize(AuditedChange::of_job(verb, &job), needed).await?;
        Ok(job)
    }

    /// Reads a body whose `JobID`, if it has one, has to be that of the path.
    async fn fields_about(&self, job: &NamespacedName, body: Body) -> Result<RequestFields, NomadRefusal> {
        let mut fields = self.fields(body).await?;
        match fields.text("JobID")? {
            id if id.is_empty() || id == job.name => Ok(fields),
            _ => Err(NomadRefusal::bad_request("Job ID does not match")),
        }
    }

    async fn execute_as_registration(&self, command: WorkCommand) -> NomadAnswer {
        let outcome = self.execute(command).await?;
        self.written(&outcome, registration_fields(&outcome))
    }

    fn author(&self) -> String {
        self.caller.user().to_string()
    }
}

pub(crate) async fn deregister(call: &mut NomadCall, id: &str) -> NomadAnswer {
    let (job, purge) = (call.key_to_change(id)?, call.query.flag("purge")?);
    let change = AuditedChange::of_job(if purge { "purge" } else { "stop" }, &job);
    let needed = NomadPermission::on_job(AccessVerb::Delete, JOBS, &job);
    call.authorize(change, needed).await?;
    if call.route_checks()? == RouteChecks::All {
        call.committed().require_no_borrowers(&job)?;
    }
    let command = WorkCommand::Deregister {
        job,
        purge,
        no_shutdown_delay: call.query.flag("no_shutdown_delay")?,
        author: call.author(),
    };
    call.execute_as_registration(command).await
}

pub(crate) async fn revert(call: &mut NomadCall, body: Body, id: &str) -> NomadAnswer {
    let job = call.authorize_update("revert", id).await?;
    let mut fields = call.fields_about(&job, body).await?;
    let version = fields.number("JobVersion")?.unwrap_or(0);
    // Nomad itself has no such field.
    let keeps_migrated = fields.flag("KeepMigrated")?;
    let untouched = match keeps_migrated {
        true => crate::volumes::deployed::untouched_volumes(call, &job).await,
        false => Default::default(),
    };
    let command = WorkCommand::Revert {
        job,
        version,
        enforce_prior_version: fields.number("EnforcePriorVersion")?,
        keeps_migrated,
        untouched,
        author: call.author(),
    };
    let outcome = call.execute(command).await?;
    let mut answer = registration_fields(&outcome);
    if keeps_migrated {
        answer["KeptGroups"] = outcome.kept_groups.clone().into();
    }
    call.written(&outcome, answer)
}

pub(crate) async fn set_stable(call: &mut NomadCall, body: Body, id: &str) -> NomadAnswer {
    let job = call.authorize_update("mark-stable", id).await?;
    let mut fields = call.fields_about(&job, body).await?;
    let (version, stable) = (fields.number("JobVersion")?.unwrap_or(0), fields.flag("Stable")?);
    call.execute_as_registration(WorkCommand::SetStable { job, version, stable })
        .await
}

pub(crate) async fn evaluate(call: &mut NomadCall, body: Body, id: &str) -> NomadAnswer {
    let job = call.authorize_update("evaluate", id).await?;
    let options = call.fields_about(&job, body).await?.object("EvalOptions")?;
    let force_reschedule = options.unwrap_or_default().flag("ForceReschedule")?;
    call.execute_as_registration(WorkCommand::Evaluate { job, force_reschedule })
        .await
}

pub(crate) async fn scale(call: &mut NomadCall, body: Body, id: &str) -> NomadAnswer {
    let job = call.key_to_change(id)?;
    let needed = NomadPermission::on_job(AccessVerb::Update, JOB_SCALE, &job);
    call.authorize(AuditedChange::of_job("scale", &job), needed).await?;
    let mut fields = call.fields_about(&job, body).await?;
    let mut target = fields.object("Target")?.unwrap_or_default();
    if !["", id].contains(&&*target.text("Job")?) {
        return Err(NomadRefusal::bad_request("job ID in payload did not match URL"));
    }
    let group = target.text("Group")?;
    let count = match fields.signed_number("Count")? {
        Some(..0) => return Err(NomadRefusal::bad_request("scaling action count can't be negative")),
        count => count.map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
    };
    let command = WorkCommand::Scale {
        job,
        group,
        count,
        message: fields.text("Message")?,
        error: fields.flag("Error")?,
        author: call.author(),
    };
    let answer = call.execute_as_registration(command).await;
    answer.map_err(NomadRefusal::invalid_as_bad_request)
}

pub(crate) async fn dispatch(call: &mut NomadCall, body: Body, id: &str) -> NomadAnswer {
    let job = call.key_to_change(id)?;
    let needed = NomadPermission::on_job(AccessVerb::Create, JOB_DISPATCH, &job);
    call.authorize(AuditedChange::of_job("dispatch", &job), needed).await?;
    let mut fields = call.fields_about(&job, body).await?;
    let payload = fields.text("Payload")?;
    if base64::engine::general_purpose::STANDARD.decode(&payload).is_err() {
        return Err(NomadRefusal::bad_request("the field Payload must be in base64"));
    }
    let command = WorkCommand::Dispatch {
        job,
        payload,
        meta: fields.text_map("Meta")?,
        id_prefix: fields.text("IdPrefixTemplate")?,
        idempotency_token: match call.query.get("idempotency_token") {
            Some(token) => token.to_owned(),
            None => fields.text("IdempotencyToken")?,
        },
        author: call.author(),
    };
    let outcome = call.execute(command).await?;
    let child = outcome.job.as_ref().map_or("", |child| &child.name);
    let more = object! { DispatchedJobID: child, JobCreateIndex: outcome.job_modify_index };
    call.written(&outcome, merged(evaluation_fields(&outcome), more))
}

pub(crate) async fn force_launch(call: &mut NomadCall, id: &str) -> NomadAnswer {
    let job = call.authorize_update("launch", id).await?;
    let scheduled_ns = None;
    let outcome = call.execute(WorkCommand::Launch { job, scheduled_ns }).await?;
    call.written(&outcome, evaluation_fields(&outcome))
}

/// Finds a node by its id or its name. One that was purged is still in the claims of its data.
fn node_with_data(state: &WorkState, text: &str) -> Result<WorkId, NomadRefusal> {
    let claims = state
        .all::<revoada_scheduler::DataClaim>()
        .map(|one| (one.node, &one.node_name));
    let volumes = state.all::<revoada_scheduler::VolumeRecord>();
    let claims = claims.chain(volumes.map(|one| (one.key.node, &one.node_name)));
    let mut known = claims.chain(state.all::<WorkNode>().map(|node| (node.id, &node.name)));
    let named = known.find(|(_, name)| *name == text).map(|(id, _)| id);
    (text.parse().ok().or(named)).ok_or_else(|| NomadRefusal::not_found(format_args!("node {text:?} not found")))
}

pub(crate) async fn release_data(call: &mut NomadCall, body: Body, id: &str) -> NomadAnswer {
    let job = call.authorize_update("release-data", id).await?;
    let mut fields = call.fields_about(&job, body).await?;
    let group = Some(fields.text("Group")?).filter(|group| !group.is_empty());
    let node = Some(fields.text("NodeID")?).filter(|node| !node.is_empty());
    let node = node.map(|text| node_with_data(&call.committed(), &text)).transpose()?;
    let outcome = call.execute(WorkCommand::ReleaseData { job, group, node }).await?;
    let released = outcome.released.iter().map(|claim| {
        object! {
            Group: &*claim.key.group, Index: claim.key.index, NodeID: claim.node.to_string(),
            NodeName: &*claim.node_name, Volumes: &*claim.volumes,
        }
    });
    let more = object! { Released: released.collect::<Value>() };
    call.written(&outcome, merged(evaluation_fields(&outcome), more))
}
