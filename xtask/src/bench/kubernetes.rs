//! Measures a Kubernetes on its own machines: its cost at rest, and how long clients wait when machines fail.
//!
//! A test of real processes does the work (`processes/kubernetes/power.rs`), for a number of failures given here, and
//! prints the figures.

use std::process::Stdio;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::{BenchmarkRow, BenchmarkRun};
use crate::bench::page::PromisedBound::{self, AtMost};
use crate::cli::number;
use crate::peers::PeerVersions;
use crate::{faults, peers, test};

const TEST: &str = "kubernetes::power";
const COMMAND: &str = "cargo xtask bench kubernetes";
/// The beginning of the line in which the test prints its figures.
const MARK: &str = "figures: ";

/// The goals: a path in the figures that the test prints, their name with the unit, and the goal.
const PROMISES: [(&[&str], &str, PromisedBound); 12] = [
    (
        &["idle_cores"],
        "cores used by five idle machines, upstream's components included",
        AtMost(0.5),
    ),
    (
        &["idle_mb"],
        "memory of an idle node, without upstream's components, MB",
        AtMost(60.0),
    ),
    (
        &["gap_s", "p50"],
        "a machine of the control plane loses power, longest wait of a client, p50, s",
        AtMost(1.5),
    ),
    (
        &["gap_s", "max"],
        "a machine of the control plane loses power, longest wait of a client, max, s",
        AtMost(4.0),
    ),
    (
        &["whole_s", "p50"],
        "until three API servers are ready again, p50, s",
        AtMost(8.0),
    ),
    (
        &["whole_s", "max"],
        "until three API servers are ready again, max, s",
        AtMost(15.0),
    ),
    (
        &["controllers_s", "p50"],
        "until controllers and scheduler act again, p50, s",
        AtMost(13.0),
    ),
    (
        &["controllers_s", "max"],
        "until controllers and scheduler act again, max, s",
        AtMost(13.0),
    ),
    (
        &["back_s", "p50"],
        "from the machine's boot until it runs Pods, p50, s",
        AtMost(10.0),
    ),
    (
        &["back_s", "max"],
        "from the machine's boot until it runs Pods, max, s",
        AtMost(10.0),
    ),
    (
        &["all_s"],
        "all machines lose power, from their boot until an API server is ready, s",
        AtMost(20.0),
    ),
    (
        &["objects"],
        "objects written meanwhile, none lost or reported twice",
        PromisedBound::None,
    ),
];

pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let program = faults::program()?;
    let peers = peers::build_versions(&["kubernetes", "containerd"], PeerVersions::Pinned)?;
    test::install_tools();
    let output = faults::round(&program, Some(TEST))
        .args(["--include-ignored", "--nocapture"])
        .env("REVOADA_POWER_LOSSES", bench.size.rounds)
        .env(test::BINARY, &bench.binary)
        .env(test::PEERS, peers)
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start the test")?;
    let text = String::from_utf8_lossy(&output.stdout);
    print!("{text}");
    let Some(figures) = text.lines().find_map(|line| line.strip_prefix(MARK)) else {
        bail!("{TEST} exited with {} and printed no metrics", output.status);
    };
    let figures: Value = serde_json::from_str(figures).context("the metrics are not JSON")?;
    let row = |(path, name, promise): &(&[&str], &str, PromisedBound)| {
        Ok(BenchmarkRow::new(
            format!("Kubernetes: {name}"),
            *promise,
            number(&figures, path)?,
            COMMAND,
        ))
    };
    PROMISES.iter().map(row).collect()
}
