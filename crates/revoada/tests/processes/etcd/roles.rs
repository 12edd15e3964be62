//! etcd's calls for members, on a cluster whose topology decides who votes.

use serde_json::Value;

use super::ctl::{Etcdctl, PATIENCE};
use crate::support::{TestCluster, not_run, until};

async fn members(ctl: &Etcdctl) -> Vec<Value> {
    let listed = ctl.json(&["member", "list"]).await;
    listed["members"].as_array().cloned().unwrap_or_default()
}

fn votes(member: &Value) -> bool {
    member["isLearner"] != true
}

/// A member's number as etcdctl wants it.
fn number(member: &Value) -> String {
    format!("{:x}", member["ID"].as_u64().unwrap())
}

/// Waits for these numbers of voters and learners and until `holds` is true, and returns the members.
async fn settled(ctl: &Etcdctl, (voters, learners): (usize, usize), holds: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    until("the members are as they were asked for", PATIENCE, async || {
        let members = members(ctl).await;
        let counted = members.iter().filter(|member| votes(member)).count();
        let is_so = (counted, members.len() - counted) == (voters, learners) && holds(&members);
        is_so.then(|| members.clone()).ok_or(format!("{members:?}"))
    })
    .await
}

#[tokio::test]
async fn etcdctl_promotes_removes_and_brings_back_nodes_as_an_operator_does() {
    let cluster = TestCluster::start_with_etcd("cluster-3m-nw", 5).await;
    let mut ctl = match Etcdctl::of(&cluster) {
        Ok(ctl) => ctl,
        Err(missing) => return not_run("etcdctl's changes of members", &missing),
    };
    let first = settled(&ctl, (3, 2), |_| true).await;
    let learner = number(first.iter().find(|member| !votes(member)).unwrap());
    for anonymous in [["member", "promote", &learner], ["member", "remove", &learner]] {
        ctl.refused(&anonymous, "`revoada drain`").await;
    }
    ctl.log_in_as_root().await;
    ctl.run(&["member", "promote", &learner]).await;
    let promoted = settled(&ctl, (3, 2), |members| {
        members.iter().any(|member| number(member) == learner && votes(member))
    })
    .await;
    ctl.refused(&["member", "promote", &learner], "can only promote a learner member")
        .await;

    let removed = promoted
        .iter()
        .find(|member| votes(member) && number(member) != learner);
    let (removed, url) = removed
        .map(|member| (number(member), member["peerURLs"][0].as_str().unwrap()))
        .unwrap();
    // A removed member receives no more changes, and must not be asked.
    let others = promoted.iter().filter(|member| number(member) != removed);
    let others: Vec<_> = others.map(|member| member["clientURLs"][0].as_str().unwrap()).collect();
    ctl.endpoints = others.join(",");
    ctl.run(&["member", "remove", &removed]).await;
    settled(&ctl, (3, 1), |members| {
        members.iter().all(|member| number(member) != removed)
    })
    .await;
    ctl.refused(&["member", "remove", &removed], "member not found").await;
    ctl.refused(&["member", "remove", "1"], "member not found").await;

    let add = ["member", "add", "back", "--learner", "--peer-urls"];
    assert!(ctl.run(&[&add[..], &[url]].concat()).await.contains(&removed));
    settled(&ctl, (3, 2), |members| {
        members.iter().any(|member| number(member) == removed)
    })
    .await;
    ctl.refused(&[&add[..], &[url]].concat(), "Peer URLs already exists")
        .await;
    let stranger = [&add[..], &["https://127.0.0.1:1"]].concat();
    ctl.refused(&stranger, "no node of this cluster has the URL https://127.0.0.1:1")
        .await;
    let moved = ["member", "update", &removed, "--peer-urls", "https://127.0.0.1:1"];
    ctl.refused(&moved, "in the config of each node").await;
}
