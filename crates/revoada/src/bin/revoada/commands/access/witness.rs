//! `join-token create --witness`: admits the third machine of a pair.
//!
//! The topology names the witness before it joins, so that it never gets work. Until then the two machines have one voter,
//! as before.

use std::sync::Arc;

use revoada_core::error::ErrorKind;
use revoada_core::topology::Pair;
use revoada_store::admin::ClusterStatus;
use revoada_store::admin::declaring::DeclarationRequest;
use revoada_store::admin::joining::{JoinPermitRequest, PermittedJoin};

use crate::commands::cluster::{declaration_file, declare};
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::note;

/// The name of a witness, unless the user or the declaration has chosen one.
const USUAL_NAME: &str = "witness";
/// Number of voters of a pair with its witness.
const VOTERS: u32 = 3;

/// Creates the permit, and declares its machine as the witness.
pub async fn permit(context: &CommandContext, request: &mut JoinPermitRequest) -> Result<PermittedJoin, CliError> {
    let in_force = declare::in_force(context).await?;
    let status = context.call(async |client| client.status().await).await?;
    refuse_unless_pair(&status, in_force.witness())?;
    let name = request
        .name
        .as_deref()
        .or(in_force.witness())
        .unwrap_or(USUAL_NAME)
        .to_owned();
    request.name = Some(name.clone());

    let mut draft = in_force.draft();
    draft.topology = Arc::new(Pair::with_witness(&name));
    draft.strategy.consensus.size = VOTERS;
    let mut change = DeclarationRequest::dry_run(&declaration_file::validate(draft)?);
    change.nodes.added = vec![name.clone()];
    let planned = declare::compare(context, &change).await?;
    let change = change.replacing(planned.replaces);

    // The permit comes first, because it is harmless if the change fails: nobody has seen its token.
    let permitted = context.call(async |client| client.permit_join(request).await).await?;
    context
        .call(async |client| client.change_declaration(&change).await)
        .await?;
    note(format!("the topology is now a pair with the witness {name}"));
    Ok(permitted)
}

fn refuse_unless_pair(status: &ClusterStatus, declared: Option<&str>) -> Result<(), CliError> {
    let refusal = |message: String, hint: String| Err(CliError::new(ErrorKind::Conflict, message).hint(hint));
    if let Some(witness) = status.nodes.iter().find(|node| Some(node.name.as_str()) == declared) {
        let name = &witness.name;
        return refusal(
            format!("the cluster already has a witness, the node {name}"),
            format!("if its machine is dead, run `revoada join-token create --replace {name}`"),
        );
    }
    match status.nodes.len() {
        2 => Ok(()),
        1 => refusal(
            "a witness is the third machine, and the cluster has only one".to_owned(),
            "let the second machine join first, with a token of `revoada join-token create`".to_owned(),
        ),
        count => refusal(
            format!("the cluster has {count} machines, so it tolerates a failure without a witness"),
            "`revoada join-token create` admits an ordinary machine".to_owned(),
        ),
    }
}
