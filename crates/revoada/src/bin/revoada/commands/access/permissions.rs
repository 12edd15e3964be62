//! Asks for the user's permission before a request that a command can do without.
//!
//! Trying the request instead would leave a refusal in the audit log, although the command succeeds.

use revoada_core::access::{AccessRequest, AccessVerb, JOBS_GROUP};
use revoada_core::error::ErrorKind;

use crate::connect::CommandContext;
use crate::failure::CliError;

/// Returns false if the cluster would refuse the request.
pub async fn may(context: &CommandContext, request: AccessRequest<'_>) -> bool {
    let asked = Box::pin(context.call(async |client| Ok(client.may(request).await)));
    asked.await.unwrap_or(true)
}

/// The same for a resource of the cluster itself, such as `nodes`.
pub async fn may_in_cluster(context: &CommandContext, verb: AccessVerb, resource: &'static str) -> bool {
    may(context, AccessRequest::of_cluster(verb, resource)).await
}

/// The same for the list of a namespace's volumes.
pub async fn may_list_volumes(context: &CommandContext, namespace: &str) -> bool {
    let request = AccessRequest {
        verb: AccessVerb::List,
        group: JOBS_GROUP,
        resource: "volumes",
        namespace,
        name: "",
    };
    may(context, request).await
}

/// The same for a secret of jobs by its path, or for all in a namespace if that is empty.
pub async fn may_read_secrets(context: &CommandContext, namespace: &str, path: &str) -> bool {
    let request = AccessRequest {
        verb: if path.is_empty() {
            AccessVerb::List
        } else {
            AccessVerb::Get
        },
        group: "",
        resource: "secrets",
        namespace,
        name: path,
    };
    may(context, request).await
}

/// Returns the refusal that a later request would get, for a dry run or before slow work.
pub async fn require_in_advance(context: &CommandContext, request: AccessRequest<'_>) -> Result<(), CliError> {
    let message = format!("your roles do not allow you to {request}");
    match may(context, request).await {
        true => Ok(()),
        false => Err(CliError::new(ErrorKind::Denied, message)),
    }
}
