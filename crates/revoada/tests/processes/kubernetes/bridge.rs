//! Resources in a Kubernetes that stores them in a cluster of revoada: the bridge on top of revoada's own etcd API.

use std::sync::Arc;

use revoada::store::conformance::{ResourceDialect, run_in};
use revoada::store::{Capability, KindFilter, ListRequest, StoreBackend};
use revoada::{KubeApiServerBackend, KubeConfig, Resource, ResourceFormat};

use super::control_plane::ControlPlane;
use crate::support::{TestCluster, not_run};

/// In the words of a kind that no controller touches.
const POD_TEMPLATE: ResourceDialect = ResourceDialect {
    resource: |name, value, tier| {
        let document = format!(
            "{{apiVersion: v1, kind: PodTemplate, metadata: {{name: {name}, namespace: default, labels: {{tier: {tier}}}}}, \
             template: {{metadata: {{annotations: {{value: '{value}'}}}}, spec: {{containers: [{{name: main, image: a}}]}}}}}}"
        );
        Resource::parse(document.into_bytes().into(), ResourceFormat::Yaml).unwrap()
    },
    value: |there| {
        let value = &there.content["template"]["metadata"]["annotations"]["value"];
        value.as_str().map(str::to_owned)
    },
    holds: |there, applied| {
        let written = |resource: &Resource| {
            let content = &resource.content;
            (
                content["template"]["metadata"].clone(),
                content["metadata"]["labels"]["tier"].clone(),
            )
        };
        written(there) == written(applied)
    },
    quiet: true,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn the_kubernetes_bridge_passes_the_conformance_suite_against_a_kubernetes_on_revoada() {
    let cluster = TestCluster::start_with_etcd("quorum-3m", 3).await;
    let control_plane = match ControlPlane::start(&cluster).await {
        Ok(started) => started,
        Err(missing) => return not_run("a bridge to a Kubernetes on revoada", &missing),
    };
    let config = KubeConfig {
        kubeconfig: Some(control_plane.kubeconfig()),
        patient: false,
        patience: super::PATIENCE,
        ..KubeConfig::default()
    };
    let report = run_in(&POD_TEMPLATE, || {
        let config = config.clone();
        Box::pin(async {
            // One server for all cases: each begins without resources of the kind.
            let backend = KubeApiServerBackend::open(config).await.unwrap();
            let kind = KindFilter::of("", "PodTemplate");
            for got in backend.list(ListRequest::of(kind)).await.unwrap().items {
                backend.delete(&got.resource.reference, None).await.unwrap();
            }
            Arc::new(backend) as Arc<dyn StoreBackend>
        })
    });
    report.await.assert_passed(&[Capability::Verbatim, Capability::AnyKind]);
    control_plane.assert_alive();
}
