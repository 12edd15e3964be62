//! Questions about mirrored volumes that only an agent can answer.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::extract::Request;
use futures::future::join_all;
use revoada_scheduler::{CopyCondition, ResyncPercents, VolumeSummary, WorkId};

use crate::call::{NomadCall, ask};
use crate::limits::VOLUME_SIZES_WAIT_MAX;

/// Asks the writers of volumes how far their resyncs are.
pub(crate) async fn add_progress(call: &NomadCall, summaries: &mut [VolumeSummary]) {
    let resyncs = |volume: &&VolumeSummary| {
        let mut copies = volume.mirror.iter().flat_map(|mirror| &mirror.copies);
        copies.any(|copy| copy.state == CopyCondition::Resyncing)
    };
    let writers: BTreeSet<WorkId> = summaries.iter().filter(resyncs).map(|volume| volume.node_id).collect();
    let answers = writers.into_iter().map(async |node| {
        let request = Request::get("/v1/client/resyncs").body(Body::empty()).ok()?;
        let answer = tokio::time::timeout(VOLUME_SIZES_WAIT_MAX, ask::<ResyncPercents>(call, node, request));
        answer.await.ok()?
    });
    let progress: ResyncPercents = join_all(answers).await.into_iter().flatten().flatten().collect();
    let mirrors = summaries.iter_mut().filter_map(|volume| volume.mirror.as_mut());
    for copy in mirrors.flat_map(|mirror| &mut mirror.copies) {
        copy.resync_percent = progress.get(&copy.id).copied();
    }
}
