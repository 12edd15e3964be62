//! The cases of the comparison: the arguments of etcd's load generator, and the goals.

use std::process::Stdio;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::FigureGoal::{None as NoGoal, Ratio};
use super::load::{LoadResult, benchmark};
use super::sides::ComparedSide;
use super::{
    CaseMeasurement, ComparedFigure, ComparisonCase, ComparisonSize, FigureSample, MeasuredRound, growth, kill, process,
};
use crate::bench::page::PromisedBound::{AtLeast, AtMost};
use crate::cli::number;

/// Keys that puts and transactions go round.
const KEYS: &str = "--key-space-size=10000";

macro_rules! figures {
    ($($name:literal $goal:expr),* $(,)?) => { &[$(ComparedFigure { name: $name, goal: $goal }),*] };
}

/// The figures of a load, in the order of [`sample`].
const PLAIN: &[ComparedFigure] =
    figures!["per second" NoGoal, "p50 ms" NoGoal, "p99 ms" NoGoal, "leader's µs each" NoGoal];

/// The figures of [`read_lightly`].
const LIGHT: &[ComparedFigure] = figures!["per second" NoGoal, "leader's µs each" NoGoal];

macro_rules! put {
    ($name:literal, $what:literal, $clients:literal, $size:literal, $total:literal, $figures:expr) => {
        ComparisonCase {
            name: $name,
            what: $what,
            figures: $figures,
            measure: CaseMeasurement::Rounds(|side, size| put(side, size, $clients, $size, $total)),
        }
    };
}

pub const CASES: &[ComparisonCase] = &[
    put!(
        "put-1-client-256",
        "put, 1 client, 256 B",
        1,
        256,
        3_000,
        figures!["per second" Ratio(AtLeast(1.3)), "p50 ms" NoGoal, "p99 ms" NoGoal, "leader's µs each" NoGoal]
    ),
    put!("put-1-client-1024", "put, 1 client, 1 KiB", 1, 1024, 3_000, PLAIN),
    put!("put-64-clients-256", "put, 64 clients, 256 B", 64, 256, 20_000, PLAIN),
    put!("put-64-clients-1024", "put, 64 clients, 1 KiB", 64, 1024, 20_000, PLAIN),
    put!(
        "put-256-clients-256",
        "put, 256 clients, 256 B",
        256,
        256,
        40_000,
        figures!["per second" Ratio(AtLeast(2.0)), "p50 ms" NoGoal, "p99 ms" Ratio(AtMost(0.5)), "leader's µs each" NoGoal]
    ),
    put!(
        "put-256-clients-1024",
        "put, 256 clients, 1 KiB",
        256,
        1024,
        40_000,
        figures!["per second" Ratio(AtLeast(2.0)), "p50 ms" NoGoal, "p99 ms" Ratio(AtMost(0.5)), "leader's µs each" NoGoal]
    ),
    put!(
        "put-1000-clients-256",
        "put, 1,000 clients, 256 B",
        1000,
        256,
        40_000,
        PLAIN
    ),
    put!(
        "put-1000-clients-1024",
        "put, 1,000 clients, 1 KiB",
        1000,
        1024,
        40_000,
        PLAIN
    ),
    ComparisonCase {
        name: "range-linearizable",
        what: "range of one key, linearizable, 256 clients",
        figures: figures!["per second" Ratio(AtLeast(1.4)), "p50 ms" NoGoal, "p99 ms" NoGoal, "leader's µs each" NoGoal],
        measure: CaseMeasurement::Rounds(|side, size| load(side, size, 256, 60_000, "range key --consistency=l")),
    },
    ComparisonCase {
        name: "range-serializable",
        what: "range of one key, serializable, 256 clients",
        figures: figures!["per second" Ratio(AtLeast(1.2)), "p50 ms" NoGoal, "p99 ms" NoGoal, "leader's µs each" NoGoal],
        measure: CaseMeasurement::Rounds(|side, size| load(side, size, 256, 60_000, "range key --consistency=s")),
    },
    ComparisonCase {
        name: "range-linearizable-light",
        what: "range of one key, linearizable, 256 cheap clients",
        figures: LIGHT,
        measure: CaseMeasurement::Rounds(|side, size| read_lightly(side, size, "--serializable=false")),
    },
    ComparisonCase {
        name: "range-serializable-light",
        what: "range of one key, serializable, 256 cheap clients",
        figures: figures!["per second" Ratio(AtLeast(2.0)), "leader's µs each" NoGoal],
        measure: CaseMeasurement::Rounds(|side, size| read_lightly(side, size, "--serializable=true")),
    },
    ComparisonCase {
        name: "range-1000-keys",
        what: "range over 1,000 keys of 256 B, 64 clients",
        figures: PLAIN,
        measure: CaseMeasurement::Rounds(|side, size| {
            fill(side, "range/", 1_000)?;
            load(side, size, 64, 3_000, "range range/ range0 --consistency=l")
        }),
    },
    ComparisonCase {
        name: "mixed",
        what: "mixed: 4 reads of 10 keys for each put, 256 clients, 256 B",
        figures: PLAIN,
        measure: CaseMeasurement::Rounds(|side, size| {
            let words = format!("txn-mixed --rw-ratio=4 --limit=10 --key-size=16 --val-size=256 {KEYS}");
            load(side, size, 256, 10_000, &words)
        }),
    },
    ComparisonCase {
        name: "txn",
        what: "transactions of 8 puts, 64 clients, 256 B",
        figures: PLAIN,
        measure: CaseMeasurement::Rounds(|side, size| {
            let words = format!("txn-put --txn-ops=8 --key-size=16 --val-size=256 {KEYS}");
            load(side, size, 64, 8_000, &words)
        }),
    },
    ComparisonCase {
        name: "lease-keepalive",
        what: "lease keep-alives, 256 clients",
        figures: figures!["per second" Ratio(AtLeast(1.25)), "p50 ms" NoGoal, "p99 ms" NoGoal, "leader's µs each" NoGoal],
        measure: CaseMeasurement::Rounds(|side, size| load(side, size, 256, 40_000, "lease-keepalive")),
    },
    ComparisonCase {
        name: "watch-one-key",
        what: "1,000 watches of one key, events",
        figures: figures!["per second" Ratio(AtLeast(1.5))],
        measure: CaseMeasurement::Rounds(|side, size| {
            watched(side, size, 1, 1_000, "--watched-key-total=1 --key-space-size=1")
        }),
    },
    ComparisonCase {
        name: "watch-1000-keys",
        what: "1,000 watches of 1,000 keys, events",
        figures: figures!["per second" Ratio(AtLeast(1.5))],
        measure: CaseMeasurement::Rounds(|side, size| {
            watched(
                side,
                size,
                1_000,
                30_000,
                "--watched-key-total=1000 --key-space-size=1000",
            )
        }),
    },
    ComparisonCase {
        name: "lag-one-key",
        what: "lag of 1,000 watches of one key, 100 puts a second",
        figures: figures!["p99 ms" NoGoal, "p50 ms" NoGoal],
        measure: CaseMeasurement::Rounds(|side, size| lag(side, size, "1")),
    },
    ComparisonCase {
        name: "lag-1000-keys",
        what: "lag of 1,000 watches of 1,000 keys, 100 puts a second",
        // Half of the events are there before the put is answered: their lag is none, on either side.
        figures: figures!["p99 ms" NoGoal],
        measure: CaseMeasurement::Rounds(|side, size| lag(side, size, "1000")),
    },
    ComparisonCase {
        name: "disk",
        what: "put, 64 clients, 256 B, disk writes of all members",
        figures: figures!["bytes each" NoGoal],
        measure: CaseMeasurement::Rounds(growth::disk),
    },
    ComparisonCase {
        name: "kill-leader",
        what: "the leader is killed: time without a write",
        figures: figures!["ms" Ratio(AtMost(0.4))],
        measure: CaseMeasurement::Rounds(kill::measure),
    },
    ComparisonCase {
        name: "growth",
        what: "1,000,000 keys of 256 B",
        figures: growth::FIGURES,
        measure: CaseMeasurement::Whole(growth::measure),
    },
];

fn sample(load: &LoadResult) -> FigureSample {
    vec![load.per_second, load.p50_ms, load.p99_ms, load.leader_us]
}

/// Puts by so many clients on at most 16 connections.
pub fn put(
    side: &mut ComparedSide,
    size: &ComparisonSize,
    clients: usize,
    bytes: usize,
    total: usize,
) -> Result<MeasuredRound> {
    load(
        side,
        size,
        clients,
        total,
        &format!("put --key-size=16 --sequential-keys --val-size={bytes} {KEYS}"),
    )
}

/// A load of so many requests.
pub fn load(
    side: &mut ComparedSide,
    size: &ComparisonSize,
    clients: usize,
    total: usize,
    words: &str,
) -> Result<MeasuredRound> {
    let total = (total / size.part).max(clients);
    let words = format!(
        "--conns={} --clients={clients} {words} --total={total}",
        clients.min(16)
    );
    let load = benchmark(side, &split(&words), total)?;
    Ok(MeasuredRound {
        sample: sample(&load),
        command: load.command,
    })
}

/// Reads of one key by 256 clients of our own, which count answers and look into none: etcd's load generator costs more
/// than the server that it asks, so that two servers look alike.
fn read_lightly(side: &mut ComparedSide, size: &ComparisonSize, consistency: &str) -> Result<MeasuredRound> {
    let total = 400_000 / size.part;
    let words = ["read", "--clients=256", consistency, &format!("--total={total}")];
    let leader = side.pid(side.leader()?)?;
    let before = process::cpu_us(leader)?;
    let reported = client(side, &words)?;
    let leader_us = (process::cpu_us(leader)? - before) / total as f64;
    Ok(MeasuredRound {
        sample: vec![number(&reported, &["per_second"])?, leader_us],
        command: shown(&words),
    })
}

/// Puts as fast as possible, and measures the events that 1,000 watches receive.
fn watched(
    side: &mut ComparedSide,
    size: &ComparisonSize,
    keys: usize,
    puts: usize,
    words: &str,
) -> Result<MeasuredRound> {
    let puts = puts / size.part;
    let words = format!(
        "--conns=16 --clients=64 watch --streams=10 --watch-per-stream=100 --sequential-keys {words} --put-total={puts}"
    );
    let load = benchmark(side, &split(&words), puts * 1_000 / keys)?;
    Ok(MeasuredRound {
        sample: vec![load.per_second],
        command: load.command,
    })
}

/// Measures the time between the acknowledgement of a put and its event.
fn lag(side: &mut ComparedSide, size: &ComparisonSize, keys: &str) -> Result<MeasuredRound> {
    let puts = (300 / size.part).to_string();
    let words = [
        "lag",
        "--keys",
        keys,
        "--watchers",
        "1000",
        "--rate",
        "100",
        "--puts",
        &puts,
    ];
    let reported = client(side, &words)?;
    let sample = vec![number(&reported, &["p99_ms"])?, number(&reported, &["p50_ms"])?];
    Ok(MeasuredRound {
        sample,
        command: shown(&words),
    })
}

/// The command of our own client, without what differs between the sides.
fn shown(words: &[&str]) -> String {
    format!("etcd-clients --endpoints LEADER {}", words.join(" "))
}

/// Puts so many keys of 256 B under a prefix.
fn fill(side: &ComparedSide, prefix: &str, keys: usize) -> Result<()> {
    let words = ["fill", "--prefix", prefix, "--keys", &keys.to_string(), "--size", "256"];
    client(side, &words).map(drop)
}

/// Runs our own client at the leader, and gives its last line.
fn client(side: &ComparedSide, words: &[&str]) -> Result<Value> {
    let leader = side.leader()?;
    let output = side
        .tool("etcd-clients")
        .args(["--endpoints", &side.endpoints[leader]])
        .args(words)
        .stdin(Stdio::null())
        .output()
        .context("cannot start etcd-clients")?;
    if !output.status.success() {
        let printed = String::from_utf8_lossy(&output.stderr);
        bail!("{} on {}: {}", words.join(" "), side.name, printed.trim());
    }
    let printed = String::from_utf8_lossy(&output.stdout);
    let last = printed.lines().last().unwrap_or_default();
    serde_json::from_str(last).with_context(|| format!("etcd-clients printed {last:?}"))
}

fn split(words: &str) -> Vec<String> {
    words.split_whitespace().map(str::to_owned).collect()
}
