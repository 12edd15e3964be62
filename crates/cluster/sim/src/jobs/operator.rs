//! The jobs of a simulation, and an operator who changes them while the faults last.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use revoada_core::go_syntax::SECOND_NS;
use revoada_failover::HeartbeatLeader as _;
use revoada_scheduler::{
    Allocation, ClientStatus, DEFAULT_NAMESPACE, JobDocument, JobRegistration, NamespacedName, WorkCommand, WorkState,
};
use serde_json::json;

use super::{SimJobs, place_of};
use crate::cluster::SimCluster;
use crate::entropy::SeededRng;
use crate::runtime::SimNodeRuntime;

/// The name of the one task of each job.
pub(super) const TASK: &str = "main";
/// The host volume that every node declares. Each node has its own data in it.
pub(super) const HOST_VOLUME: &str = "files";
/// The longest wait for the commit of a command.
const PATIENCE: Duration = Duration::from_secs(5);
/// The shortest and the longest pause between two changes, in milliseconds.
const PAUSE_MS: (u64, u64) = (200, 12_000);

/// The place in which the instances of a job keep data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobData {
    /// They have none.
    None,
    /// A volume of the container engine, which has the job's name.
    NamedVolume,
    /// A host volume.
    HostVolume,
}

/// A job of the simulation, with one group of one task.
#[derive(Debug, Clone, Copy)]
pub struct SimJob {
    /// Its name.
    pub name: &'static str,
    /// Its lowest and its highest count; none for a system job.
    counts: Option<(u64, u64)>,
    is_exclusive: bool,
    /// Its data.
    pub data: JobData,
}

impl SimJob {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::new("web", Some((1, 2)), false, JobData::None),
        Self::new("lock", Some((4, 5)), true, JobData::None),
        Self::new("db", Some((1, 1)), true, JobData::NamedVolume),
        Self::new("files", Some((1, 2)), false, JobData::HostVolume),
        Self::new("logs", None, false, JobData::None),
    ];

    const fn new(name: &'static str, counts: Option<(u64, u64)>, is_exclusive: bool, data: JobData) -> Self {
        Self {
            name,
            counts,
            is_exclusive,
            data,
        }
    }

    /// Returns the job of an allocation.
    pub fn of(allocation: &Allocation) -> Option<Self> {
        Self::ALL.into_iter().find(|job| job.name == allocation.job.name)
    }

    fn key(self) -> NamespacedName {
        NamespacedName::new(DEFAULT_NAMESPACE, self.name)
    }

    /// Returns the submission of a version. One with the same image as the last is an update in place.
    fn submission(self, chance: &mut SeededRng) -> WorkCommand {
        let mut group = json!({
            "Name": "group",
            "Count": self.counts.map_or(1, |(lowest, highest)| chance.between(lowest, highest)),
            "Tasks": [{"Name": TASK, "Driver": "docker", "Config": {"image": format!("image:{}", chance.below(3))}}],
            "Networks": [{"Mode": "bridge", "DynamicPorts": [{"Label": "http"}]}],
            // No deployment fails, so each job has to reach its newest version.
            "Update": {"MaxParallel": 2, "Stagger": SECOND_NS, "ProgressDeadline": 86_400 * SECOND_NS},
            "ReschedulePolicy": {"Delay": 2 * SECOND_NS, "DelayFunction": "constant", "Unlimited": true},
        });
        match self.data {
            JobData::None => {}
            JobData::NamedVolume => {
                group["Tasks"][0]["Config"]["mount"] = json!([{"type": "volume", "source": self.name}]);
            }
            JobData::HostVolume => group["Volumes"] = json!({"data": {"Type": "host", "Source": HOST_VOLUME}}),
        }
        let job = json!({
            "ID": self.name,
            "Name": self.name,
            "Namespace": DEFAULT_NAMESPACE,
            "Type": if self.counts.is_some() { "service" } else { "system" },
            "Meta": {"exclusive": self.is_exclusive.to_string()},
            "TaskGroups": [group],
        });
        WorkCommand::Register(JobRegistration {
            job: JobDocument::parse(job).expect("the job has Nomad's types"),
            ..JobRegistration::default()
        })
    }
}

/// Submits the jobs, and then changes them until `hands_off` is set.
pub async fn operate(jobs: Arc<SimJobs>, cluster: Arc<SimCluster>, hands_off: Arc<AtomicBool>) {
    let mut chance = SeededRng::of(cluster.seed, "operator of jobs");
    let mut pause = Duration::ZERO;
    loop {
        SimNodeRuntime::sleep(pause.max(Duration::from_millis(PAUSE_MS.0))).await;
        if hands_off.load(Ordering::Relaxed) {
            return;
        }
        let Some(term) = jobs.leading(&cluster) else { continue };
        let state = term.state();
        let missing = SimJob::ALL
            .into_iter()
            .find(|job| state.newest_version(&job.key()).is_none());
        let command = match missing {
            Some(job) => Some(job.submission(&mut chance)),
            None => draw_change(&jobs, &cluster, &state, &mut chance),
        };
        if let Some(command) = command {
            // The oracles read the declared jobs from the leader, so any outcome will do.
            let _ = SimNodeRuntime::timeout(PATIENCE, term.store(command)).await;
        }
        pause = missing.map_or_else(|| chance.ms(PAUSE_MS.0, PAUSE_MS.1), |_| Duration::ZERO);
    }
}

/// Draws a command, or lets a task crash.
fn draw_change(jobs: &SimJobs, cluster: &SimCluster, state: &WorkState, chance: &mut SeededRng) -> Option<WorkCommand> {
    let job = *chance.pick(&SimJob::ALL);
    let key = job.key();
    let allocations = state.allocations_of_job(&key);
    let running: Vec<_> = allocations
        .filter(|one| one.state.status == ClientStatus::Running)
        .collect();
    let victim = (!running.is_empty()).then(|| *chance.pick(&running));
    match (chance.below(8), victim) {
        (0, Some(_)) => Some(WorkCommand::Deregister {
            job: job.key(),
            purge: chance.permille(500),
            no_shutdown_delay: false,
            author: String::new(),
        }),
        (1 | 2, Some(victim)) => Some(WorkCommand::StopAllocation {
            allocation: victim.id,
            no_shutdown_delay: false,
        }),
        // A system job that has failed waits for a change of its node.
        (3, Some(victim)) if job.counts.is_some() => {
            jobs.machine(place_of(cluster, victim.node)?).crash_task(victim.id);
            None
        }
        _ => Some(job.submission(chance)),
    }
}
