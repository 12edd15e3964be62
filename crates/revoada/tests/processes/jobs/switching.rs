//! A cluster that switches the Nomad API on.

use serde_json::{Value, json};

use super::JobsRig;
use super::rig::succeeds;
use crate::support::{PATIENCE, program, until};

const POD: &str =
    "{apiVersion: v1, kind: Pod, metadata: {name: old}, spec: {containers: [{name: a, image: localhost/a}]}}";

#[tokio::test]
async fn a_pod_from_before_the_switch_runs_only_when_it_is_applied_again() {
    let mut rig = JobsRig::prepare_as("solo", 1, |_| {});
    rig.cluster.start_all();
    rig.cluster.settled().await;
    rig.file("pod.yaml", POD);
    let apply = |rig: &JobsRig| -> Value {
        let applied = rig.command(0, &["apply", "-f", "pod.yaml", "-o", "json"]).output();
        serde_json::from_slice::<Value>(&applied.unwrap().stdout).unwrap()["results"][0].take()
    };
    let stored = apply(&rig);
    assert_eq!((&stored["action"], &stored["runs"]), (&json!("created"), &json!(false)));

    let mut declared: Value = serde_json::from_str(&rig.revoada(0, &["get", "Cluster", "-o", "json"])).unwrap();
    declared["face"] = json!({"kind": "nomad"});
    rig.file("cluster.json", &declared.to_string());
    rig.revoada(0, &["apply", "--yes", "-f", "cluster.json"]);
    rig.all_are_ready().await;
    assert_eq!(rig.call(0, "GET", "/v1/jobs", &Value::Null).unwrap(), json!([]));
    assert_ne!(apply(&rig)["runs"], false);
    assert_eq!(
        rig.call(0, "GET", "/v1/jobs", &Value::Null).unwrap()[0]["ID"],
        "pod-old"
    );
    let status = rig.revoada(0, &["job", "status", "pod/old"]);
    assert!(status.starts_with("pod-old in default"), "{status}");

    let unknown = rig.command(0, &["logs", "pod/old", "--alloc", "zzz"]).output().unwrap();
    let message = String::from_utf8_lossy(&unknown.stderr);
    assert!(message.contains("has no replica \"zzz\""), "{unknown:?}");
    // The watch is refused after its warning, because that revision does not exist yet.
    let watch = rig.command(0, &["watch", "job", "--from", "1000000"]).output().unwrap();
    assert!(
        String::from_utf8_lossy(&watch.stderr).contains("omits the scheduler's jobs"),
        "{watch:?}"
    );
    a_user_of_one_namespace_finds_the_jobs_and_leaves_no_false_refusal(&rig).await;
}

/// Such a user may not read the declaration, and the cluster's id still names its former API.
async fn a_user_of_one_namespace_finds_the_jobs_and_leaves_no_false_refusal(rig: &JobsRig) {
    let creation = ["token", "create", "--as", "dana", "--role", "edit", "-n", "default"];
    let token = rig.command(0, &creation).output().unwrap().stdout;
    let token = rig.file("dana.token", &String::from_utf8(token).unwrap());
    let config = &rig.cluster.nodes[0].config;
    let dana = |words: &[&str]| {
        let mut command = std::process::Command::new(program());
        command.args([
            "--endpoint",
            &format!("https://{}", config.http.as_ref().unwrap().listen),
        ]);
        command
            .arg("--ca")
            .arg(config.folder.join("http.crt"))
            .arg("--token")
            .arg(&token);
        command.args(words).current_dir(rig.cluster.path()).output().unwrap()
    };
    until("the node serves HTTPS", PATIENCE, async || {
        let status = dana(&["status"]);
        status.status.success().then_some(()).ok_or(format!("{status:?}"))
    })
    .await;
    rig.file("own.yaml", &POD.replace("name: old", "name: own, namespace: default"));
    for command in ["job list", "job status pod/old", "apply -f own.yaml", "upgrade status"] {
        succeeds(dana(&Vec::from_iter(command.split(' '))));
    }
    assert_eq!(dana(&["get", "Secret", "payroll", "-n", "prod"]).status.code(), Some(5));
    let log = until("the real refusal is recorded", PATIENCE, async || {
        let log = rig.revoada(0, &["audit", "--user", "dana"]);
        log.contains("payroll").then(|| log.clone()).ok_or(log)
    })
    .await;
    assert_eq!(log.matches("denied").count(), 1, "{log}");
}
