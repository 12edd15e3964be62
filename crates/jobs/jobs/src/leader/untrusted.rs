//! The share of the leader that an untrusted node gets: one costly request at a time, at a limited rate.
//!
//! A request over the rate waits before its body is read. Rejected: to refuse it. An honest node that starts hundreds of tasks
//! reaches the rate too, and has to keep its leases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_scheduler::WorkId;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::limits::{UNTRUSTED_BURST, UNTRUSTED_BYTES_PER_SECOND, UNTRUSTED_REQUEST_COST};

/// The time until which each untrusted node has used its share.
#[derive(Default)]
pub struct UntrustedShares(Mutex<BTreeMap<WorkId, Arc<tokio::sync::Mutex<Instant>>>>);

/// The right of a node to have a request executed. Its next request waits until this is dropped.
pub struct UntrustedTurn(OwnedMutexGuard<Instant>);

impl UntrustedShares {
    /// Waits for a node's turn.
    pub async fn turn(&self, node: WorkId) -> UntrustedTurn {
        let new = || Arc::new(tokio::sync::Mutex::new(Instant::now()));
        let share = self.0.lock().entry(node).or_insert_with(new).clone();
        let mut used_until = share.lock_owned().await;
        let pause = used_until.saturating_duration_since(Instant::now() + UNTRUSTED_BURST);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        *used_until = Instant::now().max(*used_until) + UNTRUSTED_REQUEST_COST;
        UntrustedTurn(used_until)
    }

    /// Forgets a node that was removed.
    pub fn forget(&self, node: WorkId) {
        self.0.lock().remove(&node);
    }
}

impl UntrustedTurn {
    /// Counts the bytes of the request against the node's share.
    pub fn charge(&mut self, bytes: usize) {
        *self.0 += Duration::from_secs(1) * u32::try_from(bytes).unwrap_or(u32::MAX) / UNTRUSTED_BYTES_PER_SECOND;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_has_one_turn_at_a_time_and_delays_no_other_node() {
        let shares = UntrustedShares::default();
        let turn = shares.turn(WorkId(1)).await;
        assert!(shares.turn(WorkId(1)).now_or_never().is_none());
        assert!(shares.turn(WorkId(2)).now_or_never().is_some());
        drop(turn);
        assert!(shares.turn(WorkId(1)).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn many_or_large_requests_wait_and_usual_heartbeats_do_not() {
        for (bytes, pause_ms, seconds) in [(0, 0, 2), (UNTRUSTED_BYTES_PER_SECOND, 0, 101), (1_000, 333, 33)] {
            let (shares, began) = (UntrustedShares::default(), Instant::now());
            for _ in 0..100 {
                shares.turn(WorkId(1)).await.charge(bytes as usize);
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            }
            assert_eq!(began.elapsed().as_secs(), seconds, "{bytes} bytes");
        }
    }
}
