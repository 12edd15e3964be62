//! The runtime of a node: tasks, time, entropy and a wire to the other nodes. It extends openraft's `AsyncRuntime`.
//!
//! It is a type parameter, as in openraft, so production is compiled for tokio alone and has no overhead. The
//! simulation runs the same code in virtual time. Rejected: tokio's own paused clock. Its `select!`, its watch channel
//! and openraft's timeouts would still use the thread's random numbers.

use std::future::Future;
use std::io;
use std::task::Poll;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use openraft_rt::watch::{Watch, WatchReceiver as _};

use crate::transport::NodeWire;

/// Pauses between attempts. Code that runs on a [`Runtime`] passes [`Backoff::next_pause`] to its `sleep`, because
/// [`Backoff::wait`] uses the clock of tokio.
pub use revoada_net::backoff::Backoff;

pub use openraft_rt::Instant;
/// The runtime of production.
pub use openraft_rt_tokio::TokioRuntime as Tokio;

/// The receiver of a watch channel.
pub type WatchedValue<R, T> = <<R as AsyncRuntime>::Watch as Watch>::Receiver<T>;
/// The sender of a watch channel.
pub type WatchedValueSender<R, T> = <<R as AsyncRuntime>::Watch as Watch>::Sender<T>;
/// A point on the runtime's clock, which never goes back.
pub type InstantOf<R> = <R as AsyncRuntime>::Instant;

/// A runtime; see the module.
pub trait Runtime: AsyncRuntime + Send + Sync {
    /// The wire that carries bytes between nodes.
    type Wire: NodeWire;

    /// Spawns a task whose result nobody awaits.
    #[track_caller]
    fn detach<T>(task: T)
    where
        T: Future<Output: Send> + Send + 'static,
    {
        drop(Self::spawn(task));
    }

    /// Runs blocking or long work on a thread where it delays no tasks. The work continues if the future is dropped.
    fn blocking<T, F>(work: F) -> impl Future<Output = io::Result<T>> + Send
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static;

    /// Runs blocking work whose result nobody awaits.
    fn detach_blocking<F>(work: F)
    where
        F: FnOnce() + Send + 'static,
    {
        Self::detach(async move {
            // A panic was already reported by its hook.
            drop(Self::blocking(work).await);
        });
    }

    /// Lets all other ready tasks run first.
    fn yield_now() -> impl Future<Output = ()> + Send {
        let mut yielded = false;
        std::future::poll_fn(move |context| {
            if std::mem::replace(&mut yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
    }
}

impl Runtime for Tokio {
    type Wire = crate::transport::TlsWire;

    /// Polls sockets too, unlike a task that only wakes itself.
    fn yield_now() -> impl Future<Output = ()> + Send {
        tokio::task::yield_now()
    }

    async fn blocking<T, F>(work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
    }
}

/// A periodic timer whose first tick resolves at once. Missed ticks are skipped.
pub struct PeriodicTimer<R: Runtime> {
    period: Duration,
    next: InstantOf<R>,
}

impl<R: Runtime> PeriodicTimer<R> {
    /// Starts a timer whose first tick is due now.
    pub fn every(period: Duration) -> Self {
        Self {
            period,
            next: InstantOf::<R>::now(),
        }
    }

    /// Waits for the next tick. Cancel-safe.
    pub async fn tick(&mut self) {
        let next = self.next;
        if next > InstantOf::<R>::now() {
            R::sleep_until(next).await;
        }
        self.next = InstantOf::<R>::now().max(next) + self.period;
    }
}

/// Returns the time since `then`.
pub fn elapsed<R: Runtime>(then: InstantOf<R>) -> Duration {
    InstantOf::<R>::now().saturating_duration_since(then)
}

/// Waits until the watched value meets `condition`; returns `None` once all senders are gone. Cancel-safe.
pub async fn wait_until<R: Runtime, T: Clone + Send + Sync>(
    watched: &mut WatchedValue<R, T>,
    condition: impl Fn(&T) -> bool + Send,
) -> Option<T> {
    watched.wait_until(condition).await.ok()
}

/// Returns the newest value and marks it as seen, so that the next wait is for a newer one.
pub fn newest<R: Runtime, T: Clone + Send + Sync>(watched: &mut WatchedValue<R, T>) -> T {
    watched.borrow_and_update().clone()
}

/// Waits for a newer value; returns false once all senders are gone. Cancel-safe.
pub async fn changed<R: Runtime, T: Send + Sync>(watched: &mut WatchedValue<R, T>) -> bool {
    watched.changed().await.is_ok()
}
