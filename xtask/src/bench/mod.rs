//! Measures the cluster through the program of the profile `dist`, and updates docs/benchmarks.json and its page.
//!
//! Each part starts a cluster of its own below the target folder, on the disk that is built on: a temporary folder may
//! be memory, where a sync costs nothing. Figures of parts that were not measured this time stay as they are.

mod build;
mod costs;
mod daily;
pub mod etcd;
mod failover;
mod floating;
mod idle;
mod ingress;
mod kubernetes;
mod network;
mod package;
mod page;
mod process;
mod results;
mod volumes;

use std::path::PathBuf;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cli::{CommandLineCluster, StartedCommandLineCluster, number};
use crate::{cargo, long, sim};
use page::{BenchmarkRow, PromisedBound};
use results::MeasuredPart;

/// The parts to measure, and for how long.
pub struct BenchmarkPlan {
    parts: Vec<&'static str>,
    quick: bool,
}

/// The amount of work of each part.
struct BenchmarkSize {
    seconds: &'static str,
    rounds: &'static str,
    resources: &'static str,
    steady_seconds: &'static str,
    seeds: &'static str,
    /// The rounds of a comparison of proxies or programs, and the seconds of each load.
    turns: (usize, &'static str),
    /// The sizes of the projects of daily work, and the runs of each command.
    daily_services: &'static [usize],
    daily_rounds: usize,
    /// The containers on idle servers, and the duration of each measurement there.
    idle_containers: usize,
    idle_span: Duration,
}

const FULL: BenchmarkSize = BenchmarkSize {
    seconds: "20",
    rounds: "20",
    resources: "100000",
    steady_seconds: "600",
    seeds: "200",
    turns: (5, "5"),
    daily_services: &[5, 200],
    daily_rounds: 7,
    idle_containers: 100,
    idle_span: Duration::from_mins(1),
};
const QUICK: BenchmarkSize = BenchmarkSize {
    seconds: "3",
    rounds: "2",
    resources: "5000",
    steady_seconds: "10",
    seeds: "20",
    turns: (1, "2"),
    daily_services: &[2],
    daily_rounds: 1,
    idle_containers: 6,
    idle_span: Duration::from_secs(5),
};

type BenchmarkPart = fn(&BenchmarkRun) -> Result<Vec<BenchmarkRow>>;

const PARTS: &[(&str, BenchmarkPart)] = &[
    ("writes", writes),
    ("five", five),
    ("drills", drills),
    ("resources", resources),
    ("costs", costs::measure),
    ("ingress", ingress::measure),
    ("steady", steady),
    ("kubernetes", kubernetes::measure),
    ("network", network::measure),
    ("volumes", volumes::measure),
    ("floating", floating::measure),
    ("failover", failover::measure),
    ("idle", idle::measure),
    (daily::PART, daily::measure),
    ("simulation", simulation),
    ("package", package::measure),
    ("build", build::measure),
];

/// The write and read loads, the same for revoada and for etcd.
const LOAD: [&str; 4] = ["--clients", "256", "--connections", "16"];

struct BenchmarkRun {
    binary: PathBuf,
    base: PathBuf,
    size: &'static BenchmarkSize,
}

impl BenchmarkPlan {
    /// Reads `[--quick] [PART]…`; none where a word is neither.
    pub fn parse(words: &[&str]) -> Option<Self> {
        let mut plan = Self {
            parts: Vec::new(),
            quick: false,
        };
        for word in words {
            match PARTS.iter().find(|(name, _)| name == word) {
                Some((name, _)) => plan.parts.push(name),
                None if *word == "--quick" => plan.quick = true,
                None => return None,
            }
        }
        Some(plan)
    }
}

/// Measures the binary that `REVOADA_BIN` names, or the `dist` build. Keeps the results unless the plan is quick, and
/// tells whether every goal was reached. A quick run is too short to judge speed, so only a fault fails it.
pub fn run(plan: &BenchmarkPlan) -> Result<bool> {
    let target = cargo::target()?;
    let binary = cargo::binary(&target, cargo::Profile::Dist)?;
    let size = if plan.quick { &QUICK } else { &FULL };
    let bench = BenchmarkRun {
        binary,
        base: target.join("xtask"),
        size,
    };
    let mut measured = Vec::new();
    let mut broken = Vec::new();
    for (name, part) in PARTS
        .iter()
        .filter(|(name, _)| plan.parts.is_empty() || plan.parts.contains(name))
    {
        println!("==> {name}");
        match part(&bench) {
            Ok(rows) => {
                rows.iter().for_each(|row| println!("{row}"));
                measured.push(MeasuredPart { name, rows });
            }
            Err(error) => {
                println!("cannot measure {name}: {error:#}");
                broken.push(*name);
            }
        }
    }
    let mut beside = Vec::new();
    if plan.parts.is_empty() {
        println!("==> etcd");
        let results = etcd::compare(&etcd::EtcdComparisonPlan::whole(plan.quick), &bench.binary, &bench.base)?;
        beside.extend(results.compared.iter().flat_map(etcd::MeasuredCase::lines));
        broken.extend(results.broken);
    }
    let mut rows = measured.iter().flat_map(|part| &part.rows);
    let kept = match plan.quick {
        true => !rows.any(BenchmarkRow::is_fault),
        false => rows.all(BenchmarkRow::is_kept) && beside.iter().all(etcd::RatioLine::is_reached),
    };
    if !plan.quick {
        println!("saved to {}", results::keep(&measured, &beside)?.display());
    }
    if !broken.is_empty() {
        println!("not measured: {}", broken.join(", "));
    }
    Ok(kept && broken.is_empty())
}

fn writes(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let StartedCommandLineCluster { cluster, took } = bench.up("quorum-3m", 3)?;
    thread::sleep(Duration::from_secs(10));
    let idle = cluster.rss_bytes_max()?;
    let one = bench.load(&cluster, "put", &["--clients", "1"])?;
    let many = bench.load(&cluster, "put", &LOAD)?;
    let reads = bench.load(&cluster, "get", &LOAD)?;
    let up = "revoada up --detach --topology quorum-3m --nodes 3";
    let ops = |reported: &Value| number(reported, &["ops_per_second"]);
    let latency = |reported: &Value, which: &str| number(reported, &["latency_ms", which]);
    Ok(vec![
        BenchmarkRow::new(
            "quorum-3m: from `up` to the first committed write, s",
            PromisedBound::AtMost(2.0),
            took.as_secs_f64(),
            up,
        ),
        BenchmarkRow::new(
            "quorum-3m: memory of an idle node, MB",
            PromisedBound::AtMost(40.0),
            megabytes(idle),
            "revoada status -o json",
        ),
        bench.row(
            "quorum-3m: 1 client, put of 1 KiB, p50 ms",
            PromisedBound::AtMost(0.6),
            latency(&one, "p50")?,
            "put",
            &["--clients", "1"],
        ),
        bench.row(
            "quorum-3m: 256 clients, puts of 1 KiB/s",
            PromisedBound::AtLeast(25_000.0),
            ops(&many)?,
            "put",
            &LOAD,
        ),
        bench.row(
            "quorum-3m: 256 clients, put of 1 KiB, p99 ms",
            PromisedBound::AtMost(20.0),
            latency(&many, "p99")?,
            "put",
            &LOAD,
        ),
        bench.row(
            "quorum-3m: linearizable gets/s",
            PromisedBound::AtLeast(60_000.0),
            ops(&reads)?,
            "get",
            &LOAD,
        ),
    ])
}

fn five(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let StartedCommandLineCluster { cluster, took } = bench.up("cluster-3m-nw", 5)?;
    let many = bench.load(&cluster, "put", &LOAD)?;
    let up = "revoada up --detach --topology cluster-3m-nw --nodes 5";
    let ops = number(&many, &["ops_per_second"])?;
    Ok(vec![
        BenchmarkRow::new(
            "cluster-3m-nw: from `up` to the first committed write, s",
            PromisedBound::AtMost(2.0),
            took.as_secs_f64(),
            up,
        ),
        bench.row(
            "cluster-3m-nw: 256 clients, puts of 1 KiB/s",
            PromisedBound::AtLeast(12_000.0),
            ops,
            "put",
            &LOAD,
        ),
    ])
}

fn drills(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let cluster = bench.up("cluster-3m-nw", 5)?.cluster;
    let drill = |name: &'static str| -> Result<(Value, String)> {
        let arguments = ["drill", name, "--times", bench.size.rounds, "--writers", "8"];
        let reported = cluster.json(&arguments)?;
        let writes = number(&reported, &["writes_acknowledged"])?;
        ensure!(writes > 0.0, "the cluster acknowledged no write during {name}");
        Ok((reported, format!("revoada {}", arguments.join(" "))))
    };
    let mut rows = Vec::new();
    let (reported, command) = drill("kill-leader")?;
    for (which, at_most) in [("p50", 400.0), ("p99", 700.0)] {
        let gap = number(&reported, &["write_gap_ms", which])?;
        rows.push(BenchmarkRow::new(
            format!("kill-leader: write gap {which}, ms"),
            PromisedBound::AtMost(at_most),
            gap,
            &command,
        ));
    }
    rows.push(BenchmarkRow::new(
        "kill-leader: writes lost",
        PromisedBound::AtMost(0.0),
        number(&reported, &["writes_lost"])?,
        &command,
    ));
    let (reported, command) = drill("kill-control-plane")?;
    for (which, at_most) in [("p50", 1_500.0), ("p99", 3_000.0)] {
        let whole = number(&reported, &["redundancy_ms", which])?;
        let name = format!("kill-control-plane: until all voters are caught up again, {which}, ms");
        rows.push(BenchmarkRow::new(name, PromisedBound::AtMost(at_most), whole, &command));
    }
    rows.push(BenchmarkRow::new(
        "kill-control-plane: writes lost",
        PromisedBound::AtMost(0.0),
        number(&reported, &["writes_lost"])?,
        &command,
    ));
    let (reported, command) = drill("kill-all")?;
    rows.push(BenchmarkRow::new(
        "kill-all: writes lost",
        PromisedBound::AtMost(0.0),
        number(&reported, &["writes_lost"])?,
        &command,
    ));
    Ok(rows)
}

fn resources(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let cluster = bench.up("quorum-3m", 3)?.cluster;
    let total = bench.size.resources;
    let fill = [&["bench", "put", "--total", total, "--size", "1024"][..], &LOAD].concat();
    cluster.json(&fill)?;
    let filled = cluster.rss_bytes_max()?;
    let count = number(&cluster.json(&["health"])?, &["resource_count"])?;
    cluster.kill_all()?;
    let again = cluster.resume(&[])?;
    let fill = format!("revoada {}", fill.join(" "));
    let killed = format!("{fill}; revoada kill NODE, of every node; revoada up --detach");
    Ok(vec![
        BenchmarkRow::new(
            format!("{total} puts of 1 KiB: resources kept"),
            PromisedBound::None,
            count,
            &fill,
        ),
        BenchmarkRow::new(
            format!("{total} puts of 1 KiB: memory of a node, MB"),
            PromisedBound::AtMost(400.0),
            megabytes(filled),
            &fill,
        ),
        BenchmarkRow::new(
            format!("{total} puts of 1 KiB: serves again after a restart, s"),
            PromisedBound::AtMost(3.0),
            again.as_secs_f64(),
            killed,
        ),
    ])
}

fn steady(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let cluster = bench.up("cluster-3m-nw", 5)?.cluster;
    let seconds = bench.size.steady_seconds;
    let before = cluster.elections_and_promotions()?;
    long::steady(&cluster, seconds)?;
    let after = cluster.elections_and_promotions()?;
    let changes =
        after.term.saturating_sub(before.term) as f64 + (after.promotions.saturating_sub(before.promotions)) as f64;
    let name = format!("cluster-3m-nw: elections and promotions in {seconds} s of full load");
    let command = format!("revoada bench put --clients 256 --size 1024 --seconds {seconds}");
    Ok(vec![BenchmarkRow::new(
        name,
        PromisedBound::AtMost(0.0),
        changes,
        command,
    )])
}

fn simulation(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let arguments = ["--seeds", bench.size.seeds, "--minutes", "1", "--jobs", "1"];
    let output = sim::command(&cargo::target()?)
        .args(arguments)
        .args(["-o", "json"])
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start cargo")?;
    let reported: Value = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("the simulation exited with {} and printed no JSON", output.status))?;
    ensure!(output.status.success(), "the simulation failed: {reported}");
    Ok(vec![BenchmarkRow::new(
        "simulated minutes of five nodes per second, on one core",
        PromisedBound::AtLeast(20.0),
        number(&reported, &["seeds"])? / number(&reported, &["seconds"])?,
        format!("cargo xtask sim {}", arguments.join(" ")),
    )])
}

impl BenchmarkRun {
    fn up(&self, topology: &str, nodes: u32) -> Result<StartedCommandLineCluster> {
        CommandLineCluster::up(&self.binary, &self.base, topology, nodes)
    }

    fn load(&self, cluster: &CommandLineCluster, op: &str, clients: &[&str]) -> Result<Value> {
        let reported = cluster.json(&self.arguments(op, clients))?;
        let errors = number(&reported, &["errors"])?;
        if errors > 0.0 {
            println!("bench {op}: {errors} errors");
        }
        Ok(reported)
    }

    fn row(
        &self,
        name: impl Into<String>,
        promise: PromisedBound,
        measured: f64,
        op: &str,
        clients: &[&str],
    ) -> BenchmarkRow {
        BenchmarkRow::new(
            name,
            promise,
            measured,
            format!("revoada {}", self.arguments(op, clients).join(" ")),
        )
    }

    fn arguments<'a>(&self, op: &'a str, clients: &[&'a str]) -> Vec<&'a str> {
        [
            &["bench", op, "--size", "1024", "--seconds", self.size.seconds],
            clients,
        ]
        .concat()
    }
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
