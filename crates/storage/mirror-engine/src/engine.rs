//! The engine: the state machine of one copy behind a lock, and the threads that feed it.
//!
//! | thread | waits for |
//! |---|---|
//! | four in [`block_file`] | requests of the kernel |
//! | two per connection in [`links`] | messages to send, and messages that arrive |
//! | the disk's | tasks that no other thread runs |
//! | the timer's | the state machine's next deadline |
//! | one per request in [`requests`] | the node |
//! | one in [`requests`] | guards that connect |
//! | one in [`space`], for a thin copy | the next measurement of its disk |
//! | one in [`notes`] | the weekly comparison |
//!
//! No thread waits for a disk or a socket under the lock, so promises and the status never do. The timer's thread and
//! those of the connections for promises have the highest priority. Rejected: an asynchronous runtime, which would hand
//! every disk task to another thread and back.

mod block_file;
mod disk_watch;
mod links;
mod notes;
mod requests;
mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use revoada_mirror::{
    CopyId, CopyMachine, CopyRole, CopyStart, DiskSpace, DiskTask, Input, MirrorSettings, Output, Proposal, RequestId,
};
use revoada_net::random::random_bytes;
use rustix::time::{ClockId, clock_gettime};

use self::block_file::{FuseSession, PendingRequest};
use self::disk_watch::DiskWatch;
use self::links::Network;
use self::notes::Notes;
pub(crate) use self::requests::{serve, serve_trial};
use crate::control::{self, EngineOrders, EngineStatus, ThinSpace};
use crate::deadline_feed::DeadlineListeners;
use crate::isolation::set_urgent;
use crate::store::{self, CopyStore, Image};

/// The disk tasks that a thread runs after its own input, before it leaves the rest to the disk's thread.
const INLINE_TASKS_MAX: usize = 2;
/// The largest write after which a thread runs disk tasks itself. For larger ones, working in parallel gains more than
/// a switch of threads costs.
const INLINE_BYTES_MAX: usize = 64 << 10;

struct Engine {
    folder: PathBuf,
    state: Mutex<State>,
    store: Mutex<CopyStore>,
    image: Arc<Image>,
    is_thin: bool,
    disk_watch: DiskWatch,
    /// The epoch in which the state machine accepts writes, or 0. Reads check it without the lock.
    open_epoch: AtomicU64,
    /// Held while the FUSE file is mounted or unmounted.
    mounting: Mutex<()>,
    status_changed: Condvar,
    deadline_changed: Condvar,
    has_disk_task: Condvar,
    /// Fewer bytes of writes are unanswered.
    has_room: Condvar,
    /// Wakes the thread that stores the notes.
    notes_changed: mpsc::SyncSender<()>,
}

struct State {
    machine: CopyMachine,
    network: Network,
    session: Option<FuseSession>,
    requests: BTreeMap<RequestId, PendingRequest>,
    last_request: u64,
    unanswered_bytes: usize,
    /// The time for which the timer is set.
    timer_at_ms: Option<u64>,
    guards: DeadlineListeners,
    urgent: UrgentStatus,
    /// The status that was last returned.
    status: EngineStatus,
    notes: Notes,
    resync_sent_bytes: u64,
    /// None unless the volume is thin.
    space: Option<DiskSpace>,
}

/// The part of the status whose changes the node has to see at once.
#[derive(Default, PartialEq)]
struct UrgentStatus {
    role: CopyRole,
    proposal: Option<Proposal>,
    lapsing: BTreeSet<CopyId>,
    hears_writer: bool,
    has_problem: bool,
}

/// The thread that runs the disk tasks which an input causes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskWork {
    Inline,
    Background,
}

impl DiskWork {
    fn for_write(bytes: usize) -> Self {
        if bytes <= INLINE_BYTES_MAX {
            Self::Inline
        } else {
            Self::Background
        }
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = || {
        set_urgent(false);
        work();
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Returns the time on the guard's clock, which also counts while the machine is suspended.
fn now_ms() -> u64 {
    let now = Duration::try_from(clock_gettime(ClockId::Boottime));
    now.unwrap_or_default().as_millis() as u64
}

impl Engine {
    /// Opens or creates the copy, and starts the threads that do not depend on a role.
    fn start(folder: &Path, orders: EngineOrders) -> io::Result<Arc<Self>> {
        let (store, header) = CopyStore::open(folder, orders.copy, &orders.record)?;
        let is_thin = header.is_thin;
        let start = CopyStart {
            header,
            stamps: store.read_stamps()?,
            now_ms: now_ms(),
            random: u64::from_le_bytes(random_bytes()?),
        };
        let (notes_changed, notes_due) = mpsc::sync_channel(1);
        let engine = Arc::new(Self {
            folder: folder.to_owned(),
            state: Mutex::new(State {
                machine: CopyMachine::new(start, MirrorSettings::default()),
                network: Network::default(),
                session: None,
                requests: BTreeMap::new(),
                last_request: 0,
                unanswered_bytes: 0,
                timer_at_ms: None,
                guards: DeadlineListeners::default(),
                urgent: UrgentStatus::default(),
                status: EngineStatus::default(),
                notes: Notes::read(folder),
                resync_sent_bytes: 0,
                space: None,
            }),
            image: store.image.clone(),
            is_thin,
            disk_watch: DiskWatch::default(),
            store: Mutex::new(store),
            open_epoch: AtomicU64::new(0),
            mounting: Mutex::new(()),
            status_changed: Condvar::new(),
            deadline_changed: Condvar::new(),
            has_disk_task: Condvar::new(),
            has_room: Condvar::new(),
            notes_changed,
        });
        let [disk, timer, notes] = std::array::from_fn(|_| engine.clone());
        spawn("mirror-disk", move || disk.run_disk())?;
        spawn("mirror-timer", move || timer.run_timer())?;
        spawn("mirror-notes", move || notes.keep_notes(&notes_due))?;
        if engine.is_thin {
            engine.follow_space()?;
        }
        engine.follow(orders)?;
        Ok(engine)
    }

    /// Applies new orders.
    fn follow(self: &Arc<Self>, orders: EngineOrders) -> io::Result<()> {
        let mut state = self.state.lock();
        if (orders.record.id, orders.copy) != (state.machine.stored_header().volume, state.machine.stored_header().copy)
        {
            return Err(io::Error::other(format!(
                "{} holds another copy",
                self.folder.display()
            )));
        }
        // Flushes may wait for the record, so it counts even if the address is unusable.
        let configured = self.configure_network(&mut state, &orders);
        self.feed(&mut state, Input::Record(orders.record), DiskWork::Background);
        self.status_changed.notify_all();
        configured
    }

    /// Runs a request to the disk. The caller does not hold the lock.
    fn watching_disk<T>(&self, request: impl FnOnce() -> T) -> T {
        self.disk_watch.begin(now_ms());
        let result = request();
        if self.disk_watch.complete(now_ms()) {
            // A watcher that has just seen the stall holds the lock until it waits.
            let _state = self.state.lock();
            self.status_changed.notify_all();
        }
        result
    }

    /// Gives the state machine an input, and does what follows from it.
    fn handle(self: &Arc<Self>, input: Input, work: DiskWork) {
        self.feed(&mut self.state.lock(), input, work);
    }

    /// Like [`Self::handle`] for a caller that holds the lock. The lock is released in between.
    fn feed(self: &Arc<Self>, state: &mut MutexGuard<'_, State>, input: Input, work: DiskWork) {
        self.step(state, input);
        if work == DiskWork::Inline {
            for _ in 0..INLINE_TASKS_MAX {
                self.run_disk_task(state);
            }
        }
        if state.machine.has_disk_task() {
            self.has_disk_task.notify_one();
        }
    }

    fn step(self: &Arc<Self>, state: &mut MutexGuard<'_, State>, input: Input) {
        state.machine.handle(now_ms(), input);
        let user_deadline = state.machine.user_deadline();
        state.guards.publish(user_deadline);
        self.open_epoch
            .store(state.machine.open_epoch().unwrap_or(0), Ordering::Release);
        let mut answers = Vec::new();
        while let Some(output) = state.machine.next_output() {
            match output {
                Output::Dial(link, copy) => self.dial(state, link, copy),
                Output::Send(link, message) => state.network.send(link, message),
                Output::HangUp(link) => state.network.hang_up(link),
                Output::Acknowledge(request) => answers.extend(state.take_request(request).zip(Some(true))),
                Output::Reject(request) => answers.extend(state.take_request(request).zip(Some(false))),
                Output::Compared { copy, differing_bytes } => self.note_comparison(state, copy, differing_bytes),
                Output::Resynced { copy, sent_bytes } => self.note_resync(state, copy, sent_bytes),
            }
        }
        let deadline = state.machine.deadline_ms();
        if deadline.is_some_and(|due| state.timer_at_ms.is_none_or(|set| due < set)) {
            state.timer_at_ms = deadline;
            self.deadline_changed.notify_one();
        }
        let urgent = UrgentStatus {
            role: state.machine.role(),
            proposal: state.machine.proposal(),
            lapsing: state.machine.lapsing(),
            hears_writer: state.machine.hears_writer(),
            has_problem: state.machine.has_problem(),
        };
        if state.urgent != urgent {
            state.urgent = urgent;
            self.status_changed.notify_all();
        }
        if !answers.is_empty() {
            self.has_room.notify_all();
            MutexGuard::unlocked(state, || {
                answers
                    .into_iter()
                    .for_each(|(request, is_done)| request.answer(is_done))
            });
        }
    }

    /// Runs the disk's next task, unless there is none or another thread runs one. Returns true if it has run one.
    fn run_disk_task(self: &Arc<Self>, state: &mut MutexGuard<'_, State>) -> bool {
        let Some(task) = state.machine.start_disk_task() else {
            return false;
        };
        let result = MutexGuard::unlocked(state, || self.watching_disk(|| self.perform_task(&task)));
        let is_news = result.is_err() || matches!(task, DiskTask::Store(_) | DiskTask::DiscardUndo);
        self.step(state, Input::DiskDone(result.map_err(|error| store::fault(&error))));
        if is_news {
            self.status_changed.notify_all();
        }
        true
    }

    fn run_disk(self: Arc<Self>) {
        let mut state = self.state.lock();
        loop {
            if !self.run_disk_task(&mut state) {
                self.has_disk_task.wait(&mut state);
            }
        }
    }

    fn run_timer(self: Arc<Self>) {
        set_urgent(true);
        let mut state = self.state.lock();
        loop {
            state.timer_at_ms = state.machine.deadline_ms();
            match state.timer_at_ms {
                Some(at_ms) if at_ms <= now_ms() => self.feed(&mut state, Input::Tick, DiskWork::Background),
                Some(at_ms) => {
                    let left = Duration::from_millis(at_ms.saturating_sub(now_ms()));
                    self.deadline_changed.wait_for(&mut state, left);
                }
                None => self.deadline_changed.wait(&mut state),
            }
        }
    }
}

impl State {
    fn take_request(&mut self, request: RequestId) -> Option<PendingRequest> {
        let pending = self.requests.remove(&request)?;
        self.unanswered_bytes -= pending.bytes();
        Some(pending)
    }

    /// Returns the session of the FUSE file if it still works.
    fn live_session(&self) -> Option<&FuseSession> {
        self.session
            .as_ref()
            .filter(|session| Some(session.epoch) == self.machine.open_epoch())
    }

    fn other_members(&self) -> Vec<CopyId> {
        let members = self.machine.record().in_sync.keys().copied();
        members
            .filter(|copy| *copy != self.machine.stored_header().copy)
            .collect()
    }

    fn status(&mut self, disk_watch: &DiskWatch) -> &EngineStatus {
        let (mut report, now_ms) = (self.machine.report(), now_ms());
        report.is_disk_stalled = disk_watch.stalls_at_ms(now_ms) <= now_ms;
        let mut unreachable = BTreeMap::new();
        if self.machine.open_epoch().is_some() {
            report.differing_bytes = self.notes.differing_bytes(&self.other_members());
            unreachable.clone_from(&self.network.unreachable);
        }
        let session = self.live_session();
        let mut status = EngineStatus {
            protocol: control::PROTOCOL,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            serial: self.status.serial,
            report,
            port: self.notes.port,
            is_mounted: session.is_some_and(|session| session.is_open && session.mounted_size_bytes > 0),
            mounted_size_bytes: session.map_or(0, |session| session.mounted_size_bytes),
            growth_needs_remount: session.is_some_and(|session| session.growth_needs_remount),
            unreachable,
            resync_sent_bytes: self.resync_sent_bytes,
            knows_promises: true,
            space: self
                .space
                .zip(self.machine.room_bytes())
                .map(|(space, room_bytes)| ThinSpace {
                    used_bytes: space.used_bytes,
                    room_bytes,
                }),
        };
        status.serial += u64::from(status != self.status);
        self.status = status;
        &self.status
    }
}
