//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

use crate::task::{RunningTask, TaskContext};
use revoada_plan::ServiceInstance;
use std::sync::Arc;
use tokio::sync::watch;

/// The last result of a check.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct CheckResult {}

/// The services of an allocation, and their checks.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ServiceHealth {
    /// The services of the group while any task runs, and those of the tasks that run.
    pub services: Vec<ServiceInstance>,
    /// The results of their checks.
    pub results: Vec<CheckResult>,
    /// All checks that decide about a deployment pass; true without any.
    pub passing: bool,
}

/// Runs the checks of an allocation until it is dropped. `tasks` are all its tasks, and `running` those that run. `restart`
/// gets the name of a task and the reason, when `check_restart` asks for that.
pub(crate) async fn keep(
    tasks: Vec<Arc<TaskContext>>,
    running: watch::Receiver<Vec<RunningTask>>,
    health: watch::Sender<ServiceHealth>,
    restart: Box<dyn Fn(&str, String) + Send + Sync>,
) {
    unimplemented!()
}

/// Runs a program inside a task, and returns its exit code and the start of its output.
pub(crate) async fn run_script(
    task: &RunningTask,
    command: &[String],
    limit: std::time::Duration,
) -> Result<(i32, String), String> {
    unimplemented!()
}
