//! Settings that protect something are obeyed or refused.

use std::process::Command;

use serde_json::json;

use super::JobsRig;
use super::containers::{logged, with_podman};
use super::rig::{declare_steady, printed, succeeds};
use crate::support::{Hosts, PATIENCE, missing, not_run, until};

/// The init container of `memory` leaves a file, which the next container reads from a tmpfs.
const PODS: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: memory}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: keys, emptyDir: {medium: Memory, sizeLimit: 1Mi}}]
  initContainers:
    - name: first
      image: localhost/bb:1
      command: [sh, -c, 'echo kept > /keys/key']
      volumeMounts: [{name: keys, mountPath: /keys}]
  containers:
    - name: main
      image: localhost/bb:1
      command: [sh, -c, 'echo found `cat /keys/key` `grep /keys /proc/mounts`; exec sleep 600']
      volumeMounts: [{name: keys, mountPath: /keys}]
---
apiVersion: v1
kind: Pod
metadata: {name: root}
spec:
  securityContext: {runAsNonRoot: true}
  containers: [{name: main, image: 'localhost/bb:1', command: [sleep, '600']}]
---
apiVersion: v1
kind: Pod
metadata: {name: absent}
spec:
  containers: [{name: main, image: 'localhost/absent:1', imagePullPolicy: Never}]
";

const SICK_IMAGE: &str = "FROM localhost/bb:1\nHEALTHCHECK --interval=1s --retries=1 CMD echo port is closed; false\n";

/// Runs `revoada`, which has to fail with this text.
fn fails_with(rig: &JobsRig, arguments: &[&str], text: &str) {
    let output = rig.command(0, arguments).output().unwrap();
    let all = printed(&output);
    assert!(!output.status.success() && all.contains(text), "{all}");
}

#[tokio::test]
async fn protections_are_obeyed_or_refused() {
    if let Some(why) = Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"])) {
        return not_run("jobs::protections", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
    with_podman(&mut rig);
    let context = rig.cluster.path().join("sick");
    std::fs::create_dir(&context).unwrap();
    std::fs::write(context.join("Containerfile"), SICK_IMAGE).unwrap();
    let mut build = Command::new("podman");
    build.args(["build", "--pull-never", "--format=docker", "--tag=localhost/sick:1"]);
    build.arg(&context).envs(rig.cluster.nodes[0].environment.clone());
    succeeds(build.output().unwrap());
    rig.start().await;

    rig.file("pods.yaml", PODS);
    rig.revoada(0, &["apply", "-f", "pods.yaml"]);
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"}, "spec": {}});
    rig.file("policy.yaml", &policy.to_string());
    fails_with(&rig, &["apply", "-f", "policy.yaml"], "revoada.dev/unenforced");
    let service = "{image: 'localhost/sick:1', command: sleep 600, stop_signal: SIGKILL}";
    rig.file("compose.yaml", &format!("name: shop\nservices: {{web: {service}}}\n"));
    let message = "(`healthcheck: {disable: true}` turns it off) has failed for 6s: port is closed";
    fails_with(&rig, &["apply", "-f", "compose.yaml", "--wait"], message);

    let found = logged(&rig, "pod/memory", "found kept", 1).await;
    assert!(found[0].contains("/keys tmpfs"), "{found:?}");
    for (job, text) in [("pod-root", "the image runs as root"), ("pod-absent", "forbids a pull")] {
        until(text, PATIENCE, async || {
            let allocations = rig
                .call(0, "GET", &format!("/v1/job/{job}/allocations"), &json!(null))?
                .to_string();
            allocations.contains(text).then_some(()).ok_or(allocations)
        })
        .await;
    }
}
