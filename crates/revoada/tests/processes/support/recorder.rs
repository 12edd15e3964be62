//! Clients that put, get and compare-and-set a few keys, and record every answer.
//!
//! What they recorded is judged afterwards, by two checkers that have nothing in common. A key is given up for a new one
//! after some operations, because the search for an order takes longer the longer the history of a key is.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use revoada::client::message::{GetResource, Target};
use revoada::client::{ClientError, ClientOptions, FramedClient};
use revoada::core::error::ErrorKind;
use revoada::core::resource::ResourceFormat;
use revoada_sim::client_history::{self, ClientOperation, ClientOperationKind, ClientOperationOutcome};
use tokio::task::JoinHandle;

use super::caller::{Caller, counted};
use super::cluster::config_map;
use super::{POLL_INTERVAL, judged_by_porcupine, not_run};

const WAITS: ClientOptions = ClientOptions {
    connect_timeout: Duration::from_secs(1),
    answer_timeout: Duration::from_secs(4),
    long_answer_timeout: Duration::from_secs(4),
};
/// Number of keys in use at a time, and the number of operations on all of them after which new keys replace them.
const KEYS: u64 = 6;
const OPERATIONS_PER_GENERATION: usize = 600;

/// Clients at work.
pub struct Recorder {
    stop: Arc<AtomicBool>,
    counts: Arc<Counts>,
    clients: Vec<JoinHandle<Vec<ClientOperation>>>,
}

struct Counts {
    began: Instant,
    asked: AtomicUsize,
    written: AtomicUsize,
    /// When the last write was acknowledged, and the longest time between two of them.
    gap: Mutex<(Duration, Duration)>,
}

impl Counts {
    fn note_write(&self) {
        self.written.fetch_add(1, Ordering::SeqCst);
        let (last, longest) = &mut *self.gap.lock();
        // Looked at under the lock, so that no later time is noted before it.
        let now = self.began.elapsed();
        *longest = (*longest).max(now - *last);
        *last = now;
    }
}

/// The recorded history of all clients.
pub struct Recorded {
    pub operations: Vec<ClientOperation>,
    /// The longest time in which no write was acknowledged.
    pub longest_gap: Duration,
}

impl Recorder {
    /// Starts clients, each of which waits for `pace` between one operation and the next.
    pub fn start(sockets: &[PathBuf], clients: usize, seed: u64, pace: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let counts = Arc::new(Counts {
            began: Instant::now(),
            asked: AtomicUsize::new(0),
            written: AtomicUsize::new(0),
            gap: Mutex::default(),
        });
        let client = |number: usize| {
            let client = Client {
                number,
                chance: Chance::new(seed ^ (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)),
                values: 0,
                known: HashMap::new(),
                counts: counts.clone(),
                reported: Vec::new(),
            };
            tokio::spawn(client.run(sockets.to_vec(), stop.clone(), pace))
        };
        let clients = (0..clients).map(client).collect();
        Self { stop, counts, clients }
    }

    /// Returns the number of operations sent, and the number of writes acknowledged.
    pub fn counts(&self) -> (usize, usize) {
        let counts = &self.counts;
        (
            counts.asked.load(Ordering::SeqCst),
            counts.written.load(Ordering::SeqCst),
        )
    }

    /// Waits until so many more writes than now were acknowledged.
    pub async fn more(&self, count: usize) {
        counted(|| self.counts().1, count).await;
    }

    pub async fn stop(self) -> Recorded {
        self.stop.store(true, Ordering::SeqCst);
        let mut operations = Vec::new();
        for client in self.clients {
            operations.extend(client.await.unwrap());
        }
        operations.sort_by_key(|operation| operation.start_ns);
        let (last, longest) = *self.counts.gap.lock();
        Recorded {
            operations,
            longest_gap: longest.max(self.counts.began.elapsed() - last),
        }
    }
}

impl Recorded {
    /// Asserts that both checkers find the history linearizable. A missing checker is reported.
    pub fn assert_linearizable(&self, test: &str) {
        assert!(self.has_read_a_write(), "{test}: no read returned a written value");
        let (ours, porcupine) = (self.by_ours(), judged_by_porcupine(&self.operations));
        if ours.is_err() || porcupine == Ok(false) {
            let file = self.keep();
            panic!("{test} is in {}: {ours:?}, by porcupine {porcupine:?}", file.display());
        }
        if let Err(missing) = porcupine {
            not_run(&format!("porcupine's verdict on {test}"), &missing);
        }
    }

    /// Returns true if a read returned a written value. Both checkers accept an empty history, and one in which all
    /// reads failed.
    pub fn has_read_a_write(&self) -> bool {
        self.operations.iter().any(|operation| operation.value.is_some())
    }

    /// Writes all of it into a file that stays.
    pub fn keep(&self) -> PathBuf {
        let file = std::env::temp_dir().join(format!("revoada-history-{}.jsonl", std::process::id()));
        std::fs::write(&file, client_history::render(&self.operations).unwrap()).unwrap();
        file
    }

    /// Judges the history with the checker of the simulation.
    pub fn by_ours(&self) -> Result<(), String> {
        client_history::check(&self.operations).map_err(|violation| format!("{}: {}", violation.oracle, violation.what))
    }

    /// Counts the operations with this outcome.
    pub fn count(&self, outcome: ClientOperationOutcome) -> usize {
        let so = self.operations.iter().filter(|operation| operation.outcome == outcome);
        so.count()
    }
}

/// SplitMix64 (Steele, Lea and Flood 2014): what a seed decides, and nothing more is needed of it.
pub struct Chance(u64);

impl Chance {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// One of `0..end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }
}

struct Client {
    number: usize,
    chance: Chance,
    values: usize,
    /// The last known value and revision of each key.
    known: HashMap<String, (Option<String>, u64)>,
    counts: Arc<Counts>,
    reported: Vec<ClientOperation>,
}

impl Client {
    async fn run(mut self, sockets: Vec<PathBuf>, stop: Arc<AtomicBool>, pace: Duration) -> Vec<ClientOperation> {
        let mut caller = Caller::new(sockets, self.number, WAITS);
        while !stop.load(Ordering::SeqCst) {
            let Some(client) = caller.next().await else { continue };
            let asked = self.next();
            if self.ask(&client, asked).await {
                caller.keep(client);
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            if !pace.is_zero() {
                tokio::time::sleep(pace).await;
            }
        }
        self.reported
    }

    /// Chooses the next operation.
    fn next(&mut self) -> ClientOperation {
        let asked = self.counts.asked.fetch_add(1, Ordering::SeqCst);
        let generation = asked / OPERATIONS_PER_GENERATION;
        let key = format!("register-{generation}-{}", self.chance.below(KEYS));
        let operation = match self.chance.below(10) {
            0..4 => ClientOperationKind::Get,
            4..7 => ClientOperationKind::Put,
            _ if self.known.contains_key(&key) => ClientOperationKind::Cas,
            _ => ClientOperationKind::Get,
        };
        let (mut argument, mut expected, mut expected_revision) = (String::new(), None, 0);
        if operation != ClientOperationKind::Get {
            self.values += 1;
            argument = format!("{}-{}", self.number, self.values);
        }
        if operation == ClientOperationKind::Cas {
            (expected, expected_revision) = self.known[&key].clone();
        }
        ClientOperation {
            client: self.number,
            operation,
            key,
            argument,
            expected,
            expected_revision,
            start_ns: 0,
            end_ns: 0,
            outcome: ClientOperationOutcome::Unknown,
            value: None,
            revision: 0,
        }
    }

    /// Sends a request and records its result. Returns true if the client can stay with this node.
    async fn ask(&mut self, client: &FramedClient, mut operation: ClientOperation) -> bool {
        let nanoseconds = |since: Instant| u64::try_from(since.elapsed().as_nanos()).unwrap();
        operation.start_ns = nanoseconds(self.counts.began);
        let answered = match operation.operation {
            ClientOperationKind::Get => read(client, &operation.key).await,
            ClientOperationKind::Put | ClientOperationKind::Cas => {
                let mut document = config_map(&operation.key, &operation.argument);
                document.if_revision =
                    (operation.operation == ClientOperationKind::Cas).then_some(operation.expected_revision);
                let applied = client.apply(document).await;
                applied.map(|applied| (Some(operation.argument.clone()), applied.results[0].revision))
            }
        };
        operation.end_ns = nanoseconds(self.counts.began);
        let goes_on = answered.is_ok();
        match answered {
            Ok((value, revision)) => {
                operation.outcome = ClientOperationOutcome::Done;
                operation.revision = revision;
                self.known.insert(operation.key.clone(), (value.clone(), revision));
                if operation.operation == ClientOperationKind::Get {
                    operation.value = value;
                } else {
                    self.counts.note_write();
                }
            }
            Err(error) => operation.outcome = outcome_of(&error, operation.operation),
        }
        if operation.outcome == ClientOperationOutcome::Mismatch {
            self.known.remove(&operation.key);
        }
        let goes_on = goes_on || operation.outcome == ClientOperationOutcome::Mismatch;
        self.reported.push(operation);
        goes_on
    }
}

/// The value of a key and the revision that last changed it.
async fn read(client: &FramedClient, key: &str) -> Result<(Option<String>, u64), ClientError> {
    let asked = GetResource {
        target: Target {
            group: Some(String::new()),
            kind: "ConfigMap".into(),
            name: key.into(),
            ..Target::default()
        },
        format: Some(ResourceFormat::Json),
        ..GetResource::default()
    };
    match client.get(asked).await {
        Ok(got) => {
            let document: serde_json::Value = serde_json::from_slice(&got.document).unwrap();
            let value = document["data"]["content"].as_str().unwrap().to_owned();
            Ok((Some(value), got.revision))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok((None, 0)),
        Err(error) => Err(error),
    }
}

fn outcome_of(error: &ClientError, kind: ClientOperationKind) -> ClientOperationOutcome {
    match (kind, error.kind()) {
        (ClientOperationKind::Cas, ErrorKind::Conflict | ErrorKind::AlreadyExists | ErrorKind::NotFound) => {
            ClientOperationOutcome::Mismatch
        }
        (_, ErrorKind::OutcomeUnknown) => ClientOperationOutcome::Unknown,
        (_, ErrorKind::Unavailable | ErrorKind::Exhausted) => ClientOperationOutcome::Failed,
        (kind, other) => panic!("{kind:?} ended as {other:?}: {error}: {:?}", error.causes()),
    }
}
