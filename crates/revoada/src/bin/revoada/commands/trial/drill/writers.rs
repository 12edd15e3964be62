//! Writers that continue through every failure, and record the acknowledged writes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream;
use revoada::client::message::{ApplyDocuments, DeleteResource, Document, Target};
use revoada::client::{ClientError, ClientOptions, Endpoint, FramedClient};
use revoada_core::error::ErrorKind;
use revoada_core::resource::ResourceFormat;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::connect::CandidateNode;
use crate::failure::CliError;
use crate::local::trial::make::random_hex;

/// The kind of the written resources.
pub const KIND: &str = "Drill";
/// The namespace of the written resources.
pub const NAMESPACE: &str = "revoada-drill";

/// A writer writes at most this often: eight of them find the end of a gap to within two milliseconds.
const WRITE_EVERY: Duration = Duration::from_millis(10);
/// Pause of a writer before it tries the next node.
const RETRY_AFTER: Duration = Duration::from_millis(3);
/// Concurrent deletes when the drill's resources are removed.
const DELETES_IN_FLIGHT: usize = 64;

/// Short timeouts, because a paused node accepts connections and never answers.
const OPTIONS: ClientOptions = ClientOptions {
    connect_timeout: Duration::from_millis(250),
    answer_timeout: Duration::from_millis(1_500),
    long_answer_timeout: Duration::from_secs(30),
};

/// Interval between probe writes in a gap. They do not wait for each other's answers: all writers may be waiting for a
/// node that will never answer.
const PROBE_EVERY: Duration = Duration::from_millis(10);

/// The running writers of a drill.
pub struct DrillWriters {
    shared: Arc<DrillWritersState>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

struct DrillWritersState {
    /// Prefix of the names of this drill's writes, and the value of their label `run`.
    run: String,
    nodes: Vec<DrillNode>,
    acknowledged: Mutex<AcknowledgedWrites>,
    /// Notified of the first acknowledgement of a write that was sent in the current round.
    first: Notify,
    /// Number of probe writes so far, which makes their names unique.
    probes: AtomicU64,
    stop: AtomicBool,
}

struct DrillNode {
    endpoint: Endpoint,
    connection: Mutex<Option<FramedClient>>,
}

#[derive(Default)]
struct AcknowledgedWrites {
    acknowledged: Vec<String>,
    /// When the current round began.
    began: Option<Instant>,
    /// When the first write was acknowledged that was sent after it.
    first: Option<Instant>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DrillWriters {
    /// Starts `count` writers over the control sockets of the nodes.
    pub fn start(nodes: Vec<CandidateNode>, count: u32) -> Result<Self, CliError> {
        let random = random_hex()
            .map_err(|error| CliError::because(ErrorKind::Unavailable, "cannot generate random bytes", &error))?;
        let nodes = nodes.into_iter().map(|node| DrillNode {
            endpoint: node.endpoint,
            connection: Mutex::default(),
        });
        let shared = Arc::new(DrillWritersState {
            run: random[..8].to_owned(),
            nodes: nodes.collect(),
            acknowledged: Mutex::default(),
            first: Notify::new(),
            probes: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let tasks = (0..count).map(|writer| tokio::spawn(write(Arc::clone(&shared), writer)));
        let tasks = Mutex::new(tasks.collect());
        Ok(Self { shared, tasks })
    }

    /// Returns the value of the label `run` on this drill's writes.
    pub fn run(&self) -> &str {
        &self.shared.run
    }

    /// Begins a round, and returns the time at which it began.
    pub fn begin_gap(&self) -> Instant {
        let mut acknowledged = lock(&self.shared.acknowledged);
        let now = Instant::now();
        acknowledged.began = Some(now);
        acknowledged.first = None;
        tokio::spawn(probe(Arc::clone(&self.shared), now));
        now
    }

    /// Waits for the first acknowledgement of a write that was sent after `began`, and returns how long after `began`
    /// it came; none after `limit`.
    pub async fn gap(&self, began: Instant, limit: Duration) -> Option<Duration> {
        let first = async {
            loop {
                let mut waiting = std::pin::pin!(self.shared.first.notified());
                // Registered before the check, so that no notification is missed in between.
                waiting.as_mut().enable();
                if let Some(first) = lock(&self.shared.acknowledged).first {
                    return first.duration_since(began);
                }
                waiting.await;
            }
        };
        tokio::time::timeout(limit, first).await.ok()
    }

    /// Stops all writers, and returns the names of the acknowledged writes.
    pub async fn stop(&self) -> Vec<String> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let tasks = std::mem::take(&mut *lock(&self.tasks));
        for task in tasks {
            if let Err(error) = task.await {
                tracing::warn!(%error, "a drill writer failed");
            }
        }
        std::mem::take(&mut lock(&self.shared.acknowledged).acknowledged)
    }

    /// Deletes the written resources; failed deletes are not repeated.
    pub async fn delete_resources(&self, names: &[String]) {
        let failed = stream::iter(names)
            .map(|name| self.delete(name))
            .buffer_unordered(DELETES_IN_FLIGHT)
            .filter(|deleted| std::future::ready(deleted.is_err()))
            .count()
            .await;
        if failed > 0 {
            tracing::warn!(failed, "some resources of the drill could not be deleted");
        }
    }

    async fn delete(&self, name: &str) -> Result<(), ClientError> {
        let request = DeleteResource {
            target: Target {
                group: Some(String::new()),
                kind: KIND.to_owned(),
                namespace: NAMESPACE.to_owned(),
                name: name.to_owned(),
            },
            if_revision: None,
        };
        self.shared.connection(0).await?.delete(request).await.map(|_| ())
    }
}

impl DrillWritersState {
    /// Returns the connection to a node, which all writers share; opens a new one if it has ended.
    async fn connection(&self, node: usize) -> Result<FramedClient, ClientError> {
        let node = &self.nodes[node % self.nodes.len()];
        if let Some(open) = lock(&node.connection).as_ref().filter(|open| !open.is_closed()) {
            return Ok(open.clone());
        }
        let made = FramedClient::connect(node.endpoint.clone(), OPTIONS).await?;
        *lock(&node.connection) = Some(made.clone());
        Ok(made)
    }

    async fn write(&self, node: usize, name: &str) -> Result<(), ClientError> {
        let document = format!(
            r#"{{"kind":"{KIND}","metadata":{{"name":"{name}","namespace":"{NAMESPACE}","labels":{{"run":"{}"}}}},"data":{{"name":"{name}"}}}}"#,
            self.run
        );
        let request = ApplyDocuments {
            documents: vec![Document {
                format: Some(ResourceFormat::Json),
                document: document.into(),
                default_namespace: None,
            }],
            ..ApplyDocuments::default()
        };
        self.connection(node).await?.apply(request).await.map(|_| ())
    }

    fn note(&self, name: String, sent: Instant) {
        let mut acknowledged = lock(&self.acknowledged);
        acknowledged.acknowledged.push(name);
        if acknowledged.first.is_none() && acknowledged.began.is_some_and(|began| sent > began) {
            acknowledged.first = Some(Instant::now());
            self.first.notify_waiters();
        }
    }
}

/// Sends writes at a steady pace until one is acknowledged or the round is over. Their timeout limits how many can be
/// unanswered.
async fn probe(shared: Arc<DrillWritersState>, began: Instant) {
    for number in 0_usize.. {
        tokio::time::sleep(PROBE_EVERY).await;
        let over = {
            let acknowledged = lock(&shared.acknowledged);
            acknowledged.first.is_some() || acknowledged.began != Some(began)
        };
        if over || shared.stop.load(Ordering::Relaxed) {
            return;
        }
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            let name = format!(
                "{}-p{:x}-{number}",
                shared.run,
                shared.probes.fetch_add(1, Ordering::Relaxed)
            );
            let sent = Instant::now();
            if shared.write(number, &name).await.is_ok() {
                shared.note(name, sent);
            }
        });
    }
}

/// Runs one writer. Each write has its own name, also after one whose outcome is unknown.
async fn write(shared: Arc<DrillWritersState>, writer: u32) {
    let mut node = usize::try_from(writer).unwrap_or(0);
    for number in 0_u64.. {
        if shared.stop.load(Ordering::Relaxed) {
            return;
        }
        let name = format!("{}-{writer}-{number}", shared.run);
        let sent = Instant::now();
        match shared.write(node, &name).await {
            Ok(()) => {
                shared.note(name, sent);
                tokio::time::sleep_until(sent + WRITE_EVERY).await;
            }
            Err(error) => {
                tracing::debug!(writer, node, %error, "a write was not acknowledged");
                node = (node + 1) % shared.nodes.len();
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }
}
