//! The properties of jobs. They are checked against the tasks that really run, not against the leader's records of them.
//!
//! - `jobs-once`: two tasks of one exclusive instance never run at the same time.
//! - `jobs-data`: an instance with a volume starts only on the machine that has its data. That is the first machine on which
//!   the cluster has recorded it as running. A machine that starts it for the first time and is cut off before it can report
//!   that has data of which nobody knows.
//! - `jobs-declared`: once the faults have ended, exactly the declared instances run, with the newest version and at the
//!   present address of their machines.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::Instant as _;
use parking_lot::Mutex;
use revoada_failover::HeartbeatLeader as _;
use revoada_scheduler::{Allocation, ClientStatus, DesiredStatus, JobRecord, JobType, WorkId, WorkNode, WorkState};

use super::Violation;
use crate::cluster::SimCluster;
use crate::executor::SimInstant;
use crate::jobs::operator::{JobData, SimJob};
use crate::jobs::{SimJobs, place_of};
use crate::trace::Trace;
use crate::wire::MachineIndex;

/// The oracles that each start of a task asks.
pub const AT_STARTS: [&str; 2] = ["jobs-once", "jobs-data"];
/// The time for which the declared instances have to run without a change.
const SETTLED: Duration = Duration::from_secs(3);

/// The machine with the data of an instance.
struct DataHome {
    place: MachineIndex,
    /// The index that created the allocation which has written the data.
    since: u64,
}

#[derive(Default)]
struct TaskRecords {
    running: BTreeMap<WorkId, (Arc<Allocation>, MachineIndex)>,
    /// By the name of an instance.
    homes: BTreeMap<String, DataHome>,
    /// The first violation of each oracle.
    violations: BTreeMap<&'static str, String>,
    counts: BTreeMap<&'static str, u64>,
    declared_since: Option<SimInstant>,
}

/// The starts and ends of all tasks.
pub struct TaskLedger {
    records: Mutex<TaskRecords>,
    trace: Trace,
}

fn label(allocation: &Allocation) -> String {
    format!("{} ({})", allocation.name(), allocation.id.short())
}

impl TaskRecords {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
}

impl TaskLedger {
    /// Creates a ledger that also writes to a trace.
    pub fn new(trace: Trace) -> Self {
        Self {
            records: Mutex::default(),
            trace,
        }
    }

    /// Records and checks the start of a task.
    pub fn started(&self, allocation: &Arc<Allocation>, place: MachineIndex) {
        let (name, what) = (
            allocation.name(),
            format!("{} starts on node-{place}", label(allocation)),
        );
        self.trace.say(format_args!("{what}"));
        let records = &mut *self.records.lock();
        records.count("start-task");
        if allocation.exclusive {
            records.count("start-exclusive");
            if let Some((other, there)) = records.running.values().find(|(other, _)| other.name() == name) {
                let what = format!("{what}, and {} runs on node-{there}", label(other));
                records.violations.entry("jobs-once").or_insert(what);
            }
        }
        let home = records.homes.get(&name);
        if let Some(&DataHome { place: home, .. }) = home.filter(|home| home.since < allocation.indexes.create) {
            records.count("start-with-data");
            if home != place {
                let what = format!("{what}, and its data is on node-{home}");
                records.violations.entry("jobs-data").or_insert(what);
            }
        }
        records.running.insert(allocation.id, (allocation.clone(), place));
    }

    /// Records the end of an allocation's task, if it runs.
    pub fn ended(&self, allocation: WorkId, how: &str) {
        if let Some((allocation, place)) = self.records.lock().running.remove(&allocation) {
            let label = label(&allocation);
            self.trace.say(format_args!("{label} ends on node-{place} {how}"));
        }
    }

    /// Takes note of a commit: where instances have data, and what the leader has decided about nodes.
    pub fn committed(&self, cluster: &SimCluster, before: &WorkState, after: &WorkState) {
        let mut records = self.records.lock();
        for change in after.changes_since::<WorkNode>(before) {
            if let (Some(before), Some(after)) = (change.before, change.after)
                && before.status != after.status
            {
                self.trace.say(format_args!("{} is {:?}", after.name, after.status));
            }
        }
        for change in after.changes_since::<Allocation>(before) {
            let Some(allocation) = change.after else { continue };
            if allocation.fenced && change.before.is_some_and(|before| !before.fenced) {
                records.count("fence-allocation");
                self.trace.say(format_args!("{} is fenced", label(allocation)));
            }
            if allocation.state.status == ClientStatus::Running
                && SimJob::of(allocation).is_some_and(|job| job.data != JobData::None)
                && let Some(place) = place_of(cluster, allocation.node)
            {
                let since = allocation.indexes.create;
                records
                    .homes
                    .entry(allocation.name())
                    .or_insert(DataHome { place, since });
            }
        }
    }

    /// Returns the first violation of one of [`AT_STARTS`].
    pub fn check(&self, oracle: &'static str) -> Result<(), Violation> {
        let what = self.records.lock().violations.get(oracle).cloned();
        what.map_or(Ok(()), |what| Err(Violation::of(oracle, what)))
    }

    /// Returns the numbers of starts and of fenced allocations, by kind.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.records.lock().counts.clone()
    }
}

/// Returns the first difference between the declared instances and those that run, until there was none for a while.
pub fn lacks(jobs: &SimJobs, cluster: &SimCluster) -> Option<String> {
    let state = jobs.leading(cluster).map(|term| term.state());
    let records = &mut *jobs.tasks.records.lock();
    let difference = match state {
        Some(state) => difference(records, cluster, &state),
        None => Some("no leader has taken over the jobs".to_owned()),
    };
    if difference.is_some() {
        records.declared_since = None;
        return difference;
    }
    let since = *records.declared_since.get_or_insert_with(SimInstant::now);
    (SimInstant::now() - since < SETTLED).then(|| "the declared instances have only just started".to_owned())
}

fn difference(records: &TaskRecords, cluster: &SimCluster, state: &WorkState) -> Option<String> {
    // An instance is a job with an index, or a system job with a place.
    let mut declared = BTreeMap::new();
    for job in state.all::<JobRecord>() {
        let version = state.newest_version(&job.key)?;
        let instances: Vec<usize> = match version.job.kind {
            _ if version.stop => Vec::new(),
            JobType::System => cluster.members(),
            _ => (0..version.job.task_groups[0].count as usize).collect(),
        };
        declared.extend(instances.into_iter().map(|number| ((&job.key, number), version)));
    }
    for (started, place) in records.running.values() {
        let what = || format!("{} runs on node-{place}", label(started));
        let is_system = state
            .newest_version(&started.job)
            .is_some_and(|one| one.job.kind == JobType::System);
        let number = if is_system { *place } else { started.index as usize };
        let Some(version) = declared.remove(&(&started.job, number)) else {
            return Some(format!("{}, and is not declared or runs twice", what()));
        };
        let address = cluster.net.address_of(*place).ip().to_string();
        let is_current = state.get::<Allocation>(&started.id).is_some_and(|recorded| {
            (recorded.desired, recorded.state.status) == (DesiredStatus::Run, ClientStatus::Running)
                && recorded.job_version == version.version
                && recorded.ports.iter().all(|port| port.host_ip == address)
        });
        if !is_current {
            return Some(format!("{}, and the leader's record of it is not current", what()));
        }
    }
    let (job, number) = declared.into_keys().next()?;
    let waiting = &state.get::<JobRecord>(job)?.waiting;
    Some(format!("instance {number} of {} runs nowhere: {waiting:?}", job.name))
}
