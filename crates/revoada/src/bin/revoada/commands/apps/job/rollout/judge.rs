//! Decides whether a rollout is over, from one look at the cluster after another.
//!
//! A successful deployment is not enough. Global services and batch jobs have none, and the one of an unchanged job may be weeks
//! old. So each replica also has to work, without a restart, while the command watches it. The exception is one that has passed the
//! version's deployment, and has never restarted.

use std::collections::BTreeMap;
use std::time::Duration;

use revoada::client::job_reports::in_plain_words;
use revoada::client::nomad_answers::{Allocation, Deployment, FailedPlacements};
use revoada_core::text::counted;
use revoada_scheduler::rollout_rules::{MONITOR_NS, check_patience_ns, crashes_max};
use revoada_scheduler::{JobDocument, JobType, StartCondition, TaskGroup};
use tokio::time::Instant;

use super::RolloutWatch;
use super::explanation::{failed_check, last_crash, preparation, running, subject};

/// Time for the scheduler to act on a failed replica before the command does.
const SCHEDULER_GRACE: Duration = Duration::from_secs(2);
/// Time for which no node may fit a replica.
const UNPLACED_LIMIT: Duration = Duration::from_secs(15);
/// Time for which a check may fail if neither a deployment nor the file sets a limit. It is Nomad's `healthy_deadline`.
const CHECK_LIMIT: Duration = Duration::from_secs(5 * 60);
/// Time for which a rollout without a deadline of its own may make no progress.
const STALL_LIMIT: Duration = Duration::from_secs(15 * 60);

/// The state of a job at one moment.
#[derive(Default)]
pub struct RolloutSnapshot {
    /// The deployment of the watched version.
    pub deployment: Option<Deployment>,
    pub newest_version: u64,
    pub allocations: Vec<Allocation>,
    /// The reason why a group waits for something other than room, by group.
    pub waiting: BTreeMap<String, String>,
    pub unplaced: FailedPlacements,
}

impl RolloutSnapshot {
    fn deployment_is(&self, statuses: &[&str]) -> bool {
        self.deployment
            .as_ref()
            .is_some_and(|one| statuses.contains(&&*one.status))
    }

    /// Returns true if the deployment has not ended.
    pub fn is_deploying(&self) -> bool {
        self.deployment_is(&["running", "paused"])
    }

    /// Returns the allocations that should run, of any version.
    fn wanted(&self) -> impl Iterator<Item = &Allocation> {
        let all = self.allocations.iter();
        all.filter(|one| one.is_desired() && one.next_allocation.is_empty())
    }
}

#[derive(Debug)]
pub enum RolloutVerdict<'a> {
    Pending,
    Healthy,
    /// Somebody has submitted the version with this number.
    Replaced(u64),
    Failed {
        reason: String,
        culprit: Option<&'a Allocation>,
    },
}

/// The last change of a replica.
struct WatchedReplica {
    /// Its restarts when the command first saw it.
    earlier_restarts: u64,
    restarts: u64,
    condition: ReplicaCondition,
    since: Instant,
    /// It needs no further watching while it works.
    has_passed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplicaCondition {
    Starting,
    /// It runs, and a check does not pass.
    Unready,
    Working,
    Finished,
    Failed,
}

impl ReplicaCondition {
    fn of(allocation: &Allocation) -> Self {
        match &*allocation.client_status {
            "complete" => Self::Finished,
            "failed" => Self::Failed,
            "running" if allocation.ready == Some(false) => Self::Unready,
            "running" => Self::Working,
            _ => Self::Starting,
        }
    }
}

fn restarts_of(allocation: &Allocation) -> u64 {
    allocation.task_states.values().map(|task| task.restarts).sum()
}

/// Returns the time that a replica may take to stop its tasks.
fn longest_stop(group: &TaskGroup) -> Duration {
    let of_tasks = group
        .tasks
        .iter()
        .map(|task| task.shutdown_delay.saturating_add(task.kill_timeout));
    Duration::from_nanos(of_tasks.max().unwrap_or(0))
}

fn has_checks(group: &TaskGroup) -> bool {
    let of_tasks = group.tasks.iter().flat_map(|task| &task.services);
    group
        .services
        .iter()
        .chain(of_tasks)
        .any(|service| !service.checks.is_empty())
}

/// The memory of a watch.
pub struct RolloutJudge {
    job: JobDocument,
    version: u64,
    options: RolloutWatch,
    began: Instant,
    replicas: BTreeMap<String, WatchedReplica>,
    unplaced_since: Option<Instant>,
    /// The largest number of healthy replicas so far, and the time since which it stands.
    best: (usize, Instant),
}

impl RolloutJudge {
    pub const fn new(job: JobDocument, version: u64, options: RolloutWatch, now: Instant) -> Self {
        Self {
            job,
            version,
            options,
            began: now,
            replicas: BTreeMap::new(),
            unplaced_since: None,
            best: (0, now),
        }
    }

    /// Returns the replicas of the watched version that should run.
    fn current<'a>(&self, snapshot: &'a RolloutSnapshot) -> impl Iterator<Item = &'a Allocation> + use<'a> {
        let version = self.version;
        snapshot.wanted().filter(move |one| one.job_version == version)
    }

    /// Returns true if the version's deployment has found a replica healthy. A global service is in no deployment, and neither is
    /// the later replacement of a failed or moved replica. Their nodes watch them more briefly, or not again.
    fn has_passed(&self, allocation: &Allocation, snapshot: &RolloutSnapshot) -> bool {
        let is_predecessor = |one: &Allocation| one.next_allocation == allocation.id && one.job_version == self.version;
        allocation.healthy() == Some(true)
            && snapshot.deployment_is(&["running", "successful"])
            && !self.job.is_per_node(&allocation.task_group)
            && !snapshot.allocations.iter().any(is_predecessor)
    }

    fn observe(&mut self, snapshot: &RolloutSnapshot, now: Instant) {
        for allocation in self.current(snapshot) {
            let (restarts, condition) = (restarts_of(allocation), ReplicaCondition::of(allocation));
            let has_passed = self.options.keeps_secrets && restarts == 0 && self.has_passed(allocation, snapshot);
            let known = self.replicas.entry(allocation.id.clone()).or_insert(WatchedReplica {
                earlier_restarts: restarts,
                restarts,
                condition,
                since: now,
                has_passed,
            });
            known.has_passed = has_passed;
            if (known.restarts, known.condition) != (restarts, condition) {
                (known.restarts, known.condition, known.since) = (restarts, condition, now);
            }
        }
        let is_stopping = |one: &Allocation| !one.is_desired() && !one.has_ended();
        let has_no_room = snapshot
            .unplaced
            .keys()
            .any(|group| !snapshot.waiting.contains_key(group));
        let is_stuck = has_no_room && !snapshot.allocations.iter().any(is_stopping);
        self.unplaced_since = is_stuck.then(|| self.unplaced_since.unwrap_or(now));
        // A deployment that the command has seen running is no old one.
        self.options.is_unchanged &= !snapshot.is_deploying();
    }

    /// Returns true if a group has done its work only when it exits.
    fn must_finish(&self, group: &str) -> bool {
        let mut awaited = self.job.task_groups.iter().flat_map(|other| &other.meta.depends_on);
        matches!(self.job.kind, JobType::Batch | JobType::Sysbatch)
            || awaited.any(|one| one.name == group && one.condition == StartCondition::Completed)
    }

    fn is_healthy(&self, allocation: &Allocation, now: Instant) -> bool {
        self.replicas
            .get(&allocation.id)
            .is_some_and(|known| match known.condition {
                ReplicaCondition::Finished => true,
                ReplicaCondition::Working if !self.must_finish(&allocation.task_group) => {
                    known.has_passed || now - known.since >= Duration::from_nanos(MONITOR_NS)
                }
                _ => false,
            })
    }

    fn crashes(&self, allocation: &Allocation) -> u64 {
        let known = self.replicas.get(&allocation.id);
        restarts_of(allocation).saturating_sub(known.map_or(0, |known| known.earlier_restarts))
    }

    /// Returns true if a replica will not become healthy.
    fn is_broken(&self, allocation: &Allocation, snapshot: &RolloutSnapshot, now: Instant) -> bool {
        let Some(known) = self.replicas.get(&allocation.id) else {
            return false;
        };
        let is_first = !snapshot
            .allocations
            .iter()
            .any(|other| other.next_allocation == allocation.id);
        let group = self.job.group(&allocation.task_group);
        let patience = group
            .and_then(check_patience_ns)
            .map_or(CHECK_LIMIT, Duration::from_nanos);
        let limit = match known.condition {
            ReplicaCondition::Finished => return false,
            // During a deployment, its node's verdict comes first.
            _ if self.crashes(allocation) >= crashes_max(is_first) + u64::from(snapshot.is_deploying()) => return true,
            ReplicaCondition::Failed => SCHEDULER_GRACE,
            _ if allocation.healthy() == Some(false) && !self.options.is_unchanged => return true,
            // A replica that restarts for a new secret is also unready while it stops.
            ReplicaCondition::Unready if !snapshot.is_deploying() => patience + group.map_or_default(longest_stop),
            _ => return false,
        };
        now - known.since >= limit
    }

    fn blame<'a>(&self, culprit: &'a Allocation) -> RolloutVerdict<'a> {
        // An allocation fails a moment after its task, when its node has tidied up.
        let has_failed = culprit.has_failed() || culprit.task_states.values().any(|task| task.failed);
        let crashed = match (last_crash(culprit), self.crashes(culprit)) {
            (Some(crash), _) if has_failed => Some(crash),
            (Some(crash), 2..) => Some(format!("it keeps crashing: {crash}")),
            (Some(crash), 1) if ReplicaCondition::of(culprit) != ReplicaCondition::Unready => Some(crash),
            _ => None,
        };
        let why = crashed
            .or_else(|| failed_check(culprit))
            .unwrap_or_else(|| match culprit.is_running() {
                true => "its health check does not pass".to_owned(),
                false => preparation(culprit),
            });
        RolloutVerdict::Failed {
            reason: format!("{}: {why}", subject(culprit)),
            culprit: Some(culprit),
        }
    }

    /// Explains a failure that the scheduler or a time limit has decided.
    fn give_up<'a>(&self, snapshot: &'a RolloutSnapshot, otherwise: String) -> RolloutVerdict<'a> {
        // A rollback has stopped some of them by now, and given the others its own version.
        let all = snapshot.allocations.iter();
        let own = all.filter(|one| one.job_version == self.version || self.replicas.contains_key(&one.id));
        let suspicion = |one: &&Allocation| (one.healthy() == Some(false), one.has_failed(), self.crashes(one));
        if let Some(culprit) = own
            .max_by_key(suspicion)
            .filter(|one| suspicion(one) != (false, false, 0))
        {
            return self.blame(culprit);
        }
        let reasons: Vec<String> = [otherwise].into_iter().chain(obstacles(snapshot)).collect();
        RolloutVerdict::Failed {
            reason: reasons.join("; "),
            culprit: self
                .current(snapshot)
                .find(|one| ReplicaCondition::of(one) == ReplicaCondition::Unready),
        }
    }

    /// Takes a new look, and decides.
    pub fn judge<'a>(&mut self, snapshot: &'a RolloutSnapshot, now: Instant) -> RolloutVerdict<'a> {
        self.observe(snapshot, now);
        let failed = snapshot.deployment.as_ref().filter(|one| one.status == "failed");
        if let Some(deployment) = failed.filter(|_| !self.options.is_unchanged) {
            return self.give_up(snapshot, in_plain_words(&deployment.status_description));
        }
        if snapshot.newest_version != self.version {
            return RolloutVerdict::Replaced(snapshot.newest_version);
        }
        if let Some(culprit) = self.current(snapshot).find(|one| self.is_broken(one, snapshot, now)) {
            return self.blame(culprit);
        }
        let healthy: Vec<&Allocation> = self.current(snapshot).filter(|one| self.is_healthy(one, now)).collect();
        if healthy.len() > self.best.0 {
            self.best = (healthy.len(), now);
        }
        let outdated = snapshot
            .wanted()
            .filter(|one| one.job_version != self.version && !one.has_ended());
        let outdated = outdated.count() as u64;
        let is_complete = |group: &TaskGroup| {
            let is_global = self.job.is_per_node(&group.name);
            let wanted = if is_global { group.count.min(1) } else { group.count };
            healthy.iter().filter(|one| one.task_group == group.name).count() >= wanted as usize
        };
        let are_healthy = healthy.len() == self.current(snapshot).count();
        let has_all = self.job.task_groups.iter().all(is_complete) && snapshot.unplaced.is_empty();
        if are_healthy && has_all && outdated == 0 && !snapshot.is_deploying() {
            return RolloutVerdict::Healthy;
        }
        if failed.is_some() && are_healthy && outdated > 0 {
            let left = counted(outdated, "replica has", "replicas have");
            let reason =
                format!("its rollout failed earlier, and {left} an older version: deploy a change, or roll back");
            return RolloutVerdict::Failed { reason, culprit: None };
        }
        if self.unplaced_since.is_some_and(|since| now - since >= UNPLACED_LIMIT) {
            let reason = obstacles(snapshot).join("; ")
                + "; an update needs a node for every replica, so add one or deploy fewer replicas";
            return RolloutVerdict::Failed { reason, culprit: None };
        }
        let is_finishing = |one: &Allocation| one.is_running() && self.must_finish(&one.task_group);
        // A deployment has its own deadline, from its first placement on.
        let has_deadline = snapshot.is_deploying() && obstacles(snapshot).is_empty();
        let may_stall = has_deadline || self.current(snapshot).any(is_finishing);
        let exceeded = match self.options.timeout {
            Some(timeout) => (now - self.began >= timeout).then_some(timeout),
            None => (!may_stall && now - self.best.1 >= STALL_LIMIT).then_some(STALL_LIMIT),
        };
        exceeded.map_or(RolloutVerdict::Pending, |limit| {
            self.give_up(
                snapshot,
                format!("it was not ready within {}", humantime::format_duration(limit)),
            )
        })
    }

    /// Returns the state of each replica and of each group that waits, with its subject.
    pub fn progress(&self, snapshot: &RolloutSnapshot, now: Instant) -> Vec<(String, String)> {
        let state = |one: &Allocation| match ReplicaCondition::of(one) {
            ReplicaCondition::Finished => "finished".to_owned(),
            ReplicaCondition::Failed => last_crash(one).unwrap_or_else(|| "failed".to_owned()),
            ReplicaCondition::Starting => preparation(one),
            ReplicaCondition::Working if self.is_healthy(one, now) => "healthy".to_owned(),
            ReplicaCondition::Unready if self.job.group(&one.task_group).is_some_and(has_checks) => {
                "running, waiting for its health check".to_owned()
            }
            ReplicaCondition::Unready | ReplicaCondition::Working => running(one),
        };
        let mut lines: Vec<_> = self.current(snapshot).map(|one| (subject(one), state(one))).collect();
        lines.sort();
        let mut of_job = obstacles(snapshot);
        let described = snapshot.deployment.as_ref().filter(|_| snapshot.is_deploying());
        let described = described.map(|one| one.status_description.clone());
        of_job.extend(described.filter(|text| text.contains("paused") || text.contains("manual promotion")));
        lines.extend((!of_job.is_empty()).then(|| (self.job.id.clone(), of_job.join("; "))));
        lines
    }
}

/// Returns a sentence for each group that has replicas without a node.
fn obstacles(snapshot: &RolloutSnapshot) -> Vec<String> {
    let waiting = snapshot.waiting.iter().map(|(group, why)| format!("{group} {why}"));
    let unplaced = snapshot.unplaced.iter();
    let unplaced = unplaced.filter(|(group, _)| !snapshot.waiting.contains_key(*group));
    let unplaced = unplaced.map(|(group, failed)| format!("no node can run {group}: {}", failed.reasons().join(", ")));
    waiting.chain(unplaced).collect()
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::rollout_rules::START_LIMIT_NS;
    use serde_json::{Value, json};

    use super::*;

    /// A watch over version 1 of a job whose service `web` has one replica.
    struct JudgeBench(RolloutJudge, Instant);

    impl JudgeBench {
        fn new(is_unchanged: bool, meta: &Value) -> Self {
            let job = json!({"ID": "shop", "TaskGroups": [{"Name": "web", "Count": 1, "Meta": meta}]});
            let options = RolloutWatch {
                is_unchanged,
                keeps_secrets: true,
                ..RolloutWatch::default()
            };
            let now = Instant::now();
            Self(
                RolloutJudge::new(JobDocument::parse(job).unwrap(), 1, options, now),
                now,
            )
        }

        fn at(&mut self, second: u64, snapshot: &RolloutSnapshot) -> String {
            match self.0.judge(snapshot, self.1 + Duration::from_secs(second)) {
                RolloutVerdict::Failed { reason, .. } => reason,
                other => format!("{other:?}"),
            }
        }
    }

    fn snapshot(deployment: &str, status: &str, restarts: u64, healthy: Option<bool>) -> RolloutSnapshot {
        let events = [json!({"Type": "Terminated", "DisplayMessage": "Exit Code: 3"})];
        let allocation = json!({
            "ID": "a", "Name": "shop.web[0]", "TaskGroup": "web", "NodeName": "n1", "JobVersion": 1,
            "DesiredStatus": "run", "ClientStatus": status, "DeploymentStatus": {"Healthy": healthy},
            "TaskStates": {"web": {"Restarts": restarts, "Events": events}},
        });
        RolloutSnapshot {
            deployment: (!deployment.is_empty()).then(|| Deployment {
                status: deployment.to_owned(),
                ..Deployment::default()
            }),
            newest_version: 1,
            allocations: vec![serde_json::from_value(allocation).unwrap()],
            ..RolloutSnapshot::default()
        }
    }

    #[test]
    fn an_old_success_does_not_hide_a_crash_loop_and_an_old_failure_does_not_hide_a_recovery() {
        let mut crashing = JudgeBench::new(true, &json!({}));
        for restarts in 40..45 {
            let look = snapshot("successful", "running", restarts, Some(true));
            assert_eq!(crashing.at(3 * restarts, &look), "Pending");
        }
        let reason = crashing.at(135, &snapshot("successful", "pending", 45, Some(true)));
        assert_eq!(reason, "web[0] on n1: it keeps crashing: exited with code 3");

        let (mut recovered, look) = (
            JudgeBench::new(true, &json!({})),
            snapshot("failed", "running", 7, Some(false)),
        );
        assert_eq!(
            [0, 4, 5].map(|second| recovered.at(second, &look)),
            ["Pending", "Pending", "Healthy"]
        );
    }

    #[test]
    fn a_healthy_replica_is_watched_again_only_after_a_restart_or_for_a_new_secret() {
        let first_verdict = |restarts, healthy, keeps_secrets| {
            let mut bench = JudgeBench::new(true, &json!({}));
            bench.0.options.keeps_secrets = keeps_secrets;
            bench.at(0, &snapshot("successful", "running", restarts, healthy))
        };
        assert_eq!(first_verdict(0, Some(true), true), "Healthy");
        assert_eq!(first_verdict(1, Some(true), true), "Pending");
        assert_eq!(first_verdict(0, None, true), "Pending");
        assert_eq!(first_verdict(0, Some(true), false), "Pending");
    }

    #[test]
    fn the_replacement_of_a_failed_replica_is_watched_although_its_node_has_found_it_healthy() {
        let after_failure = snapshot("failed", "running", 0, Some(true));
        assert_eq!(JudgeBench::new(true, &json!({})).at(0, &after_failure), "Pending");

        let mut look = snapshot("successful", "running", 0, Some(true));
        look.allocations
            .extend(snapshot("", "failed", 0, Some(true)).allocations);
        (look.allocations[1].id, look.allocations[1].next_allocation) = ("b".to_owned(), "a".to_owned());
        let mut bench = JudgeBench::new(true, &json!({}));
        assert_eq!([0, 5].map(|second| bench.at(second, &look)), ["Pending", "Healthy"]);
    }

    #[test]
    fn a_replica_may_be_unready_for_as_long_as_it_may_take_to_stop() {
        let (mut bench, mut look) = (
            JudgeBench::new(true, &json!({})),
            snapshot("successful", "running", 0, Some(true)),
        );
        let group = json!({
            "Name": "web", "Count": 1, "Update": {"HealthyDeadline": START_LIMIT_NS + MONITOR_NS},
            "Tasks": [{"Name": "web", "KillTimeout": 10_000_000_000_u64}],
        });
        bench.0.job = JobDocument::parse(json!({"ID": "shop", "TaskGroups": [group]})).unwrap();
        look.allocations[0].ready = Some(false);
        assert_eq!([0, 14].map(|second| bench.at(second, &look)), ["Pending"; 2]);
        assert_eq!(bench.at(15, &look), "web[0] on n1: its health check does not pass");
    }

    #[test]
    fn a_failed_deployment_is_explained_by_its_replica_after_the_rollback_has_stopped_that() {
        let mut look = snapshot("failed", "complete", 3, Some(false));
        (look.newest_version, look.allocations[0].desired_status) = (2, "stop".to_owned());
        let reason = JudgeBench::new(false, &json!({})).at(0, &look);
        assert_eq!(reason, "web[0] on n1: it keeps crashing: exited with code 3");
        look.deployment = None;
        assert_eq!(JudgeBench::new(false, &json!({})).at(0, &look), "Replaced(2)");
    }

    #[test]
    fn a_migration_is_healthy_only_when_it_has_finished() {
        let mut bench = JudgeBench::new(false, &json!({"revoada.depends-on": "web:completed"}));
        for second in [0, 2_000] {
            assert_eq!(bench.at(second, &snapshot("", "running", 0, None)), "Pending");
        }
        assert_eq!(bench.at(2_001, &snapshot("", "complete", 0, None)), "Healthy");
    }

    #[test]
    fn a_replica_that_fits_no_node_fails_the_rollout_unless_it_waits_for_something() {
        let mut look = snapshot("running", "pending", 0, None);
        look.allocations.clear();
        look.unplaced = serde_json::from_value(json!({"web": {}})).unwrap();
        let mut bench = JudgeBench::new(false, &json!({}));
        assert_eq!(bench.at(0, &look), "Pending");
        assert!(bench.at(15, &look).starts_with("no node can run web: "));
        look.waiting.insert("web".to_owned(), "waits for n2".to_owned());
        assert_eq!(bench.at(60, &look), "Pending");
    }
}
