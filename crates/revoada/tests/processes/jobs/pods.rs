//! Probes, hooks, folders of volumes and Jobs, in containers.

use serde_json::{Value, json};

use super::JobsRig;
use super::containers::{logged, with_podman};
use super::rig::declare_steady;
use crate::support::{Hosts, PATIENCE, missing, not_run, until};

/// Only port 80 of `web` has a listener. Its hook writes into the folder `in` of a claim, which the Job mounts whole. The Job
/// succeeds for each index once that file exists.
const RESOURCES: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  terminationGracePeriodSeconds: 20
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
    - name: main
      image: localhost/bb:1
      command: [httpd, -f]
      volumeMounts: [{name: data, mountPath: /own, subPath: in}]
      startupProbe: {tcpSocket: {port: 80}, periodSeconds: 1, failureThreshold: 600}
      readinessProbe: {tcpSocket: {port: 81}, periodSeconds: 1}
      lifecycle: {stopSignal: SIGKILL, preStop: {exec: {command: [sh, -c, 'echo goodbye > /own/note']}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: reader}
spec:
  completions: 2
  completionMode: Indexed
  template:
    spec:
      restartPolicy: Never
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: main
          image: localhost/bb:1
          command: [sh, -c, 'until cat /all/in/note > /tmp/note; do sleep 0.2; done 2>/dev/null; echo read $JOB_COMPLETION_INDEX $(cat /tmp/note)']
          volumeMounts: [{name: data, mountPath: /all}]
";

/// Waits until the checks of a job's first allocation have these outputs, in the order of their names.
async fn checks_report(rig: &JobsRig, job: &str, expected: &[&str]) {
    until(&format!("the checks of {job} have run"), 3 * PATIENCE, async || {
        let allocations = rig.call(0, "GET", &format!("/v1/job/{job}/allocations"), &Value::Null)?;
        let path = format!(
            "/v1/client/allocation/{}/checks",
            allocations[0]["ID"].as_str().unwrap_or_default()
        );
        let checks = rig.call(0, "GET", &path, &Value::Null)?;
        let mut results: Vec<&Value> = checks
            .as_object()
            .into_iter()
            .flat_map(|checks| checks.values())
            .collect();
        results.sort_by_key(|result| result["Check"].to_string());
        let outputs = results
            .iter()
            .map(|result| result["Output"].as_str().unwrap_or_default());
        outputs
            .eq(expected.iter().copied())
            .then_some(())
            .ok_or(checks.to_string())
    })
    .await;
}

#[tokio::test]
async fn probes_see_the_container_and_a_job_reads_what_a_hook_wrote_into_a_sub_path() {
    if let Some(why) = Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"])) {
        return not_run("jobs::pods", &why);
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
    with_podman(&mut rig);
    rig.start().await;
    rig.file("resources.yaml", RESOURCES);
    rig.revoada(0, &["apply", "-f", "resources.yaml"]);

    // A container with a network of its own has no holder that could connect to it.
    let ports = json!([{"Label": "a", "To": 81}, {"Label": "b", "To": 80}]);
    let second = 1_000_000_000_u64;
    let checks = ["a", "b"]
        .map(|port| json!({"Name": port, "Type": "tcp", "PortLabel": port, "Interval": second, "Timeout": 9 * second}));
    let config = json!({"image": "localhost/bb:1", "args": ["httpd", "-f"], "ports": ["a", "b"]});
    let task = json!({"Name": "t", "Driver": "podman", "Config": config, "KillSignal": "SIGKILL", "Services": [{"Checks": checks}]});
    let group = json!({"Name": "g", "Networks": [{"DynamicPorts": ports}], "Tasks": [task]});
    rig.submit(0, &json!({"ID": "own", "TaskGroups": [group]})).await;
    for job in ["pod-web", "own"] {
        checks_report(&rig, job, &["nomad: nothing listens on port 81", "nomad: tcp ok"]).await;
    }

    rig.revoada(0, &["delete", "Pod", "web"]);
    let mut lines = logged(&rig, "job/reader", "read ", 2).await;
    lines.sort();
    assert_eq!(lines, ["read 0 goodbye", "read 1 goodbye"]);
    rig.revoada(0, &["delete", "job", "reader"]);
    until("the job is purged with its resource", PATIENCE, async || {
        let jobs = rig.call(0, "GET", "/v1/jobs?prefix=job-", &Value::Null)?;
        (jobs == json!([])).then_some(()).ok_or(jobs.to_string())
    })
    .await;
}
