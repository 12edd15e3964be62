//! `network list` and `network range`.

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_scheduler::{ContainerRange, DEFAULT_NAMESPACE, NetworkSummary, PodServicePort, ServiceSummary};
use serde_json::{Value, json};

use crate::commands::apps::job::api;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{TableCell, TextTable, note, printable};

/// The namespaces to list.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada network list
  revoada network list -A -o json

PORTS has the ports of a Kubernetes Service, as PORT[:NODE_PORT]/PROTOCOL.")]
pub struct ListArguments {
    /// Namespace of the services [default: default]
    #[arg(short = 'n', long, value_name = "NS", conflicts_with = "all_namespaces")]
    namespace: Option<String>,
    /// All namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
}

/// The range to set.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada network range
  revoada network range 10.50.0.0/16

The range must be private, and no machine may have a route into it. It can
change only while no container has an address.")]
pub struct RangeArguments {
    /// The new range; without it, the command shows the present one
    #[arg(value_name = "CIDR")]
    range: Option<ContainerRange>,
}

async fn call(context: &CommandContext, request: &NomadRequest) -> Result<Value, CliError> {
    api::require(context).await?;
    Ok(api::call(context, request).await?.body)
}

async fn read(context: &CommandContext, namespace: &str) -> Result<NetworkSummary, CliError> {
    let request = NomadRequest::get(&["revoada", "network"]).with("namespace", namespace);
    let summary: NetworkSummary = serde_json::from_value(call(context, &request).await?)
        .map_err(|error| CliError::because(ErrorKind::Unsupported, "cannot read the leader's answer", &error))?;
    for problem in &summary.problems {
        context.out.warn(&printable(problem));
    }
    Ok(summary)
}

pub async fn list(context: &CommandContext, arguments: &ListArguments) -> CommandOutcome {
    let named = arguments.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let summary = read(context, if arguments.all_namespaces { "*" } else { named }).await?;
    context.out.value(&json!(summary), || {
        if summary.services.is_empty() && summary.allocations.is_empty() {
            note("no service found (-n NS searches a namespace, -A all of them)");
            return String::new();
        }
        let tables = tables(&summary, arguments.all_namespaces);
        tables.map(|table| table.render(context.out.device())).join("\n")
    })?;
    Ok(CommandExit::Done)
}

pub async fn range(context: &CommandContext, arguments: &RangeArguments) -> CommandOutcome {
    if let Some(range) = arguments.range {
        let request = NomadRequest::put(&["revoada", "network", "range"], &json!({}));
        call(context, &request.with("cidr", &range.to_string())).await?;
    }
    let NetworkSummary {
        range, capacity, used, ..
    } = read(context, "*").await?;
    let fields = json!({"range": range, "capacity": capacity, "used": used});
    let sentence = || format!("{range}: {used} of {capacity} addresses are in use\n");
    context.out.value(&fields, sentence)?;
    Ok(CommandExit::Done)
}

fn ports_of(service: &ServiceSummary) -> String {
    let describe = |port: &PodServicePort| {
        let on_nodes = port.node_port.map(|number| format!(":{number}")).unwrap_or_default();
        format!("{}{on_nodes}/{}", port.port, port.protocol.name())
    };
    match (service.job.is_empty(), service.ports.is_empty()) {
        (false, _) => "all".to_owned(),
        (true, true) => "-".to_owned(),
        (true, false) => Vec::from_iter(service.ports.iter().map(describe)).join(" "),
    }
}

/// Returns the table of the services, and that of the replicas.
fn tables(summary: &NetworkSummary, with_namespaces: bool) -> [TextTable; 2] {
    let skipped = usize::from(!with_namespaces);
    let address = |address: Option<std::net::Ipv4Addr>| address.map_or_else(|| "-".to_owned(), |one| one.to_string());
    let mut services = TextTable::new(&["NAMESPACE", "SERVICE", "ADDRESS", "READY", "PORTS", "NETWORKS"][skipped..]);
    for service in &summary.services {
        let owner = if service.job.is_empty() {
            "Service"
        } else {
            &service.job
        };
        let cells = [
            service.namespace.clone(),
            format!("{owner}/{}", service.name),
            address(service.address),
            format!("{}/{}", service.ready, service.replicas),
            ports_of(service),
            service.networks.join(" "),
        ];
        services.row(cells.into_iter().skip(skipped).map(TableCell::from));
    }
    let mut replicas = TextTable::new(&["NAMESPACE", "REPLICA", "ADDRESS", "NODE", "NETWORKS"][skipped..]);
    for replica in &summary.allocations {
        let cells = [
            replica.namespace.clone(),
            replica.name.clone(),
            address(replica.address),
            replica.node.clone(),
            replica.networks.join(" "),
        ];
        replicas.row(cells.into_iter().skip(skipped).map(TableCell::from));
    }
    [services, replicas]
}
