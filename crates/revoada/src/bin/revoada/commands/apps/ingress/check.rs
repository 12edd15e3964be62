//! `ingress check`: follows the way of a request from this machine, and says what to do where it ends.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use revoada_core::error::ErrorKind;
use revoada_core::text::enumerated;
use revoada_ingress::{IngressNodeStatus, IngressStatus, RouteStatus, is_own_address};
use serde::Serialize;
use serde_json::json;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::list::{DISABLED, problems_of_nodes, service_of};
use crate::commands::apps::job::api::NamedJob;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::printable;

/// Time limit for one lookup or connection.
const PROBE_TIME_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada ingress check shop.example.org
  revoada ingress check shop/web     all routes and ports of a service

It looks the name up and connects from this machine, and the nodes probe each
other's ports. It exits with 1 if a test fails.")]
pub struct CheckArguments {
    /// Host name or URL of a route, or JOB, or JOB/SERVICE
    #[arg(value_name = "NAME")]
    name: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum CheckVerdict {
    Ok,
    Warning,
    Failed,
}

/// The result of one test.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct RouteCheck {
    /// `route`, `dns`, `ports`, `certificate` or `replicas`.
    name: &'static str,
    result: CheckVerdict,
    /// The finding, with its remedy.
    detail: String,
}

impl CheckVerdict {
    const fn on(self, name: &'static str, detail: String) -> RouteCheck {
        RouteCheck {
            name,
            result: self,
            detail,
        }
    }
}

/// Returns the host of a URL, or any other name as it is.
fn host_in(name: &str) -> String {
    let rest = name.split_once("://").map_or(name, |(_, rest)| rest);
    rest.split([':', '/'])
        .next()
        .unwrap_or_default()
        .trim_end_matches('.')
        .to_ascii_lowercase()
}

/// Returns the routes that a name stands for, each with the host name to look up; none for a port or a wildcard.
fn routes_named<'a>(status: &'a IngressStatus, name: &str) -> Vec<(&'a RouteStatus, Option<String>)> {
    let host = host_in(name);
    let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    let with_host = |wanted: &String| Vec::from_iter(status.routes.iter().filter(|route| route.host == *wanted));
    let mut by_host = [Some(&host), wildcard.as_ref()].into_iter().flatten().map(with_host);
    let looked_up = |host: &String| (!host.starts_with('*')).then(|| host.clone());
    match by_host.find(|routes| !routes.is_empty()) {
        Some(routes) => routes.into_iter().map(|route| (route, looked_up(&host))).collect(),
        None => {
            let is_named = |route: &&RouteStatus| {
                [&route.job, &route.ingress, &route.service_name()]
                    .iter()
                    .any(|own| *own == name)
            };
            status
                .routes
                .iter()
                .filter(is_named)
                .map(|route| (route, looked_up(&route.host)))
                .collect()
        }
    }
}

/// Returns the addresses at which clients should reach the ingress.
fn entrances(status: &IngressStatus) -> BTreeSet<IpAddr> {
    let nodes = status.nodes.iter().filter_map(|node| node.address);
    match (&status.floating, status.local) {
        (Some(floating), _) => [floating.address].into(),
        (None, true) => [Ipv4Addr::LOCALHOST.into()].into(),
        (None, false) => nodes.collect(),
    }
}

fn texts<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>) -> String {
    enumerated(&Vec::from_iter(addresses.into_iter().map(ToString::to_string)))
}

fn judge_dns(status: &IngressStatus, host: &str, found: &BTreeSet<IpAddr>) -> RouteCheck {
    let (wanted, mut known) = (entrances(status), entrances(status));
    known.extend(status.nodes.iter().filter_map(|node| node.address));
    let foreign: Vec<&IpAddr> = found.difference(&known).collect();
    let remedy = format!("give it a record for {}, in DNS or in /etc/hosts", texts(&wanted));
    if found.is_empty() {
        CheckVerdict::Failed.on("dns", format!("{host} has no address; {remedy}"))
    } else if foreign.is_empty() {
        CheckVerdict::Ok.on("dns", format!("{host} leads to {}", texts(found)))
    } else {
        let detail = format!(
            "{host} leads to {}, which is not the cluster's; unless that is a router or a load balancer in front of it, {remedy}",
            texts(foreign)
        );
        CheckVerdict::Warning.on("dns", detail)
    }
}

async fn look_up(host: &str) -> BTreeSet<IpAddr> {
    // Browsers and curl do not ask DNS for these names (RFC 6761, section 6.3).
    if host == "localhost" || host.ends_with(".localhost") {
        return [Ipv4Addr::LOCALHOST.into()].into();
    }
    let found = timeout(PROBE_TIME_MAX, lookup_host((host, 0)))
        .await
        .ok()
        .and_then(Result::ok);
    found.into_iter().flatten().map(|address| address.ip()).collect()
}

/// Judges a port that has accepted a connection. A firewall lets its own machine pass.
fn judge_accepted(address: SocketAddr, is_on_this_machine: bool) -> RouteCheck {
    let accepts = format!("{address} accepts connections");
    let unproven = format!("{accepts}, but it is on this machine, so that proves nothing about its firewall");
    match is_on_this_machine {
        false => CheckVerdict::Ok.on("ports", accepts),
        true if address.ip().is_loopback() => CheckVerdict::Ok.on("ports", unproven),
        true => CheckVerdict::Warning.on("ports", format!("{unproven}; run this check on another machine too")),
    }
}

/// Judges the ports of a node that other nodes cannot connect to. They fail the check if clients need one of them now, and this
/// machine cannot test it because the address is its own. Otherwise its own connections decide.
fn judge_firewall(
    status: &IngressStatus,
    node: &IngressNodeStatus,
    needed: &BTreeSet<u16>,
    is_on_this_machine: impl Fn(IpAddr) -> bool,
) -> Option<RouteCheck> {
    let entrance = match &status.floating {
        Some(floating) => (floating.node.as_ref() == Some(&node.name)).then_some(floating.address),
        None => node.address,
    };
    let is_needed = node.closed_ports.iter().any(|port| needed.contains(port));
    let verdict = match is_needed && entrance.is_some_and(is_on_this_machine) {
        true => CheckVerdict::Failed,
        false => CheckVerdict::Warning,
    };
    Some(verdict.on("ports", node.firewall_problem()?))
}

/// Connects to a port. The cluster's own addresses have to answer. Others may not, because many routers do not forward a
/// connection from inside to their own public address.
async fn probe(address: SocketAddr, is_own: bool) -> RouteCheck {
    let reason = match timeout(PROBE_TIME_MAX, TcpStream::connect(address)).await {
        Ok(Ok(_)) => return judge_accepted(address, is_own_address(address.ip())),
        Ok(Err(error)) => error.kind().to_string(),
        Err(_) => "no answer".to_owned(),
    };
    let port = address.port();
    match is_own {
        true => CheckVerdict::Failed.on(
            "ports",
            format!("{address}: {reason}; open TCP port {port} in that machine's firewall"),
        ),
        false => CheckVerdict::Warning.on(
            "ports",
            format!("{address}: {reason}; forward TCP port {port} to the cluster, and test it from outside"),
        ),
    }
}

fn judge_route(status: &IngressStatus, route: &RouteStatus) -> RouteCheck {
    let (url, service) = (&route.url, service_of(route));
    let counted = format!(
        "{} of {} replicas of {service} are ready for {url}",
        route.ready, route.replicas
    );
    let look = match route.job.is_empty() {
        true if status.kubernetes => format!("`kubectl get pods -n {}`", route.namespace),
        true => "`revoada job list`".to_owned(),
        false => format!(
            "`revoada job status {}`",
            NamedJob::new(&route.job, Some(&route.namespace)).as_arguments()
        ),
    };
    match &route.problem {
        Some(problem) if problem.starts_with("answers 503") => {
            CheckVerdict::Failed.on("route", format!("{url} {problem}; correct that, and deploy again"))
        }
        Some(problem) => CheckVerdict::Failed.on("replicas", format!("{counted}: {problem}; see {look}")),
        None if route.ready < route.replicas => CheckVerdict::Warning.on("replicas", format!("{counted}; see {look}")),
        None if route.replicas == 0 => CheckVerdict::Ok.on("route", format!("the ingress answers {url} itself")),
        None => CheckVerdict::Ok.on("replicas", counted),
    }
}

fn judge_certificate(status: &IngressStatus, route: &RouteStatus) -> Option<RouteCheck> {
    let (host, summary) = (&route.host, route.certificate.as_ref()?);
    let now_ms = std::time::UNIX_EPOCH
        .elapsed()
        .map(revoada_core::timestamp::milliseconds)
        .unwrap_or_default();
    let known = status
        .certificates
        .hosts
        .get(host)
        .filter(|known| known.is_usable(now_ms));
    Some(
        match (
            known.and_then(|known| known.source.as_ref()),
            &route.certificate_problem,
        ) {
            (Some(source), None) => {
                CheckVerdict::Ok.on("certificate", format!("{host} has one from {source}; it {summary}"))
            }
            (Some(_), Some(problem)) => CheckVerdict::Warning.on("certificate", format!("{host}: {problem}")),
            (None, Some(problem)) => CheckVerdict::Failed.on("certificate", format!("{host}: {problem}")),
            (None, None) => CheckVerdict::Failed.on(
                "certificate",
                format!("{host} has none yet; wait for the order, and check again"),
            ),
        },
    )
}

async fn check_all(status: &IngressStatus, routes: &[(&RouteStatus, Option<String>)]) -> Vec<RouteCheck> {
    let (own, mut checks) = (entrances(status), Vec::new());
    let ports_of = |route: &RouteStatus| match &*route.protocol {
        "https" => vec![status.http_port, route.port],
        "udp" => Vec::new(),
        _ => vec![route.port],
    };
    let hosts: BTreeSet<&String> = routes.iter().filter_map(|(_, host)| host.as_ref()).collect();
    let found = join_all(hosts.iter().map(|host| look_up(host))).await;
    checks.extend(
        hosts
            .iter()
            .zip(&found)
            .map(|(host, found)| judge_dns(status, host, found)),
    );
    let addresses: BTreeSet<&IpAddr> = found.iter().flatten().chain(&own).collect();
    let ports: BTreeSet<u16> = routes.iter().flat_map(|(route, _)| ports_of(route)).collect();
    let targets = addresses
        .iter()
        .flat_map(|address| ports.iter().map(|port| SocketAddr::new(**address, *port)));
    checks.extend(join_all(targets.map(|address| probe(address, own.contains(&address.ip())))).await);
    let of_firewall = |node| judge_firewall(status, node, &ports, is_own_address);
    checks.extend(status.nodes.iter().filter_map(of_firewall));
    let is_served = status.nodes.iter().any(|node| node.serving && node.problems.is_empty());
    let of_nodes = if is_served {
        CheckVerdict::Warning
    } else {
        CheckVerdict::Failed
    };
    checks.extend(
        problems_of_nodes(status)
            .into_iter()
            .map(|problem| of_nodes.on("ports", problem)),
    );
    checks.extend(routes.iter().filter_map(|(route, _)| judge_certificate(status, route)));
    checks.dedup();
    checks.extend(routes.iter().map(|(route, _)| judge_route(status, route)));
    checks
}

pub async fn run(context: &CommandContext, CheckArguments { name }: &CheckArguments) -> CommandOutcome {
    let probed = context.call(async |client| client.probed_ingress_status().await);
    let status = super::if_supported(context, probed).await?;
    if !status.enabled {
        return Err(CliError::new(ErrorKind::NotFound, DISABLED).exit(1));
    }
    let (routes, host) = (routes_named(&status, name), host_in(name));
    let related = status
        .problems
        .iter()
        .filter(|problem| problem.name == host || problem.message.contains(&host));
    let mut checks: Vec<_> = related
        .map(|problem| CheckVerdict::Warning.on("route", format!("{}: {}", problem.name, problem.message)))
        .collect();
    if routes.is_empty() {
        let way = match status.kubernetes {
            true => format!("`kubectl create ingress NAME --rule='{host}/*=SERVICE:PORT'`"),
            false => format!("x-ports: [\"{host}:PORT/https\"]"),
        };
        let remedy = format!("`revoada ingress` lists the routes, and a service gets this one with {way}");
        checks.push(CheckVerdict::Failed.on("route", format!("there is no route for {name}; {remedy}")));
    } else {
        checks.extend(check_all(&status, &routes).await);
    }
    let is_ok = checks.iter().all(|check| check.result != CheckVerdict::Failed);
    context
        .out
        .value(&json!({"name": name, "ok": is_ok, "checks": checks}), || {
            let line = |check: &RouteCheck| {
                let result = json!(check.result);
                format!(
                    "{:8} {:12} {}\n",
                    result.as_str().unwrap_or_default(),
                    check.name,
                    printable(&check.detail)
                )
            };
            checks.iter().map(line).collect()
        })?;
    Ok(CommandExit::of_answer(is_ok))
}

#[cfg(test)]
mod tests {
    use revoada_floating::FloatingStatus;

    use super::*;

    fn status() -> IngressStatus {
        let route = |host: &str, job: &str| RouteStatus {
            host: host.to_owned(),
            job: job.to_owned(),
            service: "web".to_owned(),
            ..RouteStatus::default()
        };
        IngressStatus {
            routes: vec![route("a.test", "shop"), route("*.b.test", "blog"), route("*", "shop")],
            nodes: vec![IngressNodeStatus {
                address: Some([192, 0, 2, 1].into()),
                ..IngressNodeStatus::default()
            }],
            ..IngressStatus::default()
        }
    }

    #[test]
    fn a_name_is_a_host_a_url_or_a_service() {
        let hosts = |name| {
            Vec::from_iter(
                routes_named(&status(), name)
                    .into_iter()
                    .map(|(_, host)| host.unwrap_or_default()),
            )
        };
        assert_eq!(hosts("https://A.test:8443/x"), ["a.test"]);
        assert_eq!(hosts("x.b.test"), ["x.b.test"]);
        assert_eq!(hosts("shop/web"), ["a.test", ""]);
        assert_eq!(hosts("c.test"), [""; 0]);
    }

    #[test]
    fn a_connection_to_this_machine_proves_nothing() {
        let judged = |address: &str, is_here| {
            let check = judge_accepted(address.parse().unwrap(), is_here);
            (check.result, check.detail.contains("proves nothing"))
        };
        assert_eq!(judged("192.0.2.1:80", false), (CheckVerdict::Ok, false));
        assert_eq!(judged("192.0.2.1:80", true), (CheckVerdict::Warning, true));
        assert_eq!(judged("127.0.0.1:80", true), (CheckVerdict::Ok, true));
    }

    #[test]
    fn a_closed_port_fails_the_check_on_the_machine_that_clients_need() {
        let judged = |owner: Option<&str>, closed: &[u16], is_here: bool| {
            let mut status = status();
            (status.nodes[0].name, status.nodes[0].closed_ports) = ("a".to_owned(), closed.to_vec());
            status.floating = owner.map(|owner| FloatingStatus {
                address: [192, 0, 2, 100].into(),
                node: Some(owner.to_owned()),
                is_held: true,
                epoch: 1,
                problems: Vec::new(),
            });
            judge_firewall(&status, &status.nodes[0], &[80].into(), |_| is_here).map(|check| check.result)
        };
        assert_eq!(judged(None, &[], true), None);
        assert_eq!(judged(None, &[80], true), Some(CheckVerdict::Failed));
        assert_eq!(judged(Some("a"), &[80], true), Some(CheckVerdict::Failed));
        assert_eq!(judged(Some("a"), &[80], false), Some(CheckVerdict::Warning));
        assert_eq!(judged(Some("b"), &[80], true), Some(CheckVerdict::Warning));
        assert_eq!(judged(Some("a"), &[8_080], true), Some(CheckVerdict::Warning));
    }

    #[test]
    fn a_name_without_an_address_fails_and_one_with_a_foreign_address_warns() {
        let judged = |addresses: &[[u8; 4]]| {
            judge_dns(
                &status(),
                "a.test",
                &addresses.iter().copied().map(IpAddr::from).collect(),
            )
        };
        assert_eq!(judged(&[[192, 0, 2, 1]]).result, CheckVerdict::Ok);
        assert_eq!(judged(&[[192, 0, 2, 1], [192, 0, 2, 9]]).result, CheckVerdict::Warning);
        let missing = judged(&[]);
        assert!(missing.result == CheckVerdict::Failed && missing.detail.contains("a record for 192.0.2.1"));
    }
}
