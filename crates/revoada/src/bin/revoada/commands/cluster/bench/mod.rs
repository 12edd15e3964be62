//! `bench`: measures the cluster from outside, as a client would see it.
//!
//! Clients are tasks that share a few framed connections, since it is the server that is to be measured and not this
//! program. Writes go round a bounded number of names (`--names`), each time with another content, so that a long run
//! does not grow without bound; with `--total N` they have N names. With `--rate` a request is due at its time whether
//! or not the one before was answered, and its latency counts from then: a server that stalls cannot slow down the
//! clock that measures it. `watch` counts from the write. Rejected: one connection per client by default, which
//! measures sockets.

mod load;
mod report;
mod setup;
mod watchers;

use std::time::Duration;

use clap::{Args, ValueEnum};
use revoada::client::{ClientOptions, Endpoint};
use revoada_store::admin::ClusterStatus;

use crate::connect::{CandidateNode, CommandContext, is_candidate};
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::note;

/// Number of names that writes cycle through, unless `--names` or the `--total` of a put sets it.
const NAMES_DEFAULT: u64 = 10_000;
/// Most connections that are opened without `--connections`.
const CONNECTIONS_DEFAULT: u32 = 16;
/// Duration of a run in seconds, without `--seconds` and `--total`.
const SECONDS_DEFAULT: f64 = 10.0;

/// Timeouts of a benchmark's requests.
pub const OPTIONS: ClientOptions = ClientOptions {
    connect_timeout: Duration::from_secs(3),
    answer_timeout: Duration::from_secs(15),
    long_answer_timeout: Duration::from_secs(60),
};

/// Measures the throughput and latency of the cluster
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada bench put --clients 256 --seconds 30
  revoada bench put --clients 1
  revoada bench get --clients 256 --connections 16 -o json
  revoada bench put --total 100000             writes 100000 resources
  revoada bench put --rate 5000 --clients 64   measures the latency at this load

The resources have the kind Bench and the namespace revoada-bench, and are not
deleted. `mixed` sends four gets for each put, `list` reads pages of 100, and
`watch` measures the time from a write to its event at each client. Requests go
to the leader, or to the node that --endpoint names.")]
pub struct BenchArguments {
    /// The operation to measure
    #[arg(value_enum)]
    pub op: BenchOperation,
    /// Number of clients, each with one request at a time
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub clients: u32,
    /// Number of connections that the clients share [default: --clients, at most 16]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub connections: Option<u32>,
    /// Size of a resource's document, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(200..=1_500_000))]
    pub size: u32,
    /// Duration of the run, in seconds [default: 10]
    #[arg(long, value_name = "S", value_parser = seconds, conflicts_with = "total")]
    pub seconds: Option<f64>,
    /// Number of requests, instead of --seconds; a put writes N resources
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub total: Option<u64>,
    /// Requests per second, across all clients [default: unlimited]
    #[arg(long, value_name = "R", value_parser = rate)]
    pub rate: Option<f64>,
    /// Number of names that writes cycle through [default: 10000; for a put, --total]; at most 1000 with reads
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub names: Option<u64>,
    /// Skips the confirmation prompt, which appears when only the current context selects the cluster
    #[arg(long)]
    pub yes: bool,
}

/// An operation that can be measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BenchOperation {
    /// Writes
    Put,
    /// Linearizable reads of one resource
    Get,
    /// Linearizable reads of a page of 100
    List,
    /// Time from a write to its event
    Watch,
    /// Four gets to one put
    Mixed,
}

impl BenchOperation {
    const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::List => "list",
            Self::Watch => "watch",
            Self::Mixed => "mixed",
        }
    }
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.trim_end_matches('s').parse::<f64>() {
        Ok(value) if value.is_finite() && (0.01..=86_400.0).contains(&value) => Ok(value),
        _ => Err("must be a number of seconds, from 0.01 to 86400".to_owned()),
    }
}

fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(value) if value.is_finite() && (0.01..=10_000_000.0).contains(&value) => Ok(value),
        _ => Err("must be a number of requests per second, above 0".to_owned()),
    }
}

/// The parameters of a run, with every default filled in.
pub struct BenchPlan {
    /// The measured operation.
    pub op: BenchOperation,
    /// Number of clients.
    pub clients: u32,
    /// Number of connections.
    pub connections: u32,
    /// Size of a document.
    pub size_bytes: usize,
    /// Duration of the run, unless `total` limits it.
    pub lasts: Option<Duration>,
    /// Number of requests, unless `lasts` limits the run.
    pub total: Option<u64>,
    /// Requests per second of all clients; none for as many as possible.
    pub rate: Option<f64>,
    /// Number of names that requests cycle through.
    pub names: u64,
}

impl BenchPlan {
    fn new(arguments: &BenchArguments) -> Self {
        let BenchArguments {
            op,
            clients,
            connections,
            size,
            seconds,
            total,
            rate,
            names,
            yes: _,
        } = *arguments;
        let lasts = match total {
            None => Some(seconds.unwrap_or(SECONDS_DEFAULT)),
            Some(_) => None,
        };
        let written = total.filter(|_| op == BenchOperation::Put);
        Self {
            op,
            clients,
            connections: connections
                .unwrap_or_else(|| clients.min(CONNECTIONS_DEFAULT))
                .min(clients),
            size_bytes: usize::try_from(size).unwrap_or(usize::MAX),
            lasts: lasts.map(Duration::from_secs_f64),
            total,
            rate,
            names: names.or(written).unwrap_or(NAMES_DEFAULT),
        }
    }
}

pub async fn run(context: &CommandContext, arguments: &BenchArguments) -> CommandOutcome {
    let plan = BenchPlan::new(arguments);
    let what = "the benchmark will load the nodes, and replace the resources in revoada-bench";
    context.confirm_target(what, arguments.yes).await?;
    let endpoint = endpoint(context).await?;
    let report = match plan.op {
        BenchOperation::Watch => watchers::run(&plan, &endpoint).await?,
        BenchOperation::Put | BenchOperation::Get | BenchOperation::List | BenchOperation::Mixed => {
            load::run(&plan, &endpoint).await?
        }
    };
    if let Some(error) = report.only_errors() {
        return Err(error);
    }
    context.out.value(&report, || report.render())?;
    if let Some(backlog) = report.backlog().filter(|_| plan.rate.is_some()) {
        let advice = match plan.op {
            BenchOperation::Watch => "lower it",
            _ => "lower it, or raise --clients",
        };
        let seconds = backlog.as_secs_f64();
        note(format!(
            "warning: the requests fell {seconds:.1} s behind --rate: {advice}"
        ));
    }
    Ok(CommandExit::Done)
}

/// Returns the endpoint that was named, that of a node that serves another system's resources, or the leader's.
async fn endpoint(context: &CommandContext) -> Result<Endpoint, CliError> {
    let candidates = context.candidates()?;
    let found = context.find().await?;
    if context.endpoint.is_some() || found.status.backend.is_some() {
        return Ok(found.client.endpoint().clone());
    }
    let ClusterStatus { cluster, nodes, .. } = &found.status;
    let leader = nodes.iter().find(|node| Some(&node.name) == cluster.leader.as_ref());
    let is_leader = |node: &CandidateNode| leader.is_some_and(|leader| is_candidate(leader, &node.name));
    let named = candidates.into_iter().find(is_leader);
    Ok(named.map_or_else(|| found.client.endpoint().clone(), |node| node.endpoint))
}
