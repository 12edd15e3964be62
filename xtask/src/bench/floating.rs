//! Measures how long clients miss a floating address after its machine has lost power, beside keepalived with its defaults.
//!
//! A test of real processes does the work (`processes/public_address/power.rs`), and prints the figures. It needs root.

use std::process::Stdio;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{BenchmarkRow, BenchmarkRun};
use crate::bench::page::PromisedBound;
use crate::cli::number;
use crate::{faults, test};

const TEST: &str = "public_address::power";
const COMMAND: &str = "cargo xtask bench floating";
/// The beginning of the line in which the test prints its figures.
const MARK: &str = "figures: ";

pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let program = faults::program()?;
    test::install_tools();
    test::install_long_tools();
    let output = faults::round(&program, Some(TEST))
        .args(["--include-ignored", "--nocapture"])
        .env("REVOADA_POWER_LOSSES", bench.size.rounds)
        .env(test::BINARY, &bench.binary)
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start the test")?;
    let text = String::from_utf8_lossy(&output.stdout);
    print!("{text}");
    let figures = text.lines().find_map(|line| line.strip_prefix(MARK));
    let figures = figures.with_context(|| format!("{TEST} exited with {} and printed no metrics", output.status))?;
    let figures: Value = serde_json::from_str(figures).context("the metrics are not JSON")?;
    let seconds = |who, which| number(&figures, &[who, which]);
    let (own, peer) = (seconds("revoada_s", "p50")?, seconds("keepalived_s", "p50")?);
    let row = |what, promise, measured| {
        BenchmarkRow::new(
            format!("floating address after a power loss: {what}"),
            promise,
            measured,
            COMMAND,
        )
    };
    Ok(vec![
        row(
            "time until it answers, relative to keepalived",
            PromisedBound::AtMost(0.5),
            own / peer,
        ),
        row("time until it answers, p50, s", PromisedBound::None, own),
        row(
            "time until it answers, max, s",
            PromisedBound::None,
            seconds("revoada_s", "max")?,
        ),
        row("the same with keepalived, p50, s", PromisedBound::None, peer),
    ])
}
