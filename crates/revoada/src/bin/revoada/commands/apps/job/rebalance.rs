//! `job rebalance`: spreads the replicas of services over the nodes again.
//!
//! The scheduler names each step, and this command takes it. So an interrupted command leaves nothing to clean up.

use std::time::Duration;

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::{counted, enumerated};
use revoada_scheduler::RebalanceStep;
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::Instant;

use super::api::NamedJob;
use super::{documents, tasks};
use crate::commands::apps::volume::{NamedVolume, mirror};
use crate::commands::interruption::Interruption;
use crate::commands::resources::target::NamespaceFilterArguments;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{note, printable};

/// Time limit for a replica to become healthy, or a deployment to end: Nomad's default `healthy_deadline`.
const WAIT_MAX: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada job rebalance shop
  revoada job rebalance -A        all jobs, after a machine has returned
  revoada job rebalance -A --writers    also those with mirrored volumes

When a machine fails, its replicas start on the other nodes, and stay there.
This command moves replicas to nodes that have fewer of the same service. It
moves one at a time, and waits until that one is healthy. A replica with data on
its node stays there.

With --writers, services with mirrored volumes move too, to nodes that have
fewer of such services. Each of them restarts, and is down for that time. A node
without a copy gets one first.")]
pub struct RebalanceArguments {
    /// Name of the job [default: all jobs of the namespace]
    #[arg(value_name = "JOB", conflicts_with = "all_namespaces")]
    job: Option<String>,
    /// Namespace of the jobs [default: default]
    #[arg(short = 'n', long, value_name = "NS", conflicts_with = "all_namespaces")]
    namespace: Option<String>,
    /// All namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Also moves the writers of mirrored volumes, which restarts their services
    #[arg(long)]
    writers: bool,
}

#[derive(Serialize)]
struct MovedReplica {
    job: String,
    namespace: String,
    /// `GROUP[INDEX]`.
    instance: String,
    /// The node that it has left.
    from: String,
}

#[derive(Serialize)]
struct MovedWriter {
    volume: String,
    namespace: String,
    from: String,
    to: String,
    /// The groups that have restarted, as `JOB/GROUP`.
    restarted: Vec<String>,
}

/// The result of the command.
#[derive(Default, Serialize)]
struct RebalanceOutcome {
    moved: Vec<MovedReplica>,
    moved_writers: Vec<MovedWriter>,
}

impl RebalanceOutcome {
    fn text(&self) -> String {
        let replicas = counted(self.moved.len() as u64, "replica", "replicas");
        let writers = counted(self.moved_writers.len() as u64, "writer", "writers");
        match (self.moved.len(), self.moved_writers.len()) {
            (0, 0) => {
                "nothing to move: the replicas are spread as far as their data and constraints allow\n".to_owned()
            }
            (_, 0) => format!("moved {replicas}\n"),
            (0, _) => format!("moved {writers}\n"),
            _ => format!("moved {writers} and {replicas}\n"),
        }
    }
}

pub async fn run(context: &CommandContext, arguments: RebalanceArguments) -> CommandOutcome {
    let moves_writers = arguments.writers;
    let jobs = selected_jobs(context, arguments).await?;
    context.name_target()?;
    let mut outcome = RebalanceOutcome::default();
    for job in &jobs {
        rebalance(context, job, &["revoada", "rebalance", &job.name], &mut outcome).await?;
    }
    if moves_writers {
        Box::pin(rebalance_writers(context, &jobs, &mut outcome)).await?;
    }
    context.out.value(&outcome, || outcome.text())?;
    Ok(CommandExit::Done)
}

async fn rebalance_writers(
    context: &CommandContext,
    jobs: &[NamedJob],
    outcome: &mut RebalanceOutcome,
) -> Result<(), CliError> {
    // The first move takes the signals over, so they no longer end the process between two moves.
    let mut interruption = Interruption::listen_except_hangup()?;
    let all = async {
        for job in jobs {
            rebalance(context, job, &["revoada", "rebalance", &job.name, "writers"], outcome).await?;
        }
        Ok::<(), CliError>(())
    };
    tokio::select! {
        biased;
        result = all => result,
        () = interruption.received() => Err(
            CliError::new(ErrorKind::OutcomeUnknown, "interrupted; not all writers may be spread")
                .hint("run the command again to go on")
        ),
    }
}

async fn selected_jobs(context: &CommandContext, arguments: RebalanceArguments) -> Result<Vec<NamedJob>, CliError> {
    let RebalanceArguments {
        job,
        namespace,
        all_namespaces,
        ..
    } = arguments;
    if let Some(name) = job {
        let mut job = NamedJob::new(&name, namespace.as_deref());
        tasks::resolve(context, &mut job).await?;
        job.read(context).await?;
        return Ok(vec![job]);
    }
    let namespaces = NamespaceFilterArguments {
        namespace,
        all_namespaces,
    };
    let stubs = documents::stubs(context, &namespaces).await?.body;
    let services = stubs.iter().filter(|stub| stub.kind == "service" && !stub.stop);
    Ok(services
        .map(|stub| NamedJob::new(&stub.id, Some(&stub.namespace)))
        .collect())
}

/// Takes the steps that the route at `path` names for a job, until it is done.
async fn rebalance(
    context: &CommandContext,
    job: &NamedJob,
    path: &[&str],
    outcome: &mut RebalanceOutcome,
) -> Result<(), CliError> {
    let tell = |text: String| {
        if !context.out.is_json() {
            note(printable(&format!("{}: {text}", job.name)));
        }
    };
    let (mut awaited, mut since) = (String::new(), Instant::now());
    loop {
        let condition = match job.call(context, NomadRequest::get(path)).await? {
            RebalanceStep::Done => return Ok(()),
            RebalanceStep::Deploying => "its deployment to end".to_owned(),
            RebalanceStep::Waiting { instance } => format!("{instance} to be healthy"),
            RebalanceStep::Move {
                allocation,
                instance,
                from,
            } => {
                let stop = NomadRequest::put(&["allocation", &allocation.to_string(), "stop"], &json!({}));
                job.call::<IgnoredAny>(context, stop).await?;
                tell(format!("moving {instance} off {from}"));
                let condition = format!("{instance} to be healthy");
                outcome.moved.push(MovedReplica {
                    job: job.name.clone(),
                    namespace: job.namespace.clone(),
                    instance,
                    from,
                });
                condition
            }
            RebalanceStep::MoveWriter {
                volume,
                from,
                to,
                services,
            } => {
                let verb = if services.len() == 1 { "restarts" } else { "restart" };
                tell(format!(
                    "moving the volume {volume} from {from} to {to}; {} {verb}",
                    enumerated(&services)
                ));
                let named = NamedVolume {
                    name: volume.clone(),
                    namespace: job.namespace.clone(),
                    node: None,
                };
                Box::pin(mirror::move_writer(context, &named, &to)).await?;
                outcome.moved_writers.push(MovedWriter {
                    volume,
                    namespace: named.namespace,
                    from,
                    to,
                    restarted: services,
                });
                awaited.clear();
                continue;
            }
        };
        if condition != awaited {
            tell(format!("waiting for {condition}"));
            (awaited, since) = (condition, Instant::now());
        } else if since.elapsed() > WAIT_MAX {
            let message = format!(
                "the job {:?} is not rebalanced: gave up waiting for {awaited}",
                job.name
            );
            let hint = format!("`revoada job status {}` shows why", job.as_arguments());
            return Err(CliError::new(ErrorKind::Conflict, printable(&message)).hint(hint));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
