//! Clients that put, get and list as fast as they are answered, or at a given rate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream;
use indicatif::{ProgressBar, ProgressStyle};
use revoada::client::message::{GetResource, ListResources};
use revoada::client::{ClientError, Endpoint};
use revoada_core::timestamp::milliseconds;
use tokio::time::Instant;

use super::report::{BenchCounters, BenchReport};
use super::setup::{BenchConnection, BenchDocumentTemplate, KIND, NAMESPACE, target};
use super::{BenchOperation, BenchPlan};
use crate::failure::CliError;

/// Page size of `list`.
const PAGE_ITEMS: usize = 100;
/// Most resources that a benchmark of reads chooses from.
const READ_NAMES: u64 = 1_000;
/// Concurrent writes while those resources are created.
const FILL_IN_FLIGHT: usize = 64;
/// Interval between updates of the progress bar.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);
/// Pause of a client after a failed request.
const AFTER_ERROR: Duration = Duration::from_millis(20);
/// One in this many requests of `mixed` is a put.
const MIXED_PUT_EVERY: u64 = 5;

/// State that all clients of a run share.
struct BenchRunState {
    op: BenchOperation,
    template: BenchDocumentTemplate,
    /// The number of the next request.
    next: AtomicU64,
    /// Distinguishes the contents of this run from those of earlier ones.
    seed: u64,
    total: u64,
    names: u64,
    end: Option<Instant>,
    began: Instant,
    /// Requests per second of all clients; none for as many as possible.
    rate: Option<f64>,
    counts: BenchCounters,
}

/// Runs a plan to its end.
pub async fn run(plan: &BenchPlan, endpoint: &Endpoint) -> Result<BenchReport, CliError> {
    let mut connections = Vec::new();
    for _ in 0..plan.connections {
        connections.push(Arc::new(BenchConnection::open(endpoint).await?));
    }
    let reads = matches!(
        plan.op,
        BenchOperation::Get | BenchOperation::List | BenchOperation::Mixed
    );
    let names = if reads { plan.names.min(READ_NAMES) } else { plan.names };
    let template = BenchDocumentTemplate::new(plan.size_bytes);
    let seed = seed();
    if reads {
        fill(&connections, &template, names, seed).await?;
    }
    let counts = BenchCounters::new();
    let began = Instant::now();
    let shared = Arc::new(BenchRunState {
        op: plan.op,
        template,
        next: AtomicU64::new(0),
        seed: seed.wrapping_add(names),
        total: plan.total.unwrap_or(u64::MAX),
        names,
        end: plan.lasts.map(|lasts| began + lasts),
        began,
        rate: plan.rate,
        counts: counts.clone(),
    });
    let clients: Vec<_> = (0..plan.clients)
        .zip(connections.iter().cycle())
        .map(|(_, connection)| tokio::spawn(client(Arc::clone(&shared), Arc::clone(connection))))
        .collect();
    let progress = tokio::spawn(show(progress_bar(plan), plan.total.is_some(), counts.clone(), began));
    for client in clients {
        if let Err(error) = client.await {
            tracing::warn!(%error, "a benchmark client failed");
        }
    }
    let time = began.elapsed();
    progress.abort();
    Ok(counts.report(plan, time))
}

/// Returns a number that no other run has: a put of unchanged content would write nothing.
fn seed() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| milliseconds(since) % 1_000_000_000_000)
}

/// Creates the resources for a benchmark of reads.
async fn fill(
    connections: &[Arc<BenchConnection>],
    template: &BenchDocumentTemplate,
    names: u64,
    seed: u64,
) -> Result<(), CliError> {
    let mut writes = stream::iter(0..names)
        .map(|name| {
            let connection = &connections[usize::try_from(name).unwrap_or(0) % connections.len()];
            async move { connection.client().await?.apply(template.request(name, seed)).await }
        })
        .buffer_unordered(FILL_IN_FLIGHT);
    while let Some(written) = writes.next().await {
        written?;
    }
    Ok(())
}

/// One client: one request at a time.
async fn client(shared: Arc<BenchRunState>, connection: Arc<BenchConnection>) {
    loop {
        let number = shared.next.fetch_add(1, Ordering::Relaxed).min(shared.total);
        // The number after the last one is due too, so that N requests take N intervals.
        let due = shared
            .rate
            .map(|rate| shared.began + Duration::from_secs_f64(number as f64 / rate));
        if let Some(due) = due {
            tokio::time::sleep_until(shared.end.map_or(due, |end| due.min(end))).await;
        }
        let now = Instant::now();
        // With a rate, a request that waited for a free client counts from when it was due.
        let from = due.unwrap_or(now);
        let is_after_end = |time: Instant| shared.end.is_some_and(|end| time >= end);
        if number == shared.total || is_after_end(from) {
            return;
        }
        if due.is_some() {
            shared.counts.behind(now - from);
        }
        if is_after_end(now) {
            return;
        }
        match request(&shared, &connection, number).await {
            Ok(()) => shared.counts.answered(from.elapsed()),
            Err(error) => {
                shared.counts.failed(&error);
                tokio::time::sleep(AFTER_ERROR).await;
            }
        }
    }
}

async fn request(shared: &BenchRunState, connection: &BenchConnection, number: u64) -> Result<(), ClientError> {
    let client = connection.client().await?;
    let name = number % shared.names;
    let put = match shared.op {
        BenchOperation::Put => true,
        BenchOperation::Mixed => number.is_multiple_of(MIXED_PUT_EVERY),
        BenchOperation::Get | BenchOperation::List | BenchOperation::Watch => false,
    };
    if put {
        let content = shared.seed.wrapping_add(number);
        client.apply(shared.template.request(name, content)).await?;
    } else if shared.op == BenchOperation::List {
        let request = ListResources {
            group: Some(String::new()),
            kind: KIND.to_owned(),
            namespace: Some(NAMESPACE.to_owned()),
            limit: Some(PAGE_ITEMS),
            ..ListResources::default()
        };
        // As bytes: to parse a page costs more than to serve it.
        client.call(revoada::client::Call::List(request)).await?;
    } else {
        let request = GetResource {
            target: target(name),
            ..GetResource::default()
        };
        client.get(request).await?;
    }
    Ok(())
}

/// A bar on a terminal, and nothing elsewhere.
pub fn progress_bar(plan: &BenchPlan) -> ProgressBar {
    let length = plan.total.or_else(|| plan.lasts.map(milliseconds)).unwrap_or_default();
    let style = ProgressStyle::with_template("{bar:40} {percent:>3}% {msg}");
    let bar = ProgressBar::new(length);
    bar.set_style(style.expect("the template is one"));
    bar
}

/// Draws the progress until it is aborted.
pub async fn show(bar: ProgressBar, by_total: bool, counts: BenchCounters, began: Instant) {
    loop {
        tokio::time::sleep(PROGRESS_EVERY).await;
        let ops = counts.ops();
        let elapsed = began.elapsed();
        bar.set_position(if by_total { ops } else { milliseconds(elapsed) });
        bar.set_message(format!(
            "{:.0} per second",
            ops as f64 / elapsed.as_secs_f64().max(1e-9)
        ));
    }
}
