//! The leader's part of `revoada run`: it tells a node about the allocation that a one-off command copies.

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use revoada_core::error::ErrorKind;
use revoada_scheduler::{Allocation, JobVersion, WorkId, WorkNode, WorkState};

use crate::refusal::NomadRefusal;

/// Returns the client's stream behind the assignment of the allocation: its length in four bytes, and its JSON.
pub(crate) fn with_assignment(state: &WorkState, id: WorkId, body: Body) -> Result<Body, NomadRefusal> {
    let allocation = state.get::<Allocation>(&id);
    let allocation = allocation.ok_or_else(|| NomadRefusal::not_found(format_args!("Unknown allocation \"{id}\"")))?;
    if allocation.state.status.is_terminal() {
        check_ended(state, allocation)?;
    }
    let failed = |reason: &dyn std::fmt::Display| NomadRefusal::of_server(ErrorKind::Invalid, reason);
    let json = serde_json::to_vec(&state.assignment_for_copy(allocation)).map_err(|error| failed(&error))?;
    let length = u32::try_from(json.len()).map_err(|error| failed(&error))?;
    let head = Bytes::from([&length.to_be_bytes()[..], &json].concat());
    Ok(Body::from_stream(
        stream::iter([Ok(head)]).chain(body.into_data_stream()),
    ))
}

/// Refuses an ended allocation whose copy would run an outdated task, or bring today's secrets to an untrusted node.
fn check_ended(state: &WorkState, allocation: &Allocation) -> Result<(), NomadRefusal> {
    let tasks = |version: &JobVersion| version.job.group(&allocation.group).map(|group| group.tasks.clone());
    let own = state.version_of(allocation).and_then(|version| tasks(version));
    let newest = state.newest_version(&allocation.job).and_then(|version| tasks(version));
    let reason = if own.is_none() || own != newest {
        "the job has changed since"
    } else if !state.get::<WorkNode>(&allocation.node).is_some_and(|node| node.trusted) {
        "its node is not trusted"
    } else {
        return Ok(());
    };
    Err(NomadRefusal::not_found(format_args!(
        "the replica {} has ended, and {reason}: start the service first",
        allocation.name()
    )))
}
