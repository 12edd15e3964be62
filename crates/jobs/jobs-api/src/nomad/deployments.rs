//! Deployments.

use std::sync::Arc;

use axum::body::Body;
use revoada_core::access::AccessVerb;
use revoada_core::error::ErrorKind;
use revoada_scheduler::{JobDeployment, WorkCommand, WorkId};

use super::job_changes::evaluation_fields;
use super::listing::by_age;
use super::{allocations, render};
use crate::call::{AuditedChange, NomadAnswer, NomadCall, parse_id};
use crate::json::{RequestFields, merged};
use crate::permission::{JOBS, NomadPermission};
use crate::read::{ReadView, record_in};
use crate::refusal::NomadRefusal;

/// A change of a deployment.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DeploymentAction {
    Promote,
    Pause,
    Fail,
    Unblock,
    SetHealth,
}

pub(crate) fn list_of(view: &ReadView, deployments: &mut dyn Iterator<Item = &Arc<JobDeployment>>) -> NomadAnswer {
    let deployments = deployments.map(|one| (by_age(one.indexes, one.id), one));
    view.list(deployments.collect(), &|one, _| render::deployment(one))
}

pub(crate) fn list(view: &ReadView) -> NomadAnswer {
    let deployments = view.state.range::<JobDeployment>(view.query.id_prefix()?);
    list_of(view, &mut deployments.filter(|one| view.lists(&one.job)))
}

pub(crate) fn get(view: &ReadView) -> NomadAnswer {
    view.json(&render::deployment(view.record("deployment")?))
}

pub(crate) fn allocations(view: &ReadView) -> NomadAnswer {
    let deployment = view.state.get::<JobDeployment>(&parse_id("deployment", &view.name)?);
    let mut allocations = deployment.into_iter().flat_map(|deployment| {
        let of_job = view.state.allocations_of_job(&deployment.job);
        of_job.filter(|one| one.deployment == Some(deployment.id))
    });
    allocations::list_of(view, &mut allocations)
}

fn allocation_ids(fields: &mut RequestFields, name: &str) -> Result<Vec<WorkId>, NomadRefusal> {
    fields.texts(name)?.iter().map(|id| parse_id("alloc", id)).collect()
}

impl DeploymentAction {
    /// Reads its segment of a path.
    pub fn parse(segment: &str) -> Option<Self> {
        Some(match segment {
            "promote" => Self::Promote,
            "pause" => Self::Pause,
            "fail" => Self::Fail,
            "unblock" => Self::Unblock,
            "allocation-health" => Self::SetHealth,
            _ => return None,
        })
    }

    const fn verb(self) -> &'static str {
        match self {
            Self::Promote => "promote",
            Self::Pause => "pause-deployment",
            Self::Fail => "fail-deployment",
            Self::Unblock => "unblock-deployment",
            Self::SetHealth => "set-health",
        }
    }

    fn command(self, subject: &JobDeployment, fields: &mut RequestFields) -> Result<WorkCommand, NomadRefusal> {
        use revoada_scheduler::DeploymentStatus::{Paused, Running};
        let deployment = subject.id;
        let invalid = |text| Err(NomadRefusal::of_server(ErrorKind::Invalid, text));
        Ok(match self {
            Self::Promote => match (fields.flag("All")?, fields.texts("Groups")?) {
                (true, _) => WorkCommand::Promote {
                    deployment,
                    groups: Vec::new(),
                },
                // The scheduler would take no groups for all of them.
                (false, groups) if groups.is_empty() && matches!(subject.status, Running | Paused) => {
                    return invalid("no task group to promote: set All, or name Groups");
                }
                (false, groups) => WorkCommand::Promote { deployment, groups },
            },
            Self::Pause => WorkCommand::Pause {
                deployment,
                pause: fields.flag("Pause")?,
            },
            Self::Fail => WorkCommand::Fail(deployment),
            Self::Unblock => return invalid("only multiregion deployments can be blocked, and they are not supported"),
            Self::SetHealth => WorkCommand::SetHealth {
                deployment,
                healthy: allocation_ids(fields, "HealthyAllocationIDs")?,
                unhealthy: allocation_ids(fields, "UnhealthyAllocationIDs")?,
            },
        })
    }
}

pub(crate) async fn change(call: &mut NomadCall, body: Body, id: &str, action: DeploymentAction) -> NomadAnswer {
    let deployment = Arc::clone(record_in::<JobDeployment>(&*call.newest().await?, "deployment", id)?);
    let needed = NomadPermission::on_job(AccessVerb::Update, JOBS, &deployment.job);
    let change = AuditedChange::of_job(action.verb(), &deployment.job);
    call.authorize(change, needed).await?;
    let mut fields = call.fields(body).await?;
    if !["", id].contains(&&*fields.text("DeploymentID")?) {
        return Err(NomadRefusal::bad_request("Deployment ID does not match"));
    }
    let outcome = call.execute(action.command(&deployment, &mut fields)?).await?;
    let more = object! { DeploymentModifyIndex: outcome.index, RevertedJobVersion: outcome.reverted_to };
    call.written(&outcome, merged(evaluation_fields(&outcome), more))
}
