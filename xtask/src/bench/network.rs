//! The path of packets between containers, beside a plain link, a bridge and wireguard-go.
//!
//! The switches are those of the measured program. Network namespaces stand for the machines and the containers, and an
//! example of `revoada-switch` for the nodes. The ways take turns in each round, and a figure is the median of the rounds.
//! Processor time includes both ends of the TCP connection. It needs root.

mod lab;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use test_machines::output_of;

use self::lab::{Host, NetworkLab};
use super::page::{BenchmarkRow, PromisedBound};
use super::{BenchmarkRun, process};
use crate::cli::number;
use crate::{cargo, peers};

const COMMAND: &str = "cargo xtask bench network";
const ROUNDS: usize = 3;

/// The result of one TCP stream.
struct Transfer {
    gigabits_per_second: f64,
    processor_seconds_per_gigabyte: f64,
    longest_gap_seconds: f64,
}

struct Load {
    driver: PathBuf,
    seconds: &'static str,
}

impl Load {
    /// Sends for some seconds, and adds the processor time of these processes on the way.
    fn run(&self, client: &Host, server: &Host, forwarders: &[u32]) -> Result<Transfer> {
        let used_us = || forwarders.iter().map(|pid| process::cpu_us(*pid)).sum::<Result<f64>>();
        let (before_us, mut command) = (used_us()?, Command::new(&self.driver));
        command
            .arg("load")
            .args([client, server].map(|host| host.process.pid().to_string()));
        let output = output_of(command.args([&server.address, self.seconds]))?;
        let result: Value = serde_json::from_str(&output).context("the TCP stream has failed")?;
        let gigabytes = number(&result, &["bytes"])? / 1e9;
        let processor_seconds = number(&result, &["processor_seconds"])? + (used_us()? - before_us) / 1e6;
        Ok(Transfer {
            gigabits_per_second: gigabytes * 8.0 / number(&result, &["seconds"])?,
            processor_seconds_per_gigabyte: processor_seconds / gigabytes,
            longest_gap_seconds: number(&result, &["longest_gap_seconds"])?,
        })
    }
}

/// Returns the median of each figure.
fn medians<const N: usize>(mut round: impl FnMut() -> Result<[f64; N]>) -> Result<[f64; N]> {
    let mut rounds = (0..ROUNDS).map(|_| round()).collect::<Result<Vec<_>>>()?;
    Ok(std::array::from_fn(|figure| {
        rounds.sort_by(|a, b| a[figure].total_cmp(&b[figure]));
        rounds[ROUNDS / 2][figure]
    }))
}

pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let target = cargo::target()?;
    let built = cargo::command(
        &target,
        &["build", "--package", "revoada-switch", "--example", "driver"],
    )
    .status()?;
    ensure!(built.success(), "the driver of the switches does not build");
    let load = Load {
        driver: target.join("debug/examples/driver"),
        seconds: bench.size.seconds,
    };
    let wireguard = peers::build(&[peers::WIREGUARD])?.join(peers::WIREGUARD);
    let folder = bench.base.join(format!("network-{}", std::process::id()));
    fs::create_dir_all(&folder)?;
    let rows = compare(&load, &std::path::absolute(&bench.binary)?, &wireguard, &folder);
    fs::remove_dir_all(&folder)?;
    rows
}

fn compare(load: &Load, program: &Path, wireguard: &Path, folder: &Path) -> Result<Vec<BenchmarkRow>> {
    let mut lab = NetworkLab::start(&load.driver, program, folder)?;
    let (client, near, far) = (lab.on_switch(0, 1)?, lab.on_switch(0, 2)?, lab.on_switch(1, 3)?);
    let bridged = [lab.on_bridge(0, 2)?, lab.on_bridge(0, 3)?, lab.on_bridge(1, 2)?];
    let daemons = [lab.wireguard(wireguard, 0)?, lab.wireguard(wireguard, 1)?];
    let switches = [lab.switch_pid(0)?, lab.switch_pid(1)?];
    let [between, of_wireguard, within, of_bridge, speed] = medians(|| {
        let between = load.run(&client, &far, &switches)?;
        let wireguard = load.run(&bridged[0], &bridged[2], &daemons.each_ref().map(|daemon| daemon.pid()))?;
        let within = load.run(&client, &near, &switches)?;
        let bridge = load.run(&bridged[0], &bridged[1], &[])?;
        let speed = between.gigabits_per_second;
        let [a, b, c, d] = [between, wireguard, within, bridge].map(|one| one.processor_seconds_per_gigabyte);
        Ok([a, a / b, c, c / d, speed])
    })?;

    let [a, b] = &lab.machines;
    let limit = "qdisc add dev lan root tbf rate 1gbit burst 512kb latency 10ms";
    output_of(a.process.network().command("tc").args(limit.split(' ')))?;
    let [share] = medians(|| {
        let plain = load.run(a, b, &[])?.gigabits_per_second;
        Ok([load.run(&client, &far, &[])?.gigabits_per_second / plain])
    })?;
    let stall = |machine| {
        let switch = lab.switch_pid(machine)?.to_string();
        let killer = thread::spawn(move || {
            thread::sleep(Duration::from_secs(1));
            Command::new("kill").args(["-KILL", &switch]).status()
        });
        let gap = load.run(&client, &far, &[])?.longest_gap_seconds;
        ensure!(
            matches!(killer.join(), Ok(Ok(status)) if status.success()),
            "cannot kill the switch"
        );
        Ok(gap)
    };
    let [of_sender, of_receiver] = medians(|| Ok([stall(0)?, stall(1)?]))?;

    let mut change_us = |allocations| anyhow::Ok(lab.nodes[0].ask(&format!("changes {allocations}"))?.parse::<f64>()?);
    let [growth] = medians(|| Ok([change_us(1_000)? / change_us(100)?]))?;

    use PromisedBound::{AtLeast, AtMost, None};
    let rows = [
        ("TCP between nodes, share of a 1 Gbit/s link", AtLeast(0.9), share),
        ("TCP between nodes, Gbit/s", None, speed),
        ("between nodes, processor seconds per GB", None, between),
        (
            "between nodes, processor time relative to wireguard-go",
            AtMost(0.6),
            of_wireguard,
        ),
        ("within a node, processor seconds per GB", None, within),
        (
            "within a node, processor time relative to a bridge",
            AtMost(2.5),
            of_bridge,
        ),
        (
            "stall when a switch is killed, s",
            AtMost(1.0),
            of_sender.max(of_receiver),
        ),
        (
            "a change of the switch's table, 1,000 allocations relative to 100",
            AtMost(10.0),
            growth,
        ),
    ];
    let row = |(name, goal, measured)| BenchmarkRow::new(format!("network: {name}"), goal, measured, COMMAND);
    Ok(rows.map(row).into())
}
