//! The life of units.

use std::fs;

use futures::StreamExt as _;
use revoada_bridges::systemd::document::from_unit_file;
use revoada_core::error::ErrorKind;
use revoada_store::{ApplyAction, KindFilter, ReadOptions, StoreBackend as _, WatchRequest};

use crate::support::{Host, PATIENCE, address, apply, get, service, until};

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_service_starts_restarts_when_it_changes_or_crashes_and_stops_when_it_is_deleted() {
    let Some(host) = Host::boot("a_service_starts_restarts_when_it_changes_or_crashes_and_stops_when_it_is_deleted")
    else {
        return;
    };
    let backend = host.backend().await;
    let restarts = "Restart=always\nRestartSec=10ms\n";
    let created = apply(&backend, service("web", "/bin/sleep 1000", restarts))
        .await
        .unwrap();
    assert_eq!(created.action, ApplyAction::Created);
    let is_running = |content: &serde_json::Value| {
        content["status"]["subState"] == "running" && content["status"]["lastJob"] == "done"
    };
    let first = until(&backend, "Service", "web", is_running).await;
    let pid = |got: &revoada_store::StoredResource| got.resource.content["status"]["mainPid"].as_u64().unwrap();

    let again = apply(&backend, service("web", "/bin/sleep 1000", restarts))
        .await
        .unwrap();
    assert_eq!((again.action, again.revision), (ApplyAction::Unchanged, first.revision));
    let changed = apply(&backend, service("web", "/bin/sleep 2000", restarts))
        .await
        .unwrap();
    assert_eq!(changed.action, ApplyAction::Updated);
    let second = until(&backend, "Service", "web", |content| {
        is_running(content) && content["status"]["mainPid"] != pid(&first)
    })
    .await;

    host.call(&["KillUnit", "ssi", "web.service", "main", "9"]);
    until(&backend, "Service", "web", |content| {
        is_running(content) && content["status"]["restarts"] == 1 && content["status"]["mainPid"] != pid(&second)
    })
    .await;

    backend.delete(&address("Service", "web"), None).await.unwrap();
    let gone = backend.get(&address("Service", "web"), ReadOptions::LINEARIZABLE).await;
    assert_eq!(gone.unwrap_err().kind(), ErrorKind::NotFound);
    assert!(!host.units().join("web.service").exists());
    assert!(host.log().contains("Stopped web.service"), "{}", host.log());
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn an_instance_is_accepted_beside_its_template() {
    let Some(host) = Host::boot("an_instance_is_accepted_beside_its_template") else {
        return;
    };
    let backend = host.backend().await;
    let text = "[Service]\nExecStart=/bin/sleep 1000\n[Install]\nWantedBy=default.target\n";
    for name in ["echo@", "echo@one"] {
        let unit = from_unit_file(&format!("{name}.service"), text).unwrap();
        let applied = apply(&backend, unit).await.unwrap();
        assert_eq!(applied.action, ApplyAction::Created, "{name}");
    }
    until(&backend, "Service", "echo@one", |content| {
        content["status"]["subState"] == "running"
    })
    .await;
    backend.delete(&address("Service", "echo@one"), None).await.unwrap();
    assert!(host.units().join("echo@.service").exists());
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_unit_that_somebody_else_wrote_is_shown_and_never_touched() {
    let Some(host) = Host::boot("a_unit_that_somebody_else_wrote_is_shown_and_never_touched") else {
        return;
    };
    let backend = host.backend().await;
    let theirs = get(&backend, "Service", "dbus").await.resource.content;
    assert_eq!(
        (theirs.get("spec"), &theirs["status"]["subState"]),
        (None, &"running".into())
    );
    // In a folder of the system, in the very folder of this bridge, and one that is not loaded.
    fs::write(host.units().join("mine.service"), "[Service]\nExecStart=/bin/true\n").unwrap();
    fs::write(host.path("units/vendor.service"), "[Service]\nExecStart=/bin/true\n").unwrap();
    for name in ["dbus", "mine", "vendor"] {
        let refused = apply(&backend, service(name, "/bin/false", "")).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Denied, "{name}: {refused}");
    }
    let refused = backend.delete(&address("Service", "dbus"), None).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Denied);
    assert!(!host.units().join("dbus.service").exists() && !host.units().join("vendor.service").exists());
}

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_unit_that_somebody_else_starts_appears_and_one_that_is_forgotten_goes() {
    let Some(host) = Host::boot("a_unit_that_somebody_else_starts_appears_and_one_that_is_forgotten_goes") else {
        return;
    };
    fs::write(
        host.units().join("theirs.service"),
        "[Service]\nExecStart=/bin/sleep 1000\n",
    )
    .unwrap();
    let backend = host.backend().await;
    host.call(&["StartUnit", "ss", "theirs.service", "replace"]);
    let is_running = |content: &serde_json::Value| content["status"]["mainPid"].is_number();
    until(&backend, "Service", "theirs", is_running).await;
    let mut watch = backend
        .watch(WatchRequest::of(KindFilter::of("systemd.revoada.dev", "Service")))
        .await
        .unwrap();
    host.call(&["StopUnit", "ss", "theirs.service", "replace"]);
    let gone = async { while watch.next().await.unwrap().unwrap().name() != "deleted" {} };
    tokio::time::timeout(PATIENCE, gone)
        .await
        .expect("systemd forgets what does not run");
}
