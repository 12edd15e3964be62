//! Measures a first release build: its processor time, and the size of the program.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result};

use super::BenchmarkRun;
use super::page::{BenchmarkRow, PromisedBound};
use crate::cargo;

/// The unit of the times in `/proc` on x86-64 and arm64, whatever the kernel's own tick is.
const TICKS_PER_MINUTE: f64 = 100.0 * 60.0;

/// Builds the program in an empty folder.
pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let target = bench.base.join("clean-build");
    let remove = || fs::remove_dir_all(&target).with_context(|| format!("cannot remove {}", target.display()));
    if target.exists() {
        remove()?;
    }
    let (began, ticks_before) = (Instant::now(), ticks_of_children()?);
    let built = cargo::release_binary(&target)?;
    let (took, ticks) = (began.elapsed(), ticks_of_children()? - ticks_before);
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
            PromisedBound::AtMost(14.0),
            ticks as f64 / TICKS_PER_MINUTE,
        ),
        row(
            "the program with function names, MB",
            PromisedBound::AtMost(55.0),
            bytes as f64 / 1e6,
        ),
    ])
}

/// Returns the processor time of all children that this process has waited for, and of theirs.
fn ticks_of_children() -> Result<u64> {
    let stat = fs::read_to_string("/proc/self/stat").context("cannot read /proc/self/stat")?;
    ticks_in(&stat).context("/proc/self/stat has no times of children")
}

/// Adds `cutime` and `cstime`, the fields 16 and 17 of proc_pid_stat(5). Field 2, the name, may hold any character.
fn ticks_in(stat: &str) -> Option<u64> {
    let (_, from_third) = stat.rsplit_once(") ")?;
    let mut ticks = from_third.split(' ').skip(13).map(|field| field.parse::<u64>().ok());
    Some(ticks.next()?? + ticks.next()??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_children_is_read_after_a_name_with_spaces() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 11 12 13 14 15 16 1700 18 20 0 1 0";
        assert_eq!(ticks_in(stat), Some(1718));
        assert_eq!(ticks_in("7 (a) S 1"), None);
    }
}
