//! The host paths of backups: those that a backup needs, and the questions to nodes about them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use revoada_core::error::ErrorChain;
use revoada_core::timestamp::milliseconds;
use revoada_jobs::{HostPathFacts, HostPathQuestion, JobsLeader};
use revoada_net::http_body::read_within;
use revoada_scheduler::{HostPathOrigin, NamespacedName, WorkId, WorkState, WrittenHostPath};
use serde::de::DeserializeOwned;

use crate::catalog::{PathSnapshot, StoredBackup};
use crate::error::to_json;
use crate::node::{BackupNode, ProgressReporter};
use crate::records::BackupRecords;
use crate::routes::{MESSAGE_BYTES_MAX, MESSAGE_WAIT_MAX, request_to};
use crate::{BackupFailure, HostPathSize, NewHostPaths};

/// The time for which a node adds up sizes while a user waits.
const MEASURE_TIME: Duration = Duration::from_secs(20);
/// The longest wait for a node beyond the time for measuring.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(30);
/// The most nodes that are asked at a time.
const NODES_AT_ONCE: usize = 64;

pub(crate) fn describe_path(origin: &HostPathOrigin) -> String {
    match &origin.volume {
        Some(name) => format!("the host volume {name} on {}", origin.node_name),
        None => format!("the host path {} on {}", origin.path, origin.node_name),
    }
}

/// Returns the host paths that belong in the backup of a job, or else of the cluster.
pub(crate) fn needed_paths(state: &WorkState, job: Option<&NamespacedName>) -> Vec<WrittenHostPath> {
    let mut paths = state.written_host_paths();
    paths.retain(|path| job.is_none_or(|job| path.jobs.contains(job)));
    paths
}

/// Returns the newest snapshot of each host path, with its head. They stay, as those of volumes do. `backups` are the newest first.
pub(crate) fn newest_snapshots<'a>(backups: impl Iterator<Item = &'a StoredBackup>) -> BTreeSet<&'a str> {
    let (mut seen, mut kept) = (BTreeSet::new(), BTreeSet::new());
    for backup in backups {
        for PathSnapshot { id, origin, .. } in &backup.paths {
            if seen.insert((&origin.path, (!origin.is_shared).then_some(&origin.node_name))) {
                kept.extend([id.as_str(), backup.snapshot.as_str()]);
            }
        }
    }
    kept
}

/// Sends a request to the agent of a node, and reads its answer.
pub(crate) async fn ask_agent<T: DeserializeOwned>(
    leader: &JobsLeader,
    node: WorkId,
    path: &str,
    body: Vec<u8>,
) -> Result<T, BackupFailure> {
    let silent = |error: &(dyn std::error::Error + 'static)| {
        BackupFailure::unavailable(format!("its node does not answer: {}", ErrorChain(error)))
    };
    let answer = leader.cluster().ask_agent(node, request_to(path, body)?).await;
    let answer = answer.map_err(|error| silent(&error))?;
    let is_success = answer.status().is_success();
    let body = read_within(answer.into_body(), MESSAGE_BYTES_MAX, MESSAGE_WAIT_MAX).await;
    let body = body.map_err(|error| silent(&error))?;
    match is_success {
        true => serde_json::from_slice(&body).map_err(|error| silent(&error)),
        false => Err(BackupFailure::unavailable(String::from_utf8_lossy(&body))),
    }
}

/// Returns the facts of the paths at these positions, which are on one node.
async fn examine_on_node(
    leader: &JobsLeader,
    paths: &[HostPathOrigin],
    positions: Vec<usize>,
    repository: Option<&Path>,
    limit: Duration,
) -> Vec<(usize, Result<HostPathFacts, BackupFailure>)> {
    let first = &paths[positions[0]];
    let question = HostPathQuestion {
        paths: positions.iter().map(|at| paths[*at].path.clone()).collect(),
        repository: repository.filter(|_| !first.is_untrusted).map(Path::to_owned),
        limit_ms: milliseconds(limit),
    };
    let asked = ask_agent::<Vec<HostPathFacts>>(leader, first.node, "/v1/client/backup-paths", to_json(&question));
    let late = || BackupFailure::unavailable("its node does not answer");
    let answer = tokio::time::timeout(limit + ANSWER_WAIT_MAX, asked).await;
    let answer = answer.unwrap_or_else(|_| Err(late()));
    let facts_at = |index: usize| match &answer {
        Ok(all) => all.get(index).cloned().ok_or_else(late),
        Err(failure) => Err(failure.clone()),
    };
    positions
        .into_iter()
        .enumerate()
        .map(|(index, at)| (at, facts_at(index)))
        .collect()
}

/// Asks the nodes about paths, and returns their facts in the same order. `repository` is the folder of the repository.
pub(crate) async fn examine(
    leader: &JobsLeader,
    paths: &[HostPathOrigin],
    repository: Option<&Path>,
    limit: Duration,
) -> Vec<Result<HostPathFacts, BackupFailure>> {
    let mut by_node: BTreeMap<WorkId, Vec<usize>> = BTreeMap::new();
    for (position, origin) in paths.iter().enumerate() {
        by_node.entry(origin.node).or_default().push(position);
    }
    let questions = by_node.into_values();
    let questions: Vec<_> = questions
        .map(|positions| examine_on_node(leader, paths, positions, repository, limit))
        .collect();
    let answers: Vec<_> = stream::iter(questions).buffer_unordered(NODES_AT_ONCE).collect().await;
    let answers: BTreeMap<usize, _> = answers.into_iter().flatten().collect();
    answers.into_values().collect()
}

impl BackupNode {
    /// Measures the host paths that a job would add to the backups, or else all that they hold once an upgrade is finished.
    /// There are none in a cluster without backups.
    pub async fn host_path_sizes(
        &self,
        new: Option<NewHostPaths>,
        progress: &ProgressReporter,
    ) -> Result<Vec<HostPathSize>, BackupFailure> {
        let Some(repository) = BackupRecords::read(&*self.keyspace).await?.repository else {
            return Ok(Vec::new());
        };
        let Some((leader, state)) = self.jobs().await? else {
            return Ok(Vec::new());
        };
        let paths: Vec<HostPathOrigin> = match new {
            // `upgrade finish` asks.
            Some(_) if state.is_upgrading() => Vec::new(),
            Some(new) => state.added_host_paths(&new.job, &new.places),
            None => {
                let known = state.written_host_paths().into_iter().filter(|path| path.is_known);
                known.map(|path| path.origin).collect()
            }
        };
        progress.step("measuring the host paths");
        let facts = examine(&leader, &paths, repository.folder(), MEASURE_TIME).await;
        let sizes = paths.into_iter().zip(facts).map(|(origin, facts)| HostPathSize {
            path: origin.path,
            node: origin.node_name,
            bytes: facts.as_ref().ok().map(|facts| facts.bytes),
            partial: facts.is_ok_and(|facts| facts.is_partial),
        });
        Ok(sizes.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_snapshot_of_each_host_path_stays_with_its_head() {
        let backups = [("3", "/a", "n1"), ("2", "/a", "n1"), ("1", "/a", "n2")].map(|(number, path, node)| {
            let mut snapshot = PathSnapshot {
                id: format!("p{number}"),
                ..PathSnapshot::default()
            };
            (snapshot.origin.path, snapshot.origin.node_name) = (path.to_owned(), node.to_owned());
            StoredBackup {
                snapshot: format!("h{number}"),
                paths: vec![snapshot],
                ..StoredBackup::default()
            }
        });
        assert_eq!(
            Vec::from_iter(newest_snapshots(backups.iter())),
            ["h1", "h3", "p1", "p3"]
        );
    }
}
