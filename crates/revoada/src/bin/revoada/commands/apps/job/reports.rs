//! Reads the leader's reports on jobs, and has the cells and lines that several commands print of them.

use std::time::Duration;

use revoada::client::Client;
use revoada::client::job_reports::{
    AllocationReport, JobProblem, JobReport, ResourceUsage, StateSeverity, UsageReport,
};
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::enumerated;
use revoada_store::HealthCheck;
use revoada_store::admin::{ClusterStatus, QuorumState};
use serde::de::DeserializeOwned;

use super::api::{self, NamedJob};
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{TableCell, TextStyle, TextTable, printable};

/// The longest wait for jobs in a command that is about the cluster, and has to answer while that is in trouble.
const SIDE_READ_WITHIN: Duration = Duration::from_secs(3);
/// The most applications, and the most of their problems, that `status` and `health` print.
const SHOWN_MAX: usize = 10;
/// The name of the warnings about applications among the checks of `health`.
const CHECK_NAME: &str = "applications";

/// Reads a list below `revoada` in all namespaces that the caller may see. It is empty in a cluster without jobs.
pub async fn read_aside<T: DeserializeOwned>(client: &Client, request: NomadRequest) -> Result<Vec<T>, CliError> {
    let request = request.with("namespace", "*").with("stale", "true");
    let answer = tokio::time::timeout(SIDE_READ_WITHIN, client.nomad(&request)).await;
    let answer = answer.map_err(|_| CliError::new(ErrorKind::Unavailable, "the leader did not answer in time"))?;
    Ok(api::if_found(answer.map_err(CliError::from))?.map_or_else(Vec::new, |reply| reply.body))
}

/// The applications that the caller may see, for `status`, `top` and `health`.
#[derive(Default)]
pub struct Applications {
    /// Those with problems come first.
    pub reports: Vec<JobReport>,
    /// The reason why they are not known.
    failure: Option<String>,
}

impl Applications {
    /// Reads them. Without a quorum there are none: nobody knows what runs.
    pub async fn read(client: &Client, status: &ClusterStatus) -> Self {
        if status.cluster.state != QuorumState::Formed || status.backend.is_some() {
            return Self::default();
        }
        let request = NomadRequest::get(&["revoada", "jobs"]).with("applications", "true");
        let (mut reports, failure) = match read_aside::<JobReport>(client, request).await {
            Ok(reports) => (reports, None),
            Err(error) => (Vec::new(), Some(error.failure.message)),
        };
        reports.sort_by_key(|report| report.problems.is_empty());
        Self { reports, failure }
    }

    /// Returns a warning for each of their first problems.
    pub fn warnings(&self) -> Vec<HealthCheck> {
        let problems = self
            .reports
            .iter()
            .flat_map(|report| report.problems.iter().map(move |problem| (report, problem)));
        let line =
            |(report, problem): (&JobReport, _)| format!("{}: {}", report.qualified_name(), problem_text(problem));
        let mut lines: Vec<String> = problems.map(line).collect();
        if lines.len() > SHOWN_MAX {
            let more = lines.split_off(SHOWN_MAX - 1).len();
            lines.push(format!("{more} more problems: `revoada ps -A` shows all services"));
        }
        let unknown = self
            .failure
            .iter()
            .map(|why| format!("the state of the applications is unknown: {why}"));
        lines.extend(unknown);
        lines
            .iter()
            .map(|line| HealthCheck::warning(CHECK_NAME, line))
            .collect()
    }

    /// Returns the table of the first ones, and the command that tells more; none if there are no applications.
    pub fn table(&self) -> Option<(TextTable, String)> {
        let first = self.reports.first()?;
        let mut table = TextTable::new(&["APPLICATION", "STATE", "HEALTHY", "ADDRESS"]);
        for report in self.reports.iter().take(SHOWN_MAX) {
            table.row([
                report.qualified_name().into(),
                state_cell(report.state.name(), report.state.severity()),
                format!("{}/{}", report.healthy(), report.desired()).into(),
                report.addresses().first().copied().unwrap_or("-").into(),
            ]);
        }
        let mut hints = String::new();
        if self.reports.len() > SHOWN_MAX {
            hints += &format!(
                "and {} more: `revoada ps -A` shows all\n",
                self.reports.len() - SHOWN_MAX
            );
        }
        if !first.problems.is_empty() {
            let job = NamedJob::new(&first.name, Some(&first.namespace)).as_arguments();
            hints += &(printable(&format!("`revoada job status {job}` shows the details")) + "\n");
        }
        Some((table, hints))
    }
}

/// Adds the CPU and memory of a job, or of all jobs in a namespace, to their reports. What cannot be measured stays empty.
pub async fn add_usage(context: &CommandContext, reports: &mut [JobReport], namespace: &str, job: Option<&str>) {
    let mut request = NomadRequest::get(&["revoada", "usage"]).with("namespace", namespace);
    if let Some(job) = job {
        request = request.with("job", job);
    }
    let usage: UsageReport = match api::call(context, &request).await {
        Ok(reply) => reply.body,
        Err(error) => {
            return context.out.warn(&format!(
                "CPU and memory are unknown: {}",
                printable(&error.failure.message)
            ));
        }
    };
    if !usage.silent_nodes.is_empty() {
        let nodes = printable(&enumerated(&usage.silent_nodes));
        context
            .out
            .warn(&format!("CPU and memory on {nodes} are unknown: there was no answer"));
    }
    reports.iter_mut().for_each(|report| report.add_usage(&usage));
}

/// Returns a problem with its reason, as one sentence.
pub fn problem_text(problem: &JobProblem) -> String {
    match &*problem.detail {
        "" => problem.summary.clone(),
        detail => format!("{}: {detail}", problem.summary),
    }
}

/// Returns the style of a state.
pub const fn style_of(severity: StateSeverity) -> TextStyle {
    match severity {
        StateSeverity::Good => TextStyle::Good,
        StateSeverity::Neutral => TextStyle::Plain,
        StateSeverity::Warning => TextStyle::Warn,
        StateSeverity::Bad => TextStyle::Bad,
    }
}

/// Returns a state in its colour.
pub fn state_cell(name: &str, severity: StateSeverity) -> TableCell {
    TableCell::styled(name, style_of(severity))
}

/// Returns the description of a deployment, which the scheduler has in Nomad's words, in those of the commands.
pub fn deployment_text(description: &str) -> String {
    description.replace("unhealthy allocations", "unhealthy replicas")
}

/// Returns the cells `RESTARTS`, `CPU` and `MEMORY` of an allocation.
pub fn usage_cells(allocation: &AllocationReport) -> [TableCell; 3] {
    let or_dash = |text: fn(ResourceUsage) -> String| allocation.usage.map_or_else(|| "-".to_owned(), text);
    let restarts = allocation.restarts.to_string();
    [
        restarts,
        or_dash(ResourceUsage::cpu_text),
        or_dash(ResourceUsage::memory_text),
    ]
    .map(TableCell::from)
}

/// Joins words by spaces; a dash for none.
pub fn words_cell<T: AsRef<str>>(words: impl IntoIterator<Item = T>) -> TableCell {
    let words: Vec<String> = words.into_iter().map(|word| word.as_ref().to_owned()).collect();
    if words.is_empty() {
        "-".into()
    } else {
        words.join(" ").into()
    }
}
