//! Measures the time from a write to its event at every watcher.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use revoada::client::message::{LineType, WatchLine, WatchResources};
use revoada::client::{Client, ClientError, Endpoint};
use revoada_core::timestamp::milliseconds;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::report::{BenchCounters, BenchReport};
use super::setup::{BenchConnection, BenchDocumentTemplate, KIND, NAMESPACE};
use super::{BenchPlan, OPTIONS};
use crate::failure::CliError;

/// Writes per second, without `--rate`.
const WRITES_PER_SECOND: f64 = 100.0;
/// Time to wait for events after the last write.
const LAST_EVENTS: Duration = Duration::from_secs(1);
/// Number of names that writes cycle through: few, because a watch begins with all existing resources.
const NAMES: u64 = 100;

/// The time at which each content was sent.
type ContentSendTimes = Arc<Mutex<BTreeMap<String, Instant>>>;

/// Runs a plan to its end: one writer, as many watchers as clients.
pub async fn run(plan: &BenchPlan, endpoint: &Endpoint) -> Result<BenchReport, CliError> {
    let client = Client::new(endpoint.clone(), OPTIONS)?;
    let writer = BenchConnection::open(endpoint).await?;
    let template = BenchDocumentTemplate::new(plan.size_bytes);
    let (sent, counts): (ContentSendTimes, BenchCounters) = (ContentSendTimes::default(), BenchCounters::new());
    let mut watchers = Vec::new();
    for _ in 0..plan.clients {
        let (ready, is_ready) = oneshot::channel();
        watchers.push(tokio::spawn(watch(
            client.clone(),
            Arc::clone(&sent),
            counts.clone(),
            ready,
        )));
        // A watcher that failed has counted its error.
        if is_ready.await.is_err() {
            break;
        }
    }
    let interval = Duration::from_secs_f64(1.0 / plan.rate.unwrap_or(WRITES_PER_SECOND));
    let began = Instant::now();
    let bar = super::load::progress_bar(plan);
    let bar = tokio::spawn(super::load::show(bar, plan.total.is_some(), counts.clone(), began));
    let mut due = began;
    let seed = began_seed();
    for number in 0..plan.total.unwrap_or(u64::MAX) {
        tokio::time::sleep_until(plan.lasts.map_or(due, |lasts| due.min(began + lasts))).await;
        counts.behind(due.elapsed());
        if plan.lasts.is_some_and(|lasts| began.elapsed() >= lasts) {
            break;
        }
        let content = seed.wrapping_add(number) % 1_000_000_000_000;
        let now = Instant::now();
        lock(&sent).insert(format!("{content:012}"), now);
        let written = match writer.client().await {
            Ok(client) => client
                .apply(template.request(number % NAMES, content))
                .await
                .map(|_| ()),
            Err(error) => Err(error),
        };
        if let Err(error) = written {
            counts.failed(&error);
        }
        due += interval;
    }
    let time = began.elapsed();
    tokio::time::sleep(LAST_EVENTS.min(time)).await;
    bar.abort();
    watchers.iter().for_each(tokio::task::JoinHandle::abort);
    Ok(counts.report(plan, time))
}

fn began_seed() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, milliseconds)
}

fn lock(sent: &ContentSendTimes) -> std::sync::MutexGuard<'_, BTreeMap<String, Instant>> {
    sent.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn watch(client: Client, sent: ContentSendTimes, counts: BenchCounters, ready: oneshot::Sender<()>) {
    let mut ready = Some(ready);
    let followed = async {
        let request = WatchResources {
            group: Some(String::new()),
            kind: KIND.to_owned(),
            namespace: Some(NAMESPACE.to_owned()),
            ..WatchResources::default()
        };
        let mut watch = client.watch(&request).await?;
        while let Some(line) = watch.next().await {
            let line = line?;
            if line.line_type == LineType::Bookmark
                && let Some(ready) = ready.take()
            {
                // Nobody waits any more when the run has ended.
                let _ = ready.send(());
            }
            if let Some(latency) = latency(&line, &sent) {
                counts.answered(latency);
            }
        }
        Ok::<(), ClientError>(())
    };
    if let Err(error) = followed.await {
        counts.failed(&error);
    }
}

/// Returns the time since the write of this event was sent; none for an event of another run.
fn latency(line: &WatchLine, sent: &ContentSendTimes) -> Option<Duration> {
    let content = line.object.as_ref()?.get("data")?.get("number")?.as_str()?;
    let sent = lock(sent).get(content).copied()?;
    Some(sent.elapsed())
}
