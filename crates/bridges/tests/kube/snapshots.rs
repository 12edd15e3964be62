//! Snapshots between an API server and revoada's own stores.

use revoada_core::resource::Resource;
use revoada_store::{
    ApplyRequest, FolderBackend, FolderConfig, KindFilter, ListRequest, MemoryBackend, ReadOptions, StoreBackend,
};

use crate::conformance::SETTINGS;
use crate::support::{Kubernetes, apply, config, yaml};

/// Returns the resources of a small cluster, sorted by address, in which order they could not be applied.
fn cluster() -> Vec<Resource> {
    [
        SETTINGS,
        "apiVersion: v1\nkind: Namespace\nmetadata: {name: web, labels: {team: a}}\n",
        "apiVersion: example.org/v1\nkind: Setting\nmetadata: {name: a, namespace: web}\nvalue: x\nsize: 5\n",
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: site, namespace: web}\ndata: {value: \"12:30\", empty: \"\"}\n",
        "apiVersion: v1\nkind: Secret\nmetadata: {name: key, namespace: web}\ndata: {key: aHVudGVyMg==}\n",
        "apiVersion: v1\nkind: Service\nmetadata: {name: site, namespace: web, annotations: {a/b: c}}\nspec:\n  selector: {app: site}\n  ports:\n  - {name: http, port: 80, targetPort: 8080}\n  - {name: https, port: 443}\n",
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: site, namespace: web, labels: {app: site}}\nspec:\n  replicas: 2\n  selector: {matchLabels: {app: site}}\n\
        \x20 template:\n    metadata: {labels: {app: site}}\n    spec:\n      containers:\n\
        \x20     - name: web\n        image: a:1\n        args: [--port, \"8080\"]\n        env: [{name: A, value: \"1\"}, {name: B, valueFrom: {secretKeyRef: {name: key, key: key}}}]\n\
        \x20       ports: [{containerPort: 8080}]\n        resources: {limits: {memory: 64Mi}}\n        volumeMounts: [{name: site, mountPath: /site}]\n\
        \x20     volumes: [{name: site, configMap: {name: site}}]\n",
        "apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nmetadata: {name: reader, namespace: web}\nrules:\n- {apiGroups: [\"\"], resources: [configmaps], verbs: [get, list]}\n",
    ]
    .map(yaml)
    .into()
}

#[tokio::test]
async fn a_snapshot_goes_into_kubernetes_and_back_with_the_same_content() {
    let Some(mut server) = Kubernetes::start("a_snapshot_goes_into_kubernetes_and_back_with_the_same_content").await
    else {
        return;
    };
    let there = tempfile::tempdir().unwrap();
    let folder = FolderBackend::open(&FolderConfig {
        path: there.path().to_owned(),
    })
    .unwrap();
    folder.apply(ApplyRequest::many(cluster())).await.unwrap();
    let mut file = Vec::new();
    folder.snapshot(&mut file).await.unwrap();

    let backend = server.backend().await;
    let extra = apply(&backend, config("extra", "1")).await.unwrap();
    server.kubectl(&["create", "configmap", "theirs"]).unwrap();
    let restored = backend.restore(&mut file.as_slice()).await.unwrap();
    assert_eq!(restored.entries, cluster().len() as u64);
    assert!(restored.revision > extra.revision);
    // Applied resources that are not in the snapshot were deleted; those of others stayed.
    assert!(server.kubectl(&["get", "configmap", "extra"]).is_err());
    assert!(server.kubectl(&["get", "configmap", "theirs"]).is_ok());
    assert_eq!(
        server
            .kubectl(&["-n", "web", "get", "deploy", "site", "-o", "jsonpath={.spec.replicas}"])
            .unwrap(),
        "2"
    );

    // Restored by another process, which does not know these kinds yet, after a restart of the server.
    drop(backend);
    server.kill();
    server.run();
    server.serving().await;
    let backend = server.backend().await;
    let mut back = Vec::new();
    let written = backend.snapshot(&mut back).await.unwrap();
    assert_eq!(written.entries, cluster().len() as u64);
    let memory = MemoryBackend::new();
    memory.restore(&mut back.as_slice()).await.unwrap();
    for applied in cluster() {
        let got = memory.get(&applied.reference, ReadOptions::LINEARIZABLE).await.unwrap();
        assert!(
            got.resource.same_content(&applied),
            "{:#} became {:#}",
            applied.content,
            got.resource.content
        );
    }
    assert_eq!(
        memory.list(ListRequest::of(KindFilter::ANY)).await.unwrap().items.len(),
        cluster().len()
    );

    // A second restore changes nothing.
    let before = server.kubectl(&[
        "-n",
        "web",
        "get",
        "deploy",
        "site",
        "-o",
        "jsonpath={.metadata.resourceVersion}",
    ]);
    backend.restore(&mut back.as_slice()).await.unwrap();
    let after = server.kubectl(&[
        "-n",
        "web",
        "get",
        "deploy",
        "site",
        "-o",
        "jsonpath={.metadata.resourceVersion}",
    ]);
    assert_eq!(before, after);

    edits_with_kubectl_are_restored(&server).await;
    let backend = server.backend().await;

    // A namespace or a definition would take the resources of others with it.
    let mut empty = Vec::new();
    MemoryBackend::new().snapshot(&mut empty).await.unwrap();
    backend.restore(&mut empty.as_slice()).await.unwrap();
    assert!(server.kubectl(&["-n", "web", "get", "deploy", "site"]).is_err());
    assert!(server.kubectl(&["get", "crd", "settings.example.org"]).is_ok());
    let phase = server.kubectl(&["get", "namespace", "web", "-o", "jsonpath={.status.phase}"]);
    assert_eq!(phase.unwrap(), "Active");
}

/// Each of these commands takes a field from revoada, and a Deployment without its image is invalid.
async fn edits_with_kubectl_are_restored(server: &Kubernetes) {
    let kubectl = |line: &str| {
        let words: Vec<&str> = ["-n", "web"].into_iter().chain(line.split(' ')).collect();
        server.kubectl(&words).unwrap()
    };
    kubectl("set image deploy/site web=a:2");
    kubectl("scale deploy/site --replicas=3");
    kubectl("label deploy/site --overwrite app=shop");
    kubectl("annotate service/site --overwrite a/b=d");
    kubectl(r#"patch secret/key -p {"stringData":{"key":"new","added":"one"}}"#);
    kubectl("label deploy/site --field-manager=controller of=others");
    // Each new backend lists the objects, so that its mirror has the changes.
    let mut file = Vec::new();
    server.backend().await.snapshot(&mut file).await.unwrap();
    kubectl("delete deploy/site service/site secret/key");
    server.backend().await.restore(&mut file.as_slice()).await.unwrap();
    assert_eq!(
        kubectl("get deploy/site -o jsonpath={..image},{.spec.replicas},{.metadata.labels.app},{.metadata.labels.of}"),
        "a:2,3,shop,"
    );
    assert_eq!(
        kubectl("get service/site -o jsonpath={.metadata.annotations}"),
        r#"{"a/b":"d"}"#
    );
    assert_eq!(kubectl("get secret/key -o jsonpath={.data.key}"), "bmV3");

    // A restore over a later edit. The user's files then take their own fields back, and leave the added one.
    kubectl(r#"patch secret/key -p {"stringData":{"added":"two"}}"#);
    let backend = server.backend().await;
    backend.restore(&mut file.as_slice()).await.unwrap();
    backend.apply(ApplyRequest::many(cluster())).await.unwrap();
    assert_eq!(
        kubectl("get secret/key -o jsonpath={.data.key},{.data.added}"),
        "aHVudGVyMg==,b25l"
    );
    assert_eq!(
        kubectl("get deploy/site -o jsonpath={..image},{.spec.replicas}"),
        "a:1,2"
    );

    // An older snapshot leaves a field that a later edit added, so the next snapshot has to include it.
    kubectl(r#"patch secret/key -p {"stringData":{"later":"one"}}"#);
    for _ in 0..2 {
        let mut newer = Vec::new();
        server.backend().await.snapshot(&mut newer).await.unwrap();
        kubectl("delete secret/key");
        let backend = server.backend().await;
        backend.restore(&mut newer.as_slice()).await.unwrap();
        backend.restore(&mut file.as_slice()).await.unwrap();
        assert_eq!(kubectl("get secret/key -o jsonpath={.data.later}"), "b25l");
    }
}
