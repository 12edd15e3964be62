//! The host paths in the restore of a cluster.
//!
//! A host path is no property of the cluster, so one with files is replaced only if the user says so. The claims of the snapshot
//! follow the paths to their new nodes. A claim that lacks a path stays, so its service waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use revoada_core::text::enumerated;
use revoada_jobs::{CopyMethod, HostPathFacts, HostPathRestoreOrder};
use revoada_restic::Restic;
use revoada_scheduler::{
    DataClaimKey, FilledVolume, HostPathOrigin, NamespacedName, RestoredClaim, WorkId, WorkNode, WorkState,
    WrittenHostPath,
};

use crate::catalog::{PathSnapshot, StoredBackup};
use crate::error::to_json;
use crate::host_paths::{ask_agent, describe_path, examine};
use crate::node::{BackupNode, ProgressReporter};
use crate::{BackupFailure, HostPathChoice, RestoreReport, RestoredFiles};

/// The time in which a node looks for a file. A path with more folders than that takes counts as not empty.
const LOOK_TIME: Duration = Duration::from_secs(2);
/// The most paths that a question names.
const NAMED_MAX: usize = 20;

/// The state of the place that gets a host path.
#[derive(Debug, Clone, PartialEq, Eq)]
enum TargetState {
    Empty,
    InUse,
    /// It cannot be replaced, for this reason.
    Blocked(String),
}

impl TargetState {
    fn of(facts: HostPathFacts, source: &PathSnapshot) -> Self {
        match facts.obstacle {
            Some(reason) => Self::Blocked(reason),
            None if facts.files == 0 && !facts.is_partial => Self::Empty,
            None if facts.is_file != source.is_file => Self::Blocked("it is another kind of file now".to_owned()),
            None => Self::InUse,
        }
    }
}

struct PlannedPath<'a> {
    source: &'a PathSnapshot,
    written: &'a WrittenHostPath,
    target: HostPathOrigin,
    state: TargetState,
}

impl PlannedPath<'_> {
    fn is_put_back(&self, choice: Option<HostPathChoice>) -> bool {
        self.state == TargetState::Empty
            || (self.state == TargetState::InUse && choice == Some(HostPathChoice::Replace))
    }
}

/// The restore of the host paths of a backup.
#[derive(Default)]
pub(crate) struct HostPathPlan<'a> {
    /// Each before those below it.
    paths: Vec<PlannedPath<'a>>,
    /// The claims with a path that does not come back.
    lacking: BTreeSet<&'a DataClaimKey>,
    pub warnings: Vec<String>,
}

fn not_put_back(source: &PathSnapshot, reason: &str) -> String {
    let (path, id) = (describe_path(&source.origin), &source.id);
    format!("{path} was not put back: {reason}; `restic restore {id} --target FOLDER` gets its files")
}

/// Returns the place that a path has on a node, or the reason why it gets none.
fn target_on(node: Option<&WorkNode>, origin: &HostPathOrigin) -> Result<HostPathOrigin, &'static str> {
    if origin.is_untrusted {
        return Err("the files of an untrusted node never go into a path of a trusted one");
    }
    let node = node.ok_or("no trusted node is ready for it")?;
    let path = match &origin.volume {
        Some(name) => {
            &node
                .fingerprint
                .volumes
                .get(name)
                .ok_or("its new node has no such host volume")?
                .path
        }
        None => &origin.path,
    };
    Ok(HostPathOrigin {
        node: node.id,
        node_name: node.name.clone(),
        path: path.clone(),
        ..origin.clone()
    })
}

impl<'a> HostPathPlan<'a> {
    /// Finds the snapshots and the places of paths. `backups` are the chosen backup and the earlier ones of its cluster, the newest
    /// first, and `nodes` has the new node for each of the backup.
    pub fn new(
        paths: &'a [WrittenHostPath],
        backups: &[&'a StoredBackup],
        nodes: &BTreeMap<WorkId, &WorkNode>,
    ) -> Self {
        let mut plan = Self::default();
        for written in paths {
            if let Err(warning) = plan.add(written, backups, nodes.get(&written.origin.node).copied()) {
                plan.lacking.extend(&written.claims);
                plan.warnings.push(warning.message);
            }
        }
        plan.paths.sort_by_key(|planned| planned.target.path.len());
        plan
    }

    fn add(
        &mut self,
        written: &'a WrittenHostPath,
        backups: &[&'a StoredBackup],
        node: Option<&WorkNode>,
    ) -> Result<(), BackupFailure> {
        let described = describe_path(&written.origin);
        let found = backups.iter().copied().enumerate().find_map(|(age, backup)| {
            let source = backup
                .paths
                .iter()
                .find(|one| one.origin.is_same_place(&written.origin));
            source.map(|source| (age, source))
        });
        let (age, source) = found.ok_or_else(|| {
            BackupFailure::invalid(format!(
                "no backup has {described}; without that node its services wait, and `revoada job status` shows the remedies"
            ))
        })?;
        let left_out = |reason: &str| BackupFailure::invalid(not_put_back(source, reason));
        let target = target_on(node, &source.origin).map_err(left_out)?;
        if self.paths.iter().any(|other| other.target.is_same_place(&target)) {
            return Err(left_out("its new node gets that path from another one"));
        }
        if age > 0 {
            self.warnings.push(format!(
                "{described} is from the earlier backup of {}",
                backups[age].time()
            ));
        }
        self.paths.push(PlannedPath {
            source,
            written,
            target,
            state: TargetState::InUse,
        });
        Ok(())
    }

    /// Asks the nodes which places are empty.
    pub async fn examine(&mut self, node: &BackupNode, restic: &Restic) -> Result<(), BackupFailure> {
        if self.paths.is_empty() {
            return Ok(());
        }
        let (leader, state) = node.require_jobs().await?;
        state.require_finished_upgrade("the restore of host paths")?;
        let targets: Vec<HostPathOrigin> = self.paths.iter().map(|planned| planned.target.clone()).collect();
        let answers = examine(&leader, &targets, restic.repository().folder(), LOOK_TIME).await;
        for (planned, facts) in self.paths.iter_mut().zip(answers) {
            let facts = facts.map_err(|failure| failure.about(&describe_path(&planned.target)))?;
            planned.state = TargetState::of(facts, planned.source);
        }
        Ok(())
    }

    /// Describes the places that are not empty; none if there are none.
    pub fn in_use(&self) -> Option<String> {
        let used = self.paths.iter().filter(|planned| planned.state == TargetState::InUse);
        let mut names =
            Vec::from_iter(used.map(|planned| format!("{} on {}", planned.target.path, planned.target.node_name)));
        let more = names.split_off(NAMED_MAX.min(names.len())).len();
        names.extend((more > 0).then(|| format!("{more} more")));
        (!names.is_empty()).then(|| format!("host paths of the backup are not empty: {}", enumerated(&names)))
    }

    /// Returns the jobs that must not run while the paths are put back.
    pub fn jobs(&self, state: &WorkState, choice: Option<HostPathChoice>) -> BTreeSet<NamespacedName> {
        let mut jobs = BTreeSet::new();
        for planned in self.paths.iter().filter(|planned| planned.is_put_back(choice)) {
            jobs.extend(planned.written.jobs.iter().cloned());
            jobs.extend(state.jobs_writing(planned.target.node, &planned.target.path));
        }
        jobs
    }

    /// Returns the new nodes of the claims that have all their paths there.
    pub fn claims(&self) -> Vec<RestoredClaim> {
        let (mut lacking, mut claims) = (self.lacking.clone(), Vec::new());
        for planned in &self.paths {
            if matches!(planned.state, TargetState::Blocked(_)) {
                lacking.extend(&planned.written.claims);
            }
            claims.extend(planned.written.claims.iter().map(|key| RestoredClaim {
                key: key.clone(),
                node: planned.target.node,
                node_name: planned.target.node_name.clone(),
            }));
        }
        claims.retain(|claim| !lacking.contains(&claim.key));
        claims
    }

    /// Puts the paths back by their last examination, and adds each to the report.
    pub async fn restore(
        &self,
        node: &BackupNode,
        restic: &Restic,
        choice: Option<HostPathChoice>,
        report: &mut RestoreReport,
        progress: &ProgressReporter,
    ) -> Result<(), BackupFailure> {
        for planned in &self.paths {
            let (source, target) = (planned.source, &planned.target);
            if !planned.is_put_back(choice) {
                report.warnings.push(match &planned.state {
                    TargetState::Blocked(reason) => not_put_back(source, reason),
                    _ => not_put_back(source, "it is not empty"),
                });
                continue;
            }
            let described = describe_path(target);
            progress.step(format!("restoring {described}"));
            let order = HostPathRestoreOrder {
                repository: restic.repository().clone(),
                snapshot: source.id.clone(),
                path: target.path.clone(),
                is_file: source.is_file,
            };
            let (leader, _) = node.require_jobs().await?;
            // From here on it may have changed.
            report.host_paths.push(RestoredFiles {
                name: target.path.clone(),
                node: target.node_name.clone(),
                ..RestoredFiles::default()
            });
            let filled = ask_agent(&leader, target.node, "/v1/client/restore-path", to_json(&order)).await;
            let filled: FilledVolume =
                filled.map_err(|failure| failure.about(&format!("{described} was not restored")))?;
            if let Some(restored) = report.host_paths.last_mut() {
                (restored.files, restored.bytes) = (filled.files, filled.bytes);
            }
            if source.method != CopyMethod::Instant {
                report.warnings.push(format!(
                    "{described} was copied while its services ran, so its files may not fit together"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a path of the node 1, in the claim of a group.
    fn written(path: &str, group: &str) -> WrittenHostPath {
        let mut written = WrittenHostPath::default();
        (written.origin.node, written.origin.path) = (WorkId(1), path.to_owned());
        written.claims.insert(DataClaimKey {
            group: group.to_owned(),
            ..DataClaimKey::default()
        });
        written
    }

    #[test]
    fn a_claim_follows_only_if_all_its_paths_come_back_and_never_from_an_untrusted_node() {
        let mut paths = [
            ("/db/log", "db"),
            ("/db", "db"),
            ("/web", "web"),
            ("/lost", "web"),
            ("/etc/cron.d", "guest"),
        ]
        .map(|(path, group)| written(path, group));
        paths[4].origin.is_untrusted = true;
        let mut backup = StoredBackup::default();
        for one in paths.iter().filter(|one| one.origin.path != "/lost") {
            backup.paths.push(PathSnapshot {
                origin: one.origin.clone(),
                ..PathSnapshot::default()
            });
        }
        let node = WorkNode {
            id: WorkId(9),
            name: "n9".to_owned(),
            ..WorkNode::default()
        };
        let plan = HostPathPlan::new(&paths, &[&backup], &[(WorkId(1), &node)].into());
        let expected = "host paths of the backup are not empty: /db on n9, /web on n9 and /db/log on n9";
        assert_eq!((plan.in_use().as_deref(), plan.warnings.len()), (Some(expected), 2));
        let claims = plan.claims();
        let moved = BTreeSet::from_iter(claims.iter().map(|claim| (claim.key.group.as_str(), claim.node)));
        assert_eq!(Vec::from_iter(moved), [("db", WorkId(9))]);
    }

    #[test]
    fn only_a_place_without_files_counts_as_empty() {
        let state = |(files, is_partial): (u64, bool)| {
            TargetState::of(
                HostPathFacts {
                    files,
                    is_partial,
                    ..HostPathFacts::default()
                },
                &PathSnapshot::default(),
            )
        };
        assert_eq!(
            [(0, false), (1, false), (0, true)].map(state),
            [TargetState::Empty, TargetState::InUse, TargetState::InUse]
        );
    }
}
