//! The addresses at which the ingress serves a project that was just deployed.

use std::time::Duration;

use revoada_core::host_port::HostAndPort;
use revoada_ingress::{IngressStatus, RouteStatus};
use tokio::time::{Instant, sleep};

use super::DeployedService;
use crate::commands::apps::ingress;
use crate::commands::apps::job::api::NamedJob;
use crate::commands::apps::job::rollout::progress;
use crate::connect::CommandContext;

/// The longest wait for certificates that are being ordered, and for ports that an old replica still holds.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn routes_of<'a>(status: &'a IngressStatus, named: &'a NamedJob) -> impl Iterator<Item = &'a RouteStatus> {
    status
        .routes
        .iter()
        .filter(|route| (&route.namespace, &route.job) == (&named.namespace, &named.name))
}

/// Returns the problems of nodes with a port of the project.
fn taken_ports(status: &IngressStatus, named: &NamedJob) -> Vec<String> {
    let is_own = |problem: &&String| {
        let mut numbers = problem
            .split(|c: char| !c.is_ascii_digit())
            .filter_map(|word| word.parse().ok());
        numbers.any(|number: u16| routes_of(status, named).any(|route| route.port == number))
    };
    let of_nodes = status
        .nodes
        .iter()
        .flat_map(|node| node.problems.iter().filter(is_own).map(move |problem| (node, problem)));
    of_nodes
        .map(|(node, problem)| format!("{}: {problem}", node.name))
        .collect()
}

fn awaits_certificate(status: &IngressStatus, route: &RouteStatus) -> bool {
    let has_one = status
        .certificates
        .hosts
        .get(&route.host)
        .is_some_and(|known| known.source.is_some());
    route.certificate.is_some() && route.certificate_problem.is_none() && !has_one
}

/// Returns the addresses of a route: its URL, or its port at the floating address or else on each node.
fn addresses_of(status: &IngressStatus, route: &RouteStatus) -> Vec<String> {
    if route.protocol.starts_with("http") {
        return vec![route.url.clone()];
    }
    let mut hosts: Vec<_> = match &status.floating {
        Some(floating) => vec![floating.address],
        None => status.nodes.iter().filter_map(|node| node.address).collect(),
    };
    hosts.dedup();
    let suffix = if route.protocol == "udp" { "/udp" } else { "" };
    let address = |host: &str| format!("{}{suffix}", HostAndPort { host, port: route.port });
    hosts.iter().map(|host| address(&host.to_string())).collect()
}

/// Adds the routes of each service to its addresses, and warns of those that do not work.
pub async fn add_addresses(context: &CommandContext, named: &NamedJob, services: &mut [DeployedService]) {
    let deadline = Instant::now() + SETTLE_TIME_MAX;
    let status = loop {
        // The application is healthy, whatever becomes of this read.
        let status = ingress::status(context).await.unwrap_or_default();
        let is_settled = taken_ports(&status, named).is_empty()
            && !routes_of(&status, named).any(|route| awaits_certificate(&status, route));
        if is_settled || Instant::now() >= deadline {
            break status;
        }
        sleep(POLL_INTERVAL).await;
    };
    for service in services {
        let own = routes_of(&status, named).filter(|route| route.service == service.name);
        service
            .addresses
            .splice(..0, own.flat_map(|route| addresses_of(&status, route)));
    }
    for route in routes_of(&status, named) {
        // Many files publish ports that their program never opens.
        let problem = route.problem.iter().filter(|_| route.protocol.starts_with("http"));
        for problem in problem.chain(&route.certificate_problem) {
            progress(context, &format!("warning: {}: {problem}", route.url));
        }
        if awaits_certificate(&status, route) {
            progress(
                context,
                &format!(
                    "{} gets its certificate soon; see `revoada ingress check {}`",
                    route.url, route.host
                ),
            );
        }
    }
    taken_ports(&status, named)
        .iter()
        .for_each(|problem| progress(context, &format!("warning: {problem}")));
}
