//! The routes of the allowances for untrusted nodes, at `/v1/revoada/untrusted`.

use revoada_scheduler::{UntrustedCommand, WorkCommand};
use serde_json::json;

use crate::call::{AuditedChange, NomadAnswer, NomadCall, with_index};
use crate::permission::NomadPermission;

/// Lists the allowances of the namespaces whose jobs the caller may list.
pub(crate) async fn list(call: &mut NomadCall) -> NomadAnswer {
    let standing = call.require_all(&[]).await?;
    let state = call.newest().await?;
    let index = state.index();
    let read = move || Ok(state.untrusted_allowances());
    let mut jobs = call.server.offload(Box::new(read)).await?;
    jobs.retain(|job| NomadPermission::list_jobs(&job.namespace).is_granted(&standing));
    Ok(with_index(call.json(&json!(jobs)), index))
}

/// Adds or removes the allowance of the job `?job=`, or else of the whole namespace. Only an administrator may.
pub(crate) async fn change(call: &mut NomadCall, is_allowed: bool) -> NomadAnswer {
    let job = call.key_to_change(call.query.get("job").unwrap_or_default())?;
    let name = if job.name.is_empty() { "*" } else { job.name.as_str() };
    let reference = format!("UntrustedAllowance {}/{name}", job.namespace);
    let (verb, command) = match is_allowed {
        true => ("create", UntrustedCommand::Allow(job)),
        false => ("delete", UntrustedCommand::Revoke(job)),
    };
    let change = AuditedChange::of_cluster(verb, &reference);
    call.authorize(change, NomadPermission::everything()).await?;
    let outcome = call.execute(WorkCommand::Untrusted(command)).await?;
    call.written(&outcome, json!({}))
}
