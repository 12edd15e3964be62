//! Reads the leader's forecasts, and has the lines that `deploy`, `status`, `job status` and `drain` print of them.

use std::time::Duration;

use revoada::client::forecasts::{ServiceOutage, SurvivalReport, SurvivalVerdict};
use revoada::client::job_reports::JobReport;
use revoada::client::nomad::NomadRequest;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::api::{self, NamedJob};
use super::rollout::progress;
use super::runners::WorkRunners;
use crate::connect::CommandContext;
use crate::output::{note, printable};

/// The longest wait for a forecast. Every command has its own result without one.
const FORECAST_WAIT_MAX: Duration = Duration::from_secs(10);
/// The longest wait of `deploy` for the first copies of new mirrored volumes.
const COPIES_WAIT_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The most risks that a command prints.
const RISKS_SHOWN_MAX: usize = 10;

/// A job with its forecast, as `-o json` prints it.
#[derive(Serialize)]
pub struct JobWithSurvival<'a> {
    #[serde(flatten)]
    pub report: &'a JobReport,
    pub survival: Option<&'a SurvivalReport>,
}

/// Returns a forecast; none after a warning, and if the leader is too old to make one.
async fn read<T: serde::de::DeserializeOwned>(context: &CommandContext, request: NomadRequest) -> Option<Vec<T>> {
    let reason = match timeout(FORECAST_WAIT_MAX, api::call(context, &request))
        .await
        .map(api::if_found)
    {
        Ok(Ok(reply)) => return reply.map(|reply| reply.body),
        Ok(Err(error)) => printable(&error.failure.message),
        Err(_) => "the leader did not answer in time".to_owned(),
    };
    context
        .out
        .warn(&format!("there is no forecast for the loss of a node: {reason}"));
    None
}

/// Returns the forecast of a job; none unless it is an application.
pub async fn of_job(context: &CommandContext, job: &NamedJob) -> Option<SurvivalReport> {
    let request = NomadRequest::get(&["revoada", "survival"]).with("job", &job.name);
    read(context, job.scoped(request)).await?.pop()
}

/// Returns the forecast of a job that was just deployed. The copies of a new volume get a moment to come in sync.
pub async fn of_deployed_job(context: &CommandContext, job: &NamedJob) -> Option<SurvivalReport> {
    let (deadline, mut has_waited) = (Instant::now() + COPIES_WAIT_MAX, false);
    loop {
        let report = of_job(context, job).await?;
        if !report.risks.iter().any(|risk| risk.awaits_copy) || Instant::now() >= deadline {
            return Some(report);
        } else if !std::mem::replace(&mut has_waited, true) {
            progress(context, "waiting for the copies of the mirrored volumes");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns an indented line for each of the first risks, which are sentences with their remedies, and then each remedy once.
fn risk_lines<'a>(risks: impl Iterator<Item = (String, &'a str)>) -> String {
    let (mut lines, mut remedies): (Vec<String>, Vec<&str>) = risks.unzip();
    if lines.len() > RISKS_SHOWN_MAX {
        let more = lines.split_off(RISKS_SHOWN_MAX - 1).len();
        remedies.truncate(lines.len());
        lines.push(format!("and {more} more: -o json shows all"));
    }
    for remedy in remedies.into_iter().filter(|remedy| !remedy.is_empty()) {
        let line = format!("hint: {remedy}");
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    let lines = lines.iter().map(|line| format!("  {}\n", printable(line)));
    lines.collect()
}

/// Returns the verdict on one application, with the reasons and the remedies.
pub fn text(report: &SurvivalReport) -> String {
    let risks = report.risks.iter().map(|risk| (risk.sentence(), &*risk.remedy));
    format!("{}\n{}", printable(&report.sentence()), risk_lines(risks))
}

/// Returns the reasons and the remedies of several applications.
pub fn list_text<'a>(reports: impl Iterator<Item = &'a SurvivalReport>) -> String {
    let risks = reports.flat_map(|report| report.risks.iter().map(move |risk| (report, risk)));
    let mut risks = Vec::from_iter(risks);
    risks.sort_by_key(|(_, risk)| !risk.stops);
    let lines = risks.into_iter().map(|(report, risk)| {
        let sentence = format!("{}: {}", report.qualified_name(), risk.sentence());
        (sentence, &*risk.remedy)
    });
    match risk_lines(lines) {
        lines if lines.is_empty() => lines,
        lines => format!("if a node dies:\n{lines}"),
    }
}

/// Returns the answer to "does it survive the loss of any one node?" in a word.
pub const fn word(verdict: SurvivalVerdict) -> &'static str {
    match verdict {
        SurvivalVerdict::Survives => "yes",
        SurvivalVerdict::Shrinks => "partly",
        SurvivalVerdict::Stops => "no",
        SurvivalVerdict::Down | SurvivalVerdict::Unknown => "-",
    }
}

/// Warns of the services that lack replicas while a drained node is off, and returns them; none without a forecast.
pub async fn warn_of_drain(context: &CommandContext, node: &str) -> Option<Vec<ServiceOutage>> {
    WorkRunners::of(context)
        .await
        .ok()
        .filter(|runners| runners.has_jobs())?;
    let request = NomadRequest::get(&["revoada", "outage"]).with("namespace", "*");
    let mut outages: Vec<ServiceOutage> = read(context, request.with("node", node).with("drain", "true")).await?;
    outages.retain(|outage| !outage.reason.is_empty());
    outages.sort_by_key(|outage| outage.left > 0);
    if !outages.is_empty() && !context.out.is_json() {
        let lines = risk_lines(outages.iter().map(|one| (one.sentence(), &*one.remedy)));
        note(format!(
            "warning: while {} is off:\n{}",
            printable(node),
            lines.trim_end()
        ));
    }
    Some(outages)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_verdict_is_followed_by_its_reasons_and_by_each_remedy_once() {
        let risk = |services: &[&str], nodes: &[&str], stops: bool| json!({"services": services, "nodes": nodes, "stops": stops, "reason": "why\nnot", "remedy": "mirror it"});
        let risks = [
            risk(&["db", "files"], &["node-2"], true),
            risk(&["cache"], &["node-1"], true),
            risk(&["web"], &["node-1", "node-2", "node-3"], false),
        ];
        let report = json!({"name": "blog", "namespace": "test", "verdict": "stops", "risks": risks});
        let expected = r"test/blog does not survive the loss of node-1 or node-2
  db and files stop without node-2: why\nnot
  cache stops without node-1: why\nnot
  web has fewer replicas without node-1, node-2 or node-3: why\nnot
  hint: mirror it
";
        assert_eq!(text(&serde_json::from_value(report).unwrap()), expected);
    }
}
