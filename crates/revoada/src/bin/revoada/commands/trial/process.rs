//! `kill`, `pause`, `resume`, `start`: control the process of one node that `up` started.

use std::time::Duration;

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada::client::{Client, Endpoint};
use revoada::node::REMOVED_FILE;
use revoada::node::config::JobsConfig;
use revoada_core::error::ErrorKind;
use revoada_scheduler::WorkId;
use rustix::process::Signal;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::Instant;

use crate::commands::apps::job;
use crate::connect::{CommandContext, FoundLocalCluster};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::local::process::LocalNodeProcess;
use crate::local::trial::folder::LocalClusterFolder;
use crate::local::trial::record::{LocalClusterRecord, NodeEntry};
use crate::local::trial::start;
use crate::local::{spawn, tasks};
use crate::node_client::options;
use crate::output::note;

/// Time limit for a started node to answer on its control socket.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);
/// Time limit for the cluster to record that an operator ended a failure, which needs a quorum.
const EXCUSE_LIMIT: Duration = Duration::from_secs(5);
/// Time limit for a node to leave new connections to others before it is paused.
const STEP_ASIDE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time limit for the cluster to record that a node's tasks are dead, which may need an election.
const REPORT_LIMIT: Duration = Duration::from_secs(5);
/// Pause before the next request.
const PAUSE: Duration = Duration::from_millis(20);

/// A node that `up` started.
#[derive(Debug, Args)]
pub struct LocalNodeArguments {
    /// Name of the node
    pub node: String,
}

/// Returns the help below the options of one of these commands, which begins with an example.
pub fn help(example: &str) -> String {
    format!(
        "\
Example:
  {example}

Works only with nodes that `up` started on this machine. A node that fails four
times within ten minutes is quarantined as flapping; failures that you end with
`start`, `resume` or `up` do not count.

`kill` simulates a power loss: it also kills the tasks of the node's jobs."
    )
}

/// Returns a node's process; if none runs, the error suggests `start`.
pub fn running(
    folder: &LocalClusterFolder,
    record: &LocalClusterRecord,
    name: &str,
) -> Result<LocalNodeProcess, CliError> {
    let node = record.node(name)?;
    LocalNodeProcess::find(folder, &node.name).ok_or_else(|| {
        CliError::new(ErrorKind::NotFound, format!("{name} is not running"))
            .hint(format!("`revoada start {name}` starts it"))
    })
}

pub async fn kill(context: &CommandContext, one: &LocalNodeArguments) -> CommandOutcome {
    let FoundLocalCluster { folder, record } = context.local()?;
    let process = running(&folder, &record, &one.node)?;
    spawn::kill(&one.node, &process).await?;
    let (node, at) = (record.node(&one.node)?, folder.node(&one.node));
    if node.jobs.is_some() || at.join(JobsConfig::FOLDER).exists() {
        tasks::end_tasks(&at, false).await?;
        let is_alone = record
            .nodes
            .iter()
            .all(|other| LocalNodeProcess::find(&folder, &other.name).is_none());
        if !is_alone && node.kubernetes.is_none() {
            report_dead(context, node).await;
        }
    }
    print_result(context, "killed", &one.node, process.pid())
}

/// Tells the scheduler that the tasks of a node are dead, so that it does not wait for them. It outlasts an election.
async fn report_dead(context: &CommandContext, node: &NodeEntry) {
    let id = WorkId::of_bytes(node.id.as_bytes()).to_string();
    let request = NomadRequest::put(&["node", &id, "dead"], &json!({})).repeatable();
    let reported = async {
        loop {
            match job::api::call::<IgnoredAny>(context, &request).await {
                Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown) => {}
                answer => return answer,
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    let why = match tokio::time::timeout(REPORT_LIMIT, reported).await {
        Ok(Ok(_)) => return,
        // The scheduler never knew the node, or the cluster runs no jobs any more.
        Ok(Err(error)) if error.kind() == ErrorKind::NotFound => return,
        Ok(Err(error)) => error.failure.message,
        Err(_) => "the cluster has no majority".to_owned(),
    };
    note(format!(
        "the tasks of {} are dead, but cannot start elsewhere yet: {why}",
        node.name
    ));
}

pub async fn pause(context: &CommandContext, one: &LocalNodeArguments) -> CommandOutcome {
    let FoundLocalCluster { folder, record } = context.local()?;
    let process = running(&folder, &record, &one.node)?;
    let client = Client::new(Endpoint::socket(folder.control(&one.node)), options())?;
    // One that runs no Kubernetes, or does not answer, is paused all the same.
    drop(tokio::time::timeout(STEP_ASIDE_TIMEOUT, client.step_aside()).await);
    process.signal(Signal::STOP)?;
    print_result(context, "paused", &one.node, process.pid())
}

pub async fn resume(context: &CommandContext, one: &LocalNodeArguments) -> CommandOutcome {
    let FoundLocalCluster { folder, record } = context.local()?;
    let process = running(&folder, &record, &one.node)?;
    process.signal(Signal::CONT)?;
    excuse(context, &one.node).await;
    print_result(context, "resumed", &one.node, process.pid())
}

pub async fn start(context: &CommandContext, one: &LocalNodeArguments) -> CommandOutcome {
    let FoundLocalCluster { folder, record } = context.local()?;
    let node = record.node(&one.node)?;
    if let Some(process) = LocalNodeProcess::find(&folder, &node.name) {
        let message = format!("{} is already running (process {})", one.node, process.pid());
        let error = CliError::new(ErrorKind::AlreadyExists, message);
        return Err(if process.is_paused() {
            error.hint(format!("it is paused: `revoada resume {}`", one.node))
        } else {
            error
        });
    }
    let pid = start_and_wait(&folder, &record, &one.node).await?;
    excuse(context, &one.node).await;
    print_result(context, "started", &one.node, pid)
}

/// Starts a node and waits until it has booted. Its pid.
pub async fn start_and_wait(
    folder: &LocalClusterFolder,
    record: &LocalClusterRecord,
    name: &str,
) -> Result<u32, CliError> {
    let mut child = start::start(folder, record, record.node(name)?)?;
    let pid = child.id().unwrap_or_default();
    let client = Client::new(Endpoint::socket(folder.control(name)), options())?;
    let deadline = Instant::now() + ANSWER_LIMIT;
    loop {
        // Distinguishes a process that has exited from a slow one.
        if let Ok(Some(status)) = child.try_wait() {
            if folder.node(name).join(REMOVED_FILE).exists() {
                let message = format!("{name} was removed from the cluster, and cannot start again");
                return Err(CliError::new(ErrorKind::Unavailable, message).hint("`revoada up --nodes N` adds nodes"));
            }
            let mut error = CliError::new(ErrorKind::Unavailable, format!("{name} exited immediately ({status})"));
            error.failure.causes = spawn::log_tail(&folder.log(name));
            return Err(error.hint(format!("its log is {}", folder.log(name).display())));
        }
        match client.status().await {
            Ok(_) => return Ok(pid),
            // The node responds with the reason why it cannot boot, or reports that it is still starting.
            Err(error) if Instant::now() >= deadline => {
                let mut failure = CliError::from(error);
                failure.failure.message =
                    format!("{name} is running, but is not responding: {}", failure.failure.message);
                return Err(failure.hint(format!("its log is {}", folder.log(name).display())));
            }
            Err(error) if has_not_booted(&error) => return Err(error.into()),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Returns true if a node reports that it could not start or has failed, as opposed to one that is starting.
pub fn has_not_booted(error: &revoada::client::ClientError) -> bool {
    // The message is the same for every refused request; the first cause has the reason.
    let is_final = |cause: &String| cause.starts_with("this node could not start") || cause == "this node has failed";
    error.causes().first().is_some_and(is_final)
}

/// Asks the cluster to record that an operator ended the node's failure, so that it does not count as flapping. Best
/// effort, since that needs a quorum.
pub async fn excuse(context: &CommandContext, name: &str) {
    let deadline = Instant::now() + EXCUSE_LIMIT;
    let asked = async {
        loop {
            let asked = context.call(async |client| client.excuse(name).await).await;
            match asked {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() != ErrorKind::Unavailable || Instant::now() >= deadline => {
                    return Err(error);
                }
                Err(_) => tokio::time::sleep(5 * PAUSE).await,
            }
        }
    };
    match tokio::time::timeout(EXCUSE_LIMIT, asked).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::info!(
            node = name,
            why = error.failure.message,
            "the failure was not excused, and may count as flapping"
        ),
        Err(_) => note(format!(
            "without a quorum, the cluster cannot record that you brought {name} back: its downtime may count as flapping"
        )),
    }
}

fn print_result(context: &CommandContext, what: &str, name: &str, pid: u32) -> CommandOutcome {
    let value = json!({"node": name, "action": what, "pid": pid});
    context
        .out
        .value(&value, || format!("{name} {what} (process {pid})\n"))?;
    Ok(CommandExit::Done)
}
