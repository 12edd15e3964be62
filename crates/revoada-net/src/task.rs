//! Tasks and blocking work on tokio, behind a box.
//!
//! tokio compiles its task machinery, about 8 KB, for each type of future and closure that it is given, and for a future
//! once for each kind of runtime. A box gives them one type, for one more allocation. Code that spawns a task for each
//! request of a busy API calls tokio itself.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{AbortHandle, JoinError, JoinHandle, JoinSet};

type BoxedTask<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type AnyResult = Box<dyn Any + Send>;

/// Starts a task, like [`tokio::spawn`].
#[track_caller]
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as BoxedTask<T>)
}

/// A set of tasks that takes them behind a box.
pub trait SpawnBoxed<T> {
    /// Starts a task in this set, like [`JoinSet::spawn`].
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle;
}

impl<T: Send + 'static> SpawnBoxed<T> for JoinSet<T> {
    #[track_caller]
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.spawn(Box::pin(task) as BoxedTask<T>)
    }
}

/// Starts blocking work on a thread for that, like [`tokio::task::spawn_blocking`].
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingWork<T> {
    BlockingWork {
        handle: spawn_any(Box::new(|| Box::new(work()))),
        result: PhantomData,
    }
}

#[track_caller]
fn spawn_any(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

/// Runs blocking work on a thread for that. A panic of the work becomes the caller's.
///
/// Never returns if the runtime shuts down before the work begins: the caller's task ends with the runtime.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_blocking(work).await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await,
    }
}

/// The result of [`spawn_blocking`], once the work is done. The work continues if this is dropped.
#[derive(Debug)]
pub struct BlockingWork<T> {
    handle: JoinHandle<AnyResult>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingWork<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let done = Pin::new(&mut self.handle).poll(context);
        done.map_ok(|result| *result.downcast().expect("the work returned this type"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_result_even_if_that_is_a_box() {
        let result = spawn_blocking(|| Box::new(7_u8) as AnyResult).await.unwrap();
        assert_eq!(result.downcast_ref(), Some(&7_u8));
    }

    #[tokio::test]
    async fn blocking_work_runs_even_if_its_future_is_dropped() {
        let (done, is_done) = mpsc::channel();
        drop(spawn_blocking(move || done.send(())));
        is_done.recv_timeout(Duration::from_secs(30)).unwrap();
    }

    #[tokio::test]
    async fn a_panic_of_blocking_work_becomes_the_callers() {
        let caller = spawn(blocking(|| std::panic::panic_any(7_u8)));
        let failed: Result<(), JoinError> = caller.await;
        assert_eq!(failed.unwrap_err().into_panic().downcast_ref(), Some(&7_u8));
    }
}
