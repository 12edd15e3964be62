//! Measures the data path of a mirrored volume with two copies, beside the plain disk in the same run.
//!
//! The program `mirror-lab` does the work with real engines, and prints all its samples.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::{BenchmarkRow, BenchmarkRun, FULL};
use crate::bench::page::PromisedBound::{self, AtLeast, AtMost};
use crate::{cargo, test};

const COMMAND: &str = "cargo xtask bench volumes";
const LAB: &str = "mirror-lab";

/// A speed that is measured on a mirrored volume and on the plain disk.
struct ComparedSpeed {
    /// The end of the samples' names.
    key: &'static str,
    description: &'static str,
    unit: &'static str,
    /// The beginning of the names of the plain disk's samples, and their description.
    peer: (&'static str, &'static str),
    ratio_goal: f64,
}

const PLAIN_DISK: (&str, &str) = ("plain-", "the plain disk");

const SPEEDS: [ComparedSpeed; 3] = [
    ComparedSpeed {
        key: "pgbench-per-s",
        description: "pgbench with 4 clients",
        unit: "transactions/s",
        peer: PLAIN_DISK,
        ratio_goal: 0.85,
    },
    ComparedSpeed {
        key: "writes-mib-per-s",
        description: "sequential writes",
        unit: "MiB/s",
        peer: ("two-plain-", "each of two plain writers"),
        ratio_goal: 0.9,
    },
    ComparedSpeed {
        key: "reads-per-s",
        description: "uncached reads of 4 KiB",
        unit: "reads/s",
        peer: PLAIN_DISK,
        ratio_goal: 0.5,
    },
];

/// The speeds that promises and stamps could lower: the name of the samples, their description, and the goal for the ratio.
const COSTS: [(&str, &str, f64); 2] = [
    ("pgbench-per-s", "pgbench with 4 clients", 0.95),
    (
        "random-writes-per-s",
        "sustained uncached random writes of 4 KiB to a full volume",
        0.7,
    ),
];

/// The measurements by their names.
type Samples = BTreeMap<String, Vec<f64>>;

/// The other figures: the name of the samples, their description with the unit, and the goal.
const FIGURES: [(&str, &str, PromisedBound); 9] = [
    (
        "small-files-per-s",
        "creation of files of 4 KiB, files/s",
        PromisedBound::None,
    ),
    // The link carries 119 MiB/s.
    (
        "gigabit-writes-mib-per-s",
        "sequential writes over a link of 1 Gbit/s, MiB/s",
        AtLeast(100.0),
    ),
    ("stall-s", "stall when the other copy's machine dies, s", AtMost(1.5)),
    // The wait for the end of the promises takes 2 s.
    (
        "takeover-s",
        "from the writer's death to the first commit of a file on the other copy, s",
        AtMost(3.0),
    ),
    (
        "mirrored-resync-s",
        "three full copies: from the writer's death until two are in sync, s",
        AtMost(10.0),
    ),
    (
        "promise-left-s",
        "least time left of a promise under load, s",
        AtLeast(0.5),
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
    let (rounds, seconds, size_mib) = if bench.size.seconds == FULL.seconds {
        ("5", "10", "8192")
    } else {
        ("1", "2", "512")
    };
    let lab = target.join(profile).join(LAB);
    let mut samples = run_lab(bench, &lab, &["bench", "--rounds", rounds, "--seconds", seconds])?;
    samples.extend(run_lab(
        bench,
        &lab,
        &["bench-stamps", "--size-mib", size_mib, "--seconds", seconds],
    )?);
    rows(&samples)
}

fn run_lab(bench: &BenchmarkRun, lab: &Path, arguments: &[&str]) -> Result<Samples> {
    let output = Command::new(lab)
        .args(arguments)
        .env("TMPDIR", &bench.base)
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start {LAB}"))?;
    ensure!(output.status.success(), "{LAB} exited with {}", output.status);
    serde_json::from_slice(&output.stdout).context("the samples are not JSON")
}

fn rows(samples: &Samples) -> Result<Vec<BenchmarkRow>> {
    let series = |side: &str, key: &str| samples.get(&format!("{side}{key}")).cloned().unwrap_or_default();
    let ratios = |of: &str, to: &str, key: &str| -> Vec<f64> {
        let pairs = series(of, key).into_iter().zip(series(to, key));
        pairs.map(|(own, other)| own / other).collect()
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
    for speed in SPEEDS {
        let (name, (peer, peer_name)) = (speed.description, speed.peer);
        let mirrored = series("mirrored-", speed.key);
        rows.push(row(&format!("{name}, {}", speed.unit), PromisedBound::None, mirrored)?);
        rows.push(row(
            &format!("{name}, relative to {peer_name}"),
            AtLeast(speed.ratio_goal),
            ratios("mirrored-", peer, speed.key),
        )?);
    }
    rows.push(row(
        "pgbench over a link of 1 Gbit/s, relative to the plain disk",
        PromisedBound::None,
        ratios("gigabit-mirrored-", "gigabit-plain-", "pgbench-per-s"),
    )?);
    for (key, name, goal) in COSTS {
        let name = format!("{name}, relative to a volume without promises and stamps");
        rows.push(row(&name, AtLeast(goal), ratios("mirrored-", "first-protocol-", key))?);
    }
    let thin = ratios("thin-", "mirrored-", "pgbench-per-s");
    rows.push(row(
        "pgbench on a thin volume, relative to a reserved one",
        AtLeast(0.9),
        thin,
    )?);
    for (key, name, promise) in FIGURES {
        rows.push(row(name, promise, series("", key))?);
    }
    Ok(rows)
}
