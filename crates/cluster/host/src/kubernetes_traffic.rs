//! Connects the ingress to the API of Kubernetes, whose Ingresses and LoadBalancer Services it serves.

use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use revoada_ingress::{
    IngressService, KubernetesApi, KubernetesObjectMap, KubernetesTrafficOptions, KubernetesWriteFailed,
};
use revoada_kubernetes::{ControllerClient, KubernetesControllers, KubernetesSubsystem};
use revoada_node::SubsystemContext;
use revoada_node::subsystem::Subsystem;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

pub(crate) struct KubernetesTraffic {
    ingress: Arc<IngressService>,
    controllers: KubernetesControllers,
    options: KubernetesTrafficOptions,
}

impl KubernetesTraffic {
    /// Makes it; none unless the cluster runs Kubernetes. A change of the declared services restarts the node.
    pub fn new(
        node: &SubsystemContext<'_>,
        ingress: Option<Arc<IngressService>>,
        kubernetes: &KubernetesSubsystem,
    ) -> Option<Self> {
        let (ingress, controllers) = ingress.zip(kubernetes.controllers())?;
        let services = &node
            .cluster_file
            .declaration()
            .face()
            .spec
            .kubernetes_options()
            .services;
        let options = KubernetesTrafficOptions {
            serves_ingresses: services.has_ingress(),
            serves_load_balancers: services.has_load_balancer(),
            guards_load_balancers: services.load_balancer.is_some(),
            low_ports: services.privileged_ports.iter().copied().collect(),
            component_ports: controllers.component_ports(),
        };
        Some(Self {
            ingress,
            controllers,
            options,
        })
    }
}

#[async_trait]
impl Subsystem for KubernetesTraffic {
    fn name(&self) -> &'static str {
        "kubernetes-traffic"
    }

    async fn run(&self, _: CancellationToken) {
        let follow = |client| async move {
            self.ingress
                .follow_kubernetes(&LeaderClient(client), &self.options)
                .await
        };
        self.controllers.while_leading(follow).await;
    }
}

struct LeaderClient(ControllerClient);

#[async_trait]
impl KubernetesApi for LeaderClient {
    fn watch(&self, path: &str, trim: fn(Value) -> Value) -> BoxStream<'static, Arc<KubernetesObjectMap>> {
        self.0.watch(path, trim)
    }

    async fn create(&self, path: &str, object: &Value) -> Result<(), KubernetesWriteFailed> {
        self.0.create(path, object).await.map_err(KubernetesWriteFailed)
    }

    async fn patch(&self, path: &str, change: &Value) -> Result<(), KubernetesWriteFailed> {
        self.0.patch(path, change).await.map_err(KubernetesWriteFailed)
    }

    async fn restrict_services(&self, name: &str, rules: &Value) -> Result<(), KubernetesWriteFailed> {
        self.0
            .restrict_services(name, rules)
            .await
            .map_err(KubernetesWriteFailed)
    }

    async fn warn(&self, object: &Value, reason: &str, message: &str) {
        self.0.warn(object, reason, message).await;
    }
}
