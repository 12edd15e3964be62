//! The time for which a client misses the floating address after a power loss, with revoada and with keepalived.
//!
//! Both have their default settings. `cargo xtask bench floating` judges the figures; the test only requires that the address returns.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{FLOATING, LONG_PATIENCE, Lan, SERVERS, floating_at, patiently, status_when};
use crate::jobs::rig::declare;
use crate::support::{Hosts, missing, not_run, until};

/// The time that the client gives each attempt, and so the resolution of the figures.
const ATTEMPT: Duration = Duration::from_millis(20);
/// The time for which both run before the loss, so that gossip has its samples.
const SETTLING: Duration = Duration::from_secs(3);

/// Cuts the power of the address's machine, and returns the seconds until the client can connect again.
async fn outage(lan: &Lan, phase: Duration) -> f64 {
    let connects = || {
        TcpStream::connect_timeout(&floating_at(80), ATTEMPT)
            .map(drop)
            .map_err(|error| error.to_string())
    };
    until("the address answers", LONG_PATIENCE, async || connects()).await;
    tokio::time::sleep(SETTLING + phase).await;
    let owner = lan.holder_but(&[]).await;
    lan.hosts.plug(owner, false);
    let lost = Instant::now();
    lan.power_off(owner);
    while connects().is_err() {
        assert!(lost.elapsed() < LONG_PATIENCE, "the address has not come back");
        std::thread::sleep(ATTEMPT / 10);
    }
    lost.elapsed().as_secs_f64()
}

async fn with_revoada(phase: Duration) -> f64 {
    let lan = Lan::new();
    let rig = lan.cluster(declare).await;
    patiently(&rig, 0, &["ingress", "enable", "--yes", "--address", FLOATING]).await;
    status_when(&rig, 0, "all nodes can hold the address", |status| {
        status["floating"]["isHeld"] == true && status["floating"]["problems"] == json!([])
    })
    .await;
    outage(&lan, phase).await
}

async fn with_keepalived(phase: Duration) -> f64 {
    let (lan, folder) = (Lan::new(), tempfile::tempdir().unwrap());
    let start = |host: usize| {
        let (_there, file) = (lan.hosts.network(host).enter().unwrap(), |name: &str| {
            folder.path().join(format!("{name}-{host}"))
        });
        let priority = 100 - 10 * host;
        let instance = format!(
            "state BACKUP\ninterface e0\nvirtual_router_id 51\npriority {priority}\nvirtual_ipaddress {{\n{FLOATING}\n}}"
        );
        fs::write(file("conf"), format!("vrrp_instance test {{\n{instance}\n}}\n")).unwrap();
        let mut command = Command::new("keepalived");
        command
            .args(["--dont-fork", "--vrrp", "--no-syslog"])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command
            .arg("-f")
            .arg(file("conf"))
            .arg("-p")
            .arg(file("pid"))
            .arg("-r")
            .arg(file("vrrp-pid"));
        (command.spawn().unwrap(), TcpListener::bind("0.0.0.0:80").unwrap())
    };
    let servers: Vec<_> = (0..SERVERS).map(start).collect();
    let seconds = outage(&lan, phase).await;
    drop(lan);
    for (mut keepalived, _) in servers {
        keepalived.wait().unwrap();
    }
    seconds
}

fn figures(mut seconds: Vec<f64>) -> Value {
    seconds.sort_by(f64::total_cmp);
    json!({"p50": seconds[seconds.len() / 2], "max": seconds.last(), "all": seconds})
}

#[tokio::test]
#[ignore = "long: it waits for keepalived"]
async fn the_address_returns_after_a_power_loss() {
    if let Some(missing) = Hosts::missing_without_cuts().or_else(|| missing(&["keepalived"], &["true"])) {
        return not_run("the_address_returns_after_a_power_loss", &missing);
    }
    let rounds: u32 = std::env::var("REVOADA_POWER_LOSSES").map_or(1, |rounds| rounds.parse().unwrap());
    let (mut own, mut peer) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        // The losses are spread over keepalived's interval of one second.
        let phase = Duration::from_secs(1) * round / rounds;
        own.push(with_revoada(phase).await);
        peer.push(with_keepalived(phase).await);
    }
    println!(
        "\nfigures: {}",
        json!({"revoada_s": figures(own), "keepalived_s": figures(peer)})
    );
}
