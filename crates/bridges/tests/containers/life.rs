//! The life of Pods: start, output and end.

use serde_json::json;
use test_machines::until;

use crate::support::{Backend, PATIENCE, container, on_a_machine, pod, sh};
use revoada_core::error::ErrorKind;
use revoada_store::{ReadOptions, StoreBackend as _};

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_comes_up_in_order_speaks_over_localhost_and_goes() {
    on_a_machine(
        "life::a_pod_comes_up_in_order_speaks_over_localhost_and_goes",
        |world| async move {
            let backend = world.open().await;
            backend
            .apply(
                r#"
kind: Secret
metadata: {name: keys}
stringData: {password: hunter2, "two": "a\nb"}
---
kind: ConfigMap
metadata: {name: page}
data: {index.html: "hello from the other"}
---
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 5
  initContainers:
  - {name: first, image: "localhost/bb:1", command: [sh, -c, "echo 1 >>/data/order"], volumeMounts: [{name: data, mountPath: /data}]}
  - {name: second, image: "localhost/bb:1", command: [sh, -c, "echo 2 >>/data/order"], volumeMounts: [{name: data, mountPath: /data}]}
  containers:
  - name: server
    image: localhost/bb:1
    command: [httpd, -f, -p, "8080", -h, /www]
    volumeMounts: [{name: page, mountPath: /www}]
    readinessProbe: {httpGet: {port: 8080, path: /index.html}, periodSeconds: 1}
  - name: client
    image: localhost/bb:1
    command: [sleep, "1000"]
    env:
    - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    - {name: APP, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}}
    - {name: PASSWORD, valueFrom: {secretKeyRef: {name: keys, key: password}}}
    - {name: TWO, valueFrom: {secretKeyRef: {name: keys, key: two}}}
    volumeMounts: [{name: data, mountPath: /data}, {name: keys, mountPath: /keys, readOnly: true}]
  volumes:
  - {name: data, emptyDir: {}}
  - {name: page, configMap: {name: page}}
  - {name: keys, secret: {secretName: keys}}
"#,
            )
            .await;
            let status = backend.ready("web").await;
            assert_eq!(status["phase"], "Running");
            assert_eq!(
                container(&status, "second")["state"]["terminated"]["reason"],
                "Completed"
            );
            assert_eq!(container(&status, "server")["restartCount"], 0);

            let page = ["wget", "-q", "-O-", "http://127.0.0.1:8080/index.html"];
            assert_eq!(
                backend.exec("web", "client", &page).await,
                ("hello from the other".into(), 0)
            );
            assert_eq!(backend.exec("web", "client", &["cat", "/data/order"]).await.0, "1\n2");
            let variables = ["sh", "-c", "echo $IP $APP $PASSWORD; echo \"$TWO\"; hostname; exit 3"];
            let ip = status["podIP"].as_str().unwrap();
            let told = format!("{ip} web hunter2\na\nb\nweb");
            assert_eq!(backend.exec("web", "client", &variables).await, (told, 3));
            assert_eq!(
                backend
                    .exec("web", "client", &["stat", "-c", "%a", "/keys/password"])
                    .await
                    .0,
                "444"
            );
            // The secret is in no unit and in no command line.
            sh("! grep -rq 'hunter[2]' /run/systemd/system && ! cat /proc/[0-9]*/cmdline 2>/dev/null | grep -aq 'hunter[2]'").await;

            // Running containers see a changed value, and are not restarted.
            let before = container(&status, "server")["containerID"].clone();
            backend
                .apply("kind: ConfigMap\nmetadata: {name: page}\ndata: {index.html: other words}\n")
                .await;
            until("the new value comes", PATIENCE, async || {
                backend.exec("web", "client", &page).await.0 == "other words"
            })
            .await;
            assert_eq!(container(&backend.status("web").await, "server")["containerID"], before);

            backend.delete("web").await;
            let gone = backend.0.get(&pod("web"), ReadOptions::LINEARIZABLE).await;
            assert_eq!(gone.unwrap_err().kind(), ErrorKind::NotFound);
            assert_eq!(
                sh("podman ps --all --quiet; ls /run/systemd/system; ls /run/revoada/containers/pods").await,
                ""
            );
        },
    );
}

/// Runs a Pod that serves its secrets on a port of the machine, with any engine.
pub async fn serves_on_a_port_of_the_machine(backend: &Backend) {
    backend
        .apply(
            r#"
kind: Secret
metadata: {name: words}
stringData: {file: by file, variable: by variable}
---
kind: Pod
metadata: {name: p}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: a
    image: localhost/bb:1
    command: [sh, -c, 'echo serving; cat /words/file >/tmp/index.html; echo ", $WORD" >>/tmp/index.html; exec httpd -f -p 80 -h /tmp']
    ports: [{containerPort: 80, hostPort: 8080}]
    env: [{name: WORD, valueFrom: {secretKeyRef: {name: words, key: variable}}}]
    readinessProbe: {httpGet: {port: 80, path: /index.html}, periodSeconds: 1}
    volumeMounts: [{name: words, mountPath: /words, readOnly: true}]
  volumes: [{name: words, secret: {secretName: words}}]
"#,
        )
        .await;
    backend.ready("p").await;
    assert_eq!(
        sh("busybox wget -q -O- http://127.0.0.1:8080/index.html").await,
        "by file, by variable"
    );
    assert_eq!(backend.logs("p", false).await, "serving\n");
    assert_eq!(
        backend.exec("p", "a", &["stat", "-c", "%a", "/words/file"]).await.0,
        "444"
    );
    sh("! cat /proc/[0-9]*/cmdline 2>/dev/null | grep -aq 'by [v]ariable'").await;
    backend.delete("p").await;
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_tells_its_secrets_on_a_port_of_the_machine() {
    on_a_machine(
        "life::a_pod_tells_its_secrets_on_a_port_of_the_machine",
        |world| async move { serves_on_a_port_of_the_machine(&world.open().await).await },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_that_runs_once_is_over_and_says_how() {
    on_a_machine("life::a_pod_that_runs_once_is_over_and_says_how", |world| async move {
        let backend = world.open().await;
        let job = |name: &str, policy: &str, command: &str| {
            format!(
                "kind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: {policy}\n  containers: [{{name: a, image: 'localhost/bb:1', command: [sh, -c, '{command}']}}]\n---\n"
            )
        };
        backend
            .apply(&(job("good", "OnFailure", "echo done") + &job("bad", "Never", "exit 7")))
            .await;
        let good = backend
            .until("good", "over", |status| status["phase"] == "Succeeded")
            .await;
        assert_eq!(container(&good, "a")["state"]["terminated"]["exitCode"], 0);
        let bad = backend.until("bad", "over", |status| status["phase"] == "Failed").await;
        let state = &container(&bad, "a")["state"]["terminated"];
        assert_eq!((&state["exitCode"], &state["reason"]), (&json!(7), &json!("Error")));
        // Its log is still available.
        assert_eq!(backend.logs("good", false).await, "done\n");

        // Neither runs again when the backend restarts.
        drop(backend);
        let backend = world.open_again().await;
        assert_eq!(
            container(&backend.status("bad").await, "a")["containerID"],
            container(&bad, "a")["containerID"]
        );
        assert_eq!(
            container(&backend.status("good").await, "a")["containerID"],
            container(&good, "a")["containerID"]
        );
    });
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_ends_gracefully_after_what_it_does_before() {
    on_a_machine(
        "life::a_pod_ends_gracefully_after_what_it_does_before",
        |world| async move {
            let backend = world.open().await;
            sh("mkdir /run/words").await;
            backend
                .apply(
                    r#"
kind: Pod
metadata: {name: polite}
spec:
  terminationGracePeriodSeconds: 20
  containers:
  - name: a
    image: localhost/bb:1
    command: [sh, -c, "trap 'echo term >>/words/said; exit 0' TERM; while :; do sleep 0.05; done"]
    lifecycle: {preStop: {exec: {command: [sh, -c, "echo before >>/words/said"]}}}
    volumeMounts: [{name: words, mountPath: /words}]
  volumes: [{name: words, hostPath: {path: /run/words, type: Directory}}]
"#,
                )
                .await;
            backend.ready("polite").await;
            backend.delete("polite").await;
            assert_eq!(sh("cat /run/words/said").await, "before\nterm");
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_that_is_taken_away_while_it_comes_up_starts_nothing_more() {
    on_a_machine(
        "life::a_pod_that_is_taken_away_while_it_comes_up_starts_nothing_more",
        |world| async move {
            let backend = world.open().await;
            // It exits with 0 on the signal, which would otherwise start the next container.
            let first = "trap 'exit 0' TERM; while :; do sleep 0.05; done";
            backend
            .apply(&format!("kind: Pod\nmetadata: {{name: p}}\nspec:\n  initContainers: [{{name: i, image: 'localhost/bb:1', command: [sh, -c, \"{first}\"]}}]\n  containers: [{{name: a, image: 'localhost/bb:1', command: [sleep, '1000']}}]\n"))
            .await;
            let is_first = |status: &serde_json::Value| container(status, "i")["state"]["running"].is_object();
            let status = backend.until("p", "at its init container", is_first).await;
            assert_eq!(status["phase"], "Pending");
            backend.delete("p").await;
            assert_eq!(sh("podman ps --all --quiet; ls /run/systemd/system").await, "");
            assert!(!sh("cat /dev/kmsg").await.contains("Started revoada_default_p_a"));
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_container_that_is_added_waits_for_the_init_containers() {
    on_a_machine(
        "life::a_container_that_is_added_waits_for_the_init_containers",
        |world| async move {
            let backend = world.open().await;
            let with_one = "
kind: Pod
metadata: {name: p}
spec:
  terminationGracePeriodSeconds: 1
  initContainers:
  - {name: h, image: 'localhost/bb:1', command: [sh, -c, 'exit 0']}
  - {name: i, image: 'localhost/bb:1', command: [sh, -c, 'until [ -e /tmp/go ]; do sleep 0.05; done']}
  containers:
  - {name: a, image: 'localhost/bb:1', command: [sleep, '1000']}
";
            backend.apply(with_one).await;
            let is_first = |status: &serde_json::Value| container(status, "i")["state"]["running"].is_object();
            backend.until("p", "at its init container", is_first).await;
            let finished = || sh("podman inspect --format '{{.Id}} {{.State.StartedAt}}' revoada_default_p_h");
            let first_run = finished().await;
            let added = "  - {name: b, image: 'localhost/bb:1', command: [sleep, '1000']}";
            backend.apply(&format!("{with_one}{added}")).await;
            let has_two = |status: &serde_json::Value| status["containerStatuses"][1].is_object();
            backend.until("p", "changed", has_two).await;
            let state = sh("systemctl show --value -p ActiveState revoada_default_p_b").await;
            assert_eq!(state, "inactive");
            sh("podman exec --detach revoada_default_p_i touch /tmp/go").await;
            backend.ready("p").await;
            assert_eq!(
                finished().await,
                first_run,
                "a finished init container does not run again"
            );

            // The init containers have succeeded, so the next one starts at once.
            let late = added.replace("name: b", "name: c");
            backend.apply(&format!("{with_one}{added}\n{late}")).await;
            let runs_three =
                |status: &serde_json::Value| status["containerStatuses"][2]["state"]["running"].is_object();
            backend.until("p", "at its third container", runs_three).await;
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn logs_are_read_to_their_end_and_beyond() {
    on_a_machine("life::logs_are_read_to_their_end_and_beyond", |world| async move {
        let backend = world.open().await;
        let command = "for i in 1 2 3; do echo $i; done; while [ ! -e /tmp/go ]; do sleep 0.05; done; echo 4";
        backend
            .apply(&format!(
                "kind: Pod\nmetadata: {{name: talks}}\nspec:\n  restartPolicy: Never\n  containers: [{{name: a, image: 'localhost/bb:1', command: [sh, -c, '{command}']}}]\n"
            ))
            .await;
        backend.ready("talks").await;
        let (followed, _) = tokio::join!(
            backend.logs("talks", true),
            backend.exec("talks", "a", &["touch", "/tmp/go"])
        );
        assert_eq!(followed, "1\n2\n3\n4\n");
    });
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_command_ends_when_nobody_waits_for_it() {
    on_a_machine("life::a_command_ends_when_nobody_waits_for_it", |world| async move {
        use revoada_bridges::containers::attach::{ExecOptions, StandardStreams};
        use tokio::io::AsyncReadExt as _;
        let backend = world.open().await;
        backend
            .apply("kind: Pod\nmetadata: {name: p}\nspec:\n  terminationGracePeriodSeconds: 1\n  containers: [{name: a, image: 'localhost/bb:1', command: [sleep, '1000']}]\n")
            .await;
        backend.ready("p").await;
        let options = ExecOptions {
            streams: StandardStreams::Piped,
            stdin: false,
            tty: false,
        };
        let command = ["sh", "-c", "echo up; sleep 4321"].map(str::to_owned);
        let session = backend.0.containers().exec(&pod("p"), None, &command, options).await;
        let mut session = session.unwrap();
        let mut up = [0; 2];
        session.stdout().unwrap().read_exact(&mut up).await.unwrap();
        let left = "grep -als 'sleep.[4]321' /proc/[0-9]*/cmdline || true";
        assert_ne!(sh(left).await, "");
        drop(session);
        until("it has ended", PATIENCE, async || sh(left).await.is_empty()).await;
    });
}
