//! Failures of containers, and their handling.

use std::time::Duration;

use revoada_bridges::containers::SupervisedSystemdBackend;
use revoada_core::declaration::ContainerRuntime;
use revoada_store::StoreBackend as _;
use serde_json::Value;
use test_machines::until;

use crate::support::{Backend, container, is_ready, on_a_machine, resources, sh};

fn state<'a>(status: &'a Value, kind: &str) -> &'a Value {
    &container(status, "a")["state"][kind]
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_container_that_is_killed_is_started_again() {
    on_a_machine(
        "troubles::a_container_that_is_killed_is_started_again",
        |world| async move {
            let backend = world.open().await;
            backend
            .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  containers:\n  - {name: a, image: 'localhost/bb:1', command: [sleep, '1000']}\n  - {name: b, image: 'localhost/bb:1', command: [sleep, '1000']}\n")
            .await;
            let before = backend.ready("p").await;
            sh("podman kill revoada_default_p_a").await;
            let is_again = |status: &Value| is_ready(status) && container(status, "a")["restartCount"] == 1;
            let after = backend.until("p", "running again", is_again).await;
            assert_eq!(container(&after, "a")["lastState"]["terminated"]["exitCode"], 137);
            assert_eq!(
                container(&after, "b")["containerID"],
                container(&before, "b")["containerID"]
            );

            // Without their network container all of them restart.
            sh("podman kill revoada_default_p").await;
            let is_new = |status: &Value| {
                is_ready(status)
                    && ["a", "b"]
                        .iter()
                        .all(|name| container(status, name)["containerID"] != container(&after, name)["containerID"])
            };
            let anew = backend.until("p", "running with a new network", is_new).await;
            assert_ne!(anew["startTime"], Value::Null);
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_container_that_ends_again_and_again_waits_longer() {
    on_a_machine(
        "troubles::a_container_that_ends_again_and_again_waits_longer",
        |world| async move {
            let backend = world.open().await;
            backend
            .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  containers: [{name: a, image: 'localhost/bb:1', command: [sh, -c, 'exit 5']}]\n")
            .await;
            let is_waiting = |status: &Value| {
                state(status, "waiting")["reason"] == "CrashLoopBackOff"
                    && container(status, "a")["restartCount"]
                        .as_u64()
                        .is_some_and(|restarts| restarts >= 1)
            };
            let status = backend.until("p", "one that waits", is_waiting).await;
            assert_eq!(container(&status, "a")["lastState"]["terminated"]["exitCode"], 5);
            assert_eq!(status["phase"], "Running");
            until("systemd is told to wait", Duration::from_secs(10), async || {
                sh("systemctl show revoada_default_p_a -P RestartUSec").await == "10s"
            })
            .await;
            // It can be deleted while it waits.
            backend.delete("p").await;
            assert_eq!(sh("podman ps --all --quiet; ls /run/systemd/system").await, "");
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn an_image_that_is_not_there_is_told_and_waited_for() {
    on_a_machine(
        "troubles::an_image_that_is_not_there_is_told_and_waited_for",
        |world| async move {
            let backend = world.open().await;
            let pod = |name: &str, image: &str, policy: &str, restart: &str| {
                format!(
                    "kind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: {restart}\n  containers: [{{name: a, image: '{image}', imagePullPolicy: {policy}, command: [sleep, '1000']}}]\n---\n"
                )
            };
            backend
                .apply(
                    &(pod("never", "localhost/later:1", "Never", "Always")
                        + &pod("pull", "127.0.0.1:1/none:1", "IfNotPresent", "Never")),
                )
                .await;
            let reason = |reason: &'static str| move |status: &Value| state(status, "waiting")["reason"] == reason;
            let status = backend
                .until("never", "one without an image", reason("ErrImageNeverPull"))
                .await;
            assert_eq!(
                state(&status, "waiting")["message"],
                "localhost/later:1: image not known"
            );
            assert_eq!(status["phase"], "Pending");
            backend
                .until("pull", "one whose image cannot be fetched", reason("ErrImagePull"))
                .await;
            sh("podman tag localhost/bb:1 localhost/later:1").await;
            backend.ready("never").await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn probes_say_when_a_container_is_up_ready_and_dead() {
    on_a_machine(
        "troubles::probes_say_when_a_container_is_up_ready_and_dead",
        |world| async move {
            let backend = world.open().await;
            backend
                .apply(
                    r#"
kind: Pod
metadata: {name: p}
spec:
  terminationGracePeriodSeconds: 1000
  containers:
  - name: a
    image: localhost/bb:1
    command: [sh, -c, "touch /tmp/well; exec sleep 1000"]
    startupProbe: {exec: {command: [test, -e, /tmp/up]}, periodSeconds: 1, failureThreshold: 1000}
    livenessProbe:
      exec: {command: [test, -e, /tmp/well]}
      periodSeconds: 1
      timeoutSeconds: 20
      failureThreshold: 1
      terminationGracePeriodSeconds: 1
    readinessProbe: {tcpSocket: {port: 7}, periodSeconds: 1, failureThreshold: 1}
"#,
                )
                .await;
            let runs = |status: &Value| state(status, "running").is_object();
            let status = backend.until("p", "running", runs).await;
            assert_eq!(container(&status, "a")["started"], false);
            assert!(!is_ready(&status));
            backend.exec("p", "a", &["touch", "/tmp/up"]).await;
            let has_started = |status: &Value| container(status, "a")["started"] == true;
            assert!(!is_ready(&backend.until("p", "up", has_started).await));
            backend.exec("p", "a", &["httpd", "-p", "7"]).await;
            backend.ready("p").await;
            // It ignores the signal, and the Pod's own grace period is longer than the test.
            backend.exec("p", "a", &["rm", "/tmp/well"]).await;
            let is_again = |status: &Value| container(status, "a")["restartCount"] == 1 && runs(status);
            let status = backend.until("p", "started again", is_again).await;
            assert!(!is_ready(&status));
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn changed_probes_hold_for_the_container_that_runs() {
    on_a_machine(
        "troubles::changed_probes_hold_for_the_container_that_runs",
        |world| async move {
            let backend = world.open().await;
            let pod = |probe: &str| {
                format!(
                    "kind: Pod\nmetadata: {{name: p}}\nspec:\n  containers: [{{name: a, image: 'localhost/bb:1', command: [sleep, '1000'], readinessProbe: {{{probe}, periodSeconds: 1}}}}]\n"
                )
            };
            backend.apply(&pod("tcpSocket: {port: 7}")).await;
            let runs = |status: &Value| state(status, "running").is_object();
            let before = backend.until("p", "running", runs).await;
            assert!(!is_ready(&before), "nobody listens there");
            backend.apply(&pod("exec: {command: ['true']}")).await;
            let after = backend.ready("p").await;
            assert_eq!(
                container(&after, "a")["containerID"],
                container(&before, "a")["containerID"]
            );
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_waits_for_what_it_is_made_of() {
    on_a_machine("troubles::a_pod_waits_for_what_it_is_made_of", |world| async move {
        let backend = world.open().await;
        backend
            .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  containers: [{name: a, image: 'localhost/bb:1', command: [sleep, '1000'], envFrom: [{configMapRef: {name: later}}]}]\n")
            .await;
        let waits = |status: &Value| state(status, "waiting")["reason"] == "CreateContainerConfigError";
        let status = backend.until("p", "one that waits", waits).await;
        assert_eq!(state(&status, "waiting")["message"], "ConfigMap later does not exist");
        backend
            .apply("kind: ConfigMap\nmetadata: {name: later}\ndata: {COLOR: green}\n")
            .await;
        backend.ready("p").await;
        assert_eq!(backend.exec("p", "a", &["sh", "-c", "echo $COLOR"]).await.0, "green");
    });
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_that_runs_is_told_as_running_while_a_change_cannot_be_made() {
    on_a_machine(
        "troubles::a_pod_that_runs_is_told_as_running_while_a_change_cannot_be_made",
        |world| async move {
            let backend = world.open().await;
            let pod = "kind: Pod\nmetadata: {name: p}\nspec:\n  containers: [{name: a, image: 'localhost/bb:1', command: [sleep, '1000']}]\n";
            backend.apply(pod).await;
            let before = backend.ready("p").await;
            let volume = "  volumes: [{name: later, hostPath: {path: /run/later, type: Directory}}]\n";
            backend.apply(&format!("{pod}{volume}")).await;
            let trouble = |status: &Value| {
                let conditions = status["conditions"].as_array().into_iter().flatten();
                let mut troubles = conditions.filter(|one| one["type"] == "AsApplied");
                troubles.next().map(|one| one["message"].to_string())
            };
            let status = backend
                .until("p", "in trouble", |status| trouble(status).is_some())
                .await;
            assert!(trouble(&status).unwrap().contains("/run/later"), "{status:#}");
            assert!(is_ready(&status), "{status:#}");
            assert_eq!(container(&status, "a"), container(&before, "a"));
            sh("mkdir /run/later").await;
            backend
                .until("p", "as applied", |status| trouble(status).is_none())
                .await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn two_backends_on_a_machine_leave_each_others_pods_alone() {
    on_a_machine(
        "troubles::two_backends_on_a_machine_leave_each_others_pods_alone",
        |world| async move {
            let backend = world.open().await;
            let pod = "kind: Pod\nmetadata: {name: p}\nspec:\n  terminationGracePeriodSeconds: 1\n  containers: [{name: a, image: 'localhost/bb:1', command: [sleep, '1000']}]\n";
            backend.apply(pod).await;
            let before = backend.ready("p").await;

            let mut config = world.config(ContainerRuntime::Podman);
            config.folders.state = world.folder.join("other");
            config.folders.run = "/run/other".into();
            // First the unit is taken; then, as with another user's systemd, only the container.
            for units in ["/run/systemd/system", "/run/other-units"] {
                config.folders.units = units.into();
                let other = Backend(SupervisedSystemdBackend::open(config.clone()).await.unwrap());
                other.apply(pod).await;
                let waits = |status: &Value| state(status, "waiting")["reason"] == "CreateContainerConfigError";
                let status = other.until("p", "one that waits", waits).await;
                let why = state(&status, "waiting")["message"].as_str().unwrap();
                assert!(why.contains("belongs to the backend in"), "{why}");
                assert!(!why.contains("/other"), "{why}");
                other.delete("p").await;
            }
            assert_eq!(container(&backend.status("p").await, "a"), container(&before, "a"));
            assert_eq!(backend.exec("p", "a", &["echo", "here"]).await.0, "here");
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_dead_container_is_ended_though_the_engine_refuses_at_first() {
    on_a_machine(
        "troubles::a_dead_container_is_ended_though_the_engine_refuses_at_first",
        |world| async move {
            world.import("podman", &[]).await;
            let program = world.folder.join("podman-that-refuses");
            let script = "#!/bin/sh\n[ \"$1\" != stop ] || [ -e /run/refused ] || { : >/run/refused; exit 125; }\nexec podman \"$@\"\n";
            std::fs::write(&program, script).unwrap();
            sh(&format!("chmod +x {}", program.display())).await;
            let mut config = world.config(ContainerRuntime::Podman);
            config.engine.program = program;
            let backend = Backend(SupervisedSystemdBackend::open(config).await.unwrap());
            backend
                .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  terminationGracePeriodSeconds: 1\n  containers:\n  - name: a\n    image: localhost/bb:1\n    command: [sleep, '1000']\n    livenessProbe: {exec: {command: [test, '!', -e, /tmp/ill]}, periodSeconds: 1, timeoutSeconds: 20, failureThreshold: 1}\n")
                .await;
            backend.ready("p").await;
            backend.exec("p", "a", &["touch", "/tmp/ill"]).await;
            let is_again = |status: &Value| is_ready(status) && container(status, "a")["restartCount"] == 1;
            backend.until("p", "started again", is_again).await;
            assert_eq!(sh("ls /run/refused").await, "/run/refused");
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn old_containers_keep_their_probes_while_a_change_waits() {
    on_a_machine(
        "troubles::old_containers_keep_their_probes_while_a_change_waits",
        |world| async move {
            let pod = |file: &str, more: &str| {
                format!(
                    "kind: Pod\nmetadata: {{name: p}}\nspec:\n  terminationGracePeriodSeconds: 1\n  containers:\n  - name: a\n    image: localhost/bb:1\n    command: [sleep, '1000']\n    livenessProbe: {{exec: {{command: [touch, /tmp/{file}]}}, periodSeconds: 1, timeoutSeconds: 20}}\n{more}"
                )
            };
            let next_probe = [
                "timeout",
                "60",
                "sh",
                "-c",
                "rm -f /tmp/v?; until ls /tmp/v? 2>/dev/null; do sleep 0.1; done",
            ];
            let waits = |status: &Value| status["conditions"].to_string().contains("later does not exist");
            let backend = world.open().await;
            backend.apply(&pod("v1", "")).await;
            let before = backend.ready("p").await;
            backend
                .apply(&pod("v2", "    envFrom: [{configMapRef: {name: later}}]\n"))
                .await;
            let status = backend.until("p", "one that waits", waits).await;
            assert_eq!(backend.exec("p", "a", &next_probe).await.0, "/tmp/v1");
            let conditions = status["conditions"].as_array().unwrap();
            assert_eq!(conditions.last().unwrap()["type"], "AsApplied");

            drop(backend);
            let backend = world.open_again().await;
            let status = backend.until("p", "one that waits", waits).await;
            assert_eq!(backend.exec("p", "a", &next_probe).await.0, "/tmp/v1");
            let id = |status: &Value| container(status, "a")["containerID"].clone();
            assert_eq!(id(&status), id(&before));

            backend
                .apply("kind: ConfigMap\nmetadata: {name: later}\ndata: {COLOR: green}\n")
                .await;
            let is_new = |status: &Value| is_ready(status) && id(status) != id(&before);
            assert!(!waits(&backend.until("p", "changed", is_new).await));
            assert_eq!(backend.exec("p", "a", &next_probe).await.0, "/tmp/v2");
        },
    );
}

/// Returns the Pod `p`, with more fields in its container.
fn sleeping_pod(more: &str) -> String {
    let container = format!("{{name: a, image: 'localhost/bb:1', command: [sleep, '1000'], {more}}}");
    format!("kind: Pod\nmetadata: {{name: p}}\nspec:\n  containers: [{container}]\n")
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_is_probed_though_its_manifest_cannot_be_recorded() {
    on_a_machine(
        "troubles::a_pod_is_probed_though_its_manifest_cannot_be_recorded",
        |world| async move {
            let backend = world.open().await;
            // A folder in its place fails the write, as a full file system does.
            sh("mkdir -p /run/revoada/containers/pods/revoada_default_p/manifest").await;
            let probe = "readinessProbe: {exec: {command: ['true']}, periodSeconds: 1, timeoutSeconds: 20}";
            backend.apply(&sleeping_pod(probe)).await;
            backend.ready("p").await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_removed_probe_does_not_return_while_a_change_waits() {
    on_a_machine(
        "troubles::a_removed_probe_does_not_return_while_a_change_waits",
        |world| async move {
            let pod =
                |map: &str, more: &str| sleeping_pod(&format!("envFrom: [{{configMapRef: {{name: {map}}}}}]{more}"));
            let first = "kind: ConfigMap\nmetadata: {name: first}\n";
            let backend = world.open().await;
            backend.apply(first).await;
            backend
                .apply(&pod("first", ", readinessProbe: {exec: {command: ['false']}}"))
                .await;
            backend
                .until("p", "running", |status| status["phase"] == "Running")
                .await;
            backend.0.delete(&resources(first)[0].reference, None).await.unwrap();
            backend.apply(&pod("first", "")).await;
            backend.ready("p").await;

            backend.apply(&pod("later", "")).await;
            let waits = |status: &Value| status["conditions"].to_string().contains("later does not exist");
            let status = backend.until("p", "one that waits", waits).await;
            assert!(is_ready(&status), "{status:#}");
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_manifest_is_recorded_after_a_failed_write() {
    on_a_machine(
        "troubles::a_manifest_is_recorded_after_a_failed_write",
        |world| async move {
            let record = "/run/revoada/containers/pods/revoada_default_p/manifest";
            let backend = world.open().await;
            sh(&format!("mkdir -p {record}")).await;
            backend.apply(&sleeping_pod("env: [{name: COLOR, value: red}]")).await;
            backend.ready("p").await;
            sh(&format!("rmdir {record}")).await;

            let change = "envFrom: [{configMapRef: {name: later}}], readinessProbe: {exec: {command: ['false']}}";
            backend.apply(&sleeping_pod(change)).await;
            let waits = |status: &Value| {
                status["phase"] == "Running" && status["conditions"].to_string().contains("later does not exist")
            };
            backend.until("p", "one that waits", waits).await;

            // Without the record, the next process would run the new probe on the old container.
            drop(backend);
            let backend = world.open_again().await;
            let status = backend.until("p", "one that waits", waits).await;
            assert!(is_ready(&status), "{status:#}");
        },
    );
}
