//! STUB: the scheduler's helper replaces the bodies, and keeps the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc)]

use super::*;

#[derive(Clone, Default)]
pub(super) struct SchedulerMemory {}

impl WorkState {
    /// Prepares a state that was just loaded: derives the memory, creates the namespace `default`, and checks every job.
    pub fn take_over(&mut self, now_ns: u64) {}

    /// Executes a command at the next index. A refusal changes nothing. [`Self::settle`] places what it asks for.
    pub fn execute(&mut self, command: WorkCommand, now_ns: u64) -> Result<WorkOutcome, WorkRefused> {
        unimplemented!()
    }

    /// Runs the scheduler for everything that has changed or is due, at the next index if anything changes. Returns the time
    /// at which something is due next without a command; that may be `now_ns` if it has left work for the next commit.
    pub fn settle(&mut self, now_ns: u64) -> Option<u64> {
        unimplemented!()
    }

    /// Returns the effect that a submission would have.
    pub fn plan(&self, job: JobDocument, now_ns: u64) -> Result<JobPlan, WorkRefused> {
        unimplemented!()
    }

    /// Returns the work of a node.
    pub fn assignment(&self, node: WorkId) -> NodeAssignment {
        unimplemented!()
    }

    /// Returns the nodes whose [`Self::assignment`] may differ from that in an older snapshot.
    pub fn reassigned_since(&self, older: &Self) -> std::collections::BTreeSet<WorkId> {
        unimplemented!()
    }

    /// Returns the services of allocations that should run and do, in one namespace or in all.
    pub fn services(&self, namespace: Option<&str>) -> Vec<NamespaceService> {
        unimplemented!()
    }
}

/// Returns true if running allocations of a group have to be replaced to get from one version of a job to another.
pub fn needs_new_allocations(old: &JobSpec, new: &JobSpec, group: &str) -> bool {
    unimplemented!()
}
