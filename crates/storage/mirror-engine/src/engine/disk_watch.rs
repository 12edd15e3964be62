//! Notices a disk that neither answers nor fails.

use parking_lot::Mutex;

/// The time without a completed request after which a disk with requests counts as stalled.
const STALL_MS: u64 = 30_000;

#[derive(Default)]
pub(super) struct DiskWatch(Mutex<Requests>);

#[derive(Default)]
struct Requests {
    count: usize,
    /// The time of the last completion, or of the first request after the disk was idle.
    since_ms: u64,
}

impl DiskWatch {
    pub fn begin(&self, now_ms: u64) {
        let mut requests = self.0.lock();
        if requests.count == 0 {
            requests.since_ms = now_ms;
        }
        requests.count += 1;
    }

    /// Returns true if the disk has counted as stalled until now.
    pub fn complete(&self, now_ms: u64) -> bool {
        let mut requests = self.0.lock();
        requests.count -= 1;
        std::mem::replace(&mut requests.since_ms, now_ms) + STALL_MS <= now_ms
    }

    /// Returns the time from which the disk counts as stalled, unless a request completes. It may have passed.
    pub fn stalls_at_ms(&self, now_ms: u64) -> u64 {
        let requests = self.0.lock();
        STALL_MS + if requests.count > 0 { requests.since_ms } else { now_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_stalls_when_requests_wait_and_none_completes() {
        let watch = DiskWatch::default();
        assert_eq!(watch.stalls_at_ms(90_000), 120_000);
        watch.begin(100_000);
        watch.begin(110_000);
        assert_eq!(watch.stalls_at_ms(115_000), 130_000);
        assert!(!watch.complete(120_000));
        assert_eq!(watch.stalls_at_ms(160_000), 150_000);
        assert!(watch.complete(160_000));
        assert_eq!(watch.stalls_at_ms(200_000), 230_000);
    }
}
