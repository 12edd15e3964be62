//! The long runs of `cargo xtask test --long`: repeated drills, and full load while no node is killed.
//!
//! Every run goes on after one that missed its goal, so that one call shows all results.

use std::path::Path;

use anyhow::Result;
use serde_json::Value;

use crate::cargo;
use crate::cli::{CommandLineCluster, number};

const TIMES: &str = "20";
const STEADY_SECONDS: &str = "600";
const DRILLS: &[&str] = &[
    "kill-leader",
    "kill-control-plane",
    "kill-worker",
    "pause-leader",
    "kill-all",
];

/// The same as [`run`], with the binary that `REVOADA_BIN` names, or the release build.
pub fn alone() -> Result<bool> {
    run(&cargo::binary(&cargo::target()?, cargo::Profile::Release)?)
}

/// Runs all and prints the results; tells whether all reached their goal.
pub fn run(binary: &Path) -> Result<bool> {
    let base = cargo::target()?.join("xtask");
    let cluster = CommandLineCluster::up(binary, &base, "cluster-3m-nw", 5)?.cluster;
    let mut held = true;
    for drill in DRILLS {
        let arguments = ["drill", drill, "--times", TIMES, "--writers", "8"];
        let result = cluster.json(&arguments).and_then(|reported| {
            Ok(LongRunVerdict {
                held: nothing_lost(&reported)?,
                summary: summary(&reported)?,
            })
        });
        held &= shown(&arguments.join(" "), result);
    }
    let name = format!("bench put --clients 256 --seconds {STEADY_SECONDS}");
    held &= shown(&name, steady(&cluster, STEADY_SECONDS));
    Ok(held)
}

/// The result of a drill or of a run under load.
pub struct LongRunVerdict {
    /// The run reached its goal.
    pub held: bool,
    /// Its figures in one line.
    pub summary: String,
}

/// Puts full write load on a cluster for `seconds`. The goal is no election, no promotion and no failed write.
pub fn steady(cluster: &CommandLineCluster, seconds: &str) -> Result<LongRunVerdict> {
    let before = cluster.elections_and_promotions()?;
    let reported = cluster.json(&[
        "bench",
        "put",
        "--clients",
        "256",
        "--size",
        "1024",
        "--seconds",
        seconds,
    ])?;
    let after = cluster.elections_and_promotions()?;
    let (elections, promotions) = (
        after.term.saturating_sub(before.term),
        after.promotions.saturating_sub(before.promotions),
    );
    let (ops, errors) = (number(&reported, &["ops"])?, number(&reported, &["errors"])?);
    let summary = format!("{elections} elections, {promotions} promotions, {ops} writes, {errors} errors");
    Ok(LongRunVerdict {
        held: elections == 0 && promotions == 0 && ops > 0.0 && errors == 0.0,
        summary,
    })
}

/// True if a drill lost no write, and wrote some.
pub fn nothing_lost(reported: &Value) -> Result<bool> {
    Ok(number(reported, &["writes_lost"])? == 0.0 && number(reported, &["writes_acknowledged"])? > 0.0)
}

fn summary(reported: &Value) -> Result<String> {
    let n = |path: &[&str]| number(reported, path);
    Ok(format!(
        "{} writes acknowledged, {} lost; write gap p50 {:.0}, p99 {:.0} ms; redundancy p50 {:.0}, p99 {:.0} ms",
        n(&["writes_acknowledged"])?,
        n(&["writes_lost"])?,
        n(&["write_gap_ms", "p50"])?,
        n(&["write_gap_ms", "p99"])?,
        n(&["redundancy_ms", "p50"])?,
        n(&["redundancy_ms", "p99"])?,
    ))
}

/// Prints a result, and tells whether it is good.
fn shown(name: &str, result: Result<LongRunVerdict>) -> bool {
    let LongRunVerdict { held, summary } = result.unwrap_or_else(|error| LongRunVerdict {
        held: false,
        summary: format!("{error:#}"),
    });
    println!("{name}: {} ({summary})", if held { "passed" } else { "FAILED" });
    held
}
