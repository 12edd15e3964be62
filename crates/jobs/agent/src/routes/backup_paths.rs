//! The routes that measure and restore host paths, for backups.

use axum::body::Body;
use revoada_scheduler::FilledVolume;
use serde_json::json;

use super::request::{ClientAnswer, json_answer};
use super::volume_data::{failed, read_order};
use crate::allocation::AgentShared;
use crate::backup::host_restore;

pub(super) async fn examine(agent: &AgentShared, body: Body) -> ClientAnswer {
    let question = read_order(body).await?;
    let facts = host_restore::examine(agent, question).await.map_err(failed)?;
    Ok(json_answer(&json!(facts)))
}

/// Answers when the path has the files of the snapshot on its disk.
pub(super) async fn restore(agent: &AgentShared, body: Body) -> ClientAnswer {
    let order = read_order(body).await?;
    let summary = host_restore::restore(agent, order).await.map_err(failed)?;
    let filled = FilledVolume {
        files: summary.files,
        bytes: summary.bytes,
        left_out: summary.left_out,
        ..FilledVolume::default()
    };
    Ok(json_answer(&json!(filled)))
}
