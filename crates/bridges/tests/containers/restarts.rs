//! Running containers survive a restart of this process, and a change of another container's manifest.

use revoada_store::{ApplyRequest, KindFilter, ListRequest, ReadOptions, StoreBackend as _};
use serde_json::Value;
use test_machines::until;

use crate::support::{PATIENCE, container, is_ready, on_a_machine, pod, resources, sh};

fn two(a: &str, b: &str) -> String {
    format!(
        "kind: Pod\nmetadata: {{name: p}}\nspec:\n  terminationGracePeriodSeconds: 1\n  containers:\n  - {{name: a, image: 'localhost/bb:1', command: [sleep, '{a}']}}\n  - {{name: b, image: 'localhost/bb:1', command: [sleep, '{b}']}}\n"
    )
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_new_process_finds_the_containers_running() {
    on_a_machine(
        "restarts::a_new_process_finds_the_containers_running",
        |world| async move {
            let backend = world.open().await;
            backend.apply(&two("1000", "1000")).await;
            let before = backend.ready("p").await;
            let revision = backend.0.mirror().revision();
            drop(backend);
            // Containers that exit while the backend is down are restarted all the same.
            sh("podman kill revoada_default_p_b").await;
            let backend = world.open_again().await;
            let is_again = |status: &Value| is_ready(status) && container(status, "b")["restartCount"] == 1;
            let after = backend.until("p", "as before", is_again).await;
            assert_eq!(container(&after, "a"), container(&before, "a"));
            assert_eq!(after["podIP"], before["podIP"]);
            let got = backend.0.get(&pod("p"), ReadOptions::LINEARIZABLE).await.unwrap();
            assert!(got.revision > revision, "{} after {revision}", got.revision);

            // A Pod whose manifest was deleted while the backend was down is stopped.
            drop(backend);
            sh(&format!("rm -r {}/state/resources", world.folder.display())).await;
            let backend = world.open_again().await;
            until("containers without a manifest are gone", PATIENCE, async || {
                sh("podman ps --all --quiet; ls /run/systemd/system").await.is_empty()
            })
            .await;
            drop(backend);
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_change_starts_only_those_containers_anew_that_it_is_about() {
    on_a_machine(
        "restarts::a_change_starts_only_those_containers_anew_that_it_is_about",
        |world| async move {
            let backend = world.open().await;
            backend.apply(&two("1000", "1000")).await;
            let before = backend.ready("p").await;
            backend.apply(&two("1000", "2000")).await;
            let id = |status: &Value, name: &str| container(status, name)["containerID"].clone();
            let is_other = |status: &Value| is_ready(status) && id(status, "b") != id(&before, "b");
            let after = backend.until("p", "running with a new b", is_other).await;
            assert_eq!(id(&after, "a"), id(&before, "a"));
            assert_eq!(
                backend.exec("p", "b", &["cat", "/proc/1/cmdline"]).await.0,
                "sleep\u{0}2000\u{0}"
            );

            // One container is removed, another one added.
            let one = two("1000", "2000").replace("name: b", "name: c");
            backend.apply(&one).await;
            let has_c = |status: &Value| is_ready(status) && container(status, "c").is_object();
            let after = backend.until("p", "running with c", has_c).await;
            assert_eq!(id(&after, "a"), id(&before, "a"));
            assert_eq!(
                sh("podman ps --all --format '{{.Names}}' | sort").await,
                "revoada_default_p\nrevoada_default_p_a\nrevoada_default_p_c"
            );
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_write_whose_caller_goes_away_is_done_whole_or_not_at_all() {
    on_a_machine(
        "restarts::a_write_whose_caller_goes_away_is_done_whole_or_not_at_all",
        |world| async move {
            let backend = world.open().await;
            let map = |name: &str| {
                resources(&format!(
                    "kind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{a: b}}\n"
                ))
            };
            // Each write is abandoned a little later than the one before.
            for steps in 1..=40 {
                let request = ApplyRequest::many(map(&format!("c{steps}")));
                let mut write = std::pin::pin!(backend.0.apply(request));
                for _ in 0..steps {
                    if futures::poll!(&mut write).is_ready() {
                        break;
                    }
                    tokio::task::yield_now().await;
                }
            }
            // A write now waits for all of them.
            backend.0.apply(ApplyRequest::many(map("last"))).await.unwrap();
            let listed = backend.0.list(ListRequest::of(KindFilter::ANY)).await.unwrap();
            let before: Vec<String> = listed
                .items
                .into_iter()
                .map(|got| got.resource.reference.name)
                .collect();
            assert!(before.len() > 1, "no write got far enough: {before:?}");
            drop(backend);
            let backend = world.open_again().await;
            let listed = backend.0.list(ListRequest::of(KindFilter::ANY)).await.unwrap();
            let after: Vec<String> = listed
                .items
                .into_iter()
                .map(|got| got.resource.reference.name)
                .collect();
            assert_eq!(after, before);
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_that_runs_once_is_started_by_the_next_process_only_where_that_was_left_to_it() {
    on_a_machine(
        "restarts::a_pod_that_runs_once_is_started_by_the_next_process_only_where_that_was_left_to_it",
        |world| async move {
            let backend = world.open().await;
            backend
                .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  restartPolicy: Never\n  terminationGracePeriodSeconds: 0\n  containers: [{name: a, image: 'localhost/bb:1', command: [sleep, '1000']}]\n")
                .await;
            let before = backend.ready("p").await;
            let id = |status: &Value| container(status, "a")["containerID"].clone();
            drop(backend);
            sh("systemctl stop revoada_default_p").await;
            let backend = world.open_again().await;
            let is_over = |status: &Value| container(status, "a")["state"]["terminated"].is_object();
            assert_eq!(id(&backend.until("p", "over", is_over).await), id(&before));

            // The state that a process leaves if it is killed before it tells systemd to start the Pod.
            drop(backend);
            sh("touch /run/revoada/containers/pods/revoada_default_p/due").await;
            let backend = world.open_again().await;
            let is_new = |status: &Value| is_ready(status) && id(status) != id(&before);
            backend.until("p", "started", is_new).await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_that_was_stopped_starts_after_a_reboot() {
    on_a_machine(
        "restarts::a_pod_that_was_stopped_starts_after_a_reboot",
        |world| async move {
            let backend = world.open().await;
            backend
            .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  terminationGracePeriodSeconds: 0\n  containers: [{name: a, image: 'localhost/bb:1', command: [sleep, '1000']}]\n")
            .await;
            backend.ready("p").await;
            sh("systemctl stop revoada_default_p").await;
            backend
                .until("p", "stopped", |status: &Value| status["phase"] == "Failed")
                .await;
            drop(backend);
            // A reboot empties /run.
            sh("rm -r /run/revoada/containers/pods/revoada_default_p").await;
            world.open_again().await.ready("p").await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_completed_pod_that_runs_again_starts_after_a_reboot() {
    on_a_machine(
        "restarts::a_completed_pod_that_runs_again_starts_after_a_reboot",
        |world| async move {
            let backend = world.open().await;
            backend
            .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  restartPolicy: OnFailure\n  terminationGracePeriodSeconds: 0\n  containers: [{name: a, image: 'localhost/bb:1', command: [sh, -c, 'until [ -e /tmp/go ]; do sleep 0.05; done']}]\n")
            .await;
            backend.ready("p").await;
            sh("podman exec --detach revoada_default_p_a touch /tmp/go").await;
            backend
                .until("p", "completed", |status: &Value| status["phase"] == "Succeeded")
                .await;
            sh("systemctl restart revoada_default_p").await;
            backend.ready("p").await;
            drop(backend);
            sh("systemctl stop revoada_default_p; rm -r /run/revoada/containers/pods/revoada_default_p").await;
            world.open_again().await.ready("p").await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_stopped_pod_that_exits_with_0_starts_after_a_reboot() {
    on_a_machine(
        "restarts::a_stopped_pod_that_exits_with_0_starts_after_a_reboot",
        |world| async move {
            let backend = world.open().await;
            backend
            .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  restartPolicy: OnFailure\n  containers: [{name: a, image: 'localhost/bb:1', command: [sh, -c, 'trap \"exit 0\" TERM; touch /tmp/set; while :; do sleep 0.05; done']}]\n")
            .await;
            backend.ready("p").await;
            sh("podman exec revoada_default_p_a sh -c 'until [ -e /tmp/set ]; do sleep 0.05; done'").await;
            sh("systemctl stop revoada_default_p").await;
            backend
                .until("p", "stopped", |status: &Value| status["phase"] == "Succeeded")
                .await;
            drop(backend);
            sh("rm -r /run/revoada/containers/pods/revoada_default_p").await;
            world.open_again().await.ready("p").await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_waiting_change_of_a_completed_pod_runs_after_a_reboot() {
    on_a_machine(
        "restarts::a_waiting_change_of_a_completed_pod_runs_after_a_reboot",
        |world| async move {
            let pod = |more: &str| {
                format!(
                    "kind: Pod\nmetadata: {{name: p}}\nspec:\n  restartPolicy: Never\n  terminationGracePeriodSeconds: 0\n  containers: [{{name: a, image: 'localhost/bb:1', {more}}}]\n"
                )
            };
            let backend = world.open().await;
            backend.apply(&pod("command: [sh, -c, 'exit 0']")).await;
            let has_completed = |status: &Value| status["phase"] == "Succeeded";
            backend.until("p", "completed", has_completed).await;
            let changed = pod("command: [sleep, '1000'], envFrom: [{configMapRef: {name: later}}]");
            backend.apply(&changed).await;
            let waits = |status: &Value| status["conditions"].to_string().contains("later does not exist");
            backend.until("p", "one that waits", waits).await;
            drop(backend);
            sh("systemctl stop revoada_default_p; rm -r /run/revoada/containers/pods/revoada_default_p").await;
            let backend = world.open_again().await;
            backend.apply("kind: ConfigMap\nmetadata: {name: later}\n").await;
            backend.ready("p").await;
        },
    );
}
