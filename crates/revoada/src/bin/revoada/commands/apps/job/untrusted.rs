//! `job untrusted`: the jobs that may run on untrusted nodes without a constraint that asks for one.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_scheduler::{DEFAULT_NAMESPACE, NamespacedName};
use serde::de::IgnoredAny;
use serde_json::json;

use super::api::{self, NamedJob};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{note, printable};

const PATH: &[&str] = &["revoada", "untrusted"];

/// The arguments of `job untrusted`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada job untrusted list
  revoada job untrusted allow sensor
  revoada job untrusted allow --all-jobs -n edge
  revoada job untrusted revoke sensor

An untrusted node receives the secrets, images and data of the jobs that it
runs. Without an allowance, it runs only services whose constraints have
node.trusted == false, or == with its name or id.")]
pub struct UntrustedArguments {
    #[command(subcommand)]
    what: UntrustedSubcommand,
}

#[derive(Debug, Subcommand)]
enum UntrustedSubcommand {
    /// Lists the jobs and namespaces that have an allowance
    #[command(after_help = "Examples:\n  revoada job untrusted list")]
    List,
    /// Lets a job, or all jobs of a namespace, run on any untrusted node
    #[command(after_help = "Examples:\n  revoada job untrusted allow sensor")]
    Allow(AllowedJobs),
    /// Removes an allowance, and stops the replicas that needed it
    #[command(after_help = "Examples:\n  revoada job untrusted revoke sensor")]
    Revoke {
        #[command(flatten)]
        jobs: AllowedJobs,
        /// Does not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct AllowedJobs {
    /// Name of the job, which need not exist yet
    #[arg(value_name = "JOB", required_unless_present = "all_jobs", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// All jobs of the namespace, also future ones
    #[arg(long, conflicts_with = "name")]
    all_jobs: bool,
    /// Namespace of the jobs
    #[arg(short = 'n', long, value_name = "NS", default_value = DEFAULT_NAMESPACE)]
    namespace: String,
}

impl AllowedJobs {
    /// Returns the job. Its name is empty for all jobs of the namespace.
    fn job(&self) -> NamedJob {
        let name = self.name.as_deref().filter(|_| !self.all_jobs);
        NamedJob::new(name.unwrap_or_default(), Some(self.namespace.as_str()))
    }
}

fn describe(namespace: &str, name: &str) -> String {
    printable(&match name {
        "" => format!("all jobs of the namespace {namespace}"),
        name => format!("the job {name} of the namespace {namespace}"),
    })
}

async fn allowances(context: &CommandContext) -> Result<Vec<NamespacedName>, CliError> {
    Ok(api::call(context, &NomadRequest::get(PATH)).await?.body)
}

async fn list(context: &CommandContext) -> CommandOutcome {
    let all = allowances(context).await?;
    let line = |job: &NamespacedName| describe(&job.namespace, &job.name) + "\n";
    context.out.value(&json!({"items": all}), || match all.is_empty() {
        true => "no job has an allowance for untrusted nodes\n".to_owned(),
        false => all.iter().map(line).collect::<String>(),
    })?;
    Ok(CommandExit::Done)
}

pub async fn run(context: &CommandContext, arguments: UntrustedArguments) -> CommandOutcome {
    let (job, request, action) = match arguments.what {
        UntrustedSubcommand::List => return list(context).await,
        UntrustedSubcommand::Allow(jobs) => {
            context.name_target()?;
            (jobs.job(), NomadRequest::put(PATH, &json!({})), "added")
        }
        UntrustedSubcommand::Revoke { jobs, yes } => {
            let job = jobs.job();
            let question = format!(
                "untrusted nodes will stop running {}, unless a constraint asks for them; a service with data on such a \
                 node waits until you move that data",
                describe(&job.namespace, &job.name)
            );
            context.confirm(&question, yes).await?;
            (job, NomadRequest::delete(PATH), "revoked")
        }
    };
    job.call::<IgnoredAny>(context, request.with("job", &job.name)).await?;
    let result = json!({"action": action, "namespace": job.namespace, "name": job.name});
    context.out.value(&result, || {
        format!("{action} the allowance for {}\n", describe(&job.namespace, &job.name))
    })?;
    Ok(CommandExit::Done)
}

/// Lists the jobs that `upgrade finish` gives an allowance.
pub async fn before_finish(context: &CommandContext) -> Result<(), CliError> {
    let jobs = match allowances(context).await {
        // The cluster runs no jobs.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Unsupported) => return Ok(()),
        jobs => jobs?,
    };
    if !jobs.is_empty() {
        let line = |job: &NamespacedName| format!("\n  {}", describe(&job.namespace, &job.name));
        let lines: String = jobs.iter().map(line).collect();
        note(format!(
            "after the upgrade, untrusted nodes run only work that asks for them; these jobs use them now, and keep that \
             allowance until `revoada job untrusted revoke`:{lines}"
        ));
    }
    Ok(())
}
