//! Failures of a single kind, and of the server's etcd.

use revoada_core::error::ErrorKind;
use revoada_core::resource::Resource;
use revoada_store::{ApplyAction, KindFilter, ListRequest, ReadOptions, StoreBackend, WatchRequest};
use test_machines::until;

use crate::support::{Kubernetes, PATIENCE, apply, at, config, next, yaml};

/// Returns the definition of the kind Gauge: its versions, each with true if it is served; the last one is stored.
fn gauges(versions: &[(&str, bool)]) -> String {
    let stored = versions.len() - 1;
    let versions = versions.iter().enumerate().map(|(place, (name, served))| {
        format!(
            "  - {{name: {name}, served: {served}, storage: {}, schema: {{openAPIV3Schema: {{type: object, properties: {{value: {{type: string}}}}}}}}}}\n",
            place == stored
        )
    });
    let versions: String = versions.collect();
    format!(
        "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {{name: gauges.example.org}}\nspec:\n\
         \x20 group: example.org\n  scope: Namespaced\n  names: {{plural: gauges, singular: gauge, kind: Gauge}}\n  versions:\n{versions}"
    )
}

fn define(server: &Kubernetes, versions: &[(&str, bool)]) {
    server.kubectl_with(&["apply", "-f", "-"], &gauges(versions)).unwrap();
    server
        .kubectl(&["wait", "--for=condition=established", "crd/gauges.example.org"])
        .unwrap();
}

fn gauge(version: &str, value: &str) -> Resource {
    yaml(&format!(
        "apiVersion: example.org/{version}\nkind: Gauge\nmetadata: {{name: a, namespace: default}}\nvalue: {value}\n"
    ))
}

#[tokio::test]
async fn a_kind_that_moves_to_another_version_is_followed_there() {
    let Some(server) = Kubernetes::start("a_kind_that_moves_to_another_version_is_followed_there").await else {
        return;
    };
    define(&server, &[("v1alpha1", true)]);
    let backend = server.backend().await;
    apply(&backend, gauge("v1alpha1", "x")).await.unwrap();
    apply(&backend, config("a", "1")).await.unwrap();

    define(&server, &[("v1alpha1", true), ("v1", true)]);
    until("the new version can be written", PATIENCE, async || {
        apply(&backend, gauge("v1", "w")).await.ok()
    })
    .await;
    define(&server, &[("v1alpha1", false), ("v1", true)]);
    until("it is read in the version that is left", PATIENCE, async || {
        let others = backend.get(&config("a", "").reference, ReadOptions::LINEARIZABLE).await;
        others.expect("other kinds are read all the time");
        let got = backend.get(&gauge("v1", "").reference, ReadOptions::LINEARIZABLE).await;
        (got.ok()?.resource.content["apiVersion"] == "example.org/v1").then_some(())
    })
    .await;
    assert_eq!(
        apply(&backend, gauge("v1", "z")).await.unwrap().action,
        ApplyAction::Updated
    );
    let health = backend.health().await;
    assert!(health.is_healthy(), "{health:?}");
}

#[tokio::test]
async fn one_kind_in_trouble_is_the_trouble_of_those_who_ask_for_it() {
    let Some(server) = Kubernetes::start("one_kind_in_trouble_is_the_trouble_of_those_who_ask_for_it").await else {
        return;
    };
    // It is read in the version that is not stored.
    define(&server, &[("v2", true), ("v1", true)]);
    let backend = server.backend().await;
    apply(&backend, gauge("v1", "x")).await.unwrap();
    apply(&backend, config("a", "1")).await.unwrap();
    let convert = |conversion: &str| {
        let patch = format!("{{\"spec\":{{\"conversion\":{conversion}}}}}");
        server
            .kubectl(&["patch", "crd", "gauges.example.org", "--type=merge", "-p", &patch])
            .unwrap();
    };
    convert(
        r#"{"strategy":"Webhook","webhook":{"clientConfig":{"url":"https://127.0.0.1:1/convert"},"conversionReviewVersions":["v1"]}}"#,
    );
    let (gauge, config) = (gauge("v1", "").reference, config("a", "").reference);
    until("who asks for it is told", PATIENCE, async || {
        let others = backend.get(&config, ReadOptions::LINEARIZABLE).await;
        others.expect("other kinds are read all the time");
        assert!(
            backend.get(&gauge, ReadOptions::STALE).await.is_ok(),
            "what is at hand is served"
        );
        let refused = backend.get(&gauge, ReadOptions::LINEARIZABLE).await.err()?;
        (refused.kind() == ErrorKind::Unavailable).then_some(())
    })
    .await;
    let health = backend.health().await;
    let trouble = health.checks.iter().find(|check| !check.ok).unwrap();
    assert!(trouble.detail.contains("Gauge"), "{trouble:?}");

    // Everything can be listed and backed up, also by a node that has never read the kind.
    let all = backend.list(ListRequest::of(KindFilter::ANY)).await.unwrap();
    assert!(all.items.iter().any(|got| got.resource.reference == config));
    assert_eq!(
        backend.snapshot(&mut Vec::new()).await.unwrap().entries,
        2,
        "as it was last heard"
    );
    let other = server.backend().await;
    assert_eq!(other.snapshot(&mut Vec::new()).await.unwrap().entries, 1);
    let health = other.health().await;
    assert!(format!("{health:?}").contains("Gauge cannot be searched"), "{health:?}");

    convert(r#"{"strategy":"None","webhook":null}"#);
    until("it is read again", PATIENCE, async || {
        backend.get(&gauge, ReadOptions::LINEARIZABLE).await.ok()
    })
    .await;
    for backend in [&backend, &other] {
        let health = backend.health().await;
        assert!(health.is_healthy(), "{health:?}");
    }
}

#[tokio::test]
async fn an_etcd_that_is_killed_under_its_server_costs_no_event() {
    let Some(mut server) = Kubernetes::start("an_etcd_that_is_killed_under_its_server_costs_no_event").await else {
        return;
    };
    let backend = server.backend().await;
    let first = apply(&backend, config("a", "1")).await.unwrap();
    let request = WatchRequest::of(KindFilter::of("", "ConfigMap")).after(first.revision);
    let mut watch = backend.watch(request).await.unwrap();
    server.kill_etcd();
    until("readers are told that nothing is heard", PATIENCE, async || {
        let stale = backend.get(&first.reference, ReadOptions::STALE).await;
        assert!(stale.is_ok(), "what is at hand is still served");
        backend.get(&first.reference, ReadOptions::LINEARIZABLE).await.err()
    })
    .await;
    server.run_etcd();
    for (name, value) in [("a", "2"), ("b", "1")] {
        until("writes are confirmed again", PATIENCE, async || {
            apply(&backend, config(name, value)).await.ok()
        })
        .await;
    }
    for (name, value) in [("a", "2"), ("b", "1")] {
        let event = next(&mut watch).await;
        let resource = &event.object().unwrap().resource;
        let told = (&*resource.reference.name, at(&resource.content, "/data/value").as_str());
        assert_eq!(told, (name, Some(value)));
    }
}

#[tokio::test]
async fn an_etcd_that_was_restored_from_a_backup_is_read_anew() {
    let Some(mut server) = Kubernetes::start("an_etcd_that_was_restored_from_a_backup_is_read_anew").await else {
        return;
    };
    let backend = server.backend().await;
    for name in ["changed", "deleted"] {
        apply(&backend, config(name, "before")).await.unwrap();
    }
    server.with_files_of_etcd("etcd", "backup").await;
    until("writes are confirmed again", PATIENCE, async || {
        apply(&backend, config("changed", "after")).await.ok()
    })
    .await;
    backend.delete(&config("deleted", "").reference, None).await.unwrap();
    let mut newest = 0;
    // More changes than a server makes when it starts.
    for number in 0..300 {
        newest = apply(&backend, config("new", &number.to_string()))
            .await
            .unwrap()
            .revision;
    }
    let request = WatchRequest::of(KindFilter::of("", "ConfigMap")).after(newest);
    let mut watch = backend.watch(request).await.unwrap();

    server.with_files_of_etcd("backup", "etcd").await;
    let mut told = Vec::new();
    for _ in 0..4 {
        let event = next(&mut watch).await;
        assert!(event.revision() > newest, "{event:?} came after {newest}");
        told.push(format!(
            "{} {}",
            event.name(),
            event.object().unwrap().resource.reference.name
        ));
    }
    told.sort();
    // One of them is the object with the offset of the revisions.
    let expected = [
        "added deleted",
        "added revoada-revisions",
        "deleted new",
        "modified changed",
    ];
    assert_eq!(told, expected);
    let written = until("writes are confirmed again", PATIENCE, async || {
        apply(&backend, config("changed", "again")).await.ok()
    })
    .await;
    assert!(
        written.action == ApplyAction::Updated && written.revision > newest,
        "{written:?}"
    );
    let got = backend
        .get(&written.reference, ReadOptions::LINEARIZABLE)
        .await
        .unwrap();
    assert_eq!(
        (at(&got.resource.content, "/data/value").as_str(), got.revision),
        (Some("again"), written.revision)
    );
    let other = server.backend().await;
    let got = other.get(&written.reference, ReadOptions::LINEARIZABLE).await.unwrap();
    assert_eq!(got.revision, written.revision, "every node counts alike");
}
