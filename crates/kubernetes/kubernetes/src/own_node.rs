//! Restarts the kubelet of this machine if its Node object was deleted: a kubelet registers only when it starts.
//!
//! Rejected: creating the object on the leader. `kubectl delete node` is how an operator releases the Pods of a dead
//! machine, so only a live kubelet may bring it back.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::{Instant, sleep};

use super::KubernetesHost;
use super::api::{KubernetesClient, KubernetesClientError};

/// Name of the warning.
const NODE_OBJECT: &str = "node-object";
const POLL: Duration = Duration::from_secs(3);
/// Time that a kubelet has to register after its start.
const REGISTRATION_MAX: Duration = Duration::from_secs(45);

/// What this node has seen of its object.
#[derive(Debug, Default)]
struct Registration {
    /// The object has existed at the last look.
    existed: bool,
    /// Time since which a running kubelet has not created it.
    awaited_since: Option<Instant>,
}

impl Registration {
    /// Notes a look at the object while the kubelet runs. Returns true if the kubelet has to restart.
    fn needs_restart(&mut self, exists: bool, now: Instant) -> bool {
        let existed = std::mem::replace(&mut self.existed, exists);
        if exists {
            self.awaited_since = None;
            return false;
        }
        let is_due = existed || now - *self.awaited_since.get_or_insert(now) >= REGISTRATION_MAX;
        if is_due {
            self.awaited_since = Some(now);
        }
        is_due
    }
}

/// Looks at the object for as long as the node runs.
pub(super) async fn keep(host: Arc<KubernetesHost>) {
    let name = &host.place.name;
    let (mut registration, mut client, mut is_reported) = (Registration::default(), None, false);
    loop {
        sleep(POLL).await;
        client = client.or_else(|| KubernetesClient::of_kubelet(&host).ok().flatten());
        let Some(api) = client.as_ref().filter(|_| host.has_ready_kubelet()) else {
            registration.awaited_since = None;
            continue;
        };
        let Ok(exists) = exists(api, name).await else {
            // The credentials may have changed.
            (client, registration.awaited_since) = (None, None);
            continue;
        };
        if registration.needs_restart(exists, Instant::now()) {
            let why = format!(
                "Pods cannot start, because the Node object is missing: the kubelet restarts to create it (see `{}`)",
                host.see("kubelet")
            );
            host.conditions.warn(NODE_OBJECT, &why);
            host.kubelet.request_restart();
            is_reported = true;
        } else if exists && std::mem::take(&mut is_reported) {
            let what = format!(
                "the Node object was missing, and the kubelet has created it again without your labels and taints: to \
                 remove the machine, run `revoada remove {name}`"
            );
            host.conditions.warn_for_a_while(NODE_OBJECT, &what);
        }
    }
}

/// Asks the cache of an API server, and the storage only if that lacks the object.
async fn exists(api: &KubernetesClient, name: &str) -> Result<bool, KubernetesClientError> {
    for query in ["?resourceVersion=0", ""] {
        match api.get(&format!("/api/v1/nodes/{name}{query}")).await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {}
            found => return found.map(|_| true),
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubelet_restarts_at_once_after_a_deletion_and_otherwise_has_time_to_register() {
        let (mut registration, start) = (Registration::default(), Instant::now());
        let mut look = |exists, at_s| registration.needs_restart(exists, start + Duration::from_secs(at_s));
        assert_eq!([look(false, 0), look(false, 44), look(true, 50)], [false; 3]);
        assert_eq!([look(false, 53), look(false, 56), look(false, 98)], [true, false, true]);
    }
}
