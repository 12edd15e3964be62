//! The waits of commands for the checks that nodes still run.

use std::time::Duration;

use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_core::text::enumerated;
use revoada_net::backoff::Backoff;
use revoada_scheduler::{MachineCheck, MachineReport};
use tokio::time::Instant;

use crate::commands::apps::job::api;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};

/// The first and the longest pause between two reads.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// The time after which a command says what it waits for.
const SILENT_WAIT: Duration = Duration::from_secs(3);
/// The longest wait. A node ends each of its trials earlier.
const WAIT_MAX: Duration = MachineCheck::TRIAL_TIME_MAX.saturating_add(Duration::from_secs(30));

/// A wait for checks.
pub(super) struct CheckWait {
    began: Instant,
    pauses: Backoff,
    /// It has yet to say what it waits for.
    should_explain: bool,
}

impl CheckWait {
    pub fn new(context: &CommandContext) -> Self {
        Self {
            began: Instant::now(),
            pauses: PAUSES,
            should_explain: !context.out.is_json(),
        }
    }

    /// Pauses before the next read, if a node that answers still runs the check `name`, or any check. Returns false if the
    /// wait is over.
    pub async fn goes_on(&mut self, reports: &[MachineReport], name: Option<&str>) -> bool {
        let is_awaited = |check: &MachineCheck| check.is_running() && name.is_none_or(|name| name == check.name);
        let busy = (reports.iter()).filter(|report| report.is_reachable && report.checks.iter().any(is_awaited));
        let busy: Vec<String> = busy.map(|report| report.node.clone()).collect();
        if busy.is_empty() || self.began.elapsed() > WAIT_MAX {
            return false;
        }
        if self.began.elapsed() > SILENT_WAIT && std::mem::take(&mut self.should_explain) {
            note(printable(&format!("waiting for the checks of {}", enumerated(&busy))));
        }
        self.pauses.wait().await;
        true
    }
}

fn listing(node: Option<&str>) -> NomadRequest {
    let request = NomadRequest::get(&["revoada", "machine-checks"]);
    node.into_iter()
        .fold(request, |request, node| request.with("node", node))
}

async fn read(context: &CommandContext, request: &NomadRequest) -> Result<Vec<MachineReport>, CliError> {
    match api::call(context, request).await {
        Err(error) if error.failure.message == "404 page not found" => {
            let message = "the cluster's leader is older than 0.9.0, and cannot list the checks of machines";
            Err(CliError::new(ErrorKind::Unsupported, message).hint("upgrade all nodes"))
        }
        reply => Ok(reply?.body),
    }
}

/// Has one node or all repeat their failed checks, and returns the results.
pub(super) async fn fresh_reports(
    context: &CommandContext,
    node: Option<&str>,
) -> Result<Vec<MachineReport>, CliError> {
    let mut wait = CheckWait::new(context);
    let mut reports = read(context, &listing(node).with("repeat", "true")).await?;
    while wait.goes_on(&reports, None).await {
        reports = read(context, &listing(node).with("ask", "true")).await?;
    }
    Ok(reports)
}

/// Waits until the leader knows whether one node, or each, can mount a volume. It does not wait if the leader cannot be
/// asked: the leader itself gives no copy to a node before that.
pub async fn for_trial_volumes(context: &CommandContext, node: Option<&str>) {
    let mut wait = CheckWait::new(context);
    loop {
        let reports = read(context, &listing(node)).await.unwrap_or_default();
        if !wait.goes_on(&reports, Some(MachineCheck::MOUNT)).await {
            return;
        }
    }
}
