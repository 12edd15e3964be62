//! The maintenance of three servers: a drain, its end, and replicas that spread again.

use serde_json::{Value, json};

use super::rig::printed;
use super::{JobsRig, raw_job};
use crate::support::{PATIENCE, until};

fn json_of(rig: &JobsRig, arguments: &[&str]) -> Value {
    let output = rig.command(0, &[arguments, &["-o", "json"]].concat()).output().unwrap();
    assert!(output.status.success(), "{}", printed(&output));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns the state of a node in `revoada status`, and whether it votes.
fn standing(rig: &JobsRig, name: &str) -> (String, bool) {
    let status = json_of(rig, &["status"]);
    let mut nodes = status["nodes"].as_array().unwrap().iter();
    let node = nodes.find(|node| node["name"] == name).unwrap();
    (node["state"].as_str().unwrap().to_owned(), node["voter"] == true)
}

async fn nodes_of(rig: &JobsRig, job: &str, count: usize) -> Vec<usize> {
    let mut nodes: Vec<usize> = rig
        .runs(0, job, count)
        .await
        .iter()
        .map(|one| rig.node_of(one))
        .collect();
    nodes.sort_unstable();
    nodes
}

#[tokio::test]
async fn one_of_three_voters_is_drained_restored_and_gets_its_replica_back() {
    let mut rig = JobsRig::prepare("quorum-3m", 3);
    rig.start().await;
    let mut web = raw_job("web", "exec sleep 600");
    web["TaskGroups"][0]["Count"] = 3.into();
    web["TaskGroups"][0]["Migrate"] = json!({"MinHealthyTime": 1});
    let mut db = raw_job("db", "exec sleep 600");
    db["TaskGroups"][0]["EphemeralDisk"]["Sticky"] = true.into();
    rig.submit(0, &web).await;
    rig.submit(0, &db).await;
    assert_eq!(nodes_of(&rig, "web", 3).await, [0, 1, 2]);
    let database = rig.runs(0, "db", 1).await.remove(0);
    let home = rig.node_of(&database);
    let name = rig.cluster.nodes[home].name().to_owned();

    let drained = rig.revoada(0, &["drain", &name]);
    assert!(drained.contains("keeps its vote"), "{drained}");
    assert!(
        drained.contains("db.g[0] cannot move: its data is on this node"),
        "{drained}"
    );
    let stops = "db/g stops: no other node has the data of ephemeral disk";
    assert!(drained.contains(stops) && !drained.contains("web/g"), "{drained}");
    until("the replica has moved", PATIENCE, async || {
        let nodes = nodes_of(&rig, "web", 3).await;
        (!nodes.contains(&home)).then_some(()).ok_or(format!("{nodes:?}"))
    })
    .await;
    assert_eq!(rig.running(0, "db").unwrap()[0]["ID"], database["ID"]);
    let drained = json_of(&rig, &["drain", &name, "--wait", "--deadline", "0s"]);
    assert_eq!((&drained["done"], &drained["keeps_vote"]), (&json!(true), &json!(true)));
    assert_eq!(rig.running(0, "db").unwrap(), Vec::<Value>::new());
    assert_eq!(standing(&rig, &name), ("draining".to_owned(), true));
    assert!(
        json_of(&rig, &["history"])
            .to_string()
            .contains("an operator drained it")
    );
    rig.revoada(0, &["health"]);

    rig.revoada(0, &["restore", &name]);
    assert_eq!(nodes_of(&rig, "db", 1).await, [home]);
    assert_eq!(
        json_of(&rig, &["job", "rebalance"])["moved"].as_array().unwrap().len(),
        1
    );
    assert_eq!(nodes_of(&rig, "web", 3).await, [0, 1, 2]);

    let path = format!("/v1/node/{}/drain", database["NodeID"].as_str().unwrap());
    rig.call_patiently(0, "PUT", &path, &json!({"DrainSpec": {"Deadline": 0}}))
        .await;
    assert_eq!(standing(&rig, &name), ("draining".to_owned(), true));
    assert!(rig.revoada(0, &["restore", &name]).contains("is restored"));
    assert_eq!(standing(&rig, &name), ("active".to_owned(), true));
}

#[tokio::test]
async fn a_drain_that_waits_fails_while_another_voter_is_drained() {
    let mut rig = JobsRig::prepare("quorum-3m", 3);
    rig.start().await;
    let [first, second] = [0, 1].map(|node| rig.cluster.nodes[node].name().to_owned());
    let drain = |name: &str| rig.command(0, &["drain", name, "--wait"]).output().unwrap();
    let is_drained = async |name: &str| {
        until("the drain succeeds", PATIENCE, async || {
            let output = drain(name);
            output.status.success().then_some(()).ok_or(printed(&output))
        })
        .await;
    };
    is_drained(&first).await;
    let refused = drain(&second);
    assert_eq!(refused.status.code(), Some(6), "{}", printed(&refused));
    assert!(printed(&refused).contains("count as down"), "{}", printed(&refused));
    assert_eq!(standing(&rig, &second), ("active".to_owned(), true));
    rig.revoada(0, &["restore", &first]);
    is_drained(&second).await;
}

#[tokio::test]
async fn a_drain_that_waits_fails_while_another_voter_is_down() {
    let mut rig = JobsRig::prepare("quorum-3m", 3);
    rig.start().await;
    rig.power_off(2);
    let name = rig.cluster.nodes[1].name().to_owned();
    until("the cluster tolerates no failure", PATIENCE, async || {
        let redundancy = rig.cluster.look_from_leader().await?.1.cluster.redundancy;
        (redundancy.survives == 0)
            .then_some(())
            .ok_or(format!("{redundancy:?}"))
    })
    .await;
    let output = rig.command(0, &["drain", &name, "--wait"]).output().unwrap();
    assert_eq!(output.status.code(), Some(6), "{}", printed(&output));
    assert!(
        printed(&output).contains("would lose its majority"),
        "{}",
        printed(&output)
    );
}
