//! Health of a backend that is an external system.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use revoada_core::declaration::BackendKind;
use revoada_core::limits;
use revoada_mesh::runtime::Runtime;
use revoada_store::{HealthCheck, StoreBackend};
use tokio::sync::watch;

/// Names of the checks that show if an external system is reachable. Others are about single resources or additional
/// requirements.
const REACHABILITY_CHECKS: [&str; 3] = ["reads", "mirror", "machine"];

/// Checks if the external system is reachable, and returns the result as one check with the backend's name.
pub async fn check_reachability(store: &dyn StoreBackend) -> HealthCheck {
    summary(store.name(), &store.health().await.checks)
}

fn summary(name: &str, checks: &[HealthCheck]) -> HealthCheck {
    let checks = checks
        .iter()
        .filter(|check| REACHABILITY_CHECKS.contains(&&*check.name));
    let ok = checks.clone().all(|check| check.ok);
    let matching = checks.filter(|check| check.ok == ok);
    HealthCheck {
        name: name.to_owned(),
        ok,
        detail: matching
            .map(|check| check.detail.as_str())
            .collect::<Vec<_>>()
            .join("; "),
    }
}

/// The latest health check of an external backend. A check may take a while, and `status` does not wait for it: it
/// reports the previous result, and the next call has the newer one.
pub(crate) struct BackendHealthCache {
    last: watch::Sender<Option<HealthCheck>>,
    is_checking: AtomicBool,
}

impl BackendHealthCache {
    /// Creates it without a result; none if the backend is not an external system.
    pub(crate) fn of(kind: BackendKind) -> Option<Arc<Self>> {
        kind.is_foreign().then(|| {
            Arc::new(Self {
                last: watch::Sender::new(None),
                is_checking: AtomicBool::new(false),
            })
        })
    }

    /// Starts a check, unless one is running, and returns the newest result.
    pub(crate) async fn poll<R: Runtime>(self: &Arc<Self>, store: &Arc<dyn StoreBackend>) -> HealthCheck {
        let mut last = self.last.subscribe();
        if !self.is_checking.swap(true, Ordering::Relaxed) {
            let (seen, store) = (Arc::clone(self), Arc::clone(store));
            R::detach(async move {
                let check = check_reachability(&*store).await;
                seen.last.send_replace(Some(check));
                seen.is_checking.store(false, Ordering::Relaxed);
            });
        }
        let limit = Duration::from_millis(limits::STATUS_MS_MAX);
        // After a timeout, the previous result is returned.
        drop(R::timeout(limit, last.changed()).await);
        let seen = last.borrow().clone();
        seen.unwrap_or_else(|| HealthCheck {
            name: store.name().to_owned(),
            ok: false,
            detail: "the first check is still running".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backend_is_healthy_unless_a_reachability_check_fails() {
        let check = |name: &str, ok: bool| HealthCheck {
            name: name.to_owned(),
            ok,
            detail: format!("{name} says so"),
        };
        let odd = [check("reads", true), check("mirror", true), check("etcd-keys", false)];
        let seen = summary("etcd", &odd);
        assert_eq!((seen.ok, &*seen.detail), (true, "reads says so; mirror says so"));
        let lost = [check("reads", false), check("mirror", true), check("etcd-keys", true)];
        let seen = summary("etcd", &lost);
        assert_eq!((seen.ok, &*seen.detail), (false, "reads says so"));
    }
}
