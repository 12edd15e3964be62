//! Two machines and a witness.

use std::fs;

use serde_json::Value;

use super::rig::call_nomad;
use crate::support::{Machine, PATIENCE, Site, until};

const EVERYWHERE: &str = r#"
job "everywhere" {
  type = "system"
  group "g" {
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args    = ["120"]
      }
    }
  }
}
"#;

async fn leader_among(asked: &Machine, names: &[&str]) -> String {
    until(&format!("one of {names:?} leads"), PATIENCE, async || {
        let status = asked.status().await?;
        let leader = status
            .nodes
            .iter()
            .find(|node| node.leader)
            .map(|node| node.name.clone());
        leader
            .clone()
            .filter(|name| names.contains(&name.as_str()))
            .ok_or(format!("{leader:?}"))
    })
    .await
}

#[tokio::test]
async fn a_witness_gets_no_work_and_lets_either_machine_fail() {
    let site = Site::new();
    let [first, second, witness] = ["a", "b", "c"].map(|name| site.machine(name));
    first.does(&["init", "lab", "--api", "jobs"], "");
    let early = first.refuses(&["join-token", "create", "--witness"], "");
    assert!(early.contains("let the second machine join first"), "{early}");
    second.does(&["join"], &first.token(&[]));
    first.is_whole(&["node-1", "node-2"]).await;

    let file = site.folder.path().join("everywhere.nomad.hcl");
    fs::write(&file, EVERYWHERE).unwrap();
    first.does(&["apply", "-f", file.to_str().unwrap()], "");
    witness.does(&["join"], &first.token(&["--witness"]));
    let status = first.is_whole(&["node-1", "node-2", "witness"]).await;
    assert_eq!(status.cluster.redundancy.voters_declared, 3);
    assert!(first.does(&["get", "Cluster"], "").contains("witness: witness"));
    let again = first.refuses(&["join-token", "create", "--witness"], "");
    assert!(again.contains("already has a witness"), "{again}");

    let listed = |arguments: &[&str]| {
        let output = first.run(&[arguments, &["-o", "json"]].concat(), "");
        serde_json::from_slice::<Value>(&output.stdout)
            .unwrap_or_default()
            .to_string()
    };
    until("the scheduler has closed the witness", PATIENCE, async || {
        let nodes = call_nomad(&first.folder.join("control.sock"), "GET", "/v1/nodes", &Value::Null)?;
        let is_closed = |node: &Value| node["Name"] == "witness" && node["SchedulingEligibility"] == "ineligible";
        let found = nodes.as_array().is_some_and(|nodes| nodes.iter().any(is_closed));
        found.then_some(()).ok_or(nodes.to_string())
    })
    .await;
    until("the job runs on both machines", PATIENCE, async || {
        let tasks = listed(&["ps"]);
        assert!(!tasks.contains("witness"), "{tasks}");
        (tasks.contains("node-1") && tasks.contains("node-2"))
            .then_some(())
            .ok_or(tasks)
    })
    .await;
    first.does(&["job", "stop", "everywhere", "--yes"], "");

    let (dead, survivor) = match leader_among(&witness, &["node-1", "node-2"]).await.as_str() {
        "node-1" => (&first, "node-2"),
        _ => (&second, "node-1"),
    };
    dead.kill();
    leader_among(&witness, &[survivor]).await;
}
