//! The forecasts, in a cluster whose only voter takes no work.

use revoada_client::forecasts::{ServiceOutage, SurvivalReport, SurvivalRisk};
use revoada_scheduler::{WorkCommand, WorkId, WorkNode};
use serde_json::{Value, json};

use super::cluster::{Fixture, NODE, job};
use crate::JobsCluster as _;

async fn with_two_workers() -> Fixture {
    let api = Fixture::start().await;
    let state = api.cluster.newest().await.unwrap();
    for number in [2, 3] {
        let registration = WorkCommand::RegisterNode {
            node: WorkId(number),
            name: format!("node-{number}"),
            trusted: true,
            fingerprint: state.get::<WorkNode>(&NODE).unwrap().fingerprint.clone(),
        };
        api.cluster.apply(registration).unwrap();
    }
    let (node, eligible) = (NODE, false);
    api.cluster.apply(WorkCommand::SetEligible { node, eligible }).unwrap();
    api
}

fn on_node(mut job: Value, node: &str) -> Value {
    job["Constraints"] = json!([{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": node}]);
    job
}

#[tokio::test]
async fn each_application_has_a_verdict_with_its_reasons() {
    let api = with_two_workers().await;
    let mut db = on_node(job("db", "docker"), "node-2");
    db["TaskGroups"][0]["Tasks"][0]["Config"]["mount"] =
        json!([{"type": "volume", "source": "data", "target": "/data"}]);
    let mut pair = job("pair", "docker");
    pair["TaskGroups"][0]["Count"] = 2.into();
    pair["Constraints"] = json!([{"Operand": "distinct_hosts"}]);
    let mut tied = on_node(job("tied", "docker"), "node-3");
    tied["Namespace"] = "test".into();
    for job in [
        db,
        pair,
        tied,
        job("web", "docker"),
        on_node(job("waiting", "docker"), "none"),
    ] {
        api.register(&api.root, job).await.json();
    }
    let reports: Vec<SurvivalReport> =
        serde_json::from_value(api.get("GET /v1/revoada/survival?namespace=*").await).unwrap();
    let lines = reports.iter().flat_map(|one| {
        let risks = one.risks.iter().map(SurvivalRisk::sentence);
        std::iter::once(one.sentence()).chain(risks)
    });
    let expected = [
        "db does not survive the loss of node-2",
        // It has not started, so its volume has no data yet.
        "g stops without node-2: no other node takes over (the constraint \"node name = node-2\" is not met on 1 node)",
        "pair survives the loss of any one node, with fewer replicas",
        "g has fewer replicas without node-2 or node-3: no other node takes over (each replica needs its own node, and one \
         already runs on 1 node)",
        "waiting has no forecast while one of its services does not run",
        "web survives the loss of any one node",
        "test/tied does not survive the loss of node-3",
        "g stops without node-3: no other node takes over (the constraint \"node name = node-3\" is not met on 1 node)",
    ];
    assert_eq!(Vec::from_iter(lines), expected);

    let viewer = api.user("ada", "view", "test").await;
    for path in ["survival?namespace=*", "outage?namespace=*&node=node-2&node=node-3"] {
        let own = api.ask(&viewer, &format!("GET /v1/revoada/{path}"), "").await.json();
        assert_eq!(
            (&own[0]["namespace"], &own[1]),
            (&json!("test"), &Value::Null),
            "{path}"
        );
    }
}

#[tokio::test]
async fn nothing_is_taken_over_if_the_majority_dies_too() {
    let api = with_two_workers().await;
    let id = api.run(job("web", "docker")).await;
    let allocation = api.get(&format!("GET /v1/allocation/{id}")).await;
    let host = allocation["NodeName"].as_str().unwrap();
    let sentence = async |query: &str| {
        let outages = api.get(&format!("GET /v1/revoada/outage?node={host}{query}")).await;
        serde_json::from_value::<ServiceOutage>(outages[0].clone())
            .unwrap()
            .sentence()
    };
    assert!(sentence("").await.starts_with("1 replica of web/g moves to node-"));
    assert_eq!(
        sentence("&node=node-1").await,
        "web/g stops: the cluster loses its majority"
    );
    let unknown = api.ask(&api.root, "GET /v1/revoada/outage?node=node1", "").await;
    assert!(unknown.describe().starts_with("404"), "{}", unknown.text);
}
