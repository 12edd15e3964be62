//! The tasks that answer the streams of an HTTP/2 connection.
//!
//! hyper does not poll a response's body while the client takes nothing, so the body cannot end its own stream. Its task does
//! that: dropping hyper's future resets this stream, and leaves the others alone.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use hyper::rt::Executor;
use tokio::time::{Instant, sleep};

use crate::activity::LAST_BLOCKED;

/// Runs each stream in a task of its own.
#[derive(Clone, Copy)]
pub struct StreamExecutor {
    /// Time for which a client may take nothing of a response.
    pub pause: Duration,
}

impl<F: Future + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let pause = self.pause;
        tokio::spawn(async move {
            let (mut stream, mut timer, mut is_blocked) = (pin!(stream), None, false);
            std::future::poll_fn(|context| {
                LAST_BLOCKED.set(None);
                if stream.as_mut().poll(context).is_ready() {
                    return Poll::Ready(());
                }
                let news = LAST_BLOCKED.take();
                is_blocked = news.unwrap_or(is_blocked);
                if !is_blocked {
                    return Poll::Pending;
                }
                let timer = timer.get_or_insert_with(|| Box::pin(sleep(pause)));
                if news.is_some() {
                    timer.as_mut().reset(Instant::now() + pause);
                }
                timer.as_mut().poll(context)
            })
            .await;
        });
    }
}
