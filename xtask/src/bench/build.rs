//! Measures a first release build: its processor time, and the size of the program.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result};

use super::page::{BenchmarkRow, PromisedBound};
use super::{BenchmarkRun, process};
use crate::cargo;

/// Builds the program in an empty folder.
pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let target = bench.base.join("clean-build");
    let remove = || fs::remove_dir_all(&target).with_context(|| format!("cannot remove {}", target.display()));
    if target.exists() {
        remove()?;
    }
    let children_us = || process::children_cpu_us(std::process::id());
    let (began, before_us) = (Instant::now(), children_us()?);
    let built = cargo::build_binary(&target, cargo::Profile::Release)?;
    let (took, cpu_us) = (began.elapsed(), children_us()? - before_us);
    let program = built.map(fs::metadata);
    remove()?;
    let bytes = program.context("the clean build failed")??.len();
    let row = |name, goal, measured| BenchmarkRow::new(name, goal, measured, "cargo xtask bench build");
    Ok(vec![
        row(
            "first release build, min",
            PromisedBound::None,
            took.as_secs_f64() / 60.0,
        ),
        row(
            "first release build: processor time, min",
            PromisedBound::AtMost(30.0),
            cpu_us / 60e6,
        ),
        row(
            "the program with function names, MB",
            PromisedBound::None,
            bytes as f64 / 1e6,
        ),
    ])
}
