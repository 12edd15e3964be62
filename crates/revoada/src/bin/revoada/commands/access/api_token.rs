//! `token rotate operator`: replaces the operator's token for the native API over TLS.

use std::path::{Path, PathBuf};

use revoada_core::access::{OPERATOR, is_local_user, token_digest};
use revoada_core::error::ErrorKind;
use revoada_store::access::users::TOKEN_PREFIX;
use revoada_system::durable_file::{self, FileReaders};
use serde_json::json;

use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::local::trial::make::random_hex;

/// Replaces the token, and writes the new one to `to`, or else to the file of the former.
pub async fn rotate(context: &CommandContext, to: Option<PathBuf>, yes: bool) -> CommandOutcome {
    if let Some(path) = to.as_deref().or(context.token.as_deref()) {
        must_not_need(context, &pending_file(path)).await?;
    }
    let path = match to {
        Some(path) => path,
        None => {
            refuse_other_users(context).await?;
            let path = file(context)?;
            if context.token.is_none() {
                must_not_need(context, &pending_file(&path)).await?;
            }
            path
        }
    };
    context
        .confirm_target("the operator's token will be replaced", yes)
        .await?;
    renew(context, &path).await?;
    context.out.value(&json!({"file": path}), || {
        format!("{} has the new token\n", path.display())
    })?;
    warn_of_former_file(context, &path);
    Ok(CommandExit::Done)
}

/// Warns if the new token is not in the file from which other commands on this machine read it.
fn warn_of_former_file(context: &CommandContext, new: &Path) {
    let Some(usual) = file(context).ok().filter(|_| context.endpoint.is_none()) else {
        return;
    };
    if usual.exists() && usual.canonicalize().ok() != new.canonicalize().ok() {
        let (usual, new) = (usual.display(), new.display());
        context.out.warn(&format!(
            "{usual} still has the former token: to keep using that file, copy {new} over it"
        ));
    }
}

/// Returns the file that has a new token until the cluster has accepted it.
pub fn pending_file(path: &Path) -> PathBuf {
    path.with_extension("next")
}

/// Replaces the token, and writes the new one to the file of the former.
pub async fn renew(context: &CommandContext, path: &Path) -> Result<(), CliError> {
    let cannot_write = |error| CliError::file(format!("cannot write {}", path.display()), &error);
    let token =
        random_hex().map_err(|error| CliError::because(ErrorKind::Unavailable, "cannot create a token", &error))?;
    // If the command is interrupted, one of the two files has the token that is valid.
    let next = pending_file(path);
    durable_file::write(&next, token.as_bytes(), FileReaders::Owner).map_err(cannot_write)?;
    let digest = token_digest(&token);
    context
        .call(async |client| client.renew_api_token(digest).await)
        .await?;
    std::fs::rename(&next, path).map_err(cannot_write)?;
    durable_file::sync_folder(durable_file::folder_of(path)).map_err(cannot_write)
}

/// Refuses to overwrite the token of an interrupted rotation, unless the caller has access without it.
async fn must_not_need(context: &CommandContext, pending: &Path) -> Result<(), CliError> {
    let Ok(found) = pending.canonicalize() else {
        return Ok(());
    };
    if context.token_file().and_then(|own| own.canonicalize().ok()) == Some(found) {
        let message = format!(
            "the command would overwrite {} while it needs that token",
            pending.display()
        );
        return Err(CliError::invalid(message).hint("rename the file, and run the command again"));
    }
    // Unlike `status`, this needs a majority: without one, the interrupted rotation may still commit later.
    match context.call(async |client| client.tokens().await).await {
        Err(error) if error.kind() == ErrorKind::Unauthenticated => Err(error.hint(format!(
            "an interrupted rotation may have left the valid token in {}: try it with `status`, and then rename it",
            pending.display()
        ))),
        answer => answer.map(drop),
    }
}

/// Refuses a caller whose token file is its own, not that of `operator`: the new token would overwrite it.
async fn refuse_other_users(context: &CommandContext) -> Result<(), CliError> {
    let user = context.call(async |client| client.login_info().await).await?.user;
    if user == OPERATOR || is_local_user(&user) {
        return Ok(());
    }
    let message = format!("you are {user:?}, so the command needs a file for the new token of operator");
    Err(CliError::invalid(message).hint("run `revoada token rotate operator --to FILE`"))
}

/// Returns the file of the token that the command replaces.
fn file(context: &CommandContext) -> Result<PathBuf, CliError> {
    if let Some(path) = &context.token {
        // A control socket does not ask for the token, so the caller need not be its owner.
        if std::fs::read_to_string(path).is_ok_and(|token| token.trim_start().starts_with(TOKEN_PREFIX)) {
            let message = format!(
                "{} has a user's token, which the operator's would replace",
                path.display()
            );
            return Err(CliError::invalid(message).hint("run `revoada token rotate operator --to FILE`"));
        }
        return Ok(path.clone());
    }
    if context.is_remote() {
        return Err(CliError::invalid("the command needs a file for the new token")
            .hint("run `revoada token rotate operator --to FILE`"));
    }
    let folder = context.folder()?;
    match folder.record().exists() {
        true => Ok(folder.token()),
        false => Ok(context.machine()?.token()),
    }
}
