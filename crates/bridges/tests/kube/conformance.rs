//! The conformance suite of all backends, for a custom kind, and for a built-in one that gets defaults at every level.

use std::sync::Arc;

use revoada_bridges::kube::KubeApiServerBackend;
use revoada_core::resource::{Resource, ResourceFormat};
use revoada_store::conformance::{ResourceDialect, run_in};
use revoada_store::{Capability, KindFilter, ListRequest, StoreBackend};
use serde_json::Value;

use crate::support::{Kubernetes, yaml};

pub const SETTINGS: &str = "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\n\
    metadata: {name: settings.example.org}\nspec:\n  group: example.org\n  scope: Namespaced\n\
    \x20 names: {plural: settings, singular: setting, kind: Setting}\n  versions:\n  - name: v1\n    served: true\n    storage: true\n\
    \x20   schema: {openAPIV3Schema: {type: object, properties: {value: {type: string}, size: {type: integer, default: 3}}}}\n";

const SETTING: ResourceDialect = ResourceDialect {
    resource: |name, value, tier| {
        yaml(&format!(
            "apiVersion: example.org/v1\nkind: Setting\nmetadata: {{name: {name}, namespace: default, labels: {{tier: {tier}}}}}\nvalue: \"{value}\"\n"
        ))
    },
    value: |there| there.content["value"].as_str().map(str::to_owned),
    holds: |there, applied| holds(&there.content, &applied.content),
    quiet: true,
};

const POD_TEMPLATE: ResourceDialect = ResourceDialect {
    resource: |name, value, tier| {
        yaml(&format!(
            "apiVersion: v1\nkind: PodTemplate\nmetadata: {{name: {name}, namespace: default, labels: {{tier: {tier}}}}}\ntemplate:\n\
            \x20 spec: {{containers: [{{name: main, image: \"a:{value}x\", ports: [{{containerPort: 80}}]}}]}}\n"
        ))
    },
    value: |there| {
        let image = there.content["template"]["spec"]["containers"][0]["image"].as_str()?;
        Some(image.strip_prefix("a:")?.strip_suffix('x')?.to_owned())
    },
    holds: |there, applied| holds(&there.content, &applied.content),
    quiet: true,
};

/// Returns true if everything that was applied is there; a server may add to it.
fn holds(there: &Value, applied: &Value) -> bool {
    match (there, applied) {
        (Value::Object(there), Value::Object(applied)) => applied
            .iter()
            .all(|(field, value)| there.get(field).is_some_and(|there| holds(there, value))),
        (Value::Array(there), Value::Array(applied)) => {
            there.len() == applied.len() && there.iter().zip(applied).all(|(there, applied)| holds(there, applied))
        }
        (there, applied) => there == applied,
    }
}

/// Returns a backend whose server has no object of the dialect's kind.
async fn fresh(server: Arc<Kubernetes>, sample: Resource) -> Arc<dyn StoreBackend> {
    let backend: Arc<KubeApiServerBackend> = Arc::new(server.backend().await);
    let kind = KindFilter::of(sample.reference.group, sample.reference.kind);
    for got in backend.list(ListRequest::of(kind)).await.unwrap().items {
        backend.delete(&got.resource.reference, None).await.unwrap();
    }
    backend
}

async fn conforms(test: &str, dialect: &'static ResourceDialect) {
    let Some(server) = Kubernetes::start(test).await else {
        return;
    };
    server.kubectl_with(&["apply", "-f", "-"], SETTINGS).unwrap();
    server
        .kubectl(&["wait", "--for=condition=established", "crd/settings.example.org"])
        .unwrap();
    let server = Arc::new(server);
    let report = run_in(dialect, || {
        Box::pin(fresh(Arc::clone(&server), (dialect.resource)("a", "", "none")))
    })
    .await;
    println!("{report:#?}");
    report.assert_passed(&[Capability::Verbatim, Capability::AnyKind]);
    report.assert_documented();
}

#[tokio::test]
async fn custom_resources_conform() {
    conforms("custom_resources_conform", &SETTING).await;
}

#[tokio::test]
async fn resources_with_defaults_conform() {
    conforms("resources_with_defaults_conform", &POD_TEMPLATE).await;
}

#[test]
fn a_dialect_reads_back_what_it_writes() {
    for dialect in [SETTING, POD_TEMPLATE] {
        let resource = (dialect.resource)("a", "12:30", "front");
        assert_eq!((dialect.value)(&resource).as_deref(), Some("12:30"));
        assert!((dialect.holds)(&resource, &resource));
        assert!(!(dialect.holds)(&resource, &(dialect.resource)("a", "12:31", "front")));
        assert_eq!(resource.format, ResourceFormat::Yaml);
    }
}
