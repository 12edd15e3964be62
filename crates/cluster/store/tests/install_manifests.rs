//! Manifests with the kinds, sizes and nesting of those that install Argo Workflows 4 and Argo CD.
//!
//! Their definitions have up to 1.2 MB as compact JSON, 2.9 MB as YAML, and 37 levels.

use revoada_core::limits::{APPLY_CONTENT_BYTES_MAX, APPLY_DOCUMENTS_MAX, DOCUMENT_BYTES_MAX};
use revoada_core::resource::{
    ContentBudget, Resource, ResourceFormat, parse_documents_up_to, render_content, render_contents,
};
use revoada_store::{
    ApplyRequest, FolderBackend, FolderConfig, KindFilter, ListRequest, MemoryBackend, ReadOptions, StoreBackend,
};
use serde_json::{Value, json};

/// Nested objects of the schema of a large definition.
const SCHEMA_LEVELS: usize = 15;

/// Returns a definition whose schema has this many fields on each level.
fn definition(name: &str, fields: usize) -> Value {
    let mut schema = json!({"type": "string"});
    for _ in 0..SCHEMA_LEVELS {
        let field = |number: usize| {
            let field = json!({"type": "string", "description": "The value that the controller compares."});
            (format!("field{number}"), field)
        };
        let mut properties: serde_json::Map<String, Value> = (0..fields).map(field).collect();
        properties.insert("template".to_owned(), schema);
        schema = json!({"type": "object", "properties": properties});
    }
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{name}.argoproj.io")},
        "spec": {"group": "argoproj.io", "scope": "Namespaced",
                 "versions": [{"name": "v1alpha1", "served": true, "schema": {"openAPIV3Schema": schema}}]},
    })
}

fn manifests() -> Vec<Value> {
    let large = [
        "cronworkflows",
        "workflows",
        "clusterworkflowtemplates",
        "workflowtemplates",
    ];
    let mut manifests: Vec<Value> = large.iter().map(|name| definition(name, 880)).collect();
    manifests.push(definition("applicationsets", 250));
    manifests.push(definition("workflowtasksets", 150));
    for (version, kind, body) in [
        ("v1", "Namespace", json!({})),
        ("v1", "ServiceAccount", json!({})),
        (
            "v1",
            "ConfigMap",
            json!({"data": {"policy.csv": "g, admins, role:admin\n", "timeout": "180s"}}),
        ),
        ("v1", "Secret", json!({"type": "Opaque"})),
        (
            "v1",
            "Service",
            json!({"spec": {"ports": [{"port": 80, "targetPort": 8080}]}}),
        ),
        (
            "rbac.authorization.k8s.io/v1",
            "Role",
            json!({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]}),
        ),
        ("rbac.authorization.k8s.io/v1", "ClusterRole", json!({"rules": []})),
        (
            "apps/v1",
            "Deployment",
            json!({"spec": {"template": {"spec": {"containers": [{"name": "a", "args": ["--on"]}]}}}}),
        ),
        (
            "networking.k8s.io/v1",
            "NetworkPolicy",
            json!({"spec": {"ingress": [{}]}}),
        ),
    ] {
        for name in ["argocd-server", "workflow-controller"] {
            let mut manifest = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}});
            manifest
                .as_object_mut()
                .unwrap()
                .extend(body.as_object().unwrap().clone());
            manifests.push(manifest);
        }
    }
    manifests
}

#[tokio::test]
async fn install_manifests_are_applied_backed_up_restored_and_read_from_a_folder() {
    let manifests = manifests();
    let largest = render_content(&manifests[0], ResourceFormat::Yaml).unwrap().len();
    assert!(
        largest > 2_500_000 && manifests[0].to_string().len() < DOCUMENT_BYTES_MAX,
        "{largest}"
    );
    let text = render_contents(&manifests, ResourceFormat::Yaml).unwrap();
    // They fit into one request, with room to spare.
    let budget = ContentBudget::new(APPLY_CONTENT_BYTES_MAX / 2);
    let resources = parse_documents_up_to(APPLY_DOCUMENTS_MAX, &budget, &text, None, "install.yaml").unwrap();

    let cluster = MemoryBackend::new();
    cluster.apply(ApplyRequest::many(resources.clone())).await.unwrap();
    let mut backup = Vec::new();
    cluster.snapshot(&mut backup).await.unwrap();

    let folder = tempfile::tempdir().unwrap();
    let config = FolderConfig {
        path: folder.path().join("resources"),
    };
    let restored = FolderBackend::open(&config).unwrap();
    restored.restore(&mut backup.as_slice()).await.unwrap();
    drop(restored);
    let reopened = FolderBackend::open(&config).unwrap();
    let found = reopened.list(ListRequest::of(KindFilter::ANY)).await.unwrap();
    assert_eq!(found.items.len(), manifests.len());
    for resource in resources {
        let read = reopened
            .get(&resource.reference, ReadOptions::LINEARIZABLE)
            .await
            .unwrap();
        assert!(read.resource.same_content(&resource), "{}", resource.reference);
        // The printed output can be applied again.
        let printed = read.resource.render(ResourceFormat::Yaml).unwrap();
        assert!(
            Resource::parse(printed, ResourceFormat::Yaml)
                .unwrap()
                .same_content(&resource)
        );
    }
}
