//! Reachability of the API server, and of each followed kind.
//!
//! Several connections are observed: the server itself, probed every second, and one watch for each kind. The mirror is
//! fresh while the server responds; a kind that cannot be watched affects only its own readers. A watch ends every half
//! minute and is usually resumed at once, so only lasting interruptions count. Rejected: the age of the newest event.
//! Most kinds are silent for hours. Also rejected: marking the whole mirror as stale because of one kind. A single
//! broken conversion webhook would make a whole cluster unreadable.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_store::MirrorKeyspace;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{KUBE_RESUME_MAX, RETRY_PAUSE};

/// Name of the server itself among the observed sources.
pub(super) const SERVER: &str = "the server";

/// Reachability of the server and of its kinds.
pub(super) struct KubeReachability {
    mirror: Arc<MirrorKeyspace>,
    /// Interrupted sources, with the start of the interruption and its reason.
    broken: Mutex<BTreeMap<String, (Instant, String)>>,
    again: Notify,
}

impl KubeReachability {
    pub(super) fn of(mirror: Arc<MirrorKeyspace>) -> Self {
        Self {
            mirror,
            broken: Mutex::default(),
            again: Notify::new(),
        }
    }

    /// Records that `who` has responded.
    pub(super) fn heard(&self, who: &str) {
        let mut broken = self.broken.lock();
        let was_broken = !broken.is_empty() && broken.remove(who).is_some();
        if who == SERVER {
            // Under the lock, so that a simultaneous failure is recorded after this.
            self.mirror.fresh();
        }
        drop(broken);
        if was_broken {
            self.again.notify_waiters();
        }
    }

    /// Records that `who` has not responded since that time.
    pub(super) fn broke(&self, who: &str, since: Instant, why: &str) {
        let mut broken = self.broken.lock();
        let (since, told) = broken.entry(who.to_owned()).or_insert_with(|| (since, String::new()));
        why.clone_into(told);
        if who == SERVER && (since.elapsed() >= KUBE_RESUME_MAX || self.mirror.served().is_err()) {
            self.mirror.lost(why);
        }
    }

    /// Returns the reason why `who` is unreachable, if the interruption lasts.
    pub(super) fn silence(&self, who: &str) -> Option<String> {
        let broken = self.broken.lock();
        let (since, why) = broken.get(who)?;
        (since.elapsed() >= KUBE_RESUME_MAX).then(|| why.clone())
    }

    /// Returns the reasons for all kinds whose interruption lasts.
    pub(super) fn silent_kinds(&self) -> Vec<String> {
        let broken = self.broken.lock();
        let lasts =
            |(who, (since, _)): &(&String, &(Instant, String))| *who != SERVER && since.elapsed() >= KUBE_RESUME_MAX;
        broken.iter().filter(lasts).map(|(_, (_, why))| why.clone()).collect()
    }

    /// Waits a moment for `who` to recover.
    pub(super) async fn settle(&self, who: &str) {
        let heard = async {
            while self.is_broken(who) {
                sleep(RETRY_PAUSE).await;
            }
        };
        drop(timeout(KUBE_RESUME_MAX, heard).await);
    }

    /// Returns true if the last attempt to reach `who` failed.
    pub(super) fn is_broken(&self, who: &str) -> bool {
        self.broken.lock().contains_key(who)
    }

    /// Stops observing `who`.
    pub(super) fn left(&self, who: &str) {
        self.broken.lock().remove(who);
    }

    /// Waits until any source recovers: a good moment to retry the others.
    pub(super) async fn again(&self) {
        self.again.notified().await;
    }
}
