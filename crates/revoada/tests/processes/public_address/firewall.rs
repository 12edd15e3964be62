//! Firewalls on the servers: the commands name their closed ports, and the floating address avoids them.

use std::process::Command;

use revoada_scheduler::MIRROR_PROBLEM_ATTRIBUTE;
use serde_json::{Value, json};

use super::{FLOATING, LONG_PATIENCE, Lan, SERVERS, patiently};
use crate::jobs::rig::{declare_steady, printed, succeeds};
use crate::jobs::{JobsRig, raw_job};
use crate::support::{Hosts, not_run, until};

/// What ufw does with a packet by default, what firewalld does, and what cannot be told from a port without a listener.
const DROP: &str = "drop";
const PROHIBIT: &str = "reject with icmpx type admin-prohibited";
const RESET: &str = "reject with tcp reset";

/// Replaces the firewall of a server by one that treats new TCP connections to some ports in this way, unless they are its own.
fn close(lan: &Lan, host: usize, ports: &str, verdict: &str) {
    let rules = format!(
        "add table inet wall; flush table inet wall; add chain inet wall in {{ type filter hook input priority 0; }}; \
         add rule inet wall in iifname != lo tcp flags syn / syn,ack tcp dport {{ {ports} }} {verdict}"
    );
    let arguments = ["netns", "exec", &lan.hosts.name(host), "nft", &rules];
    succeeds(Command::new("ip").args(arguments).output().unwrap());
}

fn open(lan: &Lan, host: usize) {
    close(lan, host, "0", "accept");
}

/// Waits until a command on a node has this exit code, and prints all `wanted` texts. Returns its output in one line.
async fn prints(lan: &Lan, rig: &JobsRig, node: usize, command: &str, code: i32, wanted: &[&str]) -> String {
    let arguments = Vec::from_iter(command.split(' '));
    until(&format!("`{command}` prints {wanted:?}"), LONG_PATIENCE, async || {
        let _there = lan.hosts.network(node).enter().unwrap();
        let output = rig.command(node, &arguments).output().unwrap();
        let text = Vec::from_iter(printed(&output).split_whitespace()).join(" ");
        match output.status.code() == Some(code) && wanted.iter().all(|wanted| text.contains(wanted)) {
            true => Ok(text),
            false => Err(format!("{}: {text}", output.status)),
        }
    })
    .await
}

/// Returns true if this machine has what mirrored volumes need.
async fn may_hold_copies(rig: &JobsRig) -> bool {
    let nodes = rig.call_patiently(0, "GET", "/v1/nodes", &Value::Null).await;
    let path = format!("/v1/node/{}", nodes[0]["ID"].as_str().unwrap());
    rig.call_patiently(0, "GET", &path, &Value::Null).await["Attributes"][MIRROR_PROBLEM_ATTRIBUTE].is_null()
}

#[tokio::test]
async fn closed_ports_are_named_and_the_floating_address_avoids_them() {
    if let Some(missing) = Hosts::missing() {
        return not_run("closed_ports_are_named_and_the_floating_address_avoids_them", &missing);
    }
    let lan = Lan::new();
    let mut rig = lan.cluster(declare_steady).await;
    let names = Vec::from_iter(rig.cluster.nodes.iter().map(|node| node.name().to_owned()));
    let web_of = |node: usize| format!("{} has the ingress's TCP ports 80 and 443 closed", names[node]);

    // Ports on which nothing listens yet: only `network check` names them, and only those of mirrored volumes.
    close(&lan, 0, "80, 443, 7400-7655", RESET);
    if may_hold_copies(&rig).await {
        let mirrors = format!(
            "{} has the TCP ports 7400 and 7655 for mirrored volumes closed",
            names[0]
        );
        prints(&lan, &rig, 1, "network check", 1, &[&mirrors, "has 1 problem"]).await;
    }
    assert!(!patiently(&rig, 1, &["health"]).await.contains("firewall"));

    let enabled = patiently(&rig, 1, &["ingress", "enable", "--yes", "--address", FLOATING]).await;
    assert!(
        !enabled.contains(&web_of(1)) && !enabled.contains(&web_of(2)),
        "{enabled}"
    );
    prints(&lan, &rig, 1, "ingress", 0, &[&web_of(0)]).await;
    let first = lan.holder_but(&[0]).await;
    let mut job = raw_job("shop", "exec sleep 1000");
    job["TaskGroups"][0]["Networks"] = json!([{"DynamicPorts": [{"Label": "http"}]}]);
    let tags = [
        "traefik.enable=true",
        "traefik.http.routers.shop.rule=Host(`shop.localhost`)",
    ];
    job["TaskGroups"][0]["Services"] =
        json!([{"Name": "shop", "Provider": "nomad", "PortLabel": "http", "Tags": tags}]);
    rig.submit(0, &job).await;

    // No command is needed to find a port that closes later.
    close(&lan, first, "80, 443", DROP);
    let last = lan.holder_but(&[0, first]).await;
    prints(&lan, &rig, last, "health", 0, &[&web_of(0), &web_of(first)]).await;

    close(&lan, last, "80, 443", PROHIBIT);
    let (failure, unproven) = (format!("failed ports {}", web_of(last)), "proves nothing");
    prints(&lan, &rig, last, "ingress check shop", 1, &[&failure, unproven]).await;
    prints(&lan, &rig, 0, "network check", 1, &[&web_of(0), &web_of(1), &web_of(2)]).await;
    assert_eq!(lan.holders(), [last]);

    (0..SERVERS).for_each(|host| open(&lan, host));
    prints(&lan, &rig, 0, "network check", 0, &["the network is ok"]).await;
    until("the warning has ended", LONG_PATIENCE, async || {
        let health = patiently(&rig, 0, &["health"]).await;
        (!health.contains("firewall")).then_some(()).ok_or(health)
    })
    .await;

    // A machine boots with a firewall that closes everything.
    let leader = until("a node leads", LONG_PATIENCE, async || {
        rig.cluster.look_from_leader().await
    })
    .await
    .0;
    let hidden = (leader + 1) % SERVERS;
    rig.cluster.nodes[hidden].kill();
    close(&lan, hidden, "1-65535", PROHIBIT);
    rig.cluster.nodes[hidden].start();
    let runs = "down: it runs and sends heartbeats, but its TCP port";
    prints(&lan, &rig, leader, "status", 0, &[runs]).await;
    prints(&lan, &rig, leader, "health", 1, &[runs]).await;
    let runs = format!("{} runs and sends heartbeats", names[hidden]);
    prints(&lan, &rig, leader, "network check", 1, &[&runs, "firewall"]).await;

    rig.cluster.nodes[hidden].kill();
    let status = prints(&lan, &rig, leader, "status", 0, &["down: start its machine"]).await;
    assert!(!status.contains("firewall"), "{status}");
    let check = prints(&lan, &rig, leader, "network check", 1, &["does not answer"]).await;
    assert!(!check.contains("firewall"), "{check}");
}
