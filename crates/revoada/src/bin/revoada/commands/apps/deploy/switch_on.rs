//! Switches jobs on in a cluster that has only the native API.

use std::time::Duration;

use revoada_core::declaration::{ClusterDeclaration, FaceKind};
use revoada_core::error::ErrorKind;
use revoada_store::admin::declaring::DeclarationRequest;
use tokio::time::Instant;

use crate::commands::apps::job::api;
use crate::commands::apps::job::rollout::progress;
use crate::commands::cluster::{declaration_file, declare};
use crate::commands::trial::up;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// Time limit for the nodes to report to the scheduler after their restarts.
const READY_LIMIT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(200);

fn refused(reason: CliError) -> CliError {
    let error = CliError::new(
        reason.kind(),
        "this cluster runs no jobs, and they cannot be switched on",
    );
    let hint = match (reason.kind(), &reason.hint) {
        (ErrorKind::Denied, _) => "an administrator switches them on with `revoada deploy --yes`",
        (_, Some(hint)) => hint,
        (_, None) => "create a cluster with `revoada init NAME --api jobs`",
    };
    error.hint(hint).with_causes_of(reason)
}

/// Asks the user, changes the declaration, and returns when the nodes take work.
pub async fn offer(context: &CommandContext, yes: bool) -> Result<(), CliError> {
    let mut draft = declare::in_force(context).await.map_err(refused)?.draft();
    draft.face = up::face_named(FaceKind::Nomad.name())?;
    let next =
        ClusterDeclaration::validate(draft).map_err(|error| refused(declaration_file::invalid(&error.findings)))?;
    let request = DeclarationRequest::dry_run(&next);
    let planned = declare::compare(context, &request).await.map_err(refused)?;
    let question = "jobs will be switched on, which restarts the nodes one by one and cannot be undone";
    context.confirm(question, yes).await?;
    progress(context, "switching jobs on: the nodes restart one by one");
    let request = request.replacing(planned.replaces);
    let changed = context.call(async |client| client.change_declaration(&request).await);
    changed.await.map_err(refused)?;
    declare::until_restarted(context, &next, planned.restarts.len()).await?;
    // With only some of the nodes, the scheduler would put all replicas on those.
    let deadline = Instant::now() + READY_LIMIT;
    loop {
        let nodes = api::nodes(context).await;
        let ready = nodes.iter().flatten().filter(|node| node.status == "ready").count();
        if ready >= planned.restarts.len().max(1) || Instant::now() >= deadline {
            return nodes.map(drop);
        }
        tokio::time::sleep(PAUSE).await;
    }
}
