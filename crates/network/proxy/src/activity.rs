//! What happens on a client's connection, and the watchdog that finds slow clients.
//!
//! Requests and bodies only set flags, and one timer for each connection reads them. Rejected: a timer for each request, read
//! and write, which the fast requests would pay for.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::{HEAD_BYTES_MAX, IDLE_TIME, TimeLimits};

thread_local! {
    /// The last value of [`RunningRequest::set_blocked`] on this thread. hyper offers no other way from a response's body to
    /// the task that sends it.
    pub static LAST_BLOCKED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// The state of a client's connection.
#[derive(Default)]
pub struct ClientActivity {
    /// Number of [`RunningRequest`]s.
    running: AtomicU32,
    /// Number of responses that wait until the client takes their last part.
    blocked: AtomicU32,
    /// A request has begun, or a response has advanced, since the watchdog's last check.
    has_progress: AtomicBool,
    /// A request has ended before its body had.
    has_cut_upload: AtomicBool,
    /// What an HTTP/1 client has sent since its last request ended.
    head: Mutex<Vec<u8>>,
}

impl ClientActivity {
    pub fn is_idle(&self) -> bool {
        self.running.load(Relaxed) == 0
    }

    pub fn has_cut_upload(&self) -> bool {
        self.has_cut_upload.load(Relaxed)
    }

    pub fn note_progress(&self) {
        self.has_progress.store(true, Relaxed);
    }

    /// Notes bytes from an HTTP/1 client.
    pub fn note_received(&self, bytes: &[u8]) {
        if self.is_idle() {
            let mut head = self.head.lock();
            let room = HEAD_BYTES_MAX - head.len();
            head.extend_from_slice(&bytes[..bytes.len().min(room)]);
        }
    }

    /// Returns true if the head of the request that has just arrived has a `Content-Length`. Call it before
    /// [`Self::begin_request`].
    ///
    /// hyper drops that header beside a `Transfer-Encoding`. The head of a pipelined request is not seen here; hyper then
    /// reads its body as chunked, and closes the connection after it (RFC 9112, section 6.1).
    pub fn head_has_length(&self) -> bool {
        const NAME: &[u8] = b"content-length:";
        let head = self.head.lock();
        let lines = head.trim_ascii_start().split(|byte| *byte == b'\n');
        let mut headers = lines.take_while(|line| !line.trim_ascii().is_empty());
        headers.any(|line| {
            line.get(..NAME.len())
                .is_some_and(|name| name.eq_ignore_ascii_case(NAME))
        })
    }

    pub fn begin_request(self: &Arc<Self>) -> RunningRequest {
        self.head.lock().clear();
        self.note_progress();
        RunningRequest::new(self)
    }
}

/// Keeps a connection from counting as idle. The bodies of a request and of its response have one each.
pub struct RunningRequest {
    activity: Arc<ClientActivity>,
    is_blocked: bool,
}

impl RunningRequest {
    fn new(activity: &Arc<ClientActivity>) -> Self {
        activity.running.fetch_add(1, Relaxed);
        Self {
            activity: activity.clone(),
            is_blocked: false,
        }
    }

    /// Notes that the rest of the request's body is not wanted.
    pub fn note_cut_upload(&self) {
        self.activity.has_cut_upload.store(true, Relaxed);
    }

    /// Notes whether the response waits for the client.
    pub fn set_blocked(&mut self, is_blocked: bool) {
        LAST_BLOCKED.set(Some(is_blocked));
        match (std::mem::replace(&mut self.is_blocked, is_blocked), is_blocked) {
            (false, true) => {
                self.activity.blocked.fetch_add(1, Relaxed);
                self.activity.note_progress();
            }
            (true, false) => drop(self.activity.blocked.fetch_sub(1, Relaxed)),
            _ => {}
        }
    }
}

impl Clone for RunningRequest {
    fn clone(&self) -> Self {
        Self::new(&self.activity)
    }
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        if self.is_blocked {
            self.activity.blocked.fetch_sub(1, Relaxed);
        }
        self.activity.running.fetch_sub(1, Relaxed);
    }
}

/// What the watchdog has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Busy,
    /// No request runs, so the connection may give its place to a new one.
    Idle,
    /// No request has come for [`IDLE_TIME`].
    Unused,
    /// The headers of a request take too long.
    SlowHead,
    /// The client has taken nothing of a response for a while, so the connection may give its place to a new one.
    Paused,
    /// It has taken nothing for very long.
    SlowReader,
}

/// Measures how long a connection has made no progress. It counts checks, so a paused machine closes no connection.
#[derive(Default)]
pub struct Watchdog {
    quiet: Duration,
    head_age: Duration,
}

impl Watchdog {
    /// The time between two checks.
    pub const INTERVAL: Duration = Duration::from_secs(1);

    pub fn check(&mut self, activity: &ClientActivity, limits: &TimeLimits) -> Verdict {
        if activity.has_progress.swap(false, Relaxed) {
            *self = Self::default();
            return Verdict::Busy;
        }
        self.quiet += Self::INTERVAL;
        if !activity.is_idle() {
            return match activity.blocked.load(Relaxed) {
                1.. if self.quiet >= limits.pause => Verdict::SlowReader,
                1.. if self.quiet >= limits.stall => Verdict::Paused,
                _ => Verdict::Busy,
            };
        }
        // Some clients send an empty line after a body.
        let has_head = !activity.head.lock().trim_ascii().is_empty();
        self.head_age += if has_head { Self::INTERVAL } else { Duration::ZERO };
        if self.head_age > limits.head {
            Verdict::SlowHead
        } else if !has_head && self.quiet >= IDLE_TIME {
            Verdict::Unused
        } else {
            Verdict::Idle
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of the first check that closes the connection, and its verdict.
    fn first_end(activity: &ClientActivity, mut before_check: impl FnMut()) -> Option<(u32, Verdict)> {
        let mut watchdog = Watchdog::default();
        let mut verdicts = (1..1_000).map(|check| {
            before_check();
            (check, watchdog.check(activity, &TimeLimits::default()))
        });
        verdicts.find(|(_, verdict)| !matches!(verdict, Verdict::Busy | Verdict::Idle))
    }

    #[test]
    fn only_the_clients_own_slowness_ends_a_connection() {
        let activity = Arc::new(ClientActivity::default());
        assert_eq!(first_end(&activity, || {}), Some((75, Verdict::Unused)));
        let trickle = || activity.note_received(b"x");
        assert_eq!(first_end(&activity, trickle), Some((11, Verdict::SlowHead)));
        let mut request = activity.begin_request();
        assert_eq!(first_end(&activity, || {}), None, "a service may be silent");
        request.set_blocked(true);
        assert_eq!(first_end(&activity, || {}), Some((61, Verdict::Paused)));
        assert_eq!(first_end(&activity, || activity.note_progress()), None);
    }
}
