//! The question of `deploy`, `apply` and `upgrade finish` before backups gain a large host path.

use clap::Args;
use revoada_backup::{HostPathSize, NewHostPaths};
use revoada_core::error::ErrorKind;
use revoada_core::text::{byte_size, enumerated};
use revoada_jobspec::PodJob;
use revoada_scheduler::{DEFAULT_NAMESPACE, JobDocument, NamespacedName};
use serde::Serialize;
use serde_json::Value;

use super::operation::call;
use crate::commands::apps::job::runners::is_work;
use crate::commands::apps::job::work::{AppliedWork, ApplyStep};
use crate::confirm::confirm_by_flag;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};

const FLAG: &str = "--back-up-large-paths";

/// The answer to the question.
#[derive(Debug, Default, Args)]
pub struct LargePaths {
    /// Lets backups gain host paths above 10 GiB without asking
    #[arg(long)]
    back_up_large_paths: bool,
}

fn describe(one: &HostPathSize) -> String {
    let size = match (one.bytes, one.partial) {
        (None, _) => "size unknown".to_owned(),
        (Some(bytes), true) => format!("more than {}", byte_size(bytes)),
        (Some(bytes), false) => byte_size(bytes),
    };
    printable(&format!("{} on {} ({size})", one.path, one.node))
}

/// Returns the question about those paths that are large; none if none is.
fn question(sizes: &[HostPathSize]) -> Option<String> {
    let large = Vec::from_iter(sizes.iter().filter(|one| one.is_large()).map(describe));
    (!large.is_empty()).then(|| {
        format!(
            "the cluster's backups will also hold {}, unless the service leaves that mount out with \
             `x-revoada: {{ backup: {{ skip: [TARGET] }} }}`",
            enumerated(&large)
        )
    })
}

async fn measure(
    context: &CommandContext,
    operation: &str,
    request: &impl Serialize,
) -> Result<Vec<HostPathSize>, CliError> {
    match call(context, operation, request).await {
        // Nodes without this operation back up no host paths. A user who may not ask is refused the change too.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::Unsupported | ErrorKind::Denied
            ) =>
        {
            Ok(Vec::new())
        }
        sizes => sizes,
    }
}

impl LargePaths {
    async fn ask(&self, sizes: &[HostPathSize], dry_run: bool) -> Result<(), CliError> {
        match question(sizes) {
            Some(question) if dry_run => note(format!("without {FLAG}, it would ask: {question}")),
            Some(question) => confirm_by_flag(&question, FLAG, self.back_up_large_paths).await?,
            None => {}
        }
        Ok(())
    }

    /// Lists the host paths that backups hold after `upgrade finish`, and asks about large ones.
    pub async fn before_finish(&self, context: &CommandContext) -> Result<(), CliError> {
        let sizes = measure(context, "host-paths", &()).await?;
        if !sizes.is_empty() {
            let lines: String = sizes.iter().map(|one| format!("\n  {}", describe(one))).collect();
            note(format!("after the upgrade, backups hold these host paths:{lines}"));
        }
        self.ask(&sizes, false).await
    }

    /// Asks about the large host paths that a job in Nomad's JSON adds.
    pub async fn before_job(&self, context: &CommandContext, job: &Value, dry_run: bool) -> Result<(), CliError> {
        // The submission refuses a job that cannot be read.
        let (false, Ok(job)) = (self.back_up_large_paths, JobDocument::parse(job.clone())) else {
            return Ok(());
        };
        let namespace = if job.namespace.is_empty() {
            DEFAULT_NAMESPACE
        } else {
            job.namespace.as_str()
        };
        let name = if job.id.is_empty() { &job.name } else { &job.id };
        let request = NewHostPaths {
            job: NamespacedName::new(namespace, name),
            places: job.backed_up_places(),
        };
        if request.places.is_empty() {
            return Ok(());
        }
        let sizes = measure(context, "new-host-paths", &request).await?;
        self.ask(&sizes, dry_run).await
    }

    /// Does the same for all jobs and Pods of `apply`.
    pub async fn before_work(
        &self,
        context: &CommandContext,
        work: &AppliedWork,
        dry_run: bool,
    ) -> Result<(), CliError> {
        let mut jobs = Vec::new();
        for step in &work.steps {
            match step {
                ApplyStep::Job(prepared) => jobs.push(prepared.job.clone()),
                ApplyStep::Middlewares(..) => {}
                ApplyStep::Resources(resources) => {
                    for pod in resources.iter().filter(|one| work.has_pods && is_work(one)) {
                        let mut job = PodJob::outline(&pod.content);
                        job["Namespace"] = pod.reference.namespace.as_str().into();
                        jobs.push(job);
                    }
                }
            }
        }
        for job in &jobs {
            self.before_job(context, job, dry_run).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_question_names_the_paths_that_are_above_ten_gibibytes_or_may_be() {
        let sized = |(path, bytes, partial): (&str, Option<u64>, bool)| HostPathSize {
            path: path.to_owned(),
            node: "n1".to_owned(),
            bytes,
            partial,
        };
        let small = [("/db", Some(10 << 30), false), ("/silent", None, false)].map(sized);
        assert_eq!(question(&small), None);
        let large = [("/films", Some(11 << 30), false), ("/mail", Some(5), true)].map(sized);
        let expected = format!(
            "hold /films on n1 ({}) and /mail on n1 (more than 5 B), unless",
            byte_size(11 << 30)
        );
        assert!(question(&large).is_some_and(|text| text.contains(&expected)));
    }
}
