//! The floating address through a restart, a drain, a power loss and the loss of the majority.

use std::fs;

use revoada_net::tls::ServerTrust;

use super::{
    CLIENT, FLOATING, LONG_PATIENCE, Lan, SERVERS, ask_health, certificate_at, connect, floating_at, patiently,
    status_when,
};
use crate::jobs::JobsRig;
use crate::jobs::rig::{declare, printed};
use crate::support::{Hosts, not_run, until};

async fn answers() {
    until("the ingress answers at the address", LONG_PATIENCE, async || {
        ask_health(&mut connect(floating_at(80))?)
    })
    .await;
}

fn has_keeper(lan: &Lan, host: usize) -> bool {
    let command = |pid: rustix::process::Pid| {
        fs::read_to_string(format!("/proc/{}/cmdline", pid.as_raw_pid())).unwrap_or_default()
    };
    lan.processes(host)
        .into_iter()
        .any(|pid| command(pid).contains("floating-address-keeper"))
}

async fn is_refused(rig: &JobsRig, address: &str, reason: &str) {
    until(&format!("{address} is refused"), LONG_PATIENCE, async || {
        let refusal = printed(
            &rig.command(0, &["ingress", "enable", "--dry-run", "--address", address])
                .output()
                .unwrap(),
        );
        refusal.contains(reason).then_some(()).ok_or(refusal)
    })
    .await;
}

#[tokio::test]
#[ignore = "long: it restarts nodes, and cuts their power"]
async fn the_address_stays_through_a_restart_and_moves_for_a_drain_or_a_power_loss() {
    if let Some(missing) = Hosts::missing_without_cuts() {
        return not_run(
            "the_address_stays_through_a_restart_and_moves_for_a_drain_or_a_power_loss",
            &missing,
        );
    }
    let lan = Lan::new();
    let mut rig = lan.cluster(declare).await;
    is_refused(&rig, "10.98.0.100", "subnets").await;
    is_refused(&rig, &Hosts::address(CLIENT).to_string(), "answers for it").await;
    is_refused(&rig, &Hosts::address(1).to_string(), "the own address of node-2").await;
    patiently(&rig, 0, &["ingress", "enable", "--yes", "--address", FLOATING]).await;
    let owner = lan.holder_but(&[]).await;
    let name = rig.cluster.nodes[owner].name().to_owned();
    status_when(&rig, 0, "the owner is shown", |status| {
        status["floating"]["isHeld"] == true && status["floating"]["node"] == *name
    })
    .await;

    let api = floating_at(rig.cluster.nodes[owner].config.http.as_ref().unwrap().listen.port());
    let cluster_ca = rig.cluster.nodes[owner].config.folder.join("ca.crt");
    until("the HTTPS API answers at the address", LONG_PATIENCE, async || {
        certificate_at(
            api,
            FLOATING,
            ServerTrust::Pem(fs::read_to_string(&cluster_ca).map_err(|error| error.to_string())?),
        )
    })
    .await;

    // A connection outlives the node's process, although the cluster has noticed its death.
    let mut open = connect(floating_at(80)).unwrap();
    ask_health(&mut open).unwrap();
    rig.cluster.nodes[owner].kill();
    let other = (owner + 1) % SERVERS;
    until("the node counts as dead", LONG_PATIENCE, async || {
        let status = rig.cluster.look_from_leader().await?.1;
        let is_dead = status
            .nodes
            .iter()
            .any(|node| node.name == name && node.membership == revoada::core::roles::MemberLiveness::Dead);
        is_dead.then_some(()).ok_or(format!("{:?}", status.nodes))
    })
    .await;
    rig.cluster.nodes[owner].start();
    rig.all_are_ready().await;
    ask_health(&mut open).unwrap();
    assert_eq!(lan.holders(), [owner]);

    patiently(&rig, other, &["drain", &name]).await;
    assert!(!lan.holders().contains(&owner));
    let second = lan.holder_but(&[owner]).await;
    answers().await;
    until("the former keeper has ended", LONG_PATIENCE, async || {
        (!has_keeper(&lan, owner)).then_some(()).ok_or(String::new())
    })
    .await;
    patiently(&rig, other, &["restore", &name]).await;
    rig.all_are_ready().await;

    lan.power_off(second);
    rig.cluster.nodes[second].kill();
    let third = lan.holder_but(&[second]).await;
    answers().await;

    // Without a majority the keeper still repairs the address.
    let bystander = (0..SERVERS).find(|host| ![second, third].contains(host)).unwrap();
    rig.cluster.nodes[bystander].kill();
    until("there is no leader", LONG_PATIENCE, async || {
        match rig.cluster.look_from_leader().await {
            Ok((leader, _)) => Err(format!("node {leader} leads")),
            Err(_) => Ok(()),
        }
    })
    .await;
    lan.ip(&[
        "-n",
        &lan.hosts.name(third),
        "address",
        "delete",
        &format!("{FLOATING}/32"),
        "dev",
        "e0",
    ]);
    assert_eq!(lan.holder_but(&[]).await, third);
    answers().await;

    // The former owner boots with its old assignment.
    lan.hosts.plug(second, true);
    for node in [second, bystander] {
        rig.cluster.nodes[node].start();
    }
    rig.all_are_ready().await;
    assert_eq!(lan.holder_but(&[]).await, third);

    patiently(&rig, 0, &["ingress", "enable", "--yes", "--no-address"]).await;
    until("no server has the address or a keeper", LONG_PATIENCE, async || {
        let is_gone = lan.holders().is_empty() && !(0..SERVERS).any(|host| has_keeper(&lan, host));
        is_gone.then_some(()).ok_or(format!("{:?}", lan.holders()))
    })
    .await;
}
