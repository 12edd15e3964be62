//! The routes of the network between containers, below `/v1/revoada/`.

use revoada_scheduler::{ContainerRange, NetworkCommand, WorkCommand};
use serde_json::json;

use crate::call::{AuditedChange, NomadAnswer, NomadCall, with_index};
use crate::permission::NomadPermission;
use crate::query::ALL_NAMESPACES;
use crate::refusal::NomadRefusal;

/// Lists the addresses and services of a namespace, or of all whose jobs the caller may list.
pub(crate) async fn summary(call: &mut NomadCall) -> NomadAnswer {
    let named = Some(call.query.namespace()).filter(|namespace| *namespace != ALL_NAMESPACES);
    let standing = call
        .require_all(named.map(NomadPermission::list_jobs).as_slice())
        .await?;
    let (state, named) = (call.newest().await?, named.map(str::to_owned));
    let index = state.index();
    let summarize = move || {
        let is_shown = |namespace: &str| {
            named.as_ref().is_none_or(|named| named == namespace)
                && NomadPermission::list_jobs(namespace).is_granted(&standing)
        };
        let why = "this cluster gives containers no addresses, because it serves the Kubernetes API";
        (state.network_summary(&is_shown)).ok_or_else(|| NomadRefusal::unsupported(why))
    };
    let summary = call.server.offload(Box::new(summarize)).await?;
    Ok(with_index(call.json(&json!(summary)), index))
}

/// Sets the range of the addresses to the parameter `cidr`. Only an administrator may.
pub(crate) async fn set_range(call: &mut NomadCall) -> NomadAnswer {
    let change = AuditedChange::of_cluster("update", "the range of the containers' addresses");
    call.authorize(change, NomadPermission::everything()).await?;
    let text = call.query.get("cidr").unwrap_or_default();
    let range = text.parse::<ContainerRange>();
    let range = range.map_err(|why| NomadRefusal::bad_request(format_args!("{text:?} is not a range: {why}")))?;
    let command = WorkCommand::Network(NetworkCommand::SetRange(range));
    let outcome = call.execute(command).await?;
    call.written(&outcome, json!({}))
}
