//! A token bucket for each source of requests.
//!
//! A bucket is stored as the time at which it is full again (the generic cell rate algorithm), so a full one needs no memory.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use hyper::StatusCode;
use hyper::header::{self, HeaderMap};
use parking_lot::Mutex;
use revoada_routes::{RateLimit, RateSource};
use tokio::time::sleep;

use super::StepContext;
use crate::limits::RATE_SOURCES_MAX;
use crate::reply::{self, Reply};

const SECOND_NS: u64 = 1_000_000_000;
/// The key of the bucket that sources share while there are too many.
const OVERFLOW: u64 = 0;

pub struct RateLimiter {
    limit: RateLimit,
    began: Instant,
    hasher: RandomState,
    buckets: Mutex<Buckets>,
}

#[derive(Default)]
struct Buckets {
    /// The time at which each is full, by the hash of its source.
    full_at_ns: HashMap<u64, u64>,
    swept_at_ns: u64,
}

/// A request has to wait this long for a token, which is too long.
#[derive(Debug, PartialEq, Eq)]
struct Exceeded(Duration);

impl RateLimiter {
    pub fn new(limit: RateLimit) -> Self {
        Self {
            limit,
            began: Instant::now(),
            hasher: RandomState::new(),
            buckets: Mutex::default(),
        }
    }

    /// Waits for a token that comes soon, or returns the refusal.
    pub async fn admit(&self, headers: &HeaderMap, context: &StepContext<'_>) -> Option<Reply> {
        let source = match &self.limit.source {
            RateSource::Client => self.hasher.hash_one(context.client),
            RateSource::Host => {
                let host = context.origin.authority.host().trim_end_matches('.');
                self.hasher.hash_one(host.to_ascii_lowercase())
            }
            RateSource::Header(name) => self.hasher.hash_one(headers.get(name)),
        };
        match self.take(source, self.began.elapsed().as_nanos() as u64) {
            Ok(Duration::ZERO) => {}
            Ok(wait) => sleep(wait).await,
            Err(Exceeded(wait)) => {
                let mut refusal = reply::text(StatusCode::TOO_MANY_REQUESTS, "429 Too Many Requests\n");
                let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
                refusal.headers_mut().insert(header::RETRY_AFTER, seconds.into());
                return Some(refusal);
            }
        }
        None
    }

    /// Takes a token, and returns the time until it is there. As in Traefik, that is half an interval or half a second at most.
    fn take(&self, mut source: u64, now_ns: u64) -> Result<Duration, Exceeded> {
        let RateLimit { interval_ns, burst, .. } = self.limit;
        let mut buckets = self.buckets.lock();
        if now_ns >= buckets.swept_at_ns + 10 * SECOND_NS {
            buckets.full_at_ns.retain(|_, full_at_ns| *full_at_ns > now_ns);
            buckets.full_at_ns.shrink_to(64);
            buckets.swept_at_ns = now_ns;
        }
        if buckets.full_at_ns.len() >= RATE_SOURCES_MAX && !buckets.full_at_ns.contains_key(&source) {
            source = OVERFLOW;
        }
        let full_at_ns = buckets.full_at_ns.entry(source).or_default();
        let next_ns = now_ns.max(*full_at_ns).saturating_add(interval_ns);
        let wait_ns = (next_ns - now_ns).saturating_sub(interval_ns.saturating_mul(burst));
        if wait_ns > interval_ns.min(SECOND_NS) / 2 {
            return Err(Exceeded(Duration::from_nanos(wait_ns)));
        }
        *full_at_ns = next_ns;
        Ok(Duration::from_nanos(wait_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_allows_its_burst_and_refills_and_the_sources_are_bounded() {
        let limiter = RateLimiter::new(RateLimit {
            interval_ns: SECOND_NS,
            burst: 2,
            source: RateSource::Client,
        });
        let take = |source, now_ms: u64| limiter.take(source, now_ms * 1_000_000);
        let (at_once, ms) = (|| Ok(Duration::ZERO), Duration::from_millis);
        assert_eq!([take(1, 0), take(1, 0), take(2, 0)], [at_once(), at_once(), at_once()]);
        assert_eq!([take(1, 100), take(1, 600)], [Err(Exceeded(ms(900))), Ok(ms(400))]);
        assert_eq!([take(1, 3_000), take(1, 3_000)], [at_once(), at_once()]);
        let admitted = (10..100_000).filter(|source| take(*source, 3_000).is_ok()).count();
        assert_eq!(admitted, RATE_SOURCES_MAX);
        assert_eq!(take(100_000, 20_000), at_once());
        assert_eq!(limiter.buckets.lock().full_at_ns.len(), 1);
    }
}
