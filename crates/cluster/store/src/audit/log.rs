//! An audit log that is open for writing, and the one thread that writes it.
//!
//! Operations arrive concurrently, and a sync costs as much for a hundred lines as for one. So one thread takes every
//! pending line, writes them at once, syncs once, and then wakes every waiter. Rejected: a lock around write and sync,
//! which makes the slowest disk operation the queue of every caller.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::error::{ErrorChain, ErrorKind};
use tokio::sync::{mpsc, oneshot};

use super::file::{AuditFile, OpenAuditError};
use super::record::{AuditActor, AuditRecord, LOG_ITSELF};
use super::rotation;
use crate::clock::MillisClock;
use crate::durable_name::sync_parent;
use crate::limits::{
    AUDIT_FILE_BYTES_MAX, AUDIT_GROUP_LINES_MAX, AUDIT_QUEUE_LINES_MAX, AUDIT_REFUSALS_PER_MINUTE_MAX,
    AUDIT_WAIT_MS_MAX,
};

const MINUTE_MS: u64 = 60_000;

/// A line could not be made durable. The log accepts no more lines until it is opened again.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the audit log accepts no more lines")]
pub struct AuditLogFailed {
    /// The first error.
    #[source]
    pub source: Arc<io::Error>,
}

struct PendingAuditRecords {
    records: Vec<AuditRecord>,
    /// Notified once the records are durable; none for reads, which do not wait.
    durable: Option<oneshot::Sender<Result<(), AuditLogFailed>>>,
}

/// An audit log that is open for writing. Clones write to the same log. Dropping the last one writes and syncs the
/// pending lines, closes the file, and waits for all that: the log can be opened again at once, and a process that
/// exits loses no line.
#[derive(Clone)]
pub struct AuditLog(Arc<SharedAuditLog>);

/// A handle that does not keep a log open.
pub(crate) struct WeakAuditLog(Weak<SharedAuditLog>);

impl WeakAuditLog {
    pub fn upgrade(&self) -> Option<AuditLog> {
        self.0.upgrade().map(AuditLog)
    }
}

struct SharedAuditLog {
    state: Arc<AuditLogState>,
    is_full: bool,
    refusals: Mutex<RefusalCounts>,
    thread: OnceLock<AuditThread>,
}

/// The part of a log that its thread shares.
struct AuditLogState {
    path: Box<Path>,
    clock: MillisClock,
    failed: OnceLock<AuditLogFailed>,
    /// Number of lines that were dropped, and that no line reports yet.
    lost: AtomicUsize,
}

/// The refusals of each user in one minute.
#[derive(Default)]
struct RefusalCounts {
    minute: u64,
    by_user: BTreeMap<Arc<str>, u32>,
}

struct AuditThread {
    pending: mpsc::Sender<PendingAuditRecords>,
    // Declared after `pending`, and so dropped after it: the thread exits when nobody can send it lines any more.
    _thread: JoinOnDrop,
}

/// The writing thread, joined when the last clone is dropped.
struct JoinOnDrop(Option<thread::JoinHandle<()>>);

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        // Nobody is left to whom a panic could be reported.
        let _ended = self.0.take().map(thread::JoinHandle::join);
    }
}

impl std::fmt::Debug for AuditLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AuditLog")
            .field("path", &self.path())
            .finish_non_exhaustive()
    }
}

impl AuditLog {
    /// Opens or creates the full log at `path` (mode 0600, never through a symlink), locks it for this writer, removes an
    /// unfinished last line, and adds a line that records the opening.
    ///
    /// # Errors
    /// `File`, `InUse`, `Damaged`; the file is then as it was.
    pub fn open(path: impl AsRef<Path>, clock: MillisClock) -> Result<Self, OpenAuditError> {
        let log = Self::new(path.as_ref(), clock, true);
        let (path, state) = (log.path(), &log.0.state);
        let failed = |did, source| OpenAuditError::File {
            path: path.to_owned(),
            did,
            source,
        };
        let mut file = AuditFile::open(path)?;
        let outcome = match file.tail.torn_bytes {
            0 => "ok",
            _ => "torn-line-dropped",
        };
        file.append(
            &[AuditActor::named(LOG_ITSELF).did("open", None, outcome)],
            &*state.clock,
        )
        .and_then(|()| sync_parent(path))
        .map_err(|source| failed("written", source))?;
        let thread = AuditThread::start(Arc::clone(state), Some(file));
        let thread = thread.map_err(|source| failed("opened, because its writer thread did not start", source))?;
        log.0.thread.get_or_init(|| thread);
        Ok(log)
    }

    /// Makes the log of changes in `folder`. Its first line creates the folder and the thread.
    pub fn of_changes(folder: &Path, clock: MillisClock) -> Self {
        Self::new(folder, clock, false)
    }

    fn new(path: &Path, clock: MillisClock, is_full: bool) -> Self {
        Self(Arc::new(SharedAuditLog {
            state: Arc::new(AuditLogState {
                path: path.into(),
                clock,
                failed: OnceLock::new(),
                lost: AtomicUsize::new(0),
            }),
            is_full,
            refusals: Mutex::default(),
            thread: OnceLock::new(),
        }))
    }

    /// The file of the full log, or the folder of the log of changes.
    pub fn path(&self) -> &Path {
        &self.0.state.path
    }

    /// Returns true for the full log, which records every operation.
    pub fn is_full(&self) -> bool {
        self.0.is_full
    }

    pub(crate) fn downgrade(&self) -> WeakAuditLog {
        WeakAuditLog(Arc::downgrade(&self.0))
    }

    /// Returns `Ok` while the log accepts lines. The log of changes always does.
    ///
    /// # Errors
    /// The failure that stopped the log.
    pub fn check(&self) -> Result<(), AuditLogFailed> {
        self.0.state.failed.get().cloned().map_or(Ok(()), Err)
    }

    /// Returns when every line that was recorded before is durable.
    ///
    /// # Errors
    /// `AuditLogFailed`: some may not be.
    pub async fn flush(&self) -> Result<(), AuditLogFailed> {
        self.record_durably(Vec::new()).await
    }

    /// Returns the queue of the thread, which it starts if necessary; none if that fails.
    fn queue(&self) -> Option<&mpsc::Sender<PendingAuditRecords>> {
        if self.0.thread.get().is_none() {
            let started = AuditThread::start(Arc::clone(&self.0.state), None);
            let started = started.inspect_err(|error| tracing::warn!(%error, "cannot start writing the audit log"));
            // Of two threads that were started at the same moment, one ends here without a line.
            drop(self.0.thread.set(started.ok()?));
        }
        self.0.thread.get().map(|thread| &thread.pending)
    }

    async fn send(&self, pending: PendingAuditRecords) -> Result<(), AuditLogFailed> {
        let queue = self.queue().ok_or_else(|| self.failure())?;
        queue.send(pending).await.map_err(|_| self.failure())
    }

    /// Records lines, and returns when they are durable.
    pub(super) async fn record_durably(&self, records: Vec<AuditRecord>) -> Result<(), AuditLogFailed> {
        let (durable, answer) = oneshot::channel();
        let durable = Some(durable);
        self.send(PendingAuditRecords { records, durable }).await?;
        answer.await.unwrap_or_else(|_| Err(self.failure()))
    }

    /// Records a line, and returns when it is queued, which waits only while the queue is full.
    pub(super) async fn record(&self, record: AuditRecord) -> Result<(), AuditLogFailed> {
        let (records, durable) = (vec![record], None);
        self.send(PendingAuditRecords { records, durable }).await
    }

    /// Records lines, and returns when they are durable, or the disk has failed or takes too long: the request may be the
    /// one that repairs the cluster.
    pub(crate) async fn record_if_possible(&self, records: Vec<AuditRecord>) {
        if records.is_empty() {
            return;
        }
        let (durable, answer) = oneshot::channel();
        self.enqueue(records, Some(durable));
        // The thread reports a failure.
        drop(tokio::time::timeout(Duration::from_millis(AUDIT_WAIT_MS_MAX), answer).await);
    }

    /// Queues lines without waiting. If the queue is full, a later line reports their number.
    pub(super) fn offer(&self, records: Vec<AuditRecord>) {
        self.enqueue(records, None);
    }

    fn enqueue(&self, records: Vec<AuditRecord>, durable: Option<oneshot::Sender<Result<(), AuditLogFailed>>>) {
        let (count, pending) = (records.len(), PendingAuditRecords { records, durable });
        if self.queue().is_none_or(|queue| queue.try_send(pending).is_err()) {
            self.0.state.lost.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Queues a refusal, unless its user had too many in this minute: they would push all other lines out of the log.
    pub(crate) fn offer_refusal(&self, record: AuditRecord) {
        let minute = (self.0.state.clock)() / MINUTE_MS;
        let count = {
            let mut refusals = self.0.refusals.lock();
            if refusals.minute != minute {
                refusals.minute = minute;
                refusals.by_user.clear();
            }
            let count = refusals.by_user.entry(Arc::clone(&record.actor.who)).or_default();
            *count = count.saturating_add(1);
            *count
        };
        if count <= AUDIT_REFUSALS_PER_MINUTE_MAX {
            self.offer(vec![record]);
        } else if count == AUDIT_REFUSALS_PER_MINUTE_MAX + 1 {
            let rest = Some("further refusals in this minute".to_owned());
            self.offer(vec![record.actor.did("omit", rest, record.outcome)]);
        }
    }

    /// Notes that a change of these resources begins.
    pub(crate) fn begin<'a>(
        &'a self,
        actor: &'a AuditActor,
        verb: &'static str,
        references: Vec<String>,
    ) -> BegunAuditedChange<'a> {
        BegunAuditedChange {
            log: self,
            actor,
            verb,
            references,
        }
    }

    fn failure(&self) -> AuditLogFailed {
        self.check().err().unwrap_or_else(|| AuditLogFailed {
            source: Arc::new(io::Error::other("the thread that writes the audit log has stopped")),
        })
    }
}

/// A change in progress. Dropping it records an unknown outcome: a client that disconnects cancels its request, and must
/// not escape the log by that.
pub(crate) struct BegunAuditedChange<'a> {
    log: &'a AuditLog,
    actor: &'a AuditActor,
    verb: &'static str,
    references: Vec<String>,
}

impl BegunAuditedChange<'_> {
    /// Leaves the lines to the caller, who knows the outcome, and returns the resources.
    pub fn end(mut self) -> Vec<String> {
        std::mem::take(&mut self.references)
    }
}

impl Drop for BegunAuditedChange<'_> {
    fn drop(&mut self) {
        if !self.references.is_empty() {
            let line = |reference| (self.actor).did(self.verb, Some(reference), ErrorKind::OutcomeUnknown.name());
            self.log.offer(self.references.drain(..).map(line).collect());
        }
    }
}

impl AuditThread {
    /// Starts the thread of the full log in `file`, or else of the log of changes.
    fn start(state: Arc<AuditLogState>, file: Option<AuditFile>) -> io::Result<Self> {
        let (pending, queue) = mpsc::channel(AUDIT_QUEUE_LINES_MAX);
        let thread = thread::Builder::new().name("revoada-audit".to_owned());
        let thread = thread.spawn(move || state.write_all(queue, file))?;
        Ok(Self {
            pending,
            _thread: JoinOnDrop(Some(thread)),
        })
    }
}

impl AuditLogState {
    fn write_all(&self, mut queue: mpsc::Receiver<PendingAuditRecords>, mut file: Option<AuditFile>) {
        let (mut group, mut is_failing) = (Vec::new(), false);
        while queue.blocking_recv_many(&mut group, AUDIT_GROUP_LINES_MAX) > 0 {
            let lost = self.lost.swap(0, Ordering::Relaxed);
            let loss = || AuditActor::named(LOG_ITSELF).did("lose", Some(format!("{lost} lines")), "exhausted");
            let mut records = Vec::from_iter((lost > 0).then(loss));
            let own = records.len();
            records.extend(group.iter_mut().flat_map(|pending| pending.records.drain(..)));
            let done = match &mut file {
                Some(file) => file.append(&records, &*self.clock),
                None => rotation::append(&self.path, &records, &*self.clock, AUDIT_FILE_BYTES_MAX),
            };
            let answer = done.map_err(|source| AuditLogFailed {
                source: Arc::new(source),
            });
            if let Err(failure) = &answer {
                let error = ErrorChain(&*failure.source);
                self.lost.fetch_add(lost + records.len() - own, Ordering::Relaxed);
                if file.is_some() {
                    // After a failed write the end of the file is unknown, and after a failed sync so is the content of
                    // the disk: this process must not chain another line to it.
                    tracing::error!(%error, "cannot write the audit log; until it restarts, this node records nothing, and refuses `exec` and requests for resources");
                    self.failed.get_or_init(|| failure.clone());
                } else if !is_failing {
                    let folder = self.path.display();
                    tracing::warn!(%folder, %error, "cannot write the audit log; requests continue without their lines");
                }
            }
            is_failing = answer.is_err();
            for durable in group.drain(..).filter_map(|pending| pending.durable) {
                // A waiter that was cancelled needs no answer.
                let _ = durable.send(answer.clone());
            }
            if is_failing && file.is_some() {
                return;
            }
        }
    }
}
