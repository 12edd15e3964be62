//! Keeps heartbeats answered while the loop executes a batch for long.
//!
//! The contents of a heartbeat wait in the loop's queue, and its answer renews leases. So during a long batch the answer goes
//! out without a commit, and the agent sends the contents again. A slow commit does not count: on a slow disk, no heartbeat would
//! ever be acknowledged.

use std::pin::pin;
use std::time::Duration;

use revoada_system::task;
use tokio::sync::watch;

/// Says whether the loop executes a batch that has taken too long for a heartbeat to wait for it.
pub struct LongBatchSignal {
    is_long: watch::Sender<bool>,
    long_after: Duration,
}

impl LongBatchSignal {
    pub fn new(long_after: Duration) -> Self {
        let is_long = watch::Sender::new(false);
        Self { is_long, long_after }
    }

    /// Executes a batch off the runtime, whose one thread also runs Raft and gossip.
    pub async fn execute<T: Send + 'static>(&self, batch: impl FnOnce() -> T + Send + 'static) -> T {
        let mut executing = pin!(task::blocking(batch));
        if let Ok(executed) = tokio::time::timeout(self.long_after, &mut executing).await {
            return executed;
        }
        self.is_long.send_replace(true);
        let executed = executing.await;
        self.is_long.send_replace(false);
        executed
    }

    /// Waits for something that needs the loop. Returns none as soon as a batch is long, without beginning if one is.
    pub async fn unless_long<T>(&self, waiting: impl Future<Output = T>) -> Option<T> {
        let long = async { drop(self.is_long.subscribe().wait_for(|is_long| *is_long).await) };
        tokio::select! {
            biased;
            () = long => None,
            done = waiting => Some(done),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_heartbeat_does_not_wait_for_the_end_of_a_long_batch() {
        let (signal, (end, ended)) = (
            LongBatchSignal::new(Duration::from_millis(1)),
            std::sync::mpsc::channel(),
        );
        let heartbeats = async {
            assert_eq!(signal.unless_long(std::future::pending::<()>()).await, None);
            assert_eq!(signal.unless_long(async { "queued" }).await, None);
            end.send("executed").unwrap();
        };
        let (executed, ()) = tokio::join!(signal.execute(move || ended.recv()), heartbeats);
        assert_eq!(executed, Ok("executed"));
        assert_eq!(signal.unless_long(async { "stored" }).await, Some("stored"));
    }
}
