//! The runtime of the simulation, divided into processes: each task belongs to the process that spawned it. A process
//! can be killed, suspended and resumed, and its clock can run too fast or too slow.
//!
//! A kill drops every future of a process before any of them runs again, like the kernel. Rejected: a runtime for each
//! node. They would have to agree on the next event, which one queue already does.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::panic::Location;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant as _};
use parking_lot::Mutex;
use pin_project_lite::pin_project;
use revoada_mesh::runtime::Runtime;

use crate::executor::{
    Elapsed, SimInstant, SimJoinError, SimJoinHandle, SimRuntime, SimSleep, SimTimeout, message, polls_now,
};
use crate::wire::SimWire;

/// The runtime of simulated nodes.
#[derive(Debug)]
pub struct SimNodeRuntime;

thread_local! {
    /// Tasks that are polled while virtual time stands still, with their number of polls and that moment.
    static RESTLESS: RefCell<(Option<SimInstant>, BTreeMap<String, u64>)> = const { RefCell::new((None, BTreeMap::new())) };
    static CURRENT: RefCell<Option<Arc<SimProcess>>> = const { RefCell::new(None) };
}

/// Rate of a correct clock, in parts per million.
pub const RIGHT: u64 = 1_000_000;

/// A process of the simulated cluster.
#[derive(Debug)]
pub struct SimProcess {
    dead: AtomicBool,
    stopped: AtomicBool,
    clock: Mutex<ClockPace>,
    /// The clock has had another rate than the correct one.
    skewed: AtomicBool,
    next: AtomicU64,
    tasks: Mutex<BTreeMap<u64, Waker>>,
    panics: Arc<Mutex<Vec<String>>>,
}

impl SimProcess {
    /// Creates a process without tasks. The panics of its tasks are added to `panics`.
    pub fn new(panics: Arc<Mutex<Vec<String>>>) -> Arc<Self> {
        Arc::new(Self {
            dead: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            clock: Mutex::new(ClockPace {
                since: SimInstant::now(),
                felt: SimInstant::now(),
                rate: RIGHT,
            }),
            skewed: AtomicBool::new(false),
            next: AtomicU64::new(0),
            tasks: Mutex::default(),
            panics,
        })
    }

    /// Runs `work` in the process: the tasks that it spawns belong to the process.
    pub fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let before = CURRENT.with(|current| current.replace(Some(self.clone())));
        let done = work();
        CURRENT.with(|current| current.replace(before));
        done
    }

    /// Kills the process; its tasks are dropped before any of them runs again.
    pub fn kill(&self) {
        self.dead.store(true, Ordering::Relaxed);
        self.wake_all();
    }

    /// Returns true if the process was killed.
    pub fn is_dead(&self) -> bool {
        self.dead.load(Ordering::Relaxed)
    }

    /// Suspends the process, like SIGSTOP; time goes on.
    pub fn pause(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Returns true while the process is suspended.
    pub fn is_paused(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Resumes the process.
    pub fn resume(&self) {
        self.stopped.store(false, Ordering::Relaxed);
        self.wake_all();
    }

    /// Sets the rate of the process's clock from now on, in parts per million.
    pub fn set_rate(&self, rate: u64) {
        self.skewed.store(true, Ordering::Relaxed);
        let mut clock = self.clock.lock();
        let now = SimInstant::now();
        clock.felt = clock.felt_at(now);
        clock.since = now;
        clock.rate = rate;
    }

    fn wake_all(&self) {
        let wakers: Vec<_> = self.tasks.lock().values().cloned().collect();
        for waker in wakers {
            waker.wake();
        }
    }

    fn current() -> Option<Arc<Self>> {
        CURRENT.with(|current| current.borrow().clone())
    }
}

/// Rate of a clock, and its state when the rate was set.
#[derive(Debug, Clone, Copy)]
struct ClockPace {
    since: SimInstant,
    felt: SimInstant,
    rate: u64,
}

fn scaled(duration: Duration, by: u64, of: u64) -> Duration {
    if by == of {
        return duration;
    }
    Duration::from_nanos((duration.as_nanos() * u128::from(by) / u128::from(of.max(1))) as u64)
}

impl ClockPace {
    fn felt_at(&self, now: SimInstant) -> SimInstant {
        self.felt + scaled(now - self.since, self.rate, RIGHT)
    }

    /// Returns the virtual time in which the clock advances by `felt`; a fast clock needs less.
    fn takes(&self, felt: Duration) -> Duration {
        if self.rate == RIGHT {
            return felt;
        }
        // Rounded up, or a wait would end just before its time, again and again.
        scaled(felt, RIGHT, self.rate) + Duration::from_nanos(1)
    }
}

/// Returns the pace of the current process's clock; `None` if it was always correct.
fn pace() -> Option<ClockPace> {
    CURRENT.with(|current| {
        let current = current.borrow();
        let process = current.as_ref()?;
        process.skewed.load(Ordering::Relaxed).then(|| *process.clock.lock())
    })
}

/// A point in time on the clock of a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ProcessInstant(SimInstant);

impl Add<Duration> for ProcessInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for ProcessInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for ProcessInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for ProcessInstant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub<Self> for ProcessInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0 - earlier.0
    }
}

impl openraft_rt::Instant for ProcessInstant {
    fn now() -> Self {
        let now = SimInstant::now();
        Self(pace().map_or(now, |pace| pace.felt_at(now)))
    }
}

fn takes(felt: Duration) -> Duration {
    pace().map_or(felt, |pace| pace.takes(felt))
}

pin_project! {
    /// A task of a process. Resolves to `None` if its process was killed.
    struct Held<F> {
        process: Option<Arc<SimProcess>>,
        number: u64,
        spawned: &'static Location<'static>,
        #[pin]
        future: Option<F>,
    }

    impl<F> PinnedDrop for Held<F> {
        fn drop(this: Pin<&mut Self>) {
            let mut this = this.project();
            if let Some(process) = this.process.take() {
                process.tasks.lock().remove(this.number);
                process.enter(|| this.future.set(None));
            }
        }
    }
}

impl<F: Future> Future for Held<F> {
    type Output = Option<F::Output>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        let Some(process) = this.process else {
            note_poll(this.spawned);
            return match this.future.as_pin_mut() {
                Some(future) => future.poll(context).map(Some),
                None => Poll::Ready(None),
            };
        };
        if process.is_dead() {
            process.tasks.lock().remove(this.number);
            let process = process.clone();
            process.enter(|| this.future.set(None));
            return Poll::Ready(None);
        }
        if *this.number == u64::MAX {
            *this.number = process.next.fetch_add(1, Ordering::Relaxed);
            process.tasks.lock().insert(*this.number, context.waker().clone());
        }
        if process.stopped.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        let Some(future) = this.future.as_mut().as_pin_mut() else {
            return Poll::Ready(None);
        };
        // The process is moved to the thread, and moved back even if the task panics.
        let before = CURRENT.with(|current| current.replace(this.process.take()));
        let polled = catch_unwind(AssertUnwindSafe(|| {
            note_poll(this.spawned);
            future.poll(context)
        }));
        *this.process = CURRENT.with(|current| current.replace(before));
        let Some(process) = this.process else {
            return Poll::Ready(None);
        };
        match polled {
            Ok(Poll::Pending) => Poll::Pending,
            Ok(Poll::Ready(output)) => {
                process.tasks.lock().remove(this.number);
                Poll::Ready(Some(output))
            }
            Err(payload) => {
                process.panics.lock().push(message(&*payload));
                std::panic::resume_unwind(payload)
            }
        }
    }
}

/// Counts the polls of each task while virtual time stands still, to find the task that does not let it advance. Panics
/// if there are too many, which is reported like any other panic of a process.
fn note_poll(spawned: &'static Location<'static>) {
    // With coarse timers, thousands of requests can fall on one point in time.
    const MANY: u64 = 1_000_000;
    let polls = polls_now();
    if polls <= MANY / 2 {
        return;
    }
    RESTLESS.with(|restless| {
        let mut restless = restless.borrow_mut();
        let now = SimInstant::try_now();
        if restless.0 != now {
            *restless = (now, BTreeMap::new());
        }
        *restless.1.entry(spawned.to_string()).or_default() += 1;
        assert!(
            polls < MANY,
            "virtual time does not advance because of these tasks: {:?}",
            restless.1
        );
    });
}

/// Waits for a task of a process.
pub struct ProcessJoinHandle<T>(SimJoinHandle<Option<T>>);

impl<T> Future for ProcessJoinHandle<T> {
    type Output = Result<T, SimJoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|ended| match ended {
            Ok(Some(output)) => Ok(output),
            Ok(None) => Err(SimJoinError::Cancelled),
            Err(error) => Err(error),
        })
    }
}

impl AsyncRuntime for SimNodeRuntime {
    type JoinError = SimJoinError;
    type JoinHandle<T: Send + 'static> = ProcessJoinHandle<T>;
    type Sleep = SimSleep;
    type Instant = ProcessInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = SimTimeout<T>;
    type ThreadLocalRng = <SimRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <SimRuntime as AsyncRuntime>::Mpsc;
    type Watch = <SimRuntime as AsyncRuntime>::Watch;
    type Oneshot = <SimRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <SimRuntime as AsyncRuntime>::Mutex<T>;

    #[track_caller]
    fn spawn<T>(future: T) -> ProcessJoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        ProcessJoinHandle(SimRuntime::spawn(Held {
            process: SimProcess::current(),
            number: u64::MAX,
            spawned: Location::caller(),
            future: Some(future),
        }))
    }

    fn sleep(duration: Duration) -> SimSleep {
        SimRuntime::sleep(takes(duration))
    }

    fn sleep_until(deadline: ProcessInstant) -> SimSleep {
        SimRuntime::sleep(takes(deadline.saturating_duration_since(ProcessInstant::now())))
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> SimTimeout<F> {
        SimRuntime::timeout(takes(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: ProcessInstant, future: F) -> SimTimeout<F> {
        SimRuntime::timeout(takes(deadline.saturating_duration_since(ProcessInstant::now())), future)
    }

    fn is_panic(error: &SimJoinError) -> bool {
        SimRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SimRuntime::thread_rng()
    }

    fn new(_: usize) -> Self {
        Self
    }

    /// Runs on a runtime of its own, for openraft's test suites; [`crate::run`] starts a simulation.
    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        SimRuntime::with_seed(0).block_on(future)
    }
}

/// Minimum time of blocking work: long enough for other things to happen before it is done.
const BLOCKING: Duration = Duration::from_micros(300);

impl Runtime for SimNodeRuntime {
    type Wire = SimWire;

    async fn blocking<T, F>(work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        Self::sleep(BLOCKING).await;
        Ok(work())
    }
}
