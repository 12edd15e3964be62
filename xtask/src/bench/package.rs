//! Compares the program of the packages, which is linked with musl, with that of `cargo build --release`.

use anyhow::{Context, Result};

use super::etcd::median;
use super::page::PromisedBound;
use super::{BenchmarkRow, BenchmarkRun, LOAD};
use crate::cargo::{self, Profile};
use crate::cli::{CommandLineCluster, number};
use crate::package::program::{self, Architecture};

const COMMAND: &str = "cargo xtask bench package";
const OPERATIONS: [&str; 2] = ["put", "get"];

pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let target = cargo::target()?;
    let architecture = Architecture::of_machine().context("there is no package for this processor")?;
    let packaged = program::build(architecture, &target)?;
    let release = cargo::binary(&target, Profile::Release)?;
    let (rounds, seconds) = bench.size.turns;
    let rates = |binary| -> Result<Vec<f64>> {
        let cluster = CommandLineCluster::up(binary, &bench.base, "quorum-3m", 3)?.cluster;
        let rate = |operation| {
            let load = ["bench", operation, "--size", "1024", "--seconds", seconds];
            number(&cluster.json(&[&load[..], &LOAD].concat())?, &["ops_per_second"])
        };
        OPERATIONS.into_iter().map(rate).collect()
    };
    let rounds = (0..rounds).map(|_| Ok((rates(&packaged)?, rates(&release)?)));
    let rounds = rounds.collect::<Result<Vec<_>>>()?;
    let row = |(index, operation): (usize, &str)| {
        let ratios = Vec::from_iter(rounds.iter().map(|(own, other)| own[index] / other[index]));
        let name = format!("the packaged program: {operation}s of 1 KiB, relative to `cargo build --release`");
        BenchmarkRow::new(name, PromisedBound::AtLeast(1.0), median(&ratios), COMMAND)
    };
    Ok(OPERATIONS.into_iter().enumerate().map(row).collect())
}
