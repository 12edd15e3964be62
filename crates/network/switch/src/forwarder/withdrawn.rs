//! The addresses that have left the table. The switch resets TCP connections to them, which would otherwise retransmit for a
//! quarter of an hour after their server's machine has failed.
//!
//! An address that is merely unknown gets no reset, because this node may not have heard of it yet.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// The time in which an address may return without harm to its connections.
const GRACE_TIME: Duration = Duration::from_secs(2);
/// The most addresses that are remembered. The older half is forgotten when there are more.
const ADDRESSES_MAX: usize = 8_192;

#[derive(Default)]
pub(super) struct WithdrawnAddresses(BTreeMap<Ipv4Addr, Instant>);

impl WithdrawnAddresses {
    /// Notes that an address has left the table, or is in it.
    pub fn note(&mut self, address: Ipv4Addr, has_left: bool, now: Instant) {
        if !has_left {
            self.0.remove(&address);
            return;
        }
        if self.0.len() >= ADDRESSES_MAX {
            let mut times: Vec<Instant> = self.0.values().copied().collect();
            let median = *times.select_nth_unstable(ADDRESSES_MAX / 2).1;
            self.0.retain(|_, at| *at > median);
        }
        self.0.insert(address, now);
    }

    pub fn is_gone(&self, address: Ipv4Addr, now: Instant) -> bool {
        self.0.get(&address).is_some_and(|at| now >= *at + GRACE_TIME)
    }
}
