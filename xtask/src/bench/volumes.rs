//! Measures the data path of a mirrored volume with two copies, beside the plain disk in the same run.
//!
//! The program `mirror-lab` does the work with real engines, and prints all its samples.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{BenchmarkRow, BenchmarkRun, FULL};
use crate::bench::page::PromisedBound::{self, AtLeast, AtMost};
use crate::{cargo, test};

const COMMAND: &str = "cargo xtask bench volumes";
const LAB: &str = "mirror-lab";

/// The speeds that both sides have: the name of the samples, their description and unit, and the goal for the ratio.
const SPEEDS: [(&str, &str, &str, f64); 3] = [
    ("pgbench-per-s", "pgbench with 4 clients", "transactions/s", 0.7),
    ("writes-mib-per-s", "sequential writes", "MiB/s", 0.35),
    ("reads-per-s", "uncached reads of 4 KiB", "reads/s", 0.35),
];

/// The other figures: the name of the samples, their description with the unit, and the goal.
const FIGURES: [(&str, &str, PromisedBound); 5] = [
    ("stall-s", "stall when the other copy's machine dies, s", AtMost(7.0)),
    // The whole failover may take 40 s, of which the lease takes up to 31.
    (
        "takeover-s",
        "from the end of the lease to the first commit on the other copy, s",
        AtMost(9.0),
    ),
    (
        "absence-sent-ratio",
        "bytes sent after a short absence, relative to the changed ranges",
        AtMost(1.2),
    ),
    ("idle-mib", "memory of an idle copy, MiB", AtMost(32.0)),
    (
        "idle-processor-percent",
        "processor time of an idle copy, percent",
        AtMost(0.1),
    ),
];

pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let (target, profile) = (cargo::target()?, cargo::Profile::Dist.name());
    let built = cargo::command(&target, &["build", "--profile", profile, "--package", LAB]).status();
    ensure!(
        built.context("cannot start cargo build")?.success(),
        "cannot build {LAB}"
    );
    test::install_long_tools();
    fs::create_dir_all(&bench.base)?;
    let (rounds, seconds) = if bench.size.seconds == FULL.seconds {
        ("5", "10")
    } else {
        ("1", "2")
    };
    let output = Command::new(target.join(profile).join(LAB))
        .args(["bench", "--rounds", rounds, "--seconds", seconds])
        .env("TMPDIR", &bench.base)
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start {LAB}"))?;
    ensure!(output.status.success(), "{LAB} exited with {}", output.status);
    rows(&serde_json::from_slice(&output.stdout).context("the samples are not JSON")?)
}

fn rows(samples: &Value) -> Result<Vec<BenchmarkRow>> {
    let series = |name: &str| -> Vec<f64> {
        let values = samples[name].as_array().into_iter().flatten();
        values.filter_map(Value::as_f64).collect()
    };
    let row = |name: &str, promise, mut values: Vec<f64>| {
        values.sort_by(f64::total_cmp);
        let median = values
            .get(values.len() / 2)
            .with_context(|| format!("no samples of {name}"))?;
        anyhow::Ok(BenchmarkRow::new(
            format!("mirrored volume: {name}"),
            promise,
            *median,
            COMMAND,
        ))
    };
    let mut rows = Vec::new();
    for (key, name, unit, goal) in SPEEDS {
        let (plain, mirrored) = (series(&format!("plain-{key}")), series(&format!("mirrored-{key}")));
        let ratios = mirrored
            .iter()
            .zip(&plain)
            .map(|(mirrored, plain)| mirrored / plain)
            .collect();
        rows.push(row(&format!("{name}, {unit}"), PromisedBound::None, mirrored)?);
        rows.push(row(
            &format!("{name}, relative to the plain disk"),
            AtLeast(goal),
            ratios,
        )?);
    }
    for (key, name, promise) in FIGURES {
        rows.push(row(name, promise, series(key))?);
    }
    Ok(rows)
}
