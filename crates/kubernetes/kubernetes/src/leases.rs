//! Releases the lease of a controller manager or scheduler of this node once its process has exited, so that another one
//! need not wait for the lease to expire.
//!
//! A lease names its holder by a host name and a random number, which no component reveals. But a component logs that it
//! has acquired the lease, and nobody can take it for a while after that. So its holder at that moment is this
//! process. If the node misses that moment, the lease expires as usual.
//!
//! Rejected: releasing the lease of a node that seems dead. Its controllers may still act.

use std::sync::Arc;
use std::time::Duration;

use revoada_supervise::ProcessObserver;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::api::{KubernetesClient, KubernetesClientError};
use super::{KubernetesHost, in_full};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
/// Interval at which a task notes that its node is not stalled.
const AWAKE_INTERVAL: Duration = Duration::from_millis(200);
/// Time for which a node that stops waits for the releases.
const RELEASE_MAX: Duration = Duration::from_secs(2);

/// The tasks that follow the leases of this node's components.
#[derive(Default)]
pub(super) struct ComponentLeases(JoinSet<()>);

enum HolderEvent {
    Acquired,
    Exited,
}

struct HolderObserver {
    component: &'static str,
    events: mpsc::UnboundedSender<HolderEvent>,
}

impl ProcessObserver for HolderObserver {
    fn wrote(&self, output: &[u8]) {
        let output = String::from_utf8_lossy(output);
        if output.lines().any(|line| reports_acquisition(line, self.component)) {
            drop(self.events.send(HolderEvent::Acquired));
        }
    }

    fn exited(&self) {
        drop(self.events.send(HolderEvent::Exited));
    }
}

impl ComponentLeases {
    /// Follows the lease of a component until the returned observer of its processes is dropped.
    pub fn follow(&mut self, host: &Arc<KubernetesHost>, component: &'static str) -> Arc<dyn ProcessObserver> {
        while self.0.try_join_next().is_some() {}
        let (events, received) = mpsc::unbounded_channel();
        self.0.spawn(follow(host.clone(), component, received));
        Arc::new(HolderObserver { component, events })
    }

    /// Waits for the releases of components that have stopped.
    pub async fn finish(&mut self) {
        drop(timeout(RELEASE_MAX, async { while self.0.join_next().await.is_some() {} }).await);
    }
}

async fn follow(host: Arc<KubernetesHost>, component: &str, mut events: mpsc::UnboundedReceiver<HolderEvent>) {
    let path = format!("{LEASES}/{component}");
    let mut holder = None;
    // The two newest times without an event. After a stall, the newer one may be later than a line that waits to be read.
    let mut awake = [Instant::now(); 2];
    loop {
        match timeout(AWAKE_INTERVAL, events.recv()).await {
            Err(_) => awake = [awake[1], Instant::now()],
            Ok(None) => return,
            Ok(Some(HolderEvent::Acquired)) => {
                // The component's own request may have taken a third of the lease.
                let deadline = awake[0] + host.controller_lease() / 2;
                let lease = timeout_at(deadline, async { KubernetesClient::of_host(&host)?.get(&path).await }).await;
                let lease = lease.ok().and_then(Result::ok).filter(|_| Instant::now() <= deadline);
                holder = lease.and_then(|lease| Some(lease["spec"]["holderIdentity"].as_str()?.to_owned()));
            }
            Ok(Some(HolderEvent::Exited)) => {
                if let Some(holder) = holder.take()
                    && let Err(error) = release(&host, &path, &holder).await
                {
                    let error = in_full(&error);
                    tracing::debug!(
                        component,
                        error,
                        "cannot release the lease of a component that has exited"
                    );
                }
            }
        }
    }
}

async fn release(host: &KubernetesHost, path: &str, holder: &str) -> Result<(), KubernetesClientError> {
    let api = KubernetesClient::of_host(host)?;
    if let Some(change) = release_of(&api.get(path).await?, holder) {
        api.patch(path, &change).await?;
        tracing::info!(holder, "released the lease of a component that has exited");
    }
    Ok(())
}

/// Returns the change that frees a lease, unless it has another holder by now or gets one meanwhile.
fn release_of(lease: &Value, holder: &str) -> Option<Value> {
    (lease["spec"]["holderIdentity"] == holder).then(|| {
        json!({
            "metadata": {"resourceVersion": lease["metadata"]["resourceVersion"]},
            "spec": {"holderIdentity": ""},
        })
    })
}

/// Recognizes the line of client-go's leader election about the component's usual lease.
fn reports_acquisition(line: &str, component: &str) -> bool {
    let Some((source, message)) = line.split_once("] ") else {
        return false;
    };
    let lease = message.strip_prefix("successfully acquired lease ").or_else(|| {
        message
            .strip_prefix("\"Successfully acquired lease\" ")?
            .split_once("lock=\"")?
            .1
            .split('"')
            .next()
    });
    source.contains(" leaderelection.go:")
        && lease.and_then(|lease| lease.strip_prefix("kube-system/")) == Some(component)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_line_of_the_leader_election_about_the_components_own_lease_counts() {
        let counts = |source: &str, message: &str| {
            let line = format!("I0105 03:00:00.000000      17 {source}:271] {message}");
            reports_acquisition(&line, "kube-scheduler")
        };
        let plain = "successfully acquired lease kube-system/kube-scheduler";
        let structured = r#""Successfully acquired lease" lock="kube-system/kube-scheduler""#;
        assert!(counts("leaderelection.go", plain) && counts("leaderelection.go", structured));
        assert!(!counts("event.go", plain));
        assert!(!counts("leaderelection.go", &format!("{plain}-2")));
        let attempt = "attempting to acquire leader lease kube-system/kube-scheduler...";
        assert!(!counts("leaderelection.go", attempt));
    }

    #[test]
    fn a_lease_is_released_only_while_the_exited_process_holds_it() {
        let lease = json!({"metadata": {"resourceVersion": "7"}, "spec": {"holderIdentity": "host_1"}});
        assert_eq!(release_of(&lease, "host_2"), None);
        assert_eq!(
            release_of(&lease, "host_1"),
            Some(json!({"metadata": {"resourceVersion": "7"}, "spec": {"holderIdentity": ""}}))
        );
    }
}
