//! The checks of a submission that Nomad's plan leaves out. `--dry-run` asks for them with the field `AsSubmission`.

use std::sync::Arc;

use revoada_core::access::AccessVerb;
use revoada_scheduler::{JobDocument, JobNamespace, JobRegistration, WorkCommand, WorkState};

use crate::call::NomadCall;
use crate::json::RequestFields;
use crate::permission::NomadPermission;
use crate::refusal::NomadRefusal;
use crate::volumes::creation::require_external;

/// Refuses what a submission would. Returns the state to plan in, which has the namespace that the submission would create.
pub(super) async fn check(
    call: &NomadCall,
    state: Arc<WorkState>,
    job: &JobDocument,
    fields: &mut RequestFields,
) -> Result<Arc<WorkState>, NomadRefusal> {
    if !fields.flag("AsSubmission")? {
        return Ok(state);
    }
    require_external(&state, &job.namespace, &fields.texts("ExternalVolumes")?)?;
    let submission = WorkCommand::Register(JobRegistration {
        job: job.clone(),
        ..JobRegistration::default()
    });
    drop(Box::pin(call.guard_host_access(&submission)).await?);
    if state.get::<JobNamespace>(&job.namespace).is_some() {
        return Ok(state);
    }
    call.require(NomadPermission::on_own_namespace(AccessVerb::Create, &job.namespace))
        .await?;
    let namespace = JobNamespace {
        name: job.namespace.clone(),
        ..JobNamespace::default()
    };
    let mut trial = WorkState::clone(&state);
    trial.execute(WorkCommand::PutNamespace(namespace), call.cluster().now_ns())?;
    Ok(Arc::new(trial))
}
