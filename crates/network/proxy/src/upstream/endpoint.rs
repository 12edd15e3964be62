//! One port of one replica: its idle connections, its running requests, and whether it can be reached.

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use hyper::client::conn::http2;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::http1::Http1Connection;
use crate::body::RequestBody;
use crate::limits::{POOL_IDLE_TIME, POOL_SIZE_MAX};
use crate::table::{BackendProtocol, Replica};

/// Time for which other replicas are preferred after a failed connect. It exceeds the time limit of the next attempt.
const AVOID_TIME: Duration = Duration::from_secs(5);

/// What makes an endpoint. Routes with equal keys share its connections.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct EndpointKey {
    pub replica: Replica,
    pub protocol: BackendProtocol,
    pub proxy_protocol: bool,
    pub is_udp: bool,
}

pub struct Endpoint {
    pub key: EndpointKey,
    /// Cancelled when its connections have to end.
    pub abort: CancellationToken,
    leases: AtomicUsize,
    is_withdrawn: AtomicBool,
    /// The last connect has failed, and `next_attempt` counts.
    is_failing: AtomicBool,
    next_attempt: Mutex<Instant>,
    /// One for each thread, because a socket belongs to the runtime that created it.
    pools: Box<[Mutex<ConnectionPool>]>,
}

#[derive(Default)]
struct ConnectionPool {
    /// With the time of their last use, the oldest first.
    http1: Vec<(Instant, Box<Http1Connection>)>,
    http2: Option<(Instant, http2::SendRequest<RequestBody>)>,
}

/// The use of an endpoint by one request or connection.
pub struct EndpointLease(Arc<Endpoint>);

impl Endpoint {
    pub fn new(key: EndpointKey, workers: usize) -> Self {
        Self {
            key,
            abort: CancellationToken::new(),
            leases: AtomicUsize::new(0),
            is_withdrawn: AtomicBool::new(false),
            is_failing: AtomicBool::new(false),
            next_attempt: Mutex::new(Instant::now()),
            pools: (0..workers).map(|_| Mutex::default()).collect(),
        }
    }

    /// Begins a use; none if it is withdrawn.
    pub fn lease(self: &Arc<Self>) -> Option<EndpointLease> {
        // Counting first means that whoever sees no lease after the withdrawal will never see one.
        self.leases.fetch_add(1, SeqCst);
        let lease = EndpointLease(self.clone());
        (!self.is_withdrawn()).then_some(lease)
    }

    pub fn is_in_use(&self) -> bool {
        self.leases.load(SeqCst) > 0
    }

    pub fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(SeqCst)
    }

    pub fn set_withdrawn(&self, is_withdrawn: bool) {
        self.is_withdrawn.store(is_withdrawn, SeqCst);
        if is_withdrawn {
            self.close_idle();
        }
    }

    /// Returns true if it works, or if the caller is the one to try it again.
    pub fn is_worth_trying(&self) -> bool {
        if !self.is_failing.load(Relaxed) {
            return true;
        }
        let (mut next_attempt, now) = (self.next_attempt.lock(), Instant::now());
        let is_due = *next_attempt <= now;
        if is_due {
            *next_attempt = now + AVOID_TIME;
        }
        is_due
    }

    pub fn note_reached(&self) {
        self.is_failing.store(false, Relaxed);
    }

    pub fn note_unreachable(&self, error: &io::Error) {
        *self.next_attempt.lock() = Instant::now() + AVOID_TIME;
        if !self.is_failing.swap(true, Relaxed) {
            let Replica { id, address } = &self.key.replica;
            tracing::warn!(replica = %id, ?address, %error, "cannot reach a replica");
        }
    }

    pub fn take_http1(&self, worker: usize) -> Option<Box<Http1Connection>> {
        self.pools[worker].lock().http1.pop().map(|(_, connection)| connection)
    }

    pub fn keep_http1(&self, worker: usize, connection: Box<Http1Connection>) {
        let mut pool = self.pools[worker].lock();
        if pool.http1.len() < POOL_SIZE_MAX && !self.is_withdrawn() {
            pool.http1.push((Instant::now(), connection));
        }
    }

    pub fn share_http2(&self, worker: usize) -> Option<http2::SendRequest<RequestBody>> {
        let mut pool = self.pools[worker].lock();
        let (used, sender) = pool.http2.as_mut().filter(|(_, sender)| !sender.is_closed())?;
        *used = Instant::now();
        Some(sender.clone())
    }

    pub fn keep_http2(&self, worker: usize, sender: http2::SendRequest<RequestBody>) {
        let mut pool = self.pools[worker].lock();
        if !self.is_withdrawn() {
            pool.http2 = Some((Instant::now(), sender));
        }
    }

    /// Closes all idle connections. One of HTTP/2 closes after its last stream.
    pub fn close_idle(&self) {
        for pool in &self.pools {
            *pool.lock() = ConnectionPool::default();
        }
    }

    /// Closes the connections that no request has taken for [`POOL_IDLE_TIME`].
    pub fn close_unused(&self, now: Instant) {
        let is_old = |used: &Instant| now.duration_since(*used) >= POOL_IDLE_TIME;
        for pool in &self.pools {
            let mut pool = pool.lock();
            pool.http1.retain(|(used, _)| !is_old(used));
            pool.http2.take_if(|(used, _)| is_old(used));
        }
    }
}

impl Deref for EndpointLease {
    type Target = Arc<Endpoint>;

    fn deref(&self) -> &Arc<Endpoint> {
        &self.0
    }
}

impl Drop for EndpointLease {
    fn drop(&mut self) {
        self.0.leases.fetch_sub(1, SeqCst);
    }
}
