//! Credentials and permissions, and their changes while the backend runs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use revoada_bridges::kube::{KubeApiServerBackend, KubeConfig, OpenKubeError};
use revoada_core::error::ErrorKind;
use revoada_store::{KindFilter, ListRequest, ReadOptions, StoreBackend};
use test_machines::until;

use crate::support::{Kubernetes, PATIENCE, apply, config};

#[tokio::test]
async fn rights_are_the_servers_to_give() {
    let Some(server) = Kubernetes::start("rights_are_the_servers_to_give").await else {
        return;
    };
    apply(&server.backend().await, config("a", "1")).await.unwrap();
    let viewer = KubeApiServerBackend::open(server.config("viewers-token"))
        .await
        .unwrap();
    let reference = config("a", "").reference;
    let refused = viewer.get(&reference, ReadOptions::LINEARIZABLE).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Denied);
    assert!(
        refused.to_string().contains("cannot list resource \"configmaps\""),
        "{refused}"
    );

    server
        .kubectl(&[
            "create",
            "clusterrole",
            "reader",
            "--verb=list,watch",
            "--resource=configmaps",
        ])
        .unwrap();
    server
        .kubectl(&[
            "create",
            "clusterrolebinding",
            "reader",
            "--clusterrole=reader",
            "--user=viewer",
        ])
        .unwrap();
    let got = until("it may be read", PATIENCE, async || {
        viewer.get(&reference, ReadOptions::LINEARIZABLE).await.ok()
    })
    .await;
    assert_eq!(got.resource.content["data"]["value"], "1");
    let refused = apply(&viewer, config("a", "2")).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Denied);
    assert!(!refused.to_string().contains("viewers-token"), "{refused}");
    let refused = viewer.delete(&reference, None).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Denied);

    // A list of everything has the readable kinds, and the health checks name the others.
    let all = viewer.list(ListRequest::of(KindFilter::ANY)).await.unwrap();
    assert!(all.items.iter().all(|got| got.resource.reference.kind == "ConfigMap") && !all.items.is_empty());
    let health = viewer.health().await;
    assert!(health.is_healthy(), "{health:?}");
    let rights = health.checks.iter().find(|check| check.name == "rights").unwrap();
    assert!(rights.detail.contains("Secret"), "{rights:?}");

    // Objects that may not be read any more are not returned from the mirror.
    server.kubectl(&["delete", "clusterrolebinding", "reader"]).unwrap();
    until("it may not be read any more", PATIENCE, async || {
        let refused = viewer.get(&reference, ReadOptions::STALE).await.err()?;
        (refused.kind() == ErrorKind::Denied).then_some(())
    })
    .await;
    // A list of everything has the remaining kinds, and a snapshot of them succeeds.
    let all = viewer.list(ListRequest::of(KindFilter::ANY)).await.unwrap();
    assert!(all.items.is_empty(), "{all:?}");
    assert_eq!(viewer.snapshot(&mut Vec::new()).await.unwrap().entries, 0);
    let health = viewer.health().await;
    let rights = health.checks.iter().find(|check| check.name == "rights").unwrap();
    assert!(health.is_healthy() && rights.detail.contains("ConfigMap"), "{health:?}");
}

#[tokio::test]
async fn a_token_that_is_over_is_replaced_while_the_backend_runs() {
    let Some(mut server) = Kubernetes::start("a_token_that_is_over_is_replaced_while_the_backend_runs").await else {
        return;
    };
    let given = server.config("secret-token");
    let file = given.bearer_token_file.clone().unwrap();

    // A plugin that prints the contents of a file, in the second of two contexts.
    let plugin = server.folder.path().join("plugin.sh");
    let plugins_token = server.folder.path().join("plugins-token");
    fs::write(&plugins_token, "secret-token").unwrap();
    let says = r#"{"apiVersion":"client.authentication.k8s.io/v1","kind":"ExecCredential","status":{"token":"%s"}}"#;
    fs::write(
        &plugin,
        format!("#!/bin/sh\nprintf '{says}' \"$(cat {})\"\n", plugins_token.display()),
    )
    .unwrap();
    fs::set_permissions(&plugin, fs::Permissions::from_mode(0o755)).unwrap();
    let kubeconfig = server.folder.path().join("kubeconfig");
    let text = format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: nowhere\n\
         clusters:\n- {{name: here, cluster: {{server: '{}', certificate-authority: {}}}}}\n- {{name: nowhere, cluster: {{server: 'https://127.0.0.1:1'}}}}\n\
         users:\n- name: plugin\n  user: {{exec: {{apiVersion: client.authentication.k8s.io/v1, command: {}, interactiveMode: Never}}}}\n\
         contexts:\n- {{name: nowhere, context: {{cluster: nowhere, user: plugin}}}}\n- {{name: here, context: {{cluster: here, user: plugin, namespace: kube-public}}}}\n",
        server.url(),
        server.path("server.crt"),
        plugin.display()
    );
    fs::write(&kubeconfig, text).unwrap();
    let by_plugin = KubeConfig {
        kubeconfig: Some(kubeconfig),
        context: Some("here".to_owned()),
        patient: false,
        ..KubeConfig::default()
    };

    let too_new = KubeConfig {
        api_version: Some("1.99".to_owned()),
        ..given.clone()
    };
    match KubeApiServerBackend::open(too_new).await.err().unwrap() {
        OpenKubeError::TooOld { found, needed } => assert!(found.starts_with("1.") && needed == "1.99"),
        other => panic!("{other}"),
    }

    let by_file = KubeApiServerBackend::open(given).await.unwrap();
    let by_plugin = KubeApiServerBackend::open(by_plugin).await.unwrap();
    for backend in [&by_file, &by_plugin] {
        apply(backend, config("a", "1")).await.unwrap();
    }
    let mut unplaced = config("b", "1");
    unplaced.content["metadata"]
        .as_object_mut()
        .unwrap()
        .remove("namespace");
    unplaced.reference.namespace.clear();
    let placed = apply(&by_plugin, unplaced).await.unwrap().reference;
    assert_eq!(placed.namespace, "kube-public", "the namespace of the context");

    server.kill();
    server.tokens(&[("other-token", "admin", "system:masters")]);
    server.run();
    for backend in [&by_file, &by_plugin] {
        let refused = until("the token is refused", PATIENCE, async || {
            let refused = apply(backend, config("a", "2")).await.err()?;
            let told = backend.health().await;
            let is_told = told
                .checks
                .iter()
                .any(|check| !check.ok && check.detail.contains("Unauthorized"));
            (refused.kind() == ErrorKind::Unauthenticated || is_told).then_some(refused)
        })
        .await;
        assert!(!format!("{refused:?}").contains("secret-token"), "{refused:?}");
    }
    fs::write(&file, "other-token\n").unwrap();
    fs::write(&plugins_token, "other-token").unwrap();
    for backend in [&by_file, &by_plugin] {
        until("the new token is shown", PATIENCE, async || {
            apply(backend, config("a", "3")).await.ok()
        })
        .await;
        until("it is well again", PATIENCE, async || {
            backend.health().await.is_healthy().then_some(())
        })
        .await;
    }
}
