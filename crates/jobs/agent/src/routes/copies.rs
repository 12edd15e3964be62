//! `…/allocation/ID/copies` and `…/keep-copies`: a deploy asks what the tasks have written into their private copies.

use serde_json::json;

use super::request::{ClientAnswer, ClientQuery, ClientRefusal, json_answer};
use crate::allocation::AgentShared;
use crate::containers::kept_copies::KeepOccasion;

/// Returns the id in the path of one of these routes, and whether the copies are to be kept.
pub(super) fn parse(path: &str) -> Option<(&str, bool)> {
    match path.strip_prefix("/v1/client/allocation/")?.split_once('/')? {
        (id, "copies") => Some((id, false)),
        (id, "keep-copies") => Some((id, true)),
        _ => None,
    }
}

/// Answers with the states of the copies. An allocation that has not arrived here yet has none.
pub(super) async fn answer(agent: &AgentShared, id: &str, keeps: bool, query: &ClientQuery) -> ClientAnswer {
    let Some(runner) = id.parse().ok().and_then(|id| agent.runner(id)) else {
        return Ok(json_answer(&json!([])));
    };
    if keeps {
        let occasion = match query.flag("only_files", false)? {
            true => KeepOccasion::Files,
            false => KeepOccasion::All,
        };
        let kept = runner.keep_copies(occasion).await;
        kept.map_err(|error| ClientRefusal::failed(format!("cannot keep what the replica has written: {error}")))?;
    }
    let states = runner.copy_states().await;
    Ok(json_answer(&json!(states)))
}
