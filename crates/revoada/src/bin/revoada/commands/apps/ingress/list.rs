//! The table of routes.

use revoada_ingress::{IngressNodeStatus, IngressStatus, RouteStatus};
use revoada_scheduler::DEFAULT_NAMESPACE;

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::{TableCell, TextTable, printable};

pub const DISABLED: &str = "the ingress is disabled; `revoada ingress enable` switches it on";

pub async fn run(context: &CommandContext) -> CommandOutcome {
    let status = super::status_of_any(context).await?;
    context.out.value(&status, || describe(context, &status))?;
    Ok(CommandExit::Done)
}

/// Returns `shop/web`, with the namespace unless that is the default one.
pub fn service_of(route: &RouteStatus) -> String {
    match &*route.namespace {
        DEFAULT_NAMESPACE => route.service_name(),
        namespace => format!("{} in {namespace}", route.service_name()),
    }
}

/// Returns a line for each problem of a route.
pub fn problems_of(route: &RouteStatus) -> impl Iterator<Item = String> {
    let problems = route.problem.iter().chain(&route.certificate_problem);
    problems.map(|problem| format!("{}: {problem}", route.url))
}

/// Returns a line for each node that does not serve everything.
pub fn problems_of_nodes(status: &IngressStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for node in &status.nodes {
        lines.extend(node.problems.iter().map(|problem| format!("{}: {problem}", node.name)));
        if node.problems.is_empty() && !node.serving {
            lines.push(format!("{}: the ingress does not run, or the node is down", node.name));
        }
    }
    lines
}

/// Returns the table, and below it the floating address and the problems.
pub fn describe(context: &CommandContext, status: &IngressStatus) -> String {
    if !status.enabled {
        return format!("{DISABLED}\n");
    }
    let headings = ["ROUTE", "SERVICE", "READY", "CERTIFICATE", "REQUESTS", "ERRORS"];
    let columns = if context.out.is_wide() { headings.len() } else { 4 };
    let mut table = TextTable::new(&headings[..columns]);
    for route in &status.routes {
        let cells = [
            route.url.clone(),
            service_of(route),
            format!("{}/{}", route.ready, route.replicas),
            route.certificate.clone().unwrap_or_else(|| "-".to_owned()),
            route.requests.to_string(),
            route.errors.to_string(),
        ];
        table.row(cells.into_iter().take(columns).map(TableCell::from));
    }
    let mut text = match status.routes.is_empty() {
        true if status.kubernetes => {
            "there are no routes yet; apply an Ingress, or a Service of the type LoadBalancer\n".to_owned()
        }
        true => {
            "there are no routes yet; give a service one with x-ports: [\"8000/https\"], and deploy it\n".to_owned()
        }
        false => table.render(context.out.device()),
    };
    let mut lines = Vec::from_iter(status.floating.iter().map(ToString::to_string));
    lines.extend(status.floating.iter().flat_map(|floating| floating.problems.clone()));
    lines.extend(status.routes.iter().flat_map(problems_of));
    lines.extend(
        status
            .problems
            .iter()
            .map(|problem| format!("{}: {}", problem.name, problem.message)),
    );
    lines.extend(problems_of_nodes(status));
    lines.extend(status.nodes.iter().filter_map(IngressNodeStatus::firewall_problem));
    if status.stale {
        lines.push("no leader has answered, so this is the last known state; the nodes keep serving it".to_owned());
    }
    text.extend(lines.iter().map(|line| printable(line) + "\n"));
    text
}
