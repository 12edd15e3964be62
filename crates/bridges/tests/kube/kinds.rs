//! Resources of any kind that the server has, in all common notations.

use revoada_core::error::ErrorKind;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};
use revoada_store::{
    ApplyAction, ApplyRequest, KindFilter, ListRequest, ReadOptions, StoreBackend, StoreError, WatchEvent, WatchRequest,
};
use test_machines::until;

use crate::conformance::SETTINGS;
use crate::support::{Kubernetes, PATIENCE, apply, at, config, next, yaml};

fn reference(group: &str, kind: &str, namespace: &str, name: &str) -> ResourceRef {
    let [group, kind, namespace, name] = [group, kind, namespace, name].map(str::to_owned);
    ResourceRef {
        group,
        kind,
        namespace,
        name,
    }
}

#[tokio::test]
async fn any_kind_is_written_and_read() {
    let Some(server) = Kubernetes::start("any_kind_is_written_and_read").await else {
        return;
    };
    let backend = server.backend().await;

    // A definition and an object of that kind in one apply.
    let both = vec![
        yaml(SETTINGS),
        yaml("apiVersion: example.org/v1\nkind: Setting\nmetadata: {name: a}\nvalue: x\n"),
    ];
    let applied = backend.apply(ApplyRequest::many(both)).await.unwrap();
    let placed = &applied[1].reference;
    assert_eq!(
        *placed,
        reference("example.org", "Setting", "default", "a"),
        "where kubectl would put it"
    );
    assert_eq!(
        server
            .kubectl(&["get", "setting", "a", "-o", "jsonpath={.value} {.size}"])
            .unwrap(),
        "x 3"
    );

    // With the address as applied, and with the real one.
    for namespace in ["", "default"] {
        let got = backend
            .get(
                &reference("example.org", "Setting", namespace, "a"),
                ReadOptions::LINEARIZABLE,
            )
            .await;
        assert_eq!(got.unwrap().resource.content["size"].to_string(), "3");
    }

    // A cluster-scoped kind ignores a namespace from outside of the document.
    let role = yaml(
        "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {name: 'team:reader'}\nrules: []\n",
    );
    let role = role.with_default_namespace("web").unwrap();
    let applied = apply(&backend, role.clone()).await.unwrap();
    assert_eq!(
        (&*applied.reference.namespace, applied.action),
        ("", ApplyAction::Created)
    );
    assert_eq!(apply(&backend, role).await.unwrap().action, ApplyAction::Unchanged);
    assert!(
        backend
            .delete(
                &reference("rbac.authorization.k8s.io", "ClusterRole", "", "team:reader"),
                None
            )
            .await
            .is_ok()
    );

    // By kind alone, in any group.
    let named = backend
        .list(ListRequest::of(KindFilter::named("Setting")))
        .await
        .unwrap();
    assert_eq!(named.items.len(), 1);

    // The output of a read can be applied again. The first time, revoada becomes the owner of the defaults.
    for expected in [ApplyAction::Updated, ApplyAction::Unchanged] {
        let got = backend.get(placed, ReadOptions::LINEARIZABLE).await.unwrap();
        assert_eq!(apply(&backend, got.resource).await.unwrap().action, expected);
    }

    let unknown = reference("", "Nothing", "default", "a");
    let refused = backend.get(&unknown, ReadOptions::LINEARIZABLE).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid);
    assert_eq!(
        refused.to_string(),
        "the API server has no kind Nothing in the core group"
    );
    let question = reference("authentication.k8s.io", "TokenReview", "", "a");
    let refused = backend.get(&question, ReadOptions::LINEARIZABLE).await.unwrap_err();
    assert!(refused.to_string().contains("of the kind TokenReview"), "{refused}");

    // Deleting the definition deletes all objects of the kind.
    let mut watch = backend
        .watch(WatchRequest::of(KindFilter::named("Setting")))
        .await
        .unwrap();
    assert_eq!(next(&mut watch).await.name(), "added");
    assert_eq!(next(&mut watch).await.name(), "bookmark");
    let definition = &yaml(SETTINGS).reference;
    backend.delete(definition, None).await.unwrap();
    assert!(matches!(next(&mut watch).await, WatchEvent::Deleted { .. }));
    until("the kind is gone", PATIENCE, async || {
        let refused = backend.get(placed, ReadOptions::LINEARIZABLE).await.err()?;
        (refused.kind() == ErrorKind::Invalid).then_some(())
    })
    .await;
}

#[tokio::test]
async fn what_the_server_refuses_is_refused_with_its_words() {
    let Some(server) = Kubernetes::start("what_the_server_refuses_is_refused_with_its_words").await else {
        return;
    };
    let backend = server.backend().await;
    let service = |name: &str, more: &str| {
        yaml(&format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{ports: [{{port: 80}}]{more}}}\n"
        ))
    };
    for (resource, words) in [
        (service("UPPER", ""), "metadata.name"),
        (service("a", ", prots: []"), "prots"),
        (
            yaml("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, namespace: nowhere}\n"),
            "namespaces \"nowhere\" not found",
        ),
        (
            yaml("apiVersion: apps/v1beta1\nkind: Deployment\nmetadata: {name: a}\n"),
            "the API server supports Deployment in v1",
        ),
    ] {
        for dry_run in [false, true] {
            let request = ApplyRequest {
                dry_run,
                ..ApplyRequest::one(resource.clone())
            };
            let refused = backend.apply(request).await.unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
            assert!(refused.to_string().contains(words), "{refused}");
        }
    }

    // A finalizer delays the deletion, and the error names it. The object is gone when the finalizer is removed.
    let held = yaml(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: held, namespace: default, finalizers: [example.org/held]}\n",
    );
    apply(&backend, held.clone()).await.unwrap();
    let (deleted, ()) = tokio::join!(backend.delete(&held.reference, None), async {
        until("it is marked", PATIENCE, async || {
            let got = backend.get(&held.reference, ReadOptions::LINEARIZABLE).await.unwrap();
            got.resource.content["metadata"].get("deletionTimestamp").map(|_| ())
        })
        .await;
        let free = r#"{"metadata":{"finalizers":null}}"#;
        server
            .kubectl(&["patch", "configmap", "held", "--type=merge", "-p", free])
            .unwrap();
    });
    deleted.unwrap();
    apply(&backend, held.clone()).await.unwrap();
    let refused = backend.delete(&held.reference, None).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::OutcomeUnknown);
    assert!(
        refused.to_string().contains("still waiting for: example.org/held"),
        "{refused}"
    );
}

#[tokio::test]
async fn a_write_says_what_it_did_beside_other_writers() {
    let Some(server) = Kubernetes::start("a_write_says_what_it_did_beside_other_writers").await else {
        return;
    };
    let backend = server.backend().await;
    // Existing objects get a revision when they are first read; afterwards the server is ahead again.
    backend
        .list(ListRequest::of(KindFilter::of("", "ConfigMap")))
        .await
        .unwrap();
    for name in ["b", "c"] {
        server.kubectl(&["create", "namespace", name]).unwrap();
    }
    let created = apply(&backend, config("a", "1")).await.unwrap();
    let version = || server.kubectl(&["get", "configmap", "a", "-o", "jsonpath={.metadata.resourceVersion}"]);
    assert_eq!(
        version().unwrap(),
        created.revision.to_string(),
        "the revision is the server's own"
    );
    let later = server.backend().await;
    let there = later.get(&created.reference, ReadOptions::LINEARIZABLE).await.unwrap();
    assert_eq!(there.revision, created.revision, "and the same for who looks later");

    // Fields of others stay, and revoada's own are restored.
    server
        .kubectl(&[
            "patch",
            "configmap",
            "a",
            "-p",
            r#"{"data":{"value":"theirs","more":"x"}}"#,
        ])
        .unwrap();
    let dry = backend
        .apply(ApplyRequest::one(config("a", "1")).dry_run())
        .await
        .unwrap();
    assert_eq!(dry[0].action, ApplyAction::Updated);
    let taken = apply(&backend, config("a", "1")).await.unwrap();
    assert_eq!(taken.action, ApplyAction::Updated);
    let got = backend.get(&taken.reference, ReadOptions::LINEARIZABLE).await.unwrap();
    assert_eq!(
        at(&got.resource.content, "/data").to_string(),
        r#"{"more":"x","value":"1"}"#
    );

    // The mirror may be behind; the server compares.
    let expected = ApplyRequest::one(config("a", "2")).if_revision(got.revision);
    server
        .kubectl(&["patch", "configmap", "a", "-p", r#"{"data":{"more":"y"}}"#])
        .unwrap();
    match backend.apply(expected).await {
        Err(StoreError::Conflict(conflict)) => assert!(conflict.actual > Some(conflict.expected), "{conflict}"),
        other => panic!("{other:?}"),
    }
    server.kubectl(&["create", "configmap", "theirs"]).unwrap();
    let expected = ApplyRequest::one(config("theirs", "2")).if_revision(0);
    assert_eq!(
        backend.apply(expected).await.unwrap_err().kind(),
        ErrorKind::AlreadyExists
    );
    let got = backend
        .get(&config("a", "").reference, ReadOptions::LINEARIZABLE)
        .await
        .unwrap();
    server.kubectl(&["delete", "configmap", "a"]).unwrap();
    let expected = ApplyRequest::one(config("a", "2")).if_revision(got.revision);
    match backend.apply(expected).await {
        Err(StoreError::Conflict(conflict)) => assert_eq!(conflict.actual, None),
        other => panic!("{other:?}"),
    }
    assert!(
        server.kubectl(&["get", "configmap", "a"]).is_err(),
        "what was deleted is not created again"
    );

    // `stringData` of a Secret is stored as `data`, and returned in that form.
    let secret =
        yaml("apiVersion: v1\nkind: Secret\nmetadata: {name: s, namespace: default}\nstringData: {key: hunter2}\n");
    apply(&backend, secret.clone()).await.unwrap();
    let mut file = Vec::new();
    backend.snapshot(&mut file).await.unwrap();
    let memory = revoada_store::MemoryBackend::new();
    memory.restore(&mut file.as_slice()).await.unwrap();
    let kept: Resource = memory
        .get(&secret.reference, ReadOptions::LINEARIZABLE)
        .await
        .unwrap()
        .resource;
    assert_eq!(
        (kept.format, at(&kept.content, "/data/key").as_str()),
        (ResourceFormat::Json, Some("aHVudGVyMg=="))
    );
}
