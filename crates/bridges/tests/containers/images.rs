//! Pods depend on the configuration of their images, and on what the machine allows.

use serde_json::Value;

use crate::support::{Backend, container, on_a_machine, sh};

/// Waits for the end of a Pod that runs once; returns its output.
async fn output_of(backend: &Backend, name: &str) -> String {
    let is_over = |status: &Value| matches!(status["phase"].as_str(), Some("Succeeded" | "Failed"));
    backend.until(name, "over", is_over).await;
    backend.logs(name, false).await.trim().to_owned()
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_uses_the_configuration_of_its_image() {
    on_a_machine(
        "images::a_pod_uses_the_configuration_of_its_image",
        |world| async move {
            let backend = world.open().await;
            sh(&format!(
                "cd {} && echo app:x:1000:1000::/:/bin/sh >bb/etc/passwd && tar -C bb -cf named.tar . && \
             podman import --change 'USER app' named.tar localhost/named:latest && \
             podman import --change 'USER 2000' named.tar localhost/user:1",
                world.folder.display()
            ))
            .await;
            let once = |name: &str, fields: &str, image: &str, command: &str, more: &str| {
                format!(
                    "kind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: Never\n  {fields}\n  containers: [{{name: a, image: 'localhost/{image}', command: [sh, -c, '{command}'], {more}}}]\n---\n"
                )
            };
            let secret = |data: &str| format!("kind: Secret\nmetadata: {{name: token}}\nstringData: {{{data}}}\n---\n");
            let volume = "volumes: [{name: s, secret: {secretName: token}}]";
            let mount = "volumeMounts: [{name: s, mountPath: /s}]";
            let non_root = "securityContext: {runAsNonRoot: true}";
            let pods = [
                once("app", non_root, "named:latest", "id -u", ""),
                once("root", non_root, "bb:1", "id -u", ""),
                once(
                    "group",
                    "securityContext: {runAsGroup: 7}",
                    "user:1",
                    "id -u; id -g",
                    "",
                ),
                once("folder", "", "user:1", "pwd; stat -c %u .", "workingDir: /srv/a/b/"),
                once("there", "", "user:1", "pwd; stat -c %u .", "workingDir: /etc"),
                format!(
                    "kind: Pod\nmetadata: {{name: reads}}\nspec:\n  terminationGracePeriodSeconds: 0\n  {volume}\n  containers:\n  - {{name: a, image: 'localhost/user:1', command: [sleep, '1000'], {mount}}}\n  - {{name: b, image: 'localhost/named', command: [sleep, '1000'], {mount}}}\n"
                ),
            ];
            backend.apply(&(secret("one: abc") + &pods.concat())).await;

            assert_eq!(output_of(&backend, "app").await, "1000");
            assert_eq!(output_of(&backend, "group").await, "2000\n7");
            assert_eq!(output_of(&backend, "folder").await, "/srv/a/b\n2000");
            assert_eq!(output_of(&backend, "there").await, "/etc\n0");
            let waits = |status: &Value| {
                let waiting = &container(status, "a")["state"]["waiting"];
                waiting["reason"] == "CreateContainerConfigError"
                    && waiting["message"].to_string().contains("runAsNonRoot")
            };
            backend.until("root", "refused", waits).await;

            backend.ready("reads").await;
            backend.apply(&secret("one: def, two: ghi")).await;
            for container in ["a", "b"] {
                let read = [
                    "sh",
                    "-c",
                    "until cat /s/two 2>/dev/null; do sleep 0.1; done; cat /s/one",
                ];
                assert_eq!(backend.exec("reads", container, &read).await, ("ghidef".into(), 0));
            }
        },
    );
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn a_pod_whose_port_is_taken_says_so() {
    on_a_machine("images::a_pod_whose_port_is_taken_says_so", |world| async move {
        let backend = world.open().await;
        let pod = |name: &str| {
            format!(
                "kind: Pod\nmetadata: {{name: {name}}}\nspec:\n  terminationGracePeriodSeconds: 0\n  containers: [{{name: a, image: 'localhost/bb:1', command: [sleep, '1000'], ports: [{{containerPort: 80, hostPort: 8080}}]}}]\n"
            )
        };
        backend.apply(&pod("first")).await;
        backend.ready("first").await;
        backend.apply(&pod("second")).await;
        let is_told = |status: &Value| {
            let message = container(status, "a")["state"]["waiting"]["message"].to_string();
            message.contains("address already in use")
        };
        backend.until("second", "told as one without a port", is_told).await;
        // The reason stays there while systemd tries again.
        let restarts = "systemctl show revoada_default_second -P NRestarts";
        while sh(restarts).await == "0" {
            assert!(is_told(&backend.status("second").await));
        }
        assert!(is_told(&backend.status("second").await));
    });
}

#[test]
#[ignore = "needs podman, runc, busybox, dbus-daemon"]
fn names_and_variables_are_as_long_as_kubernetes_and_linux_allow() {
    on_a_machine(
        "images::names_and_variables_are_as_long_as_kubernetes_and_linux_allow",
        |world| async move {
            let backend = world.open().await;
            let name = "n".repeat(253);
            let container = "c".repeat(63);
            let value = "v".repeat(131_071 - "LONG=".len());
            backend
                .apply(&format!(
                    "kind: Pod\nmetadata: {{name: {name}}}\nspec:\n  containers: [{{name: {container}, image: 'localhost/bb:1', command: [sh, -c, 'echo ${{#LONG}}; exec sleep 1000'], env: [{{name: LONG, value: {value}}}, {{name: IP, valueFrom: {{fieldRef: {{fieldPath: status.podIP}}}}}}]}}]\n  terminationGracePeriodSeconds: 0\n"
                ))
                .await;
            backend.ready(&name).await;
            assert_eq!(backend.logs(&name, false).await, "131066\n");
            backend.delete(&name).await;
            assert_eq!(sh("podman ps --all --quiet; ls /run/systemd/system").await, "");
        },
    );
}
