//! Signals of systemd, in their order.
//!
//! One task reads the connection and forwards every signal to all listeners, and the result of a job to its waiters. A
//! listener that falls behind learns how many signals it missed and reads the state again; it delays nobody. Rejected:
//! a match rule and a stream per unit; the bus allows 512 of them, and the order between two streams is lost.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, broadcast, oneshot};
use zbus::names::OwnedUniqueName;
use zbus::{Message, MessageStream, OwnedObjectPath};

use super::names::unit_at;
use super::properties::UnitProperties;
use super::refusal::ManagerError;
use crate::limits::{SYSTEMD_EARLY_JOBS_MAX, SYSTEMD_JOBS_MAX, SYSTEMD_STOPS_MAX};

/// D-Bus interface that all units have.
const UNIT: &str = "org.freedesktop.systemd1.Unit";

/// A signal of systemd.
#[derive(Debug, Clone)]
pub enum SystemdSignal {
    /// A unit was loaded. After a reload systemd sends this for every unit.
    UnitNew {
        /// Name of the unit.
        unit: String,
    },
    /// A unit was unloaded. During a reload systemd sends this for every unit.
    UnitRemoved {
        /// Name of the unit.
        unit: String,
    },
    /// A job ended.
    JobRemoved {
        /// Unit of the job.
        unit: String,
        /// Result of the job.
        result: JobResult,
    },
    /// Properties of a unit have these values now. Some may be unchanged.
    Changed {
        /// Name of the unit.
        unit: String,
        /// Properties that systemd includes in every such signal.
        properties: Arc<UnitProperties>,
        /// The rest of the same change follows: systemd sends the properties of the unit's kind first, then the general
        /// ones.
        more: bool,
    },
    /// systemd has started to reload all unit files (`true`), or has finished (`false`).
    Reloading(bool),
    /// Always the last signal: the connection has ended, for this reason.
    Ended(Arc<str>),
}

/// Result of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobResult {
    /// The job succeeded.
    Done,
    /// Another job replaced it, or somebody cancelled it.
    Canceled,
    /// The job took too long.
    Timeout,
    /// The job failed; the unit's `Result` property has the reason.
    Failed,
    /// A unit that this one requires failed.
    Dependency,
    /// There was nothing to do.
    Skipped,
    /// The unit does not support the job, is not loaded, or one of its assertions failed.
    Invalid,
}

impl JobResult {
    /// Returns the name that all outputs use.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Canceled => "canceled",
            Self::Timeout => "timeout",
            Self::Failed => "failed",
            Self::Dependency => "dependency",
            Self::Skipped => "skipped",
            Self::Invalid => "invalid",
        }
    }

    /// Returns true if the unit is in the desired state.
    pub const fn is_done(self) -> bool {
        matches!(self, Self::Done | Self::Skipped)
    }

    fn of(name: &str) -> Self {
        match name {
            "done" => Self::Done,
            "canceled" => Self::Canceled,
            "timeout" => Self::Timeout,
            "dependency" => Self::Dependency,
            "skipped" => Self::Skipped,
            "assert" | "unsupported" | "collected" | "once" | "invalid" => Self::Invalid,
            _ => Self::Failed,
        }
    }
}

/// Subscription to the signals of a connection.
#[derive(Debug)]
pub struct SignalSubscription(pub(super) broadcast::Receiver<SystemdSignal>);

/// Next event of a subscription.
#[derive(Debug, Clone)]
pub enum SignalEvent {
    /// A signal.
    Signal(SystemdSignal),
    /// This number of signals was missed: read the whole state again.
    Missed(u64),
}

impl SignalSubscription {
    /// Returns the next event if it has already arrived.
    pub fn at_hand(&mut self) -> Option<SignalEvent> {
        match self.0.try_recv() {
            Ok(signal) => Some(SignalEvent::Signal(signal)),
            Err(broadcast::error::TryRecvError::Lagged(missed)) => Some(SignalEvent::Missed(missed)),
            Err(broadcast::error::TryRecvError::Empty | broadcast::error::TryRecvError::Closed) => None,
        }
    }

    /// Waits for the next event; after [`SystemdSignal::Ended`] it returns that forever. Cancel-safe.
    pub async fn next(&mut self) -> SignalEvent {
        match self.0.recv().await {
            Ok(signal) => SignalEvent::Signal(signal),
            Err(broadcast::error::RecvError::Lagged(missed)) => SignalEvent::Missed(missed),
            Err(broadcast::error::RecvError::Closed) => {
                SignalEvent::Signal(SystemdSignal::Ended("the connection was closed".into()))
            }
        }
    }
}

/// Unfinished jobs of this connection.
///
/// A job may end before the response with its name arrives. So while calls are under way, the results of all jobs are
/// kept.
///
/// The number of jobs is limited: for each, systemd has a match rule on the bus to notice when the caller disconnects,
/// and a bus refuses the 513th. systemd treats that as the end of its connection.
#[derive(Debug)]
pub(super) struct UnfinishedJobs {
    pending: Mutex<JobTable>,
    room: Arc<Semaphore>,
    /// Separate limit for stops, which make room for others.
    stops: Arc<Semaphore>,
}

impl Default for UnfinishedJobs {
    fn default() -> Self {
        Self {
            pending: Mutex::default(),
            room: Arc::new(Semaphore::new(SYSTEMD_JOBS_MAX)),
            stops: Arc::new(Semaphore::new(SYSTEMD_STOPS_MAX)),
        }
    }
}

/// Receiver of a job's result, and the permit that the job holds until then.
type JobWaiter = (oneshot::Sender<JobResult>, Option<OwnedSemaphorePermit>);

#[derive(Debug, Default)]
struct JobTable {
    waiting: HashMap<String, Vec<JobWaiter>>,
    early: VecDeque<(String, JobResult)>,
    calls: usize,
    ended: bool,
}

/// A call under way that will return the name of a job.
pub(super) struct ExpectedJob<'a> {
    jobs: &'a UnfinishedJobs,
    room: Option<OwnedSemaphorePermit>,
}

impl UnfinishedJobs {
    fn room(&self, is_stop: bool) -> Arc<Semaphore> {
        Arc::clone(if is_stop { &self.stops } else { &self.room })
    }

    /// Waits until there is room for another job.
    pub(super) async fn expect(&self, is_stop: bool) -> ExpectedJob<'_> {
        // The semaphores are never closed.
        let room = self.room(is_stop).acquire_owned().await.ok();
        self.pending.lock().calls += 1;
        ExpectedJob { jobs: self, room }
    }

    /// Returns at once; none if there is no room.
    pub(super) fn try_expect(&self, is_stop: bool) -> Option<ExpectedJob<'_>> {
        let room = self.room(is_stop).try_acquire_owned().ok()?;
        self.pending.lock().calls += 1;
        let room = Some(room);
        Some(ExpectedJob { jobs: self, room })
    }

    fn end(&self, job: &str, result: JobResult) {
        let mut pending = self.pending.lock();
        if let Some(waiting) = pending.waiting.remove(job) {
            for (ended, _) in waiting {
                // The caller has stopped waiting.
                let _ = ended.send(result);
            }
        }
        // Two calls can return the same job.
        if pending.calls > 0 {
            if pending.early.len() == SYSTEMD_EARLY_JOBS_MAX {
                pending.early.pop_front();
            }
            pending.early.push_back((job.to_owned(), result));
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.pending.lock().ended
    }

    fn close(&self) {
        let mut pending = self.pending.lock();
        pending.ended = true;
        pending.waiting.clear();
    }
}

impl ExpectedJob<'_> {
    /// Returns the job that the call returned.
    pub(super) fn named(mut self, job: &str) -> SystemdJob {
        let (ended, end) = oneshot::channel();
        let room = self.room.take();
        let mut pending = self.jobs.pending.lock();
        match pending.early.iter().find(|(early, _)| early == job) {
            Some((_, result)) => {
                let _ = ended.send(*result);
            }
            None if pending.ended => {}
            None => pending.waiting.entry(job.to_owned()).or_default().push((ended, room)),
        }
        SystemdJob(end)
    }
}

impl Drop for ExpectedJob<'_> {
    fn drop(&mut self) {
        let mut pending = self.jobs.pending.lock();
        pending.calls -= 1;
        if pending.calls == 0 {
            pending.early.clear();
        }
    }
}

/// A job that systemd has accepted.
#[derive(Debug)]
pub struct SystemdJob(oneshot::Receiver<JobResult>);

impl SystemdJob {
    /// Waits for the result of the job. The unit's own timeouts limit that.
    ///
    /// # Errors
    /// Returns [`ManagerError::Unanswered`] if the connection breaks first.
    pub async fn finished(self) -> Result<JobResult, ManagerError> {
        self.0.await.map_err(|_| ManagerError::Unanswered {
            call: "a job",
            changes: true,
            source: None,
        })
    }
}

/// Task that receives the signals of a connection.
pub(super) struct SignalListener {
    /// Signals from all objects of systemd.
    pub(super) messages: MessageStream,
    /// Changes of the owner of systemd's name on the bus.
    pub(super) owners: MessageStream,
    /// Unique name of systemd on the bus: any process may send signals with its paths.
    pub(super) owner: OwnedUniqueName,
    pub(super) jobs: Arc<UnfinishedJobs>,
    pub(super) signals: broadcast::Sender<SystemdSignal>,
}

impl SignalListener {
    /// Forwards signals until the connection ends.
    pub(super) async fn run(mut self) {
        let why = loop {
            let message = tokio::select! {
                message = self.messages.next() => message,
                change = self.owners.next() => match change {
                    Some(Ok(change)) if self.is_about_earlier_owner(&change) => continue,
                    _ => break "systemd left the bus".to_owned(),
                },
            };
            match message {
                Some(Ok(message)) => self.hand_on(&message),
                Some(Err(error)) => break error.to_string(),
                None => break "the bus closed the connection".to_owned(),
            }
        };
        self.jobs.close();
        // There may be no subscribers.
        let _ = self.signals.send(SystemdSignal::Ended(why.into()));
    }

    /// Returns true for a change that happened before the owner was read: at boot, the arrival of systemd itself.
    fn is_about_earlier_owner(&self, change: &Message) -> bool {
        let names = change.body().deserialize::<(String, String, String)>();
        names.is_ok_and(|(_name, old, _new)| old != self.owner.as_str())
    }

    fn hand_on(&self, message: &Message) {
        if message.header().sender().map(|sender| sender.as_str()) != Some(self.owner.as_str()) {
            return;
        }
        match signal(message, &self.jobs) {
            Ok(Some(signal)) => {
                let _ = self.signals.send(signal);
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot parse a signal from systemd"),
        }
    }
}

fn signal(message: &Message, jobs: &UnfinishedJobs) -> zbus::Result<Option<SystemdSignal>> {
    let header = message.header();
    let member = header.member().map_or("", |member| member.as_str());
    let body = message.body();
    Ok(Some(match member {
        "UnitNew" => SystemdSignal::UnitNew {
            unit: body.deserialize::<(String, OwnedObjectPath)>()?.0,
        },
        "UnitRemoved" => SystemdSignal::UnitRemoved {
            unit: body.deserialize::<(String, OwnedObjectPath)>()?.0,
        },
        "JobRemoved" => {
            let (_, job, unit, result) = body.deserialize::<(u32, OwnedObjectPath, String, String)>()?;
            let result = JobResult::of(&result);
            jobs.end(job.as_str(), result);
            SystemdSignal::JobRemoved { unit, result }
        }
        "Reloading" => SystemdSignal::Reloading(body.deserialize::<bool>()?),
        "PropertiesChanged" => {
            let Some(unit) = header.path().and_then(|path| unit_at(path.as_str())) else {
                return Ok(None);
            };
            let (interface, values, _) = body.deserialize::<(String, _, Vec<String>)>()?;
            let at = message.recv_position();
            SystemdSignal::Changed {
                unit,
                properties: Arc::new(UnitProperties { values, at }),
                more: interface != UNIT,
            }
        }
        _ => return Ok(None),
    }))
}
