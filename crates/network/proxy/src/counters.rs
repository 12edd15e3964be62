//! What each route has served.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use hyper::StatusCode;
use serde::{Deserialize, Serialize};

/// The counters of a route.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteCounters {
    /// HTTP requests, TCP connections or UDP clients.
    pub requests: u64,
    /// HTTP responses by the first digit of their status, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// Requests that no replica has answered.
    pub failures: u64,
}

impl std::ops::AddAssign for RouteCounters {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.failures += other.failures;
        for (own, other) in self.responses.iter_mut().zip(other.responses) {
            *own += other;
        }
    }
}

/// [`RouteCounters`] that all threads increase.
#[derive(Debug, Default)]
pub(crate) struct LiveCounters {
    requests: AtomicU64,
    responses: [AtomicU64; 5],
    failures: AtomicU64,
}

impl LiveCounters {
    pub fn count_request(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    pub fn count_response(&self, status: StatusCode) {
        let class = usize::from(status.as_u16() / 100).clamp(1, 5);
        self.responses[class - 1].fetch_add(1, Relaxed);
    }

    pub fn count_failure(&self) {
        self.failures.fetch_add(1, Relaxed);
    }

    pub fn read(&self) -> RouteCounters {
        RouteCounters {
            requests: self.requests.load(Relaxed),
            responses: self.responses.each_ref().map(|count| count.load(Relaxed)),
            failures: self.failures.load(Relaxed),
        }
    }
}
