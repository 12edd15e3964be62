//! What a controller of Kubernetes objects needs if it lives in another crate.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use serde_json::Value;

use super::api::KubernetesClient;
use super::events::{EventRecorder, EventType};
use super::watched::WatchedObjects;
use super::{KubernetesHost, editor_policies, leading};

/// The ports of components that no node's configuration changes: the webhook for fenced Pods, the metrics of CoreDNS,
/// the health of the kubelet, the metrics of kube-proxy, the kubelet's API, and the health of CoreDNS and of kube-proxy.
const FIXED_PORTS: [u16; 7] = [6_442, 9_153, 10_248, 10_249, 10_250, 10_253, 10_256];

/// Runs controllers on the leader of a Kubernetes cluster.
pub struct KubernetesControllers(pub(super) Arc<KubernetesHost>);

impl KubernetesControllers {
    /// Runs `work` whenever this node leads, and starts it again when it returns. It may be dropped at any time. Never
    /// returns.
    pub async fn while_leading<F: Future<Output = ()>>(&self, work: impl Fn(ControllerClient) -> F) {
        let client = |api: Arc<KubernetesClient>| ControllerClient {
            events: EventRecorder::new(api.clone()),
            api,
        };
        leading::while_leading(&self.0, |api| work(client(api))).await;
    }

    /// Returns the ports on which the components of Kubernetes listen.
    pub fn component_ports(&self) -> BTreeSet<u16> {
        let place = &self.0.place;
        let configured = [place.api, place.api_server, place.controller_manager, place.scheduler];
        let configured = configured.map(|address| address.port());
        configured.into_iter().chain(FIXED_PORTS).collect()
    }
}

/// An administrator's client of the Kubernetes API.
pub struct ControllerClient {
    api: Arc<KubernetesClient>,
    events: EventRecorder,
}

impl ControllerClient {
    /// Returns each state of the collection at `path`, by `NAMESPACE/NAME` or `NAME`. `trim` has to keep those names.
    pub fn watch(&self, path: &str, trim: fn(Value) -> Value) -> BoxStream<'static, Arc<BTreeMap<String, Arc<Value>>>> {
        let watched = WatchedObjects::start_trimmed(self.api.clone(), path, trim);
        let states = unfold(watched, |mut watched| async move {
            loop {
                watched.changed().await;
                if let Some(objects) = watched.current() {
                    return Some((objects, watched));
                }
            }
        });
        states.boxed()
    }

    /// Creates an object in the collection at `path`.
    pub async fn create(&self, path: &str, object: &Value) -> Result<(), Box<dyn Error + Send + Sync>> {
        Ok(self.api.post(path, object).await.map(drop)?)
    }

    /// Applies a merge patch (RFC 7396).
    pub async fn patch(&self, path: &str, change: &Value) -> Result<(), Box<dyn Error + Send + Sync>> {
        Ok(self.api.patch(path, change).await.map(drop)?)
    }

    /// Writes the ValidatingAdmissionPolicy for Services with this name. `rules` has its `variables` and `validations`, which
    /// may use `variables.isAdmin`.
    pub async fn restrict_services(&self, name: &str, rules: &Value) -> Result<(), Box<dyn Error + Send + Sync>> {
        Ok(editor_policies::put(&self.api, name, &["services"], rules).await?)
    }

    /// Records a warning as an Event of an object, unless that was done recently.
    pub async fn warn(&self, object: &Value, reason: &str, message: &str) {
        self.events.record(object, EventType::Warning, reason, message).await;
    }
}
